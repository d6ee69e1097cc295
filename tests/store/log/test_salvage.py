"""Tests for salvaging small logs: what is restored, what becomes a gap, and how many entries are reported as lost."""

import contextlib
import sqlite3

from tests.logs import logged, texts
from tests.store.log.entries import NO_BYTE_LIMIT, A, B, C, filled, numbers_and_seqs, seqs
from tests.store.log.test_lost_writes import HoleCase
from tests.store.log.test_protected import LATER, delayed_from, expired, held
from twisted_p2p.core.protected_bundles import backlog_key
from twisted_p2p.errors import LogDamaged, LogError
from twisted_p2p.store.log import index_rebuild, numbering
from twisted_p2p.store.log.index_rebuild import salvage, set_aside
from twisted_p2p.store.log.numbering import find_holes
from twisted_p2p.store.log.recovery import record_lost_range
from twisted_p2p.system import disk


class SalvageCase(HoleCase):
    def reopen(self, boot="one start"):
        self.patch(disk, "sync", lambda file: None)
        return super().reopen(boot)

    def listed(self):
        """Return the seq of each bundle, and the first and last number of each gap."""
        log = self.reopen()[0]
        entries = log.entries(0, NO_BYTE_LIMIT)
        self.assertEqual(log.size, sum(len(entry.line or b"") for entry in entries))
        return [entry.seq if entry.line else (entry.seq, entry.last) for entry in entries]

    def connect(self):
        database = sqlite3.connect(self.path, isolation_level=None)
        self.addCleanup(database.close)
        return database


class UnreadableRows:
    """A connection on which reading certain entries fails, as it does on a damaged page."""

    def __init__(self, database, numbers, message):
        self.database, self.numbers, self.message = database, numbers, message

    def __getattr__(self, name):
        return getattr(self.database, name)

    def execute(self, query, values=()):
        if "BETWEEN" in query and any(values[0] <= number <= values[1] for number in self.numbers):
            raise sqlite3.DatabaseError(self.message)
        return self.database.execute(query, values)


