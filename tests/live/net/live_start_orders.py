"""Three hosts run `--genesis` with one list of addresses."""

from itertools import permutations

import pytest

from tests.live.processes import free_port

*NIGHTLY_ORDERS, ORDER = permutations(range(3))


@pytest.mark.parametrize("order", [ORDER, *(pytest.param(each, marks=pytest.mark.nightly) for each in NIGHTLY_ORDERS)])
def test_each_host_receives_every_line_that_is_typed_after_its_start(peers, order):
    ports, expected = [free_port() for _ in order], {}
    seeds = [f"--join=127.0.0.1:{port}" for port in ports]
    for started in order:
        host = peers.peer("--genesis", f"--port={ports[started]}", *seeds)
        host.wait("ready")
        expected[host] = []
        for sender in expected:
            sender.say(line := f"{sender.name} after the start of {started}")
            for receiver in expected.keys() - {sender}:
                expected[receiver].append(line)
    for host, lines in expected.items():
        host.wait_messages(*lines)
        assert not host.find("gap")
