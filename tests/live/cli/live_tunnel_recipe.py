"""The guide's recipe for SSH, with real OpenSSH behind two NATs: reboots, and changes of the network."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from itertools import permutations

import pytest

from tests.live.gateways import SSHServer
from tests.live.manual.live_recipes import shown
from tests.live.processes import wait_until
from tests.live.roaming import RoamingNetwork

ORDERS = [*permutations(("laptop", "home", "relay"))]
SERVER = """
import time
from twisted_p2p import Network
with Network("0.0.0.0", port=5050, genesis=True, open=True) as peer:
    peer.serve_tunnel("echo", lambda sock, _: sock.sendall(sock.recv(4)), allow=lambda _: True)
    print("serving", flush=True)
    time.sleep(600)
"""
LOSES_WIFI = """
import subprocess, sys, time
from twisted_p2p import Network
from twisted_p2p.threaded.network import thread_of
with Network("0.0.0.0") as peer:
    peer.join_network(sys.argv[1], 5050)
    sock = peer.open_tunnel(next(each for each in peer.peers if each.id != peer.id), "echo")
    route = subprocess.check_output(["ip", "route", "show", "default"], text=True).split()
    subprocess.check_call(["ip", "route", "del", "default"])
    opened = thread_of(peer).node.shell.connections.links
    thread_of(peer).call_sync(lambda _: [each.transport.abortConnection() for each in [*opened.values()]])
    time.sleep(20)
    subprocess.check_call(["ip", "route", "add", *route])
    sock.sendall(b"back")
    print(sock.recv(4))
"""


@pytest.fixture
def ssh(peers, lab):
    """Start sshd at home, and provide the laptop's `ssh` command with the guide's Host entry."""
    (file := peers.folder / "ssh_config").write_text(shown("tunnels", "Host home"), encoding="utf-8")
    client = SSHServer(peers, lab.lans[0][0], for_login=True).client
    return [*lab.lans[1][0].command, *(str(file if word == "none" else word) for word in client), "-lroot"]


def wait_for_login(peers, ssh):
    wait_until(lambda: peers.process(*ssh, "home", "exit 7", stdin=subprocess.DEVNULL).wait_end() == 7, "a login", 120)


@pytest.mark.parametrize(
    "orders", [ORDERS[:1], pytest.param(ORDERS[1:], marks=pytest.mark.nightly)], ids=["one", "all"]
)
def test_ssh_works_after_the_machines_reboot_in_any_order(peers, lab, ssh, orders):
    network = RoamingNetwork(peers, lab)
    wait_for_login(peers, ssh)
    for order in orders:
        for who, number in zip(order, (signal.SIGKILL, signal.SIGTERM, signal.SIGTERM), strict=True):
            network.running[who].stop(number)
        for who in order:
            network.boot(who)
        wait_for_login(peers, ssh)
        assert not any("Traceback" in each.output for each in network.running.values())


@pytest.mark.nightly
def test_login_and_rsync_survive_each_change_of_the_network(peers, lab, ssh):
    if not shutil.which("rsync"):
        pytest.skip("rsync is not installed")
    lab.make_symmetric(1)
    network = RoamingNetwork(peers, lab)
    wait_for_login(peers, ssh)
    (source := peers.folder / "source").write_bytes(os.urandom(3_000_000))
    login = peers.process(*ssh, "home", "cat; exit 7")

    def go_direct():
        assert "relayed" in network.status("laptop")
        network.allow_punching()
        wait_until(lambda: ", direct, " in network.status("laptop"), "a direct path", 400)

    def lose_direct_path():
        lab.make_symmetric(1)
        network.change_wifi()

    for event in go_direct, lose_direct_path, network.renumber, network.restart_relay, network.outage, network.sleep:
        copy = peers.folder / event.__name__
        rsync = peers.process("rsync", "--inplace", "--bwlimit=500", "-e", shlex.join(ssh), source, f"home:{copy}")
        wait_until(copy.exists, "the start of the copy")
        if event is go_direct:  # The attempt takes longer than the copy.
            rsync.send_signal(signal.SIGSTOP)
        event()
        if event is go_direct:
            rsync.send_signal(signal.SIGCONT)
        login.say(event.__name__)
        login.wait_output(event.__name__)
        assert (rsync.wait_end(), copy.read_bytes() == source.read_bytes()) == (0, True), rsync.output
    network.kill("home")
    assert login.wait_end() == 255


@pytest.mark.nightly
@pytest.mark.parametrize("network_after", ["same", "another"])
@pytest.mark.parametrize("who", ["laptop", "home"])
def test_login_and_rsync_survive_a_minute_without_an_address(peers, lab, ssh, who, network_after):
    if not shutil.which("rsync"):
        pytest.skip("rsync is not installed")
    network = RoamingNetwork(peers, lab)
    wait_for_login(peers, ssh)
    (source := peers.folder / "source").write_bytes(os.urandom(3_000_000))
    login, copy = peers.process(*ssh, "home", "cat"), peers.folder / "copy"
    login.say("before")
    login.wait_output("before")
    wait_until(lambda: ", direct, " in network.status("laptop"), "a direct path", 400)
    rsync = peers.process("rsync", "--inplace", "--bwlimit=300", "-e", shlex.join(ssh), source, f"home:{copy}")
    wait_until(copy.exists, "the start of the copy")
    network.lose_address(who, 60, returns_elsewhere=network_after == "another")
    assert copy.stat().st_size < source.stat().st_size
    login.say("after")
    login.wait_output("after")
    assert (rsync.wait_end(), copy.read_bytes() == source.read_bytes()) == (0, True), rsync.output


@pytest.mark.nightly
@pytest.mark.parametrize("path", ["direct", "relayed"])
def test_login_survives_a_router_that_sends_resets_to_both_ends(peers, lab, ssh, path):
    if path == "relayed":
        lab.make_symmetric(1)
    network = RoamingNetwork(peers, lab)
    wait_for_login(peers, ssh)
    login = peers.process(*ssh, "home", "cat")
    login.say("before")
    login.wait_output("before")
    wait_until(lambda: f", {path}, " in network.status("laptop"), "the path", 400)
    network.reject_packets("laptop", 30)
    login.say("after")
    login.wait_output("after")


@pytest.mark.nightly
def test_sockets_that_close_with_the_wifi_are_no_crash_of_the_only_other_peer(peers, lab):
    peers.process(*lab.public[0].command, sys.executable, "-c", SERVER).wait_output("serving")
    laptop = peers.process(*lab.lans[1][0].command, sys.executable, "-c", LOSES_WIFI, lab.public[0].address)
    assert (laptop.wait_end(), "back" in laptop.stdout) == (0, True), laptop.output