class SalvageTests(SalvageCase):
    def setUp(self):
        super().setUp()
        self.patch(index_rebuild, "_PAGE_ENTRIES", 4)

    def make_unreadable(self, *numbers, message="database disk image is malformed"):
        copy = index_rebuild._copy
        self.patch(index_rebuild, "_copy", lambda old, *rest: copy(UnreadableRows(old, numbers, message), *rest))

    def test_intact_log_loses_nothing(self):
        log = filled(filled(self.reopen()[0], A, 1, 5), B, 1, 3)
        log.skip(A, 6, 7, 0.0)
        log.forget(B)
        log.keep_peer("peer", b"record", None, 1.0)
        filled(log, A, 8, 12)
        entries = log.entries(0, NO_BYTE_LIMIT)
        log.close()
        self.assertEqual(salvage(self.path), 0)
        log, saved = self.reopen()
        self.assertEqual((log.entries(0, NO_BYTE_LIMIT), saved.peers), (entries, [(b"record", None, 1.0)]))

    def test_damaged_lines_are_counted_and_adjacent_ones_share_a_gap(self):
        filled(self.reopen()[0], A, 1, 9).close()
        for seq in 1, 4, 5, 7:
            self.corrupt(b"....%d" % seq)
        self.assertEqual((salvage(self.path), self.listed()), (4, [2, 3, (4, 5), 6, (7, 7), 8, 9]))

    def test_unreadable_rows_are_restored_unless_their_lines_are_damaged_too(self):
        filled(self.reopen()[0], A, 1, 9).close()
        self.make_unreadable(2, 3, 4, 5, 6, 9)
        for seq in 3, 5, 6:
            self.corrupt(b"....%d" % seq)
        self.assertEqual((salvage(self.path), self.listed()), (3, [1, 2, (3, 3), 4, (5, 6), 7, 8, 9]))

    def test_unreadable_rows_do_not_revive_withdrawn_bundles(self):
        log = filled(filled(self.reopen()[0], B, 5, 6), A, 1, 4)
        log.withdraw(A, 3)
        filled(log, B, 7, 7).close()
        self.make_unreadable(*range(1, 8))
        self.assertEqual((salvage(self.path), self.listed()), (0, [5, 6, 1, 2, 7]))

    def test_rows_with_values_of_the_wrong_type_are_restored(self):
        filled(self.reopen()[0], A, 1, 5).close()
        self.execute("UPDATE entries SET line = 'text' WHERE number = 2")
        self.execute("UPDATE entries SET arrived = 'text' WHERE number = 3")
        self.execute("UPDATE entries SET stream = 99 WHERE number = 4")
        self.assertEqual((salvage(self.path), self.listed()), (0, [1, 2, 3, 4, 5]))

    def test_missing_and_damaged_rows_are_counted_together(self):
        filled(self.reopen()[0], A, 1, 9).close()
        self.execute("DELETE FROM entries WHERE number IN (5, 6, 7)")
        for seq in 2, 3, 7:
            self.corrupt(b"....%d" % seq)
        self.assertEqual((salvage(self.path), self.listed()), (3, [1, (2, 3), 4, 5, 6, (7, 7), 8, 9]))

    def test_hole_of_a_jump_is_no_gap_if_the_damaged_lines_explain_the_loss(self):
        self.kill(filled(self.reopen()[0], A, 1, 4))
        filled(self.reopen("another start")[0], A, 5, 5).close()
        for seq in 2, 3:
            self.corrupt(b"....%d" % seq)
        self.assertEqual((salvage(self.path), self.listed()), (2, [1, (2, 3), 4, 5]))

    def test_missing_rows_before_the_first_entry_are_restored_only_if_spared_or_protected(self):
        for is_protected, kept in (False, [6]), (True, [4, 5, 6]):
            self.setUp()
            log = self.reopen()[0]
            if is_protected:
                log.keep(backlog_key(A), 4)
                log.protected = delayed_from(4)
            filled(expired(filled(filled(log, A, 1, 6), B, 1, 5)), C, 1, 2, LATER).close()
            self.execute("DELETE FROM entries")
            self.assertEqual(salvage(self.path), 0)
            log = self.reopen()[0]
            self.assertEqual([held(log, stream) for stream in (A, B, C)], [kept, [5], [1, 2]])

    def test_outdated_streams_are_taken_from_the_segments_without_the_forgotten_ones(self):
        log = filled(filled(self.reopen()[0], A, 1, 3), B, 1, 2)
        for stream in A, B:
            log.move(stream, 4)
        log.commit()
        log.forget(B)
        log.commit()
        log.close()
        self.execute("UPDATE streams SET count = 1, position = 2, next = 2")
        log, saved = self.reopen()
        self.assertEqual((saved.positions, seqs(log, A, 1), len(log)), ({A: 4}, [1, 2, 3], 3))

    def test_failed_salvage_changes_nothing_and_leaves_no_file(self):
        filled(self.reopen()[0], A, 1, 3).close()
        self.make_unreadable(2, message="disk I/O error")
        self.assertRaises(sqlite3.DatabaseError, salvage, self.path)
        self.assertEqual(([*self.folder.glob("*.new*")], self.listed()), ([], [1, 2, 3]))

    def test_leftover_of_an_interrupted_salvage_is_replaced(self):
        filled(self.reopen()[0], A, 1, 3).close()
        self.path.with_name(self.path.name + ".new").write_bytes(b"half written" * 100)
        self.assertEqual((salvage(self.path), self.listed()), (0, [1, 2, 3]))

    def test_repair_is_logged_with_the_number_of_lost_entries(self):
        filled(self.reopen()[0], A, 1, 5).close()
        for seq in 2, 3:
            self.corrupt(b"....%d" % seq)
        events = logged(self)
        self.repaired().load()
        self.assertEqual(texts(events), [f"The log {self.path} was repaired. Entries lost: 2."])

    def test_damage_is_raised_as_such_once_and_fails_every_commit_until_the_repair(self):
        filled(self.reopen()[0], A, 1, 3).close()
        self.corrupt(b"....2")
        log = self.reopen()[0]
        errors = [type(self.assertRaises(LogError, log.read, A, 2, 1)) for _ in range(2)]
        self.assertEqual(errors, [LogDamaged, LogError])
        self.assertRaises(LogError, filled, log, A, 4, 4)
        self.assertEqual(log.last, 3)

    def test_unusable_index_is_kept_aside_and_rebuilt_with_a_possible_loss(self):
        filled(self.reopen()[0], A, 1, 3).close()
        self.path.write_bytes(b"damage" * 2_000)
        events = logged(self)
        log, saved = self.reopen()
        self.assertEqual((seqs(log, A, 1), saved.is_whole, log.last > numbering.LOSS_JUMP), ([1, 2, 3], False, True))
        self.assertEqual(self.path.with_name(self.path.name + ".damaged").read_bytes(), b"damage" * 2_000)
        self.assertIn("Rebuilding it from the segment files", texts(events)[0])

    def test_index_is_not_set_aside_without_a_snapshot(self):
        filled(self.reopen()[0], A, 1, 3).close()
        self.corrupt(b"\xf1p2\xf1")
        self.assertEqual((set_aside(self.path), self.path.exists()), (False, True))


