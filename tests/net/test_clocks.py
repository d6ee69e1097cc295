"""Tests that a peer's timers are immune to wall clock steps."""

import queue
import threading
from collections.abc import Callable

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTCP
from twisted.internet.protocol import Factory
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.net.memory import Net
from twisted_p2p.core.actions import Changed, Deliver, Kind, Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.net.clocks import (
    CHECK_INTERVAL,
    ClockStepWatcher,
    MonotonicReactor,
    PeerClock,
    boot_number,
    date,
    make_monotonic,
    monotonic_time,
    monotonic_timers,
    wall_clock_of,
)

HOUR, DAY = 3600.0, 86_400.0


class MonotonicReactorTests(SynchronousTestCase):
    """The wrapper for an application's reactor, which uses the wall clock."""

    def setUp(self) -> None:
        self.wall = MemoryReactorClock()
        self.wall.advance(1e9)
        self.passed = 0.0
        self.steady = MonotonicReactor(self.wall, lambda: self.passed)
        self.called: list[str] = []

    def pass_time(self, seconds: float) -> None:
        """Advance both clocks."""
        self.passed += seconds
        self.wall.advance(seconds)

    def step(self, seconds: float) -> None:
        """Step the wall clock. The reactor runs the calls that become due before the wrapper is notified."""
        self.wall.rightNow += seconds
        self.wall.advance(0)
        self.steady.on_clock_step()

    def test_backward_step_does_not_delay_a_timer(self) -> None:
        self.steady.callLater(5, self.called.append, "a")
        self.pass_time(2)
        self.step(-HOUR)
        self.pass_time(2.9)
        self.assertEqual(self.called, [])
        self.pass_time(0.1)
        self.assertEqual(self.called, ["a"])

    def test_forward_step_does_not_fire_a_timer_early(self) -> None:
        self.steady.callLater(5, self.called.append, "a")
        self.step(HOUR)
        self.pass_time(4.9)
        self.assertEqual(self.called, [])
        self.pass_time(0.1)
        self.assertEqual(self.called, ["a"])

    def test_timer_that_became_due_before_the_step_was_detected_fires_at_once(self) -> None:
        self.steady.callLater(0, self.called.append, "a")
        self.wall.rightNow -= HOUR
        self.pass_time(1)
        self.assertEqual(self.called, [])
        self.steady.on_clock_step()
        self.pass_time(0)
        self.assertEqual(self.called, ["a"])

    def test_call_implements_delay_reset_and_cancel_of_idelayedcall(self) -> None:
        call = self.steady.callLater(5, self.called.append, "a")
        self.assertTrue(verifyObject(IDelayedCall, call))
        call.delay(5)
        self.assertEqual((call.getTime(), call.active()), (10, True))
        self.pass_time(9)
        call.reset(3)
        self.pass_time(2.9)
        self.assertEqual(self.called, [])
        self.pass_time(0.1)
        self.assertEqual((self.called, call.active()), (["a"], False))
        for act in (call.cancel, lambda: call.delay(1), lambda: call.reset(1)):
            self.assertRaises(AlreadyCalled, act)
        other = self.steady.callLater(5, self.called.append, "b")
        other.cancel()
        self.assertRaises(AlreadyCancelled, other.cancel)
        self.assertEqual((self.wall.getDelayedCalls(), self.steady.calls), ([], {}))

    def test_other_methods_and_interfaces_are_delegated_to_the_reactor(self) -> None:
        self.assertTrue(IReactorTCP.providedBy(self.steady))
        self.steady.listenTCP(5050, Factory())
        self.assertEqual(len(self.wall.tcpServers), 1)


class ClockStepWatcherTests(SynchronousTestCase):
    """The thread that detects clock steps."""

    def test_each_step_is_reported_once_in_the_reactor_thread_and_jitter_is_ignored(self) -> None:
        reactor = MonotonicReactor(MemoryReactorClock(), lambda: 0.0)
        told: list[Callable[[], None]] = []
        reactor.callFromThread = told.append
        ahead = iter((0.0, 0.1, -HOUR, -HOUR, HOUR, HOUR))
        slept: list[float] = []

        def sleep(seconds: float) -> None:
            slept.append(seconds)
            if len(slept) == 6:
                watch.unregister(reactor)

        watch = ClockStepWatcher(lambda: next(ahead), sleep)
        watch._reactors[reactor] = None
        watch.run(0.0)
        self.assertEqual(told, [reactor.on_clock_step] * 2)
        self.assertEqual(slept, [CHECK_INTERVAL] * 6)

    def test_one_thread_runs_while_any_reactor_is_registered_and_starts_again_later(self) -> None:
        threads, may_check = queue.Queue[threading.Thread](), threading.Semaphore(0)

        def sleep(seconds: float) -> None:
            threads.put(threading.current_thread())
            may_check.acquire(timeout=60)

        watch = ClockStepWatcher(lambda: 0.0, sleep)
        reactors = [MonotonicReactor(MemoryReactorClock()) for _ in range(2)]
        for _ in range(2):
            for reactor in reactors:
                watch.register(reactor)
            thread = threads.get(timeout=60)
            for reactor in reactors:
                watch.unregister(reactor)
            may_check.release()
            thread.join(60)
            self.assertEqual((thread.daemon, thread.is_alive(), threads.empty()), (True, False, True))


