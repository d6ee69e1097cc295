"""The durable log applies retention in small steps, and must end where the in-memory log does in one."""

import random

import attrs

from tests.store.log.entries import NO_BYTE_LIMIT, A, B, C, filled, numbers_and_seqs, seqs
from tests.store.log.test_protected import LATER, delayed_from, expired, held
from tests.store.log.test_sqlite_log import SqliteLogCase
from twisted_p2p.core.config import LAN
from twisted_p2p.core.protected_bundles import COVERED, OPEN_END, ProtectedBundles
from twisted_p2p.store.log import compaction, expiry, memory_log, reading
from twisted_p2p.store.log.memory_log import MemoryLog
from twisted_p2p.store.log.sqlite_log import EXPIRY_SLACK_PER_HOUR

STREAMS = A, (A[0], 2), B, C


def contents(log):
    return log.first, len(log), log.size, [held(log, stream) for stream in STREAMS], log.entries(0, NO_BYTE_LIMIT)


class RetentionCase(SqliteLogCase):
    def make(self, name="log", **settings):
        return self.opened(attrs.evolve(LAN, **settings), self.folder / name, synchronous="OFF")

    def rows(self, log, table="entries"):
        return log._database.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


class SameResultTests(RetentionCase):
    def assert_same_retention(self, seed, **limits):
        """Write the same random bundles and gaps to both logs, while the protection of one origin's bundles changes."""
        self.patch(expiry, "MAX_DROP_BYTES_PER_TURN", 1)
        rng, positions, now = random.Random(seed), dict.fromkeys(STREAMS, 1), 0.0
        durable = self.make(str(seed), retention_age=100.0, **limits)
        logs = durable, MemoryLog(durable.config)
        for step in range(70):
            if step % 10 == 0:
                first, stream = rng.randint(3, positions[A] + 3), rng.choice(STREAMS[:2])
                delayed = rng.choice([{}, {stream: OPEN_END}])
                for log in logs:
                    log.protected = ProtectedBundles(A[0], {stream: first}, delayed, {A: [(range(2, 3), COVERED)]})
                    expired(log, now)
            stream, size, is_gap = rng.choice([A, A, *STREAMS]), rng.randint(3, 30), rng.random() < 0.08
            now += rng.choice([0, 0, 1, 5, 5, 60])
            for log in logs:
                expired(log, now)
                if is_gap:
                    log.skip(stream, positions[stream], positions[stream], now)
                else:
                    log.append(stream, positions[stream], b"x" * size, now)
                expired(log, now)
            positions[stream] += 1
            self.assertEqual(contents(logs[0]), contents(logs[1]), f"step {step}")

    def test_both_logs_retain_the_same_within_a_count_limit(self):
        self.assert_same_retention(1, retention_count=12)

    def test_both_logs_retain_the_same_within_a_byte_limit(self):
        self.assert_same_retention(2, retention_bytes=200)

    def test_both_logs_retain_the_same_if_the_spared_bundles_alone_exceed_the_limits(self):
        self.assert_same_retention(3, retention_count=3, retention_bytes=60)


