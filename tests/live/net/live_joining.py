"""Peer discovery and joining, within a LAN and across NATs, and the diagnosis of each failure.

The private networks and the Internet are network namespaces. The tests are skipped where those are not permitted.
"""

import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.natlab import PORT, NatLab, available
from tests.live.netlab import ip
from tests.live.processes import ROOT, Host, Peers, Process
from twisted_p2p.nodes.joining.caught_up import FIRST_LINK_TIMEOUT


@pytest.fixture
def lab(peers: Peers) -> Iterator[NatLab]:
    """Yield two private networks, with two machines and one machine."""
    why_not = available()
    if why_not:
        pytest.skip(why_not)
    with NatLab(public=0, machines=[2, 1]) as lab:
        yield lab
        peers.destroy()


def p2p(peers: Peers, host: Host, *words: str) -> Process:
    """Run the command `p2p` on a host."""
    return peers.process(*host.command, sys.executable, "-m", "twisted_p2p", *words)


def diagnose(peers: Peers, host: Host, address: str) -> str:
    """Return the output of `p2p doctor` on `host` for an address that cannot be joined."""
    doctor = p2p(peers, host, "doctor", "--join", f"{address}:{PORT}")
    assert doctor.wait_end() == 1, doctor.output
    return doctor.stdout


def drop_connections(host: Host) -> None:
    """Make the host's firewall silently drop connections to the peer's port."""
    rules = f"table ip fire {{ chain in {{ type filter hook input priority 0; tcp dport {PORT} drop; }}; }}"
    subprocess.run([*host.command, "nft", "-f", "-"], input=rules, text=True, check=True)


def test_doctor_gives_a_specific_diagnosis_for_each_connection_failure(lab: NatLab, peers: Peers) -> None:
    (ann, bob), (carl,) = lab.lans
    alone = p2p(peers, ann, "run", "--genesis")
    alone.wait_output("is up")
    assert "start it with --lan" in diagnose(peers, bob, ann.address)
    assert not re.search("a different (one|network)|address of another peer", diagnose(peers, bob, ann.address))
    assert "the peer behind it needs --map-port" in diagnose(peers, carl, lab.router(0))
    assert f"No route to {ann.address}" not in diagnose(peers, carl, carl.address)
    assert f"No route to {bob.address}" in diagnose(peers, carl, bob.address)
    drop_connections(ann)
    assert "a firewall there or a router drops connections" in diagnose(peers, bob, ann.address)
    ip("-n", bob.command[-1], "link", "set", "eth0", "down")
    assert "no network through which" in diagnose(peers, bob, ann.address)


def test_lan_peer_detects_its_address_and_follows_a_change(lab: NatLab, peers: Peers) -> None:
    ann, bob = lab.lans[0]
    one = p2p(peers, ann, "run", "--genesis", "--lan")
    one.wait_output("is up")
    two = p2p(peers, bob, "run", "--lan", "--join", f"{ann.address}:{PORT}")
    two.wait_output("Joined the network p2p: 2 peers")
    one.wait_output(f"joined ({bob.address}:")
    ip("-n", bob.command[-1], "address", "delete", f"{bob.address}/24", "dev", "eth0")
    ip("-n", bob.command[-1], "address", "add", "192.168.7.77/24", "dev", "eth0")
    one.wait_output("joined (192.168.7.77:")
    two.say("still here")
    one.wait_output("still here")
    assert (one.stop(), two.stop()) == (0, 0)


def test_peer_started_offline_is_reachable_once_the_interface_is_up(lab: NatLab, peers: Peers) -> None:
    ann, bob = lab.lans[0]
    ip("-n", ann.command[-1], "link", "set", "eth0", "down")
    one = p2p(peers, ann, "run", "--genesis", "--lan")
    one.wait_output("is up")
    ip("-n", ann.command[-1], "link", "set", "eth0", "up")
    two = p2p(peers, bob, "run", "--lan", "--join", f"{ann.address}:{PORT}")
    two.wait_output("Joined the network p2p: 2 peers")
    two.wait_output(f"joined ({ann.address}:{PORT})")


def run(peers: Peers, host: Host, *options: str) -> Process:
    """Start `p2p run` on a host, without a join address."""
    return p2p(peers, host, "run", *options)


def check_all_receive_all(processes: list[Process]) -> None:
    """Send a message from each process, and wait until all the other processes print it."""
    for number, process in enumerate(processes):
        process.say(f"word of {number}")
    for process in processes:
        for number, other in enumerate(processes):
            if other is not process:
                process.wait_output(f"word of {number}")


def test_three_peers_on_one_machine_form_a_network_without_options(lab: NatLab, peers: Peers) -> None:
    machine = lab.lans[0][0]
    first = run(peers, machine)
    first.wait_output("No other peer was found, so this peer creates the network p2p at 127.0.0.1:")
    others = [run(peers, machine) for _ in range(2)]
    for other in others:
        other.wait_output("Joined the network p2p")
    check_all_receive_all([first, *others])
    assert "No peer is reachable" not in first.stderr


