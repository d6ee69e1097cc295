"""The guide's recipe for SSH, with real OpenSSH behind two NATs: reboots, and changes of the network."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
from itertools import permutations

import pytest

from tests.live.gateways import SSHServer
from tests.live.manual.live_recipes import shown
from tests.live.natlab import NatLab, available
from tests.live.processes import wait_until
from tests.live.roaming import RoamingNetwork

ORDERS = [*permutations(("laptop", "home", "relay"))]


@pytest.fixture
def lab():
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=1, machines=[1, 1]) as made:
        yield made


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
    network.running["home"].stop(signal.SIGKILL)
    assert login.wait_end() == 255
