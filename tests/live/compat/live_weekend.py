"""Real peers with a member list and a private group are all off for 64 hours. The founder stays off.

Only the wall clock of each process is shifted, and its boot id replaced, as on a machine that was switched off.
"""

import itertools
import sys

import pytest

from tests.live.processes import ROOT, TIMEOUT, free_port
from tests.released import RELEASES, unpack
from twisted_p2p import Network

pytestmark = pytest.mark.real_start

RELEASE = next(each for each in RELEASES if each.name == "1.12.1")
NAMES = "bob", "cy", "dee"
PROGRAM = f"""
import sys, time

name, port, hours, invitation, staff_invitation = sys.argv[1:]
real_time = time.time
time.time = lambda: real_time() + 3600 * int(hours)

from twisted_p2p import Network
from twisted_p2p.system import machine

machine.boot_id = lambda: f"{{int(hours) + 1:012x}}"

with Network(data_dir=name, port=int(port)) as peer:
    peer.on_message(lambda message: print("main:", message.value))
    staff = peer.group("staff", private=True)
    staff.on_message(lambda message: print("staff:", message.value))
    print("started")
    peer.join_network(invitation, timeout={2 * TIMEOUT})
    staff.join_network(staff_invitation, timeout={2 * TIMEOUT})
    print("joined")
    for day in map(str.strip, sys.stdin):
        while min(len(peer.peers), len(staff.peers)) < 2:
            time.sleep(0.05)
        for scope in peer, staff:
            scope.dictionary("notes")[name] = day
            scope.broadcast(f"{{name}} on {{day}}")
        for scope in peer, staff:
            while [*scope.dictionary("notes").values()].count(day) < 3:
                time.sleep(0.05)
        print("has all notes of", day)
"""


def work(processes, day):
    for process in processes.values():
        process.wait_output("joined")
    for process in processes.values():
        process.say(day)
    for name, process in processes.items():
        process.wait_output(f"has all notes of {day}")
        for scope, other in itertools.product(("main", "staff"), {*processes} - {name}):
            process.wait_for(lambda: f"{scope}: {other} on {day}" in process.stdout, f"{scope}: {other}")  # noqa: B023
    for process in processes.values():
        process.end_input()
        assert process.wait_end() == 0, process.output
        assert len([line for line in process.stdout.splitlines() if " on " in line]) == 4, process.output


@pytest.mark.parametrize(
    ("orders", "old"),
    [
        pytest.param([NAMES], "", id="one order"),
        pytest.param([*itertools.permutations(NAMES)], "", id="each order", marks=pytest.mark.nightly),
        pytest.param([*itertools.permutations(NAMES)], "cy", id="one of 1.12.1", marks=pytest.mark.nightly),
    ],
)
def test_members_work_after_a_weekend_without_the_founder(peers, tmp_path, orders, old):
    code = {old: unpack(RELEASE / "code.tar.xz", tmp_path / "code")} if old else {}
    ports = {name: free_port() for name in NAMES}

    def start(name, hours):
        environment = "env", f"PYTHONPATH={code.get(name, ROOT)}"
        arguments = name, str(ports[name]), str(hours), *invitations[name]
        process = peers.process(*environment, sys.executable, "-c", PROGRAM, *arguments)
        process.wait_output("started")
        return process

    with Network(genesis=True, data_dir=tmp_path / "ann", port=free_port()) as ann:
        staff = ann.group("staff", private=True)
        staff.join_network(timeout=TIMEOUT)
        invitations = {name: (ann.invite(name=name), staff.invite(name=name)) for name in NAMES}
        work({name: start(name, 0) for name in NAMES}, "Friday")
    for week, order in enumerate(orders, 1):
        work({name: start(name, 64 * week) for name in order}, f"Monday {week}")
