"""Three LANs and no public host, with MiniUPnPd as the router. Every peer runs in a namespace of the lab."""

import importlib.util
import json
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.manual.reader import Guide
from tests.live.natlab import NatLab, available
from tests.live.processes import Peers, Process, wait_until
from tests.released import PREVIOUS, unpack

NETWORK = "11.0.0"
"""MiniUPnPd refuses the documentation ranges. The lab has no route to the real owner of this one."""
PUBLIC, MOVED = f"{NETWORK}.101", f"{NETWORK}.201"
HOST, NEIGHBOUR, FRIEND, STRANGER = (0, 0), (0, 1), (1, 0), (2, 0)
"""Machines, as (LAN, number). The last is behind a symmetric NAT."""
CHAINS = """table inet filter {
    chain miniupnpd {}
    chain prerouting_miniupnpd {}
    chain postrouting_miniupnpd {}
    chain coming { type nat hook prerouting priority -101; jump prerouting_miniupnpd; }
}"""
PROTOCOLS = {
    "PCP": "enable_upnp=no enable_natpmp=yes",
    "UPnP": "enable_upnp=yes enable_natpmp=no",
    "UPnP-IGD1": "enable_upnp=yes enable_natpmp=no force_igd_desc_v1=yes",
}
nightly = pytest.mark.nightly


class MappingLab:
    def __init__(self, lab: NatLab, peers: Peers) -> None:
        self.lab, self.peers, self.hosts_file = lab, peers, peers.folder / "hosts"
        self.set_name(PUBLIC)
        lab.make_symmetric(2)

    def set_name(self, address: str) -> None:
        """Point home.example to an address, as a dynamic DNS service does."""
        self.hosts_file.write_text(f"127.0.0.1 localhost\n{address} home.example\n", encoding="ascii")

    def on_router(self, script: str, lan: int = 0) -> str:
        return subprocess.check_output([*self.lab.on_router(lan), "sh", "-ec", script], encoding="utf-8")

    def boot_router(self, protocol: str, lan: int = 0, rule: str = "") -> Process:
        """Start MiniUPnPd without any mapping."""
        self.on_router(f"nft add table inet filter; nft delete table inet filter; echo '{CHAINS}' | nft -f -", lan)
        settings = f"ext_ifname=eth0 listening_ip=lan secure_mode=yes ipv6_disable=yes {PROTOCOLS[protocol]}".split()
        file = self.peers.folder / f"router{lan}.conf"
        file.write_text("\n".join([*settings, "uuid=00000000-0000-4000-8000-000000000001", rule, ""]), encoding="ascii")
        command = ["miniupnpd", "-d"]
        if rule:
            # With -d, MiniUPnPd logs each of 65,535 denied ports before it responds to PCP. Without, it detaches.
            command = ["unshare", "-pf", "--kill-child", "sh", "-c", '"$0" "$@" && exec sleep infinity', "miniupnpd"]
        daemon = self.peers.process(*self.lab.on_router(lan), *command, "-f", file, "-P", f"{file}.pid")
        daemon.wait_for(lambda: re.search(":(1900|5351) ", self.on_router("ss -lun", lan)), "the router's socket")
        return daemon

    def wait_mappings(self, count: int) -> None:
        listing = "nft list chain inet filter prerouting_miniupnpd"
        wait_until(lambda: self.on_router(listing).count("dnat") == count, f"{count} mappings", 120)

    def python(self, machine: tuple[int, int], *words: str | Path, code: Path | None = None) -> Process:
        (folder := self.folder(machine)).mkdir(exist_ok=True)
        variables = [f"XDG_STATE_HOME={folder}", *([f"PYTHONPATH={code}"] if code else [])]
        resolver = "unshare", "-m", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', self.hosts_file
        host = self.lab.lans[machine[0]][machine[1]]
        return self.peers.process(*host.command, *resolver, "env", "-C", folder, *variables, sys.executable, *words)

    def folder(self, machine: tuple[int, int]) -> Path:
        return self.peers.folder / "{}-{}".format(*machine)

    def p2p(self, machine: tuple[int, int], *words: str | Path, code: Path | None = None) -> Process:
        return self.python(machine, "-m", "twisted_p2p", *words, code=code)

    def ask(self, machine: tuple[int, int], *words: str) -> str:
        """Run a command for the machine's peer, and return its output."""
        (command := self.p2p(machine, *words, "--data-dir", "data")).wait_end()
        return command.stdout

    def create(self, machine: tuple[int, int], *options: str) -> Process:
        (
            peer := self.p2p(machine, "run", "--genesis", "--open", "--map-port", "--data-dir", "data", *options)
        ).wait_output("is up")
        return peer

    def join(self, machine: tuple[int, int], *options: str, code: Path | None = None) -> Process:
        line = self.ask(HOST, "invite", "peer{}{}".format(*machine), "--yes").strip()
        (peer := self.p2p(machine, "run", "--join", line, "--data-dir", "data", *options, code=code)).wait_output(
            "Joined"
        )
        return peer

    def send_file(self, machine: tuple[int, int], *options: str, code: Path | None = None) -> Process:
        """Send a file with `share --once`, and return the finished sender."""
        (source := self.peers.folder / "photo").write_bytes(bytes(range(256)) * 20_000)
        sender = self.p2p(HOST, "share", "--once", source, "--map-port", *options)
        receiver = self.p2p(machine, "fetch", invitation_of(sender), code=code)
        assert receiver.wait_end() == 0, receiver.output
        assert sender.wait_end() == 0, sender.output
        assert (self.folder(machine) / "photo").read_bytes() == source.read_bytes()
        return sender


