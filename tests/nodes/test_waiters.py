"""Tests for several Deferreds that wait for the same event."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.waiters import Waiters


class WaitersTests(SynchronousTestCase):
    """Callbacks that change the list of waiters while it is being woken."""

    def setUp(self) -> None:
        self.waiters = Waiters()
        self.first, self.second = self.waiters.wait(), self.waiters.wait()

    def test_waiter_cancelled_by_an_earlier_callback_is_not_woken(self) -> None:
        self.first.addCallback(lambda _: self.second.cancel())
        self.waiters.wake()
        self.successResultOf(self.first)
        self.failureResultOf(self.second, CancelledError)

    def test_wait_started_in_a_callback_waits_for_the_next_wake(self) -> None:
        again: list[Deferred[None]] = []
        self.first.addCallback(lambda _: again.append(self.waiters.wait()))
        self.waiters.wake()
        self.successResultOf(self.second)
        self.assertNoResult(again[0])
        self.waiters.wake()
        self.successResultOf(again[0])
