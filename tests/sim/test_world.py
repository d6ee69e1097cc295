"""Tests for the simulated network: its TCP model, virtual time and determinism."""

from hashlib import sha256
from types import SimpleNamespace

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from twisted_p2p.core.actions import Dial, Hangup, Reason, WriteLines
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.sim.cpu_backlog import CHUNK
from twisted_p2p.sim.hostile import MAX_QUEUED, make_hostile
from twisted_p2p.sim.peer import CommitOutcome, SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.sybil import SybilAttacker
from twisted_p2p.sim.world import START_TIME, WINDOW, World


class FakeCore:
    """A fake `PeerCore` that records each call with its time, and returns no actions."""

    next_wake: float | None = None
    member_since: float | None = None

    def __init__(self, world: World) -> None:
        self.world = world
        self.seen: list[tuple[float, str, object]] = []
        self.links: list[int] = []
        self.turn = SimpleNamespace(counts={})

    def is_outdated(self, now: float) -> bool:
        return False

    def clock_set(self, ahead: float) -> None:
        self.note("clock", ahead)

    def note(self, what: str, detail: object = None) -> list[object]:
        """Record an event."""
        self.seen.append((self.world.now, what, detail))
        return []

    def link_up(
        self, number: int, dial: int | None, now: float, host: str, ports: tuple[int, int] = (0, 0)
    ) -> list[object]:
        self.links.append(number)
        return self.note("up", dial)

    def link_down(self, number: int, reason: Reason, now: float) -> list[object]:
        return self.note("down", reason)

    def dial_failed(self, dial: int, now: float) -> list[object]:
        return self.note("failed", dial)

    def lines_received(self, number: int, lines: list[bytes], now: float) -> list[object]:
        return self.note("lines", list(lines))

    def congested(self, number: int, now: float) -> list[object]:
        return self.note("congested")

    def drained(self, number: int, now: float) -> list[object]:
        return self.note("drained")

    def wake(self, now: float) -> list[object]:
        self.next_wake = None
        return self.note("wake", now)


class NetworkCase(SynchronousTestCase):
    """Base class for two peers with fake cores."""

    def setUp(self) -> None:
        self.world = World(1, latency=(0.1, 0.1))
        self.one, self.two = self.peer(), self.peer()
        self.there, self.back = 0, 0

    def peer(self) -> SimPeer:
        """Return a new listening peer."""
        peer = self.world.add()
        peer.core = FakeCore(self.world)  # type: ignore[assignment]
        peer.running = True
        self.world.listening[peer.address] = peer
        return peer

    def dial(self, peer: SimPeer, target: SimPeer, timeout: float = 4.0) -> None:
        self.world.dial(peer, Dial(7, *target.address, timeout))

    def connect(self) -> None:
        """Connect the first peer to the second."""
        self.dial(self.one, self.two)
        self.world.run(1)
        [self.there] = self.fake(self.one).links
        [self.back] = self.fake(self.two).links
        self.clear()

    def fake(self, peer: SimPeer) -> FakeCore:
        """Return the peer's fake core."""
        core = peer.core
        assert isinstance(core, FakeCore)
        return core

    def clear(self) -> None:
        """Clear the recorded events."""
        for peer in (self.one, self.two):
            self.fake(peer).seen = []

    def write(self, *lines: bytes) -> None:
        """Write lines from the first peer."""
        self.world.write(self.one, WriteLines(self.there, list(lines)))

    def seen(self, peer: SimPeer) -> list[tuple[str, object]]:
        """Return the peer's recorded events."""
        return [(what, detail) for _, what, detail in self.fake(peer).seen]

    def lines(self, peer: SimPeer) -> list[object]:
        """Return the lines that the peer has read, in order."""
        return [line for what, detail in self.seen(peer) if what == "lines" for line in detail]  # type: ignore[attr-defined]