def invitation_of(process: Process) -> str:
    return process.wait_for(lambda: re.search(r"p2p:\w{40,}", process.output), "an invitation")[0]


@pytest.fixture
def lans(peers: Peers) -> Iterator[MappingLab]:
    if not (shutil.which("miniupnpd") and shutil.which("conntrack") and importlib.util.find_spec("miniupnpc")):
        pytest.skip("needs miniupnpd and conntrack (.ci/packages), and the extra upnp")
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(0, [2, 1, 1], NETWORK) as lab:
        yield MappingLab(lab, peers)
        peers.destroy()


@pytest.mark.parametrize("protocol", ["UPnP", pytest.param("PCP", marks=nightly)])
def test_invitation_works_from_outside_and_from_the_lan(lans: MappingLab, protocol: str) -> None:
    lans.boot_router(protocol)
    guide = Guide("networking")
    guide.skip_to("### Hosting a network at home")
    lans.folder(HOST).mkdir()
    subprocess.run(["sh", "-ec", guide.step("openssl rand")], cwd=lans.folder(HOST), check=True)
    host = lans.p2p(HOST, *guide.step("--map-port").split()[1:], "--data-dir", "data")
    host.wait_output("is up")
    friend, neighbour = lans.join(STRANGER), lans.join(NEIGHBOUR)
    assert "refused" not in friend.output + neighbour.output  # by the address that is meant for the other
    friend.say("hello")
    neighbour.wait_output("hello")
    for output in host.output, lans.ask(HOST, "status"), lans.ask(HOST, "doctor"):
        assert f"{PUBLIC}:5050 to this peer ({protocol})" in output
    assert host.stop() == 0
    lans.wait_mappings(0)


@nightly
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_two_peers_behind_one_router_both_get_a_port(lans: MappingLab, protocol: str) -> None:
    lans.boot_router(protocol)
    first, second = lans.create(HOST), lans.create(NEIGHBOUR)
    for peer in first, second:
        peer.wait_output("Anyone on the Internet can join")
    found = {json.loads(lans.ask(each, "status", "--json"))["port_mapping"]["address"] for each in (HOST, NEIGHBOUR)}
    assert len(found) == 2
    second.stop(signal.SIGINT)
    lans.wait_mappings(1)
    lans.join(FRIEND)


def test_previous_release_fetches_and_joins_with_the_invitations(lans: MappingLab, tmp_path: Path) -> None:
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    lans.boot_router("PCP")
    assert "(PCP)" in lans.send_file(STRANGER, code=code).stderr
    lans.wait_mappings(0)
    lans.create(HOST)
    lans.join(STRANGER, code=code)


