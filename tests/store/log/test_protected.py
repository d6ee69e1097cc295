"""Both logs spare the owner's protected bundles."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.store.log.entries import A, B, filled, numbers_and_seqs, seqs
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.protected_bundles import COVERED, OPEN_END, ProtectedBundles, backlog_key
from twisted_p2p.store.log.memory_log import MemoryLog
from twisted_p2p.store.log.recovery import drop_orphan_entries
from twisted_p2p.store.log.sqlite_log import SqliteLog

LATER = 10 * LAN.retention_age


def delayed_from(seq: int) -> ProtectedBundles:
    return ProtectedBundles(A[0], {A: seq}, {A: OPEN_END})


def expired(log: Any, now: float = LATER) -> Any:
    while log.expire(now):
        log.commit()
    log.commit()
    return log


def held(log: Any, stream: Any) -> list[int]:
    return [seq for seq in range(1, 40) if log.floor(stream, seq) == seq]


class ProtectionSuite:
    def make(self, config: Config = LAN) -> Any:
        raise NotImplementedError

    def test_age_limit_spares_unconfirmed_bundles_until_they_are_released(self) -> None:
        log = filled(filled(self.make(), A, 1, 6), B, 1, 3)
        log.protected = delayed_from(3)
        expired(log)
        self.assertEqual((seqs(log, A, 3), log.floor(A), log.floor(B), len(log)), ([3, 4, 5, 6], 3, 3, 5))
        filled(log, A, 7, 8, LATER)
        self.assertEqual((seqs(log, A, 3), numbers_and_seqs(log)), ([3, 4, 5, 6, 7, 8], [(10, 7), (11, 8)]))
        self.assertEqual(log.history(LATER, None, 1), {A: 8})
        log.protected = ProtectedBundles(A[0])
        self.assertEqual((held(expired(log), A), log.size), ([7, 8], 30))

    def test_bundles_around_a_protected_range_expire(self) -> None:
        log = filled(self.make(), A, 1, 9)
        log.protected = ProtectedBundles(A[0], ranges={A: [(range(3, 5), COVERED)]})
        self.assertEqual((held(expired(log), A), seqs(log, A, 3), seqs(log, A, 5)), ([3, 4, 9], [3, 4], []))
        self.assertEqual(held(filled(log, A, 10, 10, LATER), A), [3, 4, 10])

    def test_full_log_drops_newer_bundles_of_other_origins_before_delayed_ones(self) -> None:
        log = self.make(attrs.evolve(LAN, retention_count=10))
        log.protected = delayed_from(2)
        filled(filled(filled(log, A, 1, 6), B, 1, 4), A, 7, 10)
        self.assertEqual((held(log, A), held(log, B)), ([*range(2, 11)], [4]))
        filled(log, A, 11, 12)
        self.assertEqual((held(log, A), held(log, B)), ([*range(4, 13)], [4]))

    def test_full_log_drops_the_oldest_delayed_bundle_and_readers_still_get_the_newest(self) -> None:
        log = self.make(attrs.evolve(LAN, retention_count=5))
        log.protected = delayed_from(1)
        filled(expired(filled(log, A, 1, 4)), A, 5, 7, LATER)
        self.assertEqual((held(log, A), numbers_and_seqs(log)), ([3, 4, 5, 6, 7], [(5, 5), (6, 6), (7, 7)]))

    def test_covered_bundles_do_not_displace_those_of_other_origins(self) -> None:
        log = self.make(attrs.evolve(LAN, retention_count=6))
        log.protected = ProtectedBundles(A[0], ranges={A: [(range(1, 6), COVERED)]})
        filled(expired(filled(log, A, 1, 5)), B, 1, 3, LATER)
        self.assertEqual((held(log, A), held(log, B)), ([3, 4, 5], [1, 2, 3]))


class MemoryLogTests(ProtectionSuite, SynchronousTestCase):
    def make(self, config: Config = LAN) -> Any:
        return MemoryLog(config)


class SqliteLogTests(ProtectionSuite, SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp(), "log")
        self.path.parent.mkdir(parents=True)

    def make(self, config: Config = LAN) -> Any:
        log = SqliteLog(self.path, config, "OFF")
        log.load()
        self.addCleanup(log.close)
        return log

    def test_repair_keeps_only_the_expired_bundles_that_are_recorded_as_protected(self) -> None:
        log = self.make()
        log.keep(backlog_key(A), 5)
        log.protected = delayed_from(3)
        filled(expired(filled(log, A, 1, 6)), A, 7, 7, LATER).close()
        with closing(sqlite3.connect(self.path)) as database:
            drop_orphan_entries(database)
            self.assertEqual(database.execute("SELECT seq FROM entries ORDER BY seq").fetchall(), [(5,), (6,), (7,)])

    def test_old_backlog_survives_a_restart_and_the_loss_of_the_index(self) -> None:
        log = self.make()
        log.keep(backlog_key(A), 3)
        log.protected = delayed_from(3)
        filled(expired(filled(log, A, 1, 6)), A, 7, 7, LATER).close()
        log = expired(self.make())
        self.assertEqual(held(log, A), [3, 4, 5, 6, 7])
        log.close()
        self.path.write_bytes(b"damage" * 2_000)
        self.assertEqual(seqs(expired(self.make()), A, 3), [3, 4, 5, 6, 7])