def test_lan_peers_find_each_other_but_not_peers_with_another_key_or_lan(lab: NatLab, peers: Peers) -> None:
    ann, bob = lab.lans[0]
    key = peers.folder / "network.key"
    key.write_text("0123456789abcdef" * 4)
    key.chmod(0o600)
    outsiders = [run(peers, ann, "--lan", "--network-key-file", str(key)), run(peers, lab.lans[1][0], "--lan")]
    both = [run(peers, host, "--lan") for host in (ann, bob)]
    check_all_receive_all(both)
    for outsider in outsiders:
        outsider.wait_output("No other peer was found")
        assert "word of" not in outsider.stdout


PROGRAM = """
import sys
from twisted_p2p import Network

with Network(**eval(sys.argv[1])) as peer:
    peer.on_message(lambda message: print("heard", message.message, flush=True))
    peer.join_network()
    print("joined", flush=True)
    for line in sys.stdin:
        peer.broadcast(line.strip())
"""


def test_programs_discover_programs_and_command_line_peers_on_the_lan(lab: NatLab, peers: Peers) -> None:
    ann, bob = lab.lans[0]
    places = (ann, "{}"), (ann, "{'lan': True}"), (bob, "{'lan': True}")
    programs = [peers.process(*host.command, sys.executable, "-c", PROGRAM, given) for host, given in places]
    for program in programs:
        program.wait_output("joined")
    check_all_receive_all([*programs, run(peers, bob)])


FRIEND = """
import sys
from twisted_p2p import Network

with Network(lan=True, data_dir=sys.argv[1]) as peer:
    peer.join_network()
    peer.when_caught_up(float(sys.argv[2]))
    print("READY", flush=True)
    sys.stdin.read()
"""


def test_catch_up_ends_as_soon_as_the_only_known_peer_refuses_the_connection(
    lab: NatLab, peers: Peers, tmp_path: Path
) -> None:

    def start(host: Host) -> Process:
        words = sys.executable, "-c", FRIEND, tmp_path / host.address, str(FIRST_LINK_TIMEOUT - 1)
        program = peers.process(*host.command, *words)
        program.wait_output("READY")
        return program

    programs = [start(host) for host in lab.lans[0]]
    for program in programs:
        program.send_signal(signal.SIGKILL)
        program.wait_end()
    start(lab.lans[0][1])


def test_invitation_alone_joins_a_network_with_a_custom_name_and_key(lab: NatLab, peers: Peers) -> None:
    ann, bob = lab.lans[0]
    key = peers.folder / "network.key"
    key.write_text("0123456789abcdef" * 4)
    key.chmod(0o600)
    first = run(peers, ann, "--lan", "--genesis", "--network", "chat", "--network-key-file", str(key))
    first.wait_output("is up")
    invited = p2p(peers, ann, "invite")
    assert invited.wait_end() == 0, invited.output
    line = invited.stdout.strip()
    second = run(peers, bob, "--lan", "--join", "-")
    second.say(line)
    second.wait_output("Joined the network chat")
    assert line not in second.output
    program = peers.process(
        *bob.command, sys.executable, "-c", PROGRAM.replace("join_network()", f"join_network({line!r})"), "{}"
    )
    program.wait_output("joined")
    check_all_receive_all([first, second, program])


def test_chat_blockchain_and_files_examples_connect_with_the_lan_option(
    lab: NatLab, peers: Peers, tmp_path: Path
) -> None:

    def pair(program: str, ready: str, *arguments: str) -> list[Process]:
        """Start the example on both machines. In an argument, `{}` is replaced by the machine's index."""
        started = []
        for place, host in enumerate(lab.lans[0]):
            words = [word.format(place) for word in arguments]
            command = [*host.command, sys.executable, ROOT / "docs" / "examples" / f"{program}.py", *words, "--lan"]
            started.append(peers.process(*command, name=f"{program}{place}"))
        for one in started:
            one.wait_output(ready)
        return started

    chats = pair("chat", "can discover you")
    chats[0].say("hello")
    chats[1].wait_output("> hello\n")
    chains = pair("blockchain", " blocks.", "chain{}")
    chains[0].say("mine")
    chains[1].wait_output("Block 1 by")
    for place in range(2):
        (tmp_path / f"files{place}").mkdir()
    (tmp_path / "files0" / "film.mkv").write_text("a film")
    pair("files", "Other peers find", str(tmp_path / "files{}"))[1].wait_output("Updated: 1 written")
    assert (tmp_path / "files1" / "film.mkv").read_text() == "a film"


def test_doctor_joins_through_a_port_range(lab: NatLab, peers: Peers) -> None:
    (ann, _), _ = lab.lans
    p2p(peers, ann, "run", "--genesis").wait_output("is up")
    doctor = p2p(peers, ann, "doctor", "--join", f"127.0.0.1:{PORT - 2}-{PORT + 2}")
    assert doctor.wait_end() == 0, doctor.output
    assert f"127.0.0.1:{PORT} accepts connections" in doctor.stdout