@nightly
@pytest.mark.parametrize("options", [(), ("--advertise", "home.example")], ids=["address", "name"])
def test_file_reaches_its_own_lan_and_another(lans: MappingLab, options: tuple[str, ...]) -> None:
    lans.boot_router("PCP")
    for machine in NEIGHBOUR, STRANGER:
        assert f"leads to {options[1] if options else PUBLIC}:" in lans.send_file(machine, *options).stderr


@nightly
def test_standalone_tunnel_serves_another_lan_and_then_its_own(lans: MappingLab) -> None:
    lans.boot_router("UPnP")
    lans.python(HOST, "-um", "http.server", "-b", "127.0.0.1", "8000").wait_output("Serving")
    server = lans.p2p(HOST, "serve", "web", "8000", "--standalone", "--map-port")
    for machine in STRANGER, NEIGHBOUR:
        client = lans.p2p(machine, "connect", invitation_of(server), "web")
        client.say("GET / HTTP/1.0\r\n\r")
        client.wait_output("200 OK")
    server.stop()
    lans.wait_mappings(0)


PROGRAM = """
import asyncio
from twisted.internet.task import react
from twisted_p2p import AsyncNetwork, Network, Node
from twisted_p2p.core.invitation import read_invitation

def show(line, address):
    print(address[0], read_invitation(line).addresses[0] == address)

async def with_asyncio():
    async with AsyncNetwork(genesis=True, open=True, map_port=True) as peer:
        show(await peer.invite(), await peer.when_port_mapped())

async def with_twisted(reactor):
    node = Node(reactor, genesis=True, open=True, map_port=True)
    node.startService()
    address = await node.when_port_mapped()
    show(node.invite(), address)
    await node.stopService()

never_stopped = Network(genesis=True, open=True, map_port=True)
never_stopped.start()
show(never_stopped.invite(), never_stopped.when_port_mapped())
asyncio.run(with_asyncio())
react(with_twisted)
"""


@pytest.mark.parametrize("protocol", ["PCP", pytest.param("UPnP", marks=nightly)])
def test_all_three_apis_map_a_port_and_remove_it(lans: MappingLab, protocol: str) -> None:
    lans.boot_router(protocol)
    program = lans.python(HOST, "-c", PROGRAM)
    assert (program.wait_end(), program.stdout) == (0, f"{PUBLIC} True\n" * 3), program.output
    lans.wait_mappings(0)


@nightly
@pytest.mark.parametrize("fault", ["slow", "silent", "nonsense", "endless"])
def test_faulty_router_costs_only_an_error(lans: MappingLab, fault: str) -> None:
    program = Path(__file__).parents[1] / "faulty_router.py"
    lans.peers.process(*lans.lab.on_router(0), sys.executable, program, lans.lab.inner, fault).wait_output("ready")
    errors = lans.send_file(NEIGHBOUR).stderr
    assert ("does not respond" if fault == "silent" else "no valid response") in errors
    assert "Traceback" not in errors


@nightly
@pytest.mark.parametrize("protocol", ["UPnP", "PCP"])
@pytest.mark.parametrize("cause", ["refuse", "carrier-grade"])
def test_console_status_and_doctor_give_the_cause(lans: MappingLab, protocol: str, cause: str) -> None:
    if cause != "refuse":
        lans.on_router("ip -4 address flush dev eth0; ip address add 100.64.0.7/24 dev eth0")
    lans.boot_router(protocol, rule="deny 0-65535 0.0.0.0/0 0-65535" if cause == "refuse" else "")
    assert cause in lans.create(HOST).wait_output("did not open a port")
    assert cause in lans.ask(HOST, "status")
    (failed,) = [line for line in lans.ask(HOST, "doctor", "--json").splitlines() if not json.loads(line)["ok"]]
    assert cause in failed


