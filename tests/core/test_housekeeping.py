"""Tests for the periodic expiry of old state."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.hash_tree import bucket_of
from twisted_p2p.core.joining.restart_state import HOUSEKEEPING_INTERVAL
from twisted_p2p.store.log.memory_log import MemoryLog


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
        stage.pass_time(HOUSEKEEPING_INTERVAL / 2)
        first, log.steps = log.steps, 0
        stage.pass_time(3 * HOUSEKEEPING_INTERVAL)
        self.assertGreater(first, 10)
        self.assertLess(abs(log.steps - 6 * first), first / 5)

    def test_stream_is_served_for_a_gap_timeout_after_its_last_announcement(self) -> None:
        """Even with a short retention, a neighbour gets the bundle that proves its gap. Later the stream is dropped."""
        stage, origin = Stage(attrs.evolve(LAN, retention_age=10.0)), Puppet(0x30)
        line, positions = stage.befriend(Puppet(0x10)), stage.core.positions
        stage.befriend(Puppet(0x11)).send_lines(origin.bundle(1))
        stage.pass_time(2 * HOUSEKEEPING_INTERVAL - 1)
        self.assertEqual(positions.in_bucket(bucket_of(origin.peer)), [(*origin.stream, 2)])
        stage.pass_time(LAN.gap_patience + 5)
        self.assertEqual(positions.in_bucket(bucket_of(origin.peer)), [])
        line.take_all()
        line.send(wire.Graft([(*origin.stream, 1)]))
        stage.pass_time(1)
        self.assertEqual(line.take_seqs(), [1])
        stage.pass_time(HOUSEKEEPING_INTERVAL)
        self.assertFalse(positions.knows(origin.stream))
