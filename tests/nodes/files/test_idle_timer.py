"""Tests for the timer behind the timeouts of files and folders."""

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.files.idle_timer import IdleTimer


class IdleTimerTests(SynchronousTestCase):
    def test_timeout_of_zero_expires_in_the_next_turn(self) -> None:
        clock = Clock()
        waiting = Deferred.fromCoroutine(IdleTimer(clock).wait(0))
        self.assertNoResult(waiting)
        clock.advance(0)
        self.successResultOf(waiting)