@nightly
@pytest.mark.parametrize(("remedy", "protocol"), [("name", "UPnP"), ("member", "PCP")])
def test_network_survives_a_reboot_with_a_new_address(lans: MappingLab, remedy: str, protocol: str) -> None:
    router = lans.boot_router(protocol)
    host = lans.create(HOST, *(["--advertise", "home.example"] if remedy == "name" else []))
    if remedy == "member":
        lans.boot_router(protocol, lan=1)
        lans.join(FRIEND, "--map-port").wait_output("Other peers can connect")
    stranger = lans.join(STRANGER)
    router.stop(signal.SIGKILL)
    lans.on_router(f"ip -4 address flush dev eth0; conntrack -F 2>&1; ip address add {MOVED}/24 dev eth0")
    lans.boot_router(protocol)
    lans.set_name(MOVED)
    host.wait_output(f"forwards {MOVED}:5050", 120)
    host.say("from the new address")
    stranger.wait_output("from the new address", 180)


SHORT_LEASES = """
import runpy
from twisted_p2p.net.nat import portmap
portmap.LIFETIME, portmap.MIN_RENEWAL_INTERVAL, portmap.MAX_RENEWAL_INTERVAL = 60, 5, 5
runpy.run_module("twisted_p2p", run_name="__main__")
"""


@nightly
@pytest.mark.parametrize("protocol", ["UPnP", "PCP"])
def test_host_with_a_new_private_address_warns_and_returns_to_its_public_port(lans: MappingLab, protocol: str) -> None:
    lans.boot_router(protocol)
    host = lans.python(
        HOST, "-c", SHORT_LEASES, "run", "--genesis", "--open", "--lan", "--map-port", "--data-dir", "data"
    )
    host.wait_output(f"forwards {PUBLIC}:5050")
    stranger = lans.join(STRANGER)
    script = (
        "ip -4 address flush dev eth0; ip address add 192.168.7.50/24 dev eth0; ip route add default via 192.168.7.1"
    )
    subprocess.run([*lans.lab.lans[0][0].command, "sh", "-ec", script], check=True)
    host.wait_output("substitute for port 5050")
    assert json.loads(next(lans.peers.folder.rglob("data/network.json")).read_bytes())["public_port"]["port"] == 5050

    def warnings() -> list[str]:
        return [each["code"] for each in json.loads(lans.ask(HOST, "status", "--json"))["warnings"]]

    wait_until(lambda: "not-mapped" in warnings(), "the warning")
    checks = {each["check"]: each["ok"] for each in map(json.loads, lans.ask(HOST, "doctor", "--json").splitlines())}
    assert not checks["mapping"]
    host.wait_for(lambda: host.output.count(f"forwards {PUBLIC}:5050") == 2, "the first port", 300)
    lans.wait_mappings(1)
    wait_until(lambda: "not-mapped" not in warnings(), "the end of the warning")
    host.say("at the first port")
    stranger.wait_output("at the first port", 180)


@nightly
def test_nat_pmp_maps_and_removes_a_port(lans: MappingLab) -> None:
    lans.boot_router("PCP")
    drop_pcp = "chain input { type filter hook input priority 0; udp dport 5351 @th,64,8 2 drop; }"
    lans.on_router(f"echo 'table inet filter {{ {drop_pcp}; }}' | nft -f -")
    assert "(NAT-PMP)" in lans.send_file(STRANGER).stderr
    lans.wait_mappings(0)


@nightly
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
def test_signal_removes_the_mapping_of_a_one_off_command(lans: MappingLab, name: str) -> None:
    lans.boot_router("PCP")
    invitation_of(sender := lans.p2p(HOST, "share", "--once", lans.hosts_file, "--map-port"))
    lans.wait_mappings(1)
    assert sender.stop(signal.Signals[name]) == 130
    lans.wait_mappings(0)


@nightly
def test_member_whose_ipv6_address_is_unreachable_maps_a_port(lans: MappingLab) -> None:
    for lan in 0, 1:
        lans.boot_router("PCP", lan)
    lans.create(HOST)
    friend = lans.join(FRIEND, "--map-port", "--interface", "::", "--advertise", "[2001:db8::7]")
    friend.wait_output(f"can connect to this peer at {NETWORK}.102", 120)


@nightly
def test_newcomer_is_told_if_the_public_address_keeps_failing(lans: MappingLab) -> None:
    lans.boot_router("PCP")
    host, line = lans.create(HOST), lans.ask(HOST, "invite").strip()
    host.stop()
    lans.p2p(FRIEND, "run", "--join", line).wait_output(PUBLIC, 120)
