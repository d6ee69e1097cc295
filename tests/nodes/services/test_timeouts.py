"""Calls that share a timer still expire each at its own deadline."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.services.timeouts import SharedTimeouts


class SharedTimeoutTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.expired = Clock(), []
        self.timeouts = SharedTimeouts(self.clock)

    def add(self, seconds):
        call = Deferred()
        call.addErrback(lambda failure: failure.trap(CancelledError) and self.expired.append(self.clock.seconds()))
        self.timeouts.add(call, seconds)
        return call

    def test_each_call_expires_at_its_deadline_with_one_timer_for_each_length(self):
        for seconds in 5, 5, 1, 5:
            self.add(seconds)
            self.clock.advance(1)
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.clock.pump([1] * 9)
        self.assertEqual((self.expired, self.clock.getDelayedCalls()), ([3, 5, 6, 8], []))

    def test_discarded_call_does_not_expire_nor_hasten_the_next(self):
        first = self.add(5)
        self.clock.advance(2)
        second = self.add(5)
        self.assertTrue(self.timeouts.discard(first, 5))
        self.clock.pump([1] * 9)
        self.assertEqual((self.expired, self.timeouts.discard(second, 5)), ([7], False))

    def test_last_discarded_call_leaves_no_timer(self):
        calls = [self.add(5), self.add(5)]
        self.assertEqual([self.timeouts.discard(each, 5) for each in (calls[0], *calls)], [True, False, True])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_errback_may_end_another_expired_call_and_repeat_it(self):
        first, second = self.add(5), self.add(5)
        first.addCallback(lambda _: second.cancel())
        second.addCallback(lambda _: self.add(5))
        self.clock.pump([5, 4, 1])
        self.assertEqual(self.expired, [5, 5, 10])

    def test_timer_that_fires_just_before_the_deadline_expires_its_call(self):
        self.add(0.3)
        self.clock.getDelayedCalls()[0].reset(0.3 - 1e-12)
        self.clock.advance(0.3 - 1e-12)
        self.assertEqual(len(self.expired), 1)

    def test_timer_that_fires_late_expires_every_overdue_call(self):
        self.add(5)
        self.clock.advance(1)
        self.add(5)
        [timer] = self.clock.getDelayedCalls()
        timer.reset(7)
        self.clock.advance(7)
        self.assertEqual((self.expired, self.clock.getDelayedCalls()), ([8, 8], []))
