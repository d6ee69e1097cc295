"""Tests for the shorter retention on a nearly full disk, and in memory."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import attrs
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.config import LAN
from twisted_p2p.net.storage import volatile_log
from twisted_p2p.store.log.disk_space import AMPLE_FREE_BYTES, MIN_FREE_BYTES, SpaceGuard
from twisted_p2p.store.log.sqlite_log import SqliteLog

DAY = 86_400
NOW = 100 * DAY
STREAM = "10" * 32, 1


class SpaceGuardTests(SynchronousTestCase):
    def test_retention_shrinks_by_a_tenth_down_to_12_hours_while_space_is_short(self):
        for free, size, age, expected in (
            (MIN_FREE_BYTES + 1_000, 1_000, 10 * DAY, LAN.retention_age),
            (MIN_FREE_BYTES + 999, 1_000, 10 * DAY, 9 * DAY),
            (AMPLE_FREE_BYTES, 2**30, 10 * DAY, LAN.retention_age),
            (0, 0, 40 * DAY, 27 * DAY),
            (0, 0, DAY / 2 + 1, DAY / 2),
            (0, 0, DAY / 2, LAN.retention_age),
        ):
            guard = SpaceGuard(Path("log"), lambda _, free=free: free)
            self.assertEqual(guard.limit(LAN, NOW, NOW - age, size).retention_age, expected)

    def test_short_retention_is_unchanged(self):
        config = attrs.evolve(LAN, retention_age=60.0)
        self.assertIs(SpaceGuard(Path("log"), lambda _: 0).limit(config, NOW, 0.0, 0), config)

    def test_file_system_that_reports_no_size_is_not_full(self):
        for total, expected in (0, LAN.retention_age), (2**30, 9 * DAY):
            self.patch(shutil, "disk_usage", lambda _, total=total: SimpleNamespace(total=total, free=0))
            self.assertEqual(SpaceGuard(Path("log")).limit(LAN, NOW, NOW - 10 * DAY, 0).retention_age, expected)

    def test_warning_is_logged_once_a_day(self):
        guard = SpaceGuard(Path("log"), lambda _: 0)
        with capturedLogs() as events:
            for now in NOW, NOW + DAY - 1, NOW + DAY:
                guard.limit(LAN, now, 0.0, 0)
        self.assertEqual(len(events), 2)

    def test_log_drops_old_bundles_only_on_a_full_disk(self):
        for free, floor in (AMPLE_FREE_BYTES, 1), (0, 2):
            Path(folder := self.mktemp()).mkdir()
            path = Path(folder, "messages.sqlite")
            log = SqliteLog(path, LAN, space=SpaceGuard(path, lambda _, free=free: free))
            self.addCleanup(log.close)
            log.load()
            for seq, age in (1, 10 * DAY), (2, DAY), (3, 0):
                log.append(STREAM, seq, b"x" * 300, NOW - age)
                log.commit()
            while log.expire(NOW):
                log.commit()
            self.assertEqual(log.floor(STREAM), floor)


class VolatileLogTests(SynchronousTestCase):
    def test_bundles_older_than_12_hours_stay_within_16_mib_unless_the_user_has_set_a_limit(self):
        for config, age, floor in (LAN, DAY, 5), (LAN, DAY / 3, 1), (attrs.evolve(LAN, retention_age=7 * DAY), DAY, 1):
            log = volatile_log(config)
            for seq in range(1, 21):
                log.append(STREAM, seq, b"x" * 2**20, NOW - age)
            log.expire(NOW)
            self.assertEqual(log.floor(STREAM), floor)
