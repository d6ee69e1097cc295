"""In a home with global IPv6 addresses, `--lan` needs no consent, but a client from such an address does."""

import subprocess
from collections.abc import Iterator

import pytest

from tests.live.manual.reader import Machine
from tests.live.netlab import Lab, available
from tests.live.processes import Peers


@pytest.fixture
def home(peers: Peers) -> Iterator[list[Machine]]:
    if reason := available():
        pytest.skip(reason)
    with Lab(hosts=2) as lab:
        for number, host in enumerate(lab.hosts, 1):
            add = "ip", "address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad"
            if subprocess.run([*host.command, *add]).returncode:
                pytest.skip("needs IPv6")
        yield [Machine(host, peers) for host in lab.hosts]
        peers.destroy()


def test_lan_needs_no_consent(home: list[Machine]) -> None:
    home[0].start("p2p run --lan --data-dir ann").wait_output("creates the network")
    home[1].start("p2p run --lan --data-dir bob").wait_output("Joined the network")
    home[1].run("p2p send --data-dir bob --wait-all hello")


def test_client_from_a_global_address_is_refused_and_both_ends_name_the_remedy(home: list[Machine]) -> None:
    server = home[0].start(f"p2p run --genesis --interface :: --advertise {home[0].host.address} --data-dir ann")
    server.wait_output(" is up")
    home[1].start("p2p run --join [2001:db8::1]:5050 --data-dir bob").wait_output("that peer once with --open")
    server.wait_output("this one once with --open")
