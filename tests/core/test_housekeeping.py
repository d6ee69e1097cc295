"""What a peer forgets in time."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Stage
from twisted_p2p.core.config import LAN
from twisted_p2p.core.restart import HOUSEKEEPING
from twisted_p2p.store.log.streamlog import MemoryLog


class FullLog(MemoryLog):
    """One from which there is always more to drop. `steps`: how often it was asked to."""

    steps = 0

    def expire(self, now: float) -> bool:
        """Drop a part."""
        self.steps += 1
        return True


class HousekeepingTests(SynchronousTestCase):
    """It is done a little at a time."""

    def test_long(self) -> None:
        """Where dropping old bundles takes minutes, it goes on at the same pace, and not ever faster."""
        log = FullLog(LAN)
        stage = Stage(log=log)
        stage.pass_time(HOUSEKEEPING / 2)
        first, log.steps = log.steps, 0
        stage.pass_time(3 * HOUSEKEEPING)
        self.assertGreater(first, 10)
        self.assertLess(abs(log.steps - 6 * first), first / 5)
