"""Real peers lose nothing in three weeks of absence, or in a rolling upgrade from the release before level 14.

Only the wall clock of each process is shifted, and its boot id replaced, as on a machine that was switched off.
"""

import re
import sys

import pytest

from tests.live.processes import ROOT, TIMEOUT, free_port
from tests.released import RELEASES, unpack

pytestmark = pytest.mark.real_start

RELEASE = next(each for each in RELEASES if each.name == "1.13.0")
PROGRAM = f"""
import sys, time

name, port, seed, hours = sys.argv[1], *map(int, sys.argv[2:])
real_time = time.time
time.time = lambda: real_time() + 3600 * hours

from twisted_p2p import Gap, Network
from twisted_p2p.system import machine

machine.boot_id = lambda: f"{{hours + 1:012x}}"

with Network("127.0.0.1", port=port, data_dir=name, genesis=port == seed) as peer:
    if port != seed:
        peer.join_network("127.0.0.1", seed, timeout={TIMEOUT})
    print("joined")
    for line in map(str.strip, sys.stdin):
        if line.startswith("read"):
            peer.when_caught_up(timeout={TIMEOUT})
            items = peer.messages(after=0, own=True, timeout=0)
            print(line, sorted("gap" if isinstance(each, Gap) else each.value for each in items))
        else:
            peer.who_has(peer.broadcast(line), timeout=1)
            print("sent", line)
"""


class Site:
    """A server, a laptop and a sensor, each with its latest process."""

    def __init__(self, peers):
        self.peers, self.processes, self.sent = peers, {}, []
        self.ports = {name: free_port() for name in ("server", "laptop", "sensor")}

    def start(self, name, hours=0, code=ROOT):
        arguments = name, str(self.ports[name]), str(self.ports["server"]), str(hours)
        program = "env", f"PYTHONPATH={code}", sys.executable, "-c", PROGRAM, *arguments
        self.processes[name] = self.peers.process(*program)
        self.processes[name].wait_output("joined")

    def stop(self, name):
        process = self.processes.pop(name)
        process.end_input()
        assert process.wait_end() == 0, process.output

    def broadcast(self, label):
        """Let each running peer broadcast."""
        for name, process in self.processes.items():
            self.sent.append(f"{name} {label}")
            process.say(self.sent[-1])
            process.wait_output(f"sent {self.sent[-1]}")

    def check(self):
        """Check that each running peer has every message once, and no gap, when it has caught up."""
        command = f"read {len(self.sent)}"
        for process in self.processes.values():
            process.say(command)
            found = process.wait_for(lambda: re.search(rf"{command} (\[.*\])", process.stdout), command)  # noqa: B023
            assert found[1] == str(sorted(self.sent)), process.output


def test_laptop_gets_the_messages_of_a_departed_sender_after_21_days(peers):
    site = Site(peers)
    for name in site.ports:
        site.start(name)
    site.broadcast("before")
    site.check()
    site.stop("laptop")
    site.broadcast("during")
    command = peers.process(sys.executable, "-m", "twisted_p2p", "send", "--data-dir", "sensor", "by p2p send")
    assert command.wait_end() == 0, command.output
    site.sent.append("by p2p send")
    site.stop("sensor")
    for hours in 25, 50, 21 * 24:  # The server forgets the sensor, stops announcing its stream, and is off itself.
        site.stop("server")
        site.start("server", hours)
        site.broadcast(f"at {hours} h")
    site.start("laptop", 21 * 24)
    site.broadcast("after")
    site.check()


def test_rolling_upgrade_loses_nothing_and_the_retention_applies_to_earlier_messages(peers, tmp_path):
    site, old = Site(peers), unpack(RELEASE / "code.tar.xz", tmp_path / "code")
    for name in site.ports:
        site.start(name, code=old)
    site.broadcast("before")
    for name in "sensor", "server", "laptop":
        site.stop(name)
        site.broadcast(f"without the {name}")
        site.start(name)
        site.broadcast(f"with the new {name}")
        site.check()
    for name in [*site.processes]:
        site.stop(name)
    for name in "server", "laptop":
        site.start(name, 7 * 24)
    site.check()