class ClockSelectionTests(SynchronousTestCase):
    """The choice of clocks for each kind of reactor."""

    def test_fake_reactor_provides_both_monotonic_and_wall_time(self) -> None:
        reactor = MemoryReactorClock()
        reactor.advance(5)
        timers, seconds = monotonic_timers(reactor)
        self.assertIs(timers, reactor)
        self.assertEqual((seconds(), wall_clock_of(reactor)()), (5, 5))

    def test_application_reactor_is_wrapped_and_private_reactor_is_made_monotonic(self) -> None:
        reactor = SelectReactor()
        self.addCleanup(reactor.waker.connectionLost, None)
        before = reactor.seconds
        timers, seconds = monotonic_timers(reactor)
        self.assertEqual((timers.reactor, seconds, wall_clock_of(reactor)), (reactor, monotonic_time, date))
        self.assertIs(reactor.seconds, before)
        make_monotonic(reactor)
        self.assertEqual((*monotonic_timers(reactor), wall_clock_of(reactor)), (reactor, monotonic_time, date))
        self.assertAlmostEqual(reactor.callLater(5, lambda: None).getTime(), monotonic_time() + 5, 0)

    def test_pending_timer_keeps_its_delay_when_the_reactor_is_made_monotonic(self) -> None:
        reactor = SelectReactor()
        self.addCleanup(reactor.waker.connectionLost, None)
        call = reactor.callLater(5, lambda: None)
        make_monotonic(reactor)
        self.assertLess(abs(call.getTime() - monotonic_time() - 5), 1)

    def test_boot_number_is_stable_and_zero_for_a_fake_reactor(self) -> None:
        self.assertEqual((PeerClock(MemoryReactorClock()).boot, boot_number()), (0, boot_number()))
        self.assertLess(boot_number(), 2**48)

    def test_peer_clock_reports_the_size_of_each_step_once(self) -> None:
        reactor, ahead = MemoryReactorClock(), [0.0]
        clock = PeerClock(reactor, lambda: reactor.seconds() + ahead[0])
        clock.start()
        found = []
        for ahead[0] in (0.0, 0.1, HOUR, HOUR, -HOUR):
            reactor.advance(CHECK_INTERVAL)
            found += [clock.detect_step(reactor.seconds()), clock.detect_step(reactor.seconds())]
        self.assertEqual(found, [0, 0, 0, 0, HOUR, 0, 0, 0, -2 * HOUR, 0])
        self.assertEqual(clock.wall_offset, -HOUR)


class ServiceClockStepTests(SynchronousTestCase):
    """The wall clock is stepped while peers are running."""

    def setUp(self) -> None:
        """Start two neighbouring peers."""
        self.net = Net()
        self.one, self.two = self.net.service(5050), self.net.service(5051)
        self.one.start()
        self.one.join([], genesis=True)
        self.two.start()
        self.two.join([("127.0.0.1", 5050)])
        self.net.run(5)

    def kinds(self) -> set[Kind]:
        """Return the kinds of all changes reported to both applications."""
        return {told.kind for each in self.net.events.values() for told in each if isinstance(told, Changed)}

    def test_clock_steps_cause_no_failures_suspensions_or_lost_messages(self) -> None:
        joined = self.kinds()
        for step in (-HOUR, HOUR, 60 * DAY, -120 * DAY, 60 * DAY):
            self.net.ahead += step
            self.net.run(30)
            self.one.broadcast([b'{"id":"%b","time":1.5,"values":[1]}' % (b"0" * 64)])
            self.net.run(1)
        delivered = [told for told in self.net.events[self.two] if isinstance(told, Deliver)]
        self.assertEqual((len(delivered), self.kinds()), (5, joined))

    def test_peer_started_two_days_ahead_joins_once_its_clock_is_corrected(self) -> None:
        self.net.ahead = 2 * DAY
        three = self.net.service(5052)
        three.start()
        self.net.ahead = 0.0
        self.assertGreater(three.core.membership.own.incarnation, (self.net.reactor.seconds() + DAY) * 1000)
        self.net.run(CHECK_INTERVAL)
        three.join([("127.0.0.1", 5050)])
        self.net.run(20)
        self.assertEqual(len(self.one.core.membership.entries), 3)

    def test_ban_issued_with_a_wrong_clock_keeps_its_duration_after_the_correction(self) -> None:
        self.net.ahead = 2 * DAY
        self.net.run(2)
        self.one.core.penalties.ban("192.0.2.1", Reason.FLOODING.value)
        self.one.run(lambda core, now: core.wake(now))
        self.net.ahead = 0.0
        self.net.run(2)
        [ban] = self.one.bans()
        self.assertAlmostEqual(ban.until, self.net.reactor.seconds() + LAN.ban_time, -1)
        self.net.run(LAN.ban_time)
        self.assertEqual((self.one.bans(), self.one.core.penalties.is_banned("192.0.2.1")), ([], False))
