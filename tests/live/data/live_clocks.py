"""Wall clock changes while peers run: forwards, backwards, and the correction of a clock that was wrong at start-up.

The system clock is not changed. A sitecustomize module patches `time.time` in each program to add an offset, which it
reads from a file.
"""

import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.live.processes import Peers, TwistdPeer, free_port, wait_until

pytestmark = pytest.mark.real_start

HOUR, DAY = 3600, 86_400
SITE = """
import os, time

real, path = time.time, os.environ["P2P_TEST_CLOCK"]

def date():
    with open(path) as file:
        return real() + float(file.read())

time.time = date
"""
NODE = """
import sys, threading
from twisted.internet import reactor
from twisted_p2p import Node

node = Node(reactor, join=[("127.0.0.1", int(sys.argv[1]))])
node.on_message(lambda message: print("heard", message.message, flush=True))
node.when_ready().addCallback(lambda _: print("ready", flush=True))
node.startService()
reactor.callLater(1, print, "started", flush=True)

def read():
    for line in sys.stdin:
        reactor.callFromThread(node.broadcast, line.strip())

threading.Thread(target=read, daemon=True).start()
reactor.run()
"""

Clock = Callable[[float], None]


@pytest.fixture
def clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, float], Clock]:
    """Return a function that offsets the clock of the programs started next, in seconds, and returns a setter."""
    site = tmp_path / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text(SITE)
    monkeypatch.setenv("PYTHONPATH", str(site))

    def make(name: str, ahead: float) -> Clock:
        path = tmp_path / f"{name}.clock"

        def set_to(seconds: float) -> None:
            new = path.with_suffix(".new")
            new.write_text(f"{seconds}")
            new.rename(path)

        set_to(ahead)
        monkeypatch.setenv("P2P_TEST_CLOCK", str(path))
        return set_to

    return make


@pytest.mark.parametrize("face", ["twistd", "node"])
def test_peer_joins_broadcasts_and_detects_failures_after_clock_is_set_back(
    peers: Peers, clock: Callable[[str, float], Clock], face: str
) -> None:
    set_clock = clock("late", 0)
    port = free_port()
    if face == "twistd":
        late = peers.peer("--join", f"127.0.0.1:{port}", name="late")
        late.wait_output("Trying again")
    else:
        late = peers.process(sys.executable, "-c", NODE, str(port), name="late")
        late.wait_output("started")
    set_clock(-HOUR)
    clock("others", 0)
    genesis = peers.peer("--genesis", "--port", str(port))
    genesis.wait("joined")
    other = peers.peer(join=genesis)
    other.wait("ready")
    set_clock(-2 * HOUR)
    late.say(*map(str, range(50)))
    other.wait_messages(*map(str, range(50)))
    genesis.say("still there")
    late.wait_output("still there")
    if isinstance(late, TwistdPeer):
        other.send_signal(signal.SIGKILL)
        late.wait("failed", peer=other.peer)


def test_correcting_clocks_two_months_behind_one_by_one_loses_no_messages(
    peers: Peers, clock: Callable[[str, float], Clock]
) -> None:
    clocks, members = [], list[TwistdPeer]()
    for number in range(3):
        clocks.append(clock(f"board{number}", -60 * DAY))
        join = ["--join", members[0].address] if members else ["--genesis", "--port", "0"]
        members.append(peers.peer(*join))
        members[-1].wait("ready")
    for member in members:
        wait_until(lambda member=member: len(member.directory()) == 2, "complete directories")
    rounds = 0
    for set_clock in clocks:
        set_clock(0)
        for _ in range(10):
            for number, member in enumerate(members):
                member.say(f"{number}: {rounds}")
            rounds += 1
            for member in members:
                member.wait_for(lambda member=member, n=rounds: _message_count(member) == 2 * n, "all messages")
    assert not any(member.find("gap") or member.find("failed") for member in members)


def _message_count(peer: TwistdPeer) -> int:
    return len(peer.find("message"))


def test_peer_two_days_ahead_is_refused_until_its_clock_is_corrected(
    peers: Peers, clock: Callable[[str, float], Clock]
) -> None:
    clock("others", 0)
    genesis = peers.genesis()
    genesis.wait("ready")
    set_clock = clock("ahead", 2 * DAY)
    ahead = peers.peer(join=genesis)
    ahead.wait_output("differ by more than a day")
    set_clock(0)
    ahead.wait("ready")
    ahead.say("here")
    genesis.wait_messages("here")
