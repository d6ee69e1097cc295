"""Timers fire once and in order, and failure timeouts exclude local stalls."""

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.local_health import LocalHealth
from twisted_p2p.core.timers import TimerHeap

STALL = 1.0


class TimerHeapTests(SynchronousTestCase):
    """Scheduling, cancelling and postponing timers."""

    def setUp(self) -> None:
        """Start with an empty heap at time 100."""
        self.timers = TimerHeap(100.0)
        self.fired: list[str] = []

    def after(self, delay: float, name: str, detects_failure: bool = False):  # type: ignore[no-untyped-def]
        """Schedule a timer that records its name."""
        return self.timers.after(delay, lambda: self.fired.append(name), detects_failure)

    def wake(self, now: float) -> list[str]:
        """Wake at `now`, and return the names of the timers that fired."""
        self.fired = []
        self.timers.advance(now, STALL)
        self.timers.fire()
        return self.fired

    def test_empty_heap_needs_no_wake_up(self) -> None:
        self.assertIsNone(self.timers.next_wake)
        self.assertEqual(self.wake(200.0), [])
        self.assertEqual(len(self.timers), 0)

    def test_timers_fire_by_deadline_then_in_creation_order(self) -> None:
        for delay, name in [(0.3, "c"), (0.1, "a"), (0.3, "d"), (0.2, "b")]:
            self.after(delay, name)
        self.assertEqual(self.timers.next_wake, 100.1)
        self.assertEqual(self.wake(100.15), ["a"])
        self.assertEqual(self.wake(100.5), ["b", "c", "d"])
        self.assertIsNone(self.timers.next_wake)

    def test_timer_does_not_fire_early(self) -> None:
        self.after(1.0, "a")
        self.assertEqual(self.wake(100.999), [])
        self.assertEqual(self.wake(101.0), ["a"])
        self.assertEqual(self.wake(101.0), [])

    def run_other_turn(self, now: float) -> list[str]:
        """Run an unrelated turn at `now`, and return the names of the timers that fired."""
        self.fired = []
        self.timers.advance(now, STALL)
        self.timers.fire_flexible()
        return self.fired

    def test_flexible_timer_fires_with_any_turn_in_its_window_or_at_the_end(self) -> None:
        for name in "ab":
            self.timers.between(1.0, 2.0, lambda name=name: self.fired.append(name))
        self.assertEqual(self.timers.next_wake, 102.0)
        self.assertEqual(self.run_other_turn(100.999), [])
        self.assertEqual(self.run_other_turn(101.0), ["a", "b"])
        self.assertEqual((self.run_other_turn(101.5), self.wake(102.0), self.timers.next_wake), ([], [], None))
        self.timers.between(1.0, 2.0, lambda: self.fired.append("c"))
        self.assertEqual((self.wake(104.0), self.run_other_turn(104.0)), (["c"], []))

    def test_flexible_timer_scheduled_while_firing_waits_for_the_next_turn(self) -> None:
        self.timers.between(0.0, 1.0, lambda: self.timers.between(0.0, 1.0, lambda: self.fired.append("again")))
        self.assertEqual((self.run_other_turn(100.0), self.run_other_turn(100.0)), ([], ["again"]))

    def test_cancelled_flexible_timer_never_fires(self) -> None:
        self.timers.between(1.0, 2.0, lambda: self.fired.append("a")).cancel()
        self.assertEqual((self.run_other_turn(101.5), self.wake(102.5), len(self.timers)), ([], [], 0))

    def test_cancelled_timer_does_not_fire_and_cancel_is_idempotent(self) -> None:
        first, second = self.after(1.0, "a"), self.after(2.0, "b")
        first.cancel()
        first.cancel()
        self.assertEqual(len(self.timers), 1)
        self.assertEqual(self.timers.next_wake, 102.0)
        self.assertEqual(self.wake(102.0), ["b"])
        second.cancel()
        self.assertEqual(len(self.timers), 0)

    def test_timer_cancelled_by_a_simultaneous_timer_does_not_fire(self) -> None:
        self.timers.after(1.0, lambda: second.cancel())
        second = self.after(1.0, "b")
        self.assertEqual(self.wake(101.0), [])

    def test_timer_scheduled_while_firing_waits_for_the_next_wake_up(self) -> None:
        """This guarantees that each wake-up terminates."""
        self.timers.after(1.0, lambda: self.after(0.0, "again"))
        self.assertEqual(self.wake(101.0), [])
        self.assertEqual(self.timers.next_wake, 101.0)
        self.assertEqual(self.wake(101.0), ["again"])

    def test_time_never_moves_backwards(self) -> None:
        self.timers.advance(110.0, STALL)
        self.timers.advance(105.0, STALL)
        self.assertEqual(self.timers.now, 110.0)
        self.after(1.0, "a")
        self.assertEqual(self.timers.next_wake, 111.0)

    def test_slightly_late_wake_up_does_not_postpone_failure_timers(self) -> None:
        self.after(1.0, "mine")
        self.after(1.5, "theirs", detects_failure=True)
        self.assertEqual(self.wake(101.9), ["mine", "theirs"])

    def test_stall_postpones_only_failure_timers(self) -> None:
        self.after(1.0, "mine")
        self.after(2.0, "theirs", detects_failure=True)
        self.after(50.0, "later", detects_failure=True)
        self.assertEqual(self.wake(131.0), ["mine"])
        self.assertEqual(self.wake(131.9 + STALL), [])
        self.assertEqual(self.wake(132.0 + STALL), ["theirs"])
        self.assertEqual(self.wake(179.9 + STALL), [])
        self.assertEqual(self.wake(180.0 + STALL), ["later"])

    def test_overdue_failure_timer_waits_for_pending_input_after_a_stall(self) -> None:
        self.after(1.0, "theirs", detects_failure=True)
        self.assertEqual(self.wake(131.0), [])
        self.assertEqual(self.wake(131.0 + STALL), ["theirs"])

    def test_poor_health_extends_only_failure_timers(self) -> None:
        self.timers.health = LocalHealth(max_score=3, score=2)
        self.after(1.0, "mine")
        self.after(1.0, "theirs", detects_failure=True)
        self.assertEqual(self.wake(101.0), ["mine"])
        self.assertEqual(self.wake(102.9), [])
        self.assertEqual(self.wake(103.0), ["theirs"])

    def test_stall_is_recorded_in_health_but_mere_lateness_is_not(self) -> None:
        self.timers.health = LocalHealth(max_score=3)
        self.after(1.0, "mine")
        self.wake(101.0 + STALL)
        self.assertEqual((self.timers.health.score, self.timers.health.has_stalled_since(100.0)), (0, False))
        self.after(1.0, "mine")
        self.wake(110.0)
        self.assertEqual((self.timers.health.score, self.timers.health.has_stalled_since(109.9)), (1, True))
        self.assertFalse(self.timers.health.has_stalled_since(110.0))

    def test_long_idle_period_is_not_a_stall(self) -> None:
        self.after(60.0, "theirs", detects_failure=True)
        self.assertEqual(self.wake(160.0), ["theirs"])

    @given(
        st.lists(
            st.tuples(
                st.sampled_from(["set", "cancel", "wake"]), st.floats(0, 10, allow_nan=False, width=32), st.integers(0)
            ),
            max_size=40,
        )
    )
    @example([*(("set", delay, 0) for delay in (3.0, 1.0, 2.0, 1.0, 9.0)), ("cancel", 0.0, 2), ("wake", 3.0, 0)])
    def test_any_sequence_fires_each_uncancelled_timer_once_when_due(self, steps: list[tuple[str, float, int]]) -> None:
        timers, fired = TimerHeap(), list[int]()
        made = []
        expected: dict[int, float] = {}
        for number, (what, delay, which) in enumerate(steps):
            if what == "set":
                made.append((number, timers.after(delay, lambda n=number: fired.append(n))))  # type: ignore[misc]
                expected[number] = timers.now + delay
            elif what == "cancel" and made:
                chosen, timer = made[which % len(made)]
                timer.cancel()
                expected.pop(chosen, None)
            else:
                timers.advance(timers.now + delay, STALL)
                fired.clear()
                timers.fire()
                due = sorted((when, n) for n, when in expected.items() if when <= timers.now)
                self.assertEqual(fired, [n for _, n in due])
                for _, n in due:
                    del expected[n]
            self.assertEqual(len(timers), len(expected))
            self.assertEqual(timers.next_wake, min(expected.values(), default=None))
