"""Tests for the periodic expiry of old state."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Stage
from twisted_p2p.core.config import LAN
from twisted_p2p.core.restart import HOUSEKEEPING
from twisted_p2p.store.log.streamlog import MemoryLog


class FullLog(MemoryLog):
    """A log that always has more entries to expire. `steps` counts the calls to `expire`."""

    steps = 0

    def expire(self, now: float) -> bool:
        """Count the call, and report that more remains."""
        self.steps += 1
        return True


class HousekeepingTests(SynchronousTestCase):
    """Log expiry runs in small batches."""

    def test_long_expiry_keeps_a_constant_pace(self) -> None:
        """Later housekeeping runs do not start additional chains of batches."""
        log = FullLog(LAN)
        stage = Stage(log=log)
        stage.pass_time(HOUSEKEEPING / 2)
        first, log.steps = log.steps, 0
        stage.pass_time(3 * HOUSEKEEPING)
        self.assertGreater(first, 10)
        self.assertLess(abs(log.steps - 6 * first), first / 5)