class BoundedStepTests(RetentionCase):
    def steps(self, log, now=LATER):
        """Return the number of bundles after each step of expiry."""
        counts, has_more = [], True
        while has_more:
            has_more = log.expire(now)
            log.commit()
            counts.append(len(log))
        return counts

    def test_released_backlog_is_dropped_in_steps(self):
        log = filled(self.make(), A, 1, 8)
        log.protected = delayed_from(1)
        expired(log).protected = ProtectedBundles(A[0])
        self.patch(expiry, "MAX_DROP_BYTES_PER_TURN", 30)
        self.assertEqual(self.steps(log), [5, 2, 1])

    def test_spared_bundles_are_dropped_in_steps_when_the_limit_is_lowered(self):
        log = self.make()
        for number in range(8):
            filled(log, (f"{number:064x}", 1), 1, 1)
        expired(log).config = attrs.evolve(LAN, retention_count=1)
        self.patch(expiry, "MAX_DROP_BYTES_PER_TURN", 20)
        self.assertEqual((log.expire(LATER), len(log)), (True, 6))
        self.assertEqual((self.steps(log)[-1], log.floor((f"{7:064x}", 1)), self.rows(log)), (1, 1, 1))

    def test_rows_of_several_forgotten_streams_are_deleted_in_steps(self):
        self.patch(compaction, "MAX_DROPS_PER_TURN", 3)
        log = filled(filled(filled(self.make(), A, 1, 2), B, 1, 5), C, 1, 1)
        for stream in A, B:
            log.forget(stream)
        steps = [(log.expire(0.0), log.commit(), self.rows(log), self.rows(log, "forgotten")) for _ in range(3)]
        self.assertEqual(steps, [(True, None, 5, 1), (True, None, 2, 1), (False, None, 1, 0)])

    def test_eviction_deletes_the_rows_of_a_forgotten_stream_that_it_passes(self):
        log = filled(filled(filled(self.make(retention_share=1.0), C, 1, 2), A, 1, 3), B, 1, 4)
        log.forget(A)
        log.commit()
        log.config = attrs.evolve(log.config, retention_count=4)
        log.expire(0.0)
        self.assertEqual((self.rows(log), held(log, B), held(log, C)), (4, [2, 3, 4], [2]))

    def test_stream_is_readable_again_after_the_turn_that_forgot_it_is_rolled_back(self):
        log = filled(self.make(), A, 1, 3)
        log.forget(A)
        log.rollback()
        self.assertEqual(seqs(expired(log, 0.0), A, 1), [1, 2, 3])

    def test_rolled_back_deletion_of_forgotten_rows_leaves_them_hidden(self):
        log = filled(filled(self.make(), A, 1, 3), B, 1, 1)
        log.forget(A)
        log.commit()
        entries = log.entries(0, NO_BYTE_LIMIT)
        log.expire(0.0)
        log.rollback()
        self.assertEqual((log.entries(0, NO_BYTE_LIMIT), self.rows(expired(log, 0.0))), (entries, 1))

    def test_dropped_range_is_removed_when_expiry_reaches_it_after_a_rollback_or_a_reload(self):
        for name in "rollback", "load":
            log = filled(filled(self.make(name, retention_count=5), B, 1, 2), A, 1, 5)
            self.assertEqual(self.rows(log, "runs"), 1)
            log.expire(LATER)
            getattr(log, name)()
            self.assertEqual((expired(log).first, self.rows(log, "runs")), (8, 0))

    def test_expiry_by_age_is_delayed_by_a_slack_for_each_whole_hour(self):
        log = filled(self.make(retention_age=2.5 * 3_600), A, 1, 3, now=1_000.0)
        due = 1_000 + 2.5 * 3_600 + 2 * EXPIRY_SLACK_PER_HOUR
        self.assertEqual([len(expired(log, now)) for now in (due, due + 1)], [3, 1])

    def test_full_log_frees_a_fraction_of_either_limit_at_once(self):
        for module in expiry, memory_log:
            self.patch(module, "EVICTION_DIVISOR", 4)
        for number, limit in enumerate([{"retention_count": 20}, {"retention_bytes": 200}]):
            durable = self.make(str(number), **limit)
            for log in durable, MemoryLog(durable.config):
                self.assertEqual((len(filled(log, A, 1, 20)), len(filled(log, A, 21, 21))), (20, 15))

    def test_entries_are_read_from_the_index_in_pages_without_skipping_any(self):
        self.patch(reading, "_PAGE_ENTRIES", 3)
        filled(self.make(), A, 1, 4).close()
        log = filled(self.make(), A, 5, 6)
        pages = [[seq for _, seq in numbers_and_seqs(log, after)] for after in (0, 3)]
        self.assertEqual(pages, [[1, 2, 3], [4, 5, 6]])

    def test_memory_log_serves_a_stream_whose_freed_slots_were_compacted(self):
        self.patch(memory_log, "_MIN_COMPACT_SLOTS", 4)
        log = MemoryLog(attrs.evolve(LAN, retention_count=3))
        for seq in range(1, 20):
            first = max(1, seq - 2)
            filled(log, A, seq, seq)
            self.assertEqual((log.floor(A), seqs(log, A, first)), (first, [*range(first, seq + 1)]))
            self.assertLessEqual(len(log._streams[A].lines), 7)
