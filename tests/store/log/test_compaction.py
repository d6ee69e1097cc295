"""Files go when little of them is held."""

from pathlib import Path
from unittest.mock import patch

import attrs

from tests.store.log.test_logs import MUCH, A, B, C, filled, seqs
from tests.store.log.test_sqlitelog import Case
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.checkpoints import Checkpoints
from twisted_p2p.store.log.segments import Segments, segments_of
from twisted_p2p.store.log.sqlitelog import SqliteLog

SEGMENT = 20_000


class ClearingTests(Case):
    """Small files."""

    def setUp(self) -> None:
        """They are begun each 20 kB."""
        super().setUp()
        for name, value in (("segments.SEGMENT", SEGMENT), ("late.BATCH_BYTES", 5_000)):
            patched = patch(f"twisted_p2p.store.log.{name}", value)
            patched.start()
            self.addCleanup(patched.stop)

    def numbers(self) -> list[int]:
        """The files there are."""
        return [*segments_of(self.path)]

    def expire(self, log: SqliteLog) -> None:
        """Drop what is old."""
        while log.expire(1e9):
            log.commit()
        log.commit()

    def test_in_order(self) -> None:
        """In a full log the oldest file goes when its last line does, and nothing is written a second time."""
        log = self.opened(attrs.evolve(LAN, retention_count=100))
        for seq in range(1, 1001, 10):
            filled(log, A, seq, seq + 9, size=1_000)
            size = sum(path.stat().st_size for path in segments_of(self.path).values())
            self.assertLess(size, 100 * 1_300 + 2 * SEGMENT)
        self.assertGreater(self.numbers()[0], 30)
        with log._open() as database:
            self.assertEqual(database.execute("SELECT count(line) FROM entries").fetchone(), (0,))
        self.assertEqual(seqs(log, A, 901), [*range(901, 1001)])

    def test_few_are_left(self) -> None:
        """What rests among much that was dropped moves to the index, so that the files can go."""
        log = self.opened()
        streams = [(f"{number:064x}", 1) for number in range(40)]
        for number, stream in enumerate(streams):
            filled(log, stream, 1, 3, size=500)
            filled(log, A, 10 * number + 1, 10 * number + 10, size=1_000)
        self.assertGreater(len(self.numbers()), 20)
        self.expire(log)
        filled(log, B, 1, 200, 1e9, size=1_000)
        self.assertLess(len(self.numbers()), 30)
        for _ in range(2):
            for stream in streams:
                self.assertEqual(seqs(log, stream, 3), [3])
            self.assertEqual((seqs(log, B, 1), seqs(log, A, 400)), ([*range(1, 201)], [400]))
            log.close()
            log = self.opened()

    def lowered(self) -> SqliteLog:
        """A log that has larger files than its limit wants."""
        with patch("twisted_p2p.store.log.segments.SEGMENT", 20 * SEGMENT):
            filled(filled(self.opened(), B, 1, 1), A, 1, 700, size=1_000).close()
        self.assertEqual(self.numbers()[:2], [1, 2])
        return self.opened(attrs.evolve(LAN, retention_bytes=100_000))

    def clear(self, log: SqliteLog) -> None:
        """Some minutes pass."""
        for _ in range(3):
            while log.expire(0.0):
                log.commit()
            log.commit()

    def test_lower_limit(self) -> None:
        """With a lower limit than before, large files of which little is held go, though nobody says anything more."""
        log = self.lowered()
        self.clear(log)
        size = sum(path.stat().st_size for path in segments_of(self.path).values())
        self.assertLess(size, 2 * log.size + 5 * SEGMENT)
        self.assertNotIn(1, self.numbers())
        self.assertEqual((seqs(log, B, 1), seqs(log, A, 700)), ([1], [700]))

    def test_killed_before_removal(self) -> None:
        """A file that the index has forgotten, and that is still there, goes in the next life."""
        log = filled(self.opened(attrs.evolve(LAN, retention_count=10)), B, 1, 1)
        with patch.object(Segments, "remove"):
            filled(log, A, 1, 100, size=1_000)
            log.close()
        self.assertEqual(self.numbers()[:3], [1, 2, 3])
        log = self.opened(log.config)
        before = [*log.entries(0, MUCH)]
        self.clear(log)
        self.assertLess(len(self.numbers()), 4)
        self.assertEqual([*log.entries(0, MUCH)], before)

    def test_compat_and_synced(self) -> None:
        """A file is removed only after the lines that were moved out of it are on the disk; else it stays."""
        calls = list[str]()
        sync, remove = Checkpoints.sync_index, Segments.remove

        def synced(checkpoints: Checkpoints) -> bool:
            calls.append("sync")
            return is_working and sync(checkpoints)

        def removed(segments: Segments, number: int) -> None:
            calls.append("remove")
            remove(segments, number)

        self.patch(Checkpoints, "sync_index", synced)
        self.patch(Segments, "remove", removed)
        is_working = False
        log = self.lowered()
        self.clear(log)
        log.close()
        self.assertEqual(set(calls), {"sync"})
        self.assertIn(1, self.numbers())
        is_working = True
        log = self.opened(log.config)
        self.clear(log)
        self.assertNotIn(1, self.numbers())
        self.assertEqual((seqs(log, B, 1), seqs(log, A, 700)), ([1], [700]))

    def test_power_failure(self) -> None:
        """Where the disk has of the index only what was waited for, no line is lost that was moved there."""
        on_disk = dict[Path, bytes]()

        def synced(checkpoints: Checkpoints) -> bool:
            for ending in ("", "-wal"):
                path = self.path.with_name(self.path.name + ending)
                on_disk[path] = path.read_bytes()
            return True

        self.patch(Checkpoints, "sync_index", synced)
        log = self.lowered()
        self.clear(log)
        self.assertNotIn(1, self.numbers())
        log._let_go()
        for path, data in on_disk.items():
            path.write_bytes(data)
        log = self.opened(log.config, boot_id=lambda: "another start")
        self.assertEqual((seqs(log, B, 1), seqs(log, A, 700)), ([1], [700]))

    def test_rolled_back(self) -> None:
        """A turn that begins a file and is undone leaves none."""
        log = filled(self.opened(), A, 1, 15, size=1_000)
        log.withdraw(A, 15)
        filled(log, A, 15, 15, size=1_000)
        before = self.numbers()
        for seq in range(1, 100):
            log.append(C, seq, bytes(1_000), 0.0)
        log.history(0.0, None, 1)
        log.rollback()
        self.assertEqual((self.numbers(), log.entries(16, MUCH)), (before, []))
        self.assertEqual(filled(log, C, 1, 1).last, 17)

    def test_counted_wrong(self) -> None:
        """A file of which something is held stays, whatever the index has counted."""
        log = filled(self.opened(), A, 1, 100, size=1_000)
        log.history(0.0, None, 1)
        log.commit()
        before = self.numbers()
        self.assertGreater(len(before), 3)
        with log._open() as database:
            database.execute("UPDATE segments SET held = -5")
        filled(log, A, 101, 200, size=1_000)
        self.assertEqual(seqs(log, A, 1), [*range(1, 201)])
        self.assertEqual(self.numbers()[: len(before)], before)