class DialTests(NetworkCase):
    """Connection establishment."""

    def test_both_ends_are_connected_after_one_round_trip(self) -> None:
        self.dial(self.one, self.two)
        self.world.run(0.19)
        self.assertEqual(self.seen(self.one), [])
        self.world.run(0.02)
        self.assertEqual((self.seen(self.one), self.seen(self.two)), ([("up", 7)], [("up", None)]))

    def test_dial_fails_immediately_if_no_peer_listens(self) -> None:
        self.two.kill()
        self.dial(self.one, self.two)
        self.world.run(0.3)
        self.assertEqual(self.seen(self.one), [("failed", 7)])
        self.world.run(10)
        self.assertEqual(self.seen(self.one), [("failed", 7)])

    def test_dial_fails_immediately_if_the_peer_stops_during_the_handshake(self):
        self.dial(self.one, self.two)
        self.world.run(0.15)
        self.two.kill()
        self.world.run(0.1)
        self.assertEqual(self.seen(self.one), [("failed", 7)])

    def test_dial_over_cut_path_fails_permanently_after_timeout(self) -> None:
        self.world.cut(self.one, self.two)
        self.dial(self.one, self.two)
        self.world.run(3.9)
        self.assertEqual(self.seen(self.one), [])
        self.world.run(0.2)
        self.assertEqual(self.seen(self.one), [("failed", 7)])
        self.world.heal()
        self.world.run(5)
        self.assertEqual((self.seen(self.one), self.seen(self.two)), ([("failed", 7)], []))

    def test_dial_fails_if_either_direction_is_cut(self) -> None:
        for number in (0, 1):
            self.setUp()
            ends = [self.one, self.two]
            self.world.cut(ends[number], ends[1 - number], both=False)
            self.dial(self.one, self.two)
            self.world.run(5)
            self.assertEqual(self.seen(self.one), [("failed", 7)])

    def test_dial_fails_while_either_peer_is_unplugged(self) -> None:
        for number in (0, 1):
            self.setUp()
            self.world.unplug(self.one if number == 0 else self.two)
            self.dial(self.one, self.two)
            self.world.run(5)
            self.assertEqual(self.seen(self.one), [("failed", 7)])
        self.world.plug(self.one)
        self.world.plug(self.two)
        self.dial(self.one, self.two)
        self.world.run(1)
        self.assertEqual(self.seen(self.one)[-1], ("up", 7))

    def test_paused_process_still_accepts_connections(self) -> None:
        self.two.freeze()
        self.dial(self.one, self.two)
        self.world.run(1)
        self.assertEqual((self.seen(self.one), self.seen(self.two)), ([("up", 7)], []))
        self.two.thaw()
        self.assertEqual(self.seen(self.two), [("up", None)])


class StreamCase(NetworkCase):
    """The fixture of `StreamTests`, which the long tests share."""

    def setUp(self) -> None:
        super().setUp()
        self.connect()