class ReplayLossTests(SalvageCase):
    def test_losses_in_unindexed_turns_are_counted_and_streams_are_served_around_them(self):
        self.kill(filled(self.reopen()[0], A, 1, 9, size=20))
        self.corrupt(b"....2")
        for seq in 5, 6:
            self.corrupt(b"." * 19 + b"%d" % seq, back=5)
        events = logged(self)
        log, saved = self.reopen()
        self.assertEqual(texts(events), [f"The log {self.path} was repaired. Entries lost: 3."])
        self.assertEqual(
            (held(log, A), seqs(log, A, 3), len(log), saved.is_whole), ([1, 3, 4, 7, 8, 9], [3, 4], 6, False)
        )
        self.assertEqual(numbers_and_seqs(log), [(1, 1), (2, 2), (3, 3), (4, 4), (6, 5), (7, 7), (8, 8), (9, 9)])

    def test_lost_range_is_merged_with_the_dropped_ranges_that_it_overlaps(self):
        self.reopen()[0].close()
        database = self.connect()
        for begin, end in (2, 4), (8, 10), (20, 21), (4, 8), (19, 20):
            record_lost_range(database, begin, end)
        self.assertEqual([*database.execute("SELECT first, last, seq FROM runs")], [(2, 10, 2), (19, 21, 19)])


class HoleSearchTests(SalvageCase):
    def test_holes_are_the_numbers_with_neither_an_entry_nor_a_dropped_range(self):
        filled(self.reopen()[0], A, 1, 12).close()
        self.execute("DELETE FROM entries WHERE number IN (1, 3, 4, 6, 7, 8, 12)")
        database = self.connect()
        record_lost_range(database, 6, 7)
        self.assertEqual([*find_holes(database, 1, 12)], [(1, 1), (3, 4), (8, 8), (12, 12)])
        self.assertEqual([*find_holes(database, 2, 11)], [(3, 4), (8, 8)])
        self.assertEqual([*find_holes(database, 1, 12, limit=2)], [(1, 1), (3, 4)])

    def test_missing_row_next_to_a_verified_hole_is_noticed(self):
        log = filled(self.reopen()[0], A, 1, 4)
        log.withdraw(A, 4)
        filled(log, B, 1, 2).close()
        log = self.reopen()[0]
        self.assertEqual(len(log.entries(0, NO_BYTE_LIMIT)), 5)
        with contextlib.closing(self.connect()) as database:
            database.execute("DELETE FROM entries WHERE number = 3")
        self.assertRaises(LogDamaged, log.entries, 0, NO_BYTE_LIMIT)

    def test_harmless_hole_is_passed_while_newer_entries_are_unindexed_or_uncommitted(self):
        log = filled(self.reopen()[0], A, 1, 2)
        log.withdraw(A, 2)
        log.commit()
        log.skip(B, 1, 1, 0.0)
        filled(log, B, 2, 3).append(B, 4, b"4", 0.0)
        self.assertEqual([number for number, _ in numbers_and_seqs(log)], [1, 3, 4, 5, 6])