class StreamTests(StreamCase):
    """Data on a connection arrives in order, possibly late, or not at all."""

    def test_write_arrives_whole_after_the_latency(self) -> None:
        self.write(b"a", b"b")
        self.world.run(0.09)
        self.assertEqual(self.seen(self.two), [])
        self.world.run(0.02)
        self.assertEqual(self.seen(self.two), [("lines", [b"a", b"b"])])

    def test_writes_arrive_in_order_despite_varying_latency(self) -> None:
        self.world.latency = (0.0, 1.0)
        lines = [b"%d" % number for number in range(50)]
        for line in lines:
            self.write(line)
            self.world.run(0.01)
        self.world.run(2)
        self.assertEqual(self.lines(self.two), lines)

    def test_one_way_cut_stalls_only_that_direction_until_healed(self) -> None:
        self.world.cut(self.one, self.two, both=False)
        self.write(b"a")
        self.write(b"b")
        self.world.write(self.two, WriteLines(self.back, [b"c"]))
        self.world.run(10)
        self.assertEqual((self.lines(self.two), self.lines(self.one)), ([], [b"c"]))
        self.world.heal()
        self.world.run(1)
        self.assertEqual(self.lines(self.two), [b"a", b"b"])

    def test_healing_between_two_groups_leaves_other_cuts(self) -> None:
        third = self.world.add("three")
        self.world.cut(self.one, self.two)
        self.world.cut(self.one, third)
        self.write(b"a")
        self.world.heal([third], [self.one])
        self.world.run(1)
        self.assertEqual(self.lines(self.two), [])
        self.world.heal([self.two], [self.one])
        self.world.run(1)
        self.assertEqual(self.lines(self.two), [b"a"])

    def test_stalled_writes_arrive_in_order_once_plugged_in_and_healed(self) -> None:
        self.world.unplug(self.two)
        self.write(b"a")
        self.world.cut(self.one, self.two)
        self.write(b"b")
        self.world.write(self.two, WriteLines(self.back, [b"c"]))
        self.world.plug(self.two)
        self.world.run(10)
        self.assertEqual((self.lines(self.two), self.lines(self.one)), ([], []))
        self.world.unplug(self.one)
        self.world.heal()
        self.write(b"d")
        self.world.run(10)
        self.assertEqual((self.lines(self.two), self.lines(self.one)), ([], []))
        self.world.plug(self.one)
        self.world.run(1)
        self.assertEqual((self.lines(self.two), self.lines(self.one)), ([b"a", b"b", b"d"], [b"c"]))

    def test_paused_process_reads_nothing_until_it_resumes(self) -> None:
        self.two.freeze()
        self.write(b"a")
        self.world.run(1)
        self.write(b"b")
        self.world.run(1)
        self.assertEqual(self.seen(self.two), [])
        self.two.thaw()
        self.assertEqual(self.lines(self.two), [b"a", b"b"])

    def test_writer_is_congested_above_the_window_and_drained_at_half(self) -> None:
        self.two.freeze()
        line = b"x" * (WINDOW // 2)
        self.write(line)
        self.world.run(1)
        self.assertEqual(self.seen(self.one), [])
        self.write(line)
        self.world.run(1)
        self.assertEqual(self.seen(self.one), [("congested", None)])
        self.two.thaw()
        self.assertEqual(self.seen(self.one), [("congested", None), ("drained", None)])
        self.assertEqual(self.lines(self.two), [line, line])

    def test_flood_of_hostile_peer_is_bounded_and_ends_with_its_process(self) -> None:
        """An attacker that writes faster than the link carries does not outlive its process by a long send queue."""
        self.world.bandwidth = 1_000.0
        hostile = make_hostile(self.one, "leak")
        for _ in range(4):
            hostile.send_lines(self.there, [b"x" * (MAX_QUEUED // 2 - 1)])
        self.assertEqual(self.one.traffic.bytes_out, MAX_QUEUED)
        self.one.kill()
        self.world.run(1)
        self.assertEqual(self.two.connections, {})

    def test_slow_reader_receives_everything_and_causes_backpressure(self) -> None:
        self.two.read_rate = WINDOW / 10
        for _ in range(4):
            self.write(b"x" * (WINDOW // 2))
        self.world.run(9)
        self.assertEqual(len(self.lines(self.two)), 1)
        self.world.run(20)
        self.assertEqual(len(self.lines(self.two)), 4)
        self.assertEqual(self.seen(self.one), [("congested", None), ("drained", None)])

    def test_backlog_is_not_overtaken_when_reader_speeds_up(self) -> None:
        self.two.read_rate = 1000.0
        self.write(b"x" * 1000)
        self.world.run(0.5)
        self.two.read_rate = 0.0
        self.write(b"y")
        self.one._perform([Hangup(self.there, Reason.DONE)])
        self.world.run(3)
        self.assertEqual(self.lines(self.two), [b"x" * 1000, b"y"])
        self.assertEqual(self.seen(self.two)[-1], ("down", Reason.CLOSED))

    def test_large_write_is_read_soon_after_reader_speeds_up(self) -> None:
        self.two.read_rate = CHUNK
        self.write(b"x" * 10 * CHUNK)
        self.world.run(1.5)
        self.assertEqual(self.lines(self.two), [])
        self.two.read_rate = 0.0
        self.world.run(1)
        self.assertEqual(len(self.lines(self.two)), 1)

    def test_close_delivers_earlier_writes_and_then_eof(self) -> None:
        self.write(b"last words")
        self.world.write(self.two, WriteLines(self.back, [b"in vain"]))
        self.one._perform([Hangup(self.there, Reason.DONE)])
        self.write(b"never")
        self.world.run(1)
        self.assertEqual(self.seen(self.two), [("lines", [b"last words"]), ("down", Reason.CLOSED)])
        self.assertEqual(self.seen(self.one), [])

    def test_killing_a_peer_closes_its_connections(self) -> None:
        self.two.kill()
        self.world.run(1)
        self.assertEqual(self.seen(self.one), [("down", Reason.CLOSED)])
        self.write(b"in vain")
        self.world.run(1)
        self.assertEqual(self.seen(self.two), [])

    def test_kill_behind_a_cut_is_noticed_only_after_healing(self) -> None:
        self.world.cut(self.one, self.two)
        self.two.kill()
        self.world.run(60)
        self.assertEqual(self.seen(self.one), [])
        self.world.heal()
        self.world.run(1)
        self.assertEqual(self.seen(self.one), [("down", Reason.CLOSED)])


class TimeTests(NetworkCase):
    """Virtual time."""

    def test_peer_and_world_provide_the_shell_and_clock_interfaces(self) -> None:
        self.assertTrue(verifyObject(IPeerShell, self.one))
        for name in ("seconds", "callLater"):
            self.assertIn(name, IReactorTime)
            self.assertTrue(callable(getattr(self.world, name)))
        for name in ("cancel", "active"):
            self.assertIn(name, IDelayedCall)

    def test_calls_run_in_time_then_scheduling_order_unless_cancelled(self) -> None:
        called: list[str] = []
        self.world.callLater(2, called.append, "c")
        self.world.callLater(1, called.append, "a")
        gone = self.world.callLater(1, called.append, "gone")
        self.world.callLater(1, called.append, "b")
        gone.cancel()
        self.assertFalse(gone.active())
        self.world.run(1.5)
        self.assertEqual((called, self.world.seconds()), (["a", "b"], START_TIME + 1.5))
        self.world.run(1)
        self.assertEqual(called, ["a", "b", "c"])

    def test_cancelling_a_finished_or_cancelled_call_raises(self) -> None:
        call = self.world.callLater(1, lambda: None)
        call.cancel()
        self.assertRaises(AlreadyCancelled, call.cancel)
        made = self.world.callLater(1, lambda: None)
        self.world.run(2)
        self.assertFalse(made.active())
        self.assertRaises(AlreadyCalled, made.cancel)

    def test_run_until_stops_at_condition_or_limit_and_returns_which(self) -> None:
        called: list[int] = []
        for number in range(5):
            self.world.callLater(number, called.append, number)
        self.assertTrue(self.world.run_until(lambda: len(called) == 3, 100))
        self.assertEqual(self.world.now, START_TIME + 2)
        self.assertFalse(self.world.run_until(lambda: len(called) == 9, 100))
        self.assertEqual(self.world.now, START_TIME + 102)

    def test_core_is_woken_on_time_or_when_paused_process_resumes(self) -> None:
        core = self.fake(self.one)
        core.next_wake = START_TIME + 5
        self.one.do(lambda now: [])
        self.world.run(10)
        self.assertEqual(core.seen, [(START_TIME + 5, "wake", START_TIME + 5)])
        core.seen, core.next_wake = [], START_TIME + 12
        self.one.do(lambda now: [])
        self.one.freeze()
        self.world.run(20)
        self.assertEqual(core.seen, [])
        self.one.thaw()
        self.world.run(0)
        self.assertEqual(core.seen, [(START_TIME + 30, "wake", START_TIME + 30)])

    def test_drifting_clock_is_continuous_and_predictable(self) -> None:
        for drift, passed in ((0.25, 10), (0.0, 8), (-0.2, 8)):
            before = self.one.steady.seconds()
            self.one.drift(drift)
            self.assertAlmostEqual(self.one.steady.seconds(), before, 5)
            self.world.run(passed / (1 + drift))
            self.assertAlmostEqual(self.one.steady.seconds(), before + passed, 5)
            self.assertAlmostEqual(self.one.steady.when(self.one.steady.seconds()), self.world.now, 5)
            self.assertGreaterEqual(self.one.steady.when(self.one.steady.seconds()), self.world.now)

    def test_wall_clock_step_is_reported_and_leaves_monotonic_time_unchanged(self) -> None:
        core, times = self.fake(self.one), list[float]()

        def note(now: float) -> list[object]:
            times.append(now - START_TIME)
            return []

        for error in (0, 3600, 0, 0):
            self.one.clock_error = error
            self.one.do(note)  # type: ignore[arg-type]
            self.world.run(1)
        self.assertEqual(times, [0, 1, 2, 3])
        self.assertEqual(core.seen, [(START_TIME + 1, "clock", 3600), (START_TIME + 2, "clock", 0)])


def digest(seed: int) -> str:
    """Return a hash of every line written in a run with faults, with its writer and time."""
    whole = sha256()
    world = World(seed)
    carry = world.write

    def write(peer: SimPeer, action: WriteLines) -> None:
        whole.update(f"{world.now!r} {peer.name} {action.link}\n".encode() + b"\n".join(action.lines))
        carry(peer, action)

    world.write = write  # type: ignore[method-assign]
    SCENARIOS["third-dies"](world, 8)
    world.run(10)
    return whole.hexdigest()


class DiskTests(SynchronousTestCase):
    """Uncommitted changes are lost."""

    def test_turn_that_changes_the_log_commits_even_without_actions(self) -> None:
        """A peer without neighbours has nothing to send."""
        peer = World(0).add()
        peer.start()
        self.assertFalse(peer.log.is_changed)
        peer.on_commit = lambda: CommitOutcome.DIES_BEFORE
        broadcast_from([peer])
        self.assertEqual((peer.sent, len(peer.log), peer.running), ([], 0, False))


class RepublishTests(SynchronousTestCase):
    """A peer republishes its messages in a new stream."""

    def test_message_is_tracked_when_two_streams_start_in_one_turn(self) -> None:
        world = World(1)
        peer = world.genesis()
        broadcast_from([peer])
        [(_, message)] = peer.sent
        spread = peer.core.eager_push

        def renew_twice() -> None:
            spread._start_new_stream()
            spread.publish([message])
            spread._start_new_stream()

        peer.do(lambda now: peer.core._run_turn(now, renew_twice))
        self.assertEqual(peer.places[message], ((peer.peer, spread.epoch - 1), range(1, 2)))


class SybilTests(SynchronousTestCase):
    def test_stand_in_for_a_peer_completes_a_handshake(self) -> None:
        """`SybilPeer` is cast to `SimPeer`, so mypy does not report a method that it lacks."""
        world = World(0)
        attacker = SybilAttacker(world, 2, 1)
        attacker.attack(world.genesis())
        world.run(5)
        self.assertTrue(any(puppet.neighbours for puppet in attacker.puppets))
