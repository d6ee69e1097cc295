"""The tests of `test_full_disk.py` that take too long for the unit suite."""

import shutil

from tests.store.disk import Disk
from tests.store.log.entries import A, filled, seqs
from tests.store.log.test_full_disk import LOWER, MIB, STREAMS
from tests.store.log.test_recovery import ReplayCase
from twisted_p2p.errors import LogError
from twisted_p2p.store.log.sqlite_log import SqliteLog


class FullDiskTests(ReplayCase):
    """Eight streams have filled a disk of 12 MiB, and another program has taken the last blocks."""

    def setUp(self) -> None:
        """Fill the disk. The log stays open."""
        super().setUp()
        self.disk = Disk(self.folder / "disk", 12 * 1024)
        self.addCleanup(self.disk.remove)
        self.path = self.disk.path / self.path.name
        self.log, self.seq = self.opened(boot_id=lambda: "one start"), 0
        with self.assertRaises(LogError) as raised:
            while True:
                for stream in STREAMS:
                    self.log.append(stream, self.seq + 1, b"%d" % (self.seq + 1) + b"." * 600, 0.0)
                self.log.commit()
                self.seq += 1
        self.assertIn("disk is full", str(raised.exception))
        self.reserve = self.path.with_name(self.path.name + ".reserve")
        self.reserved = self.reserve.stat().st_size

    def restart(self, boot: str = "one start") -> SqliteLog:
        """Open the log with a lower limit; it has freed most of the disk, and has kept its newest bundles."""
        self.disk.fill()
        log = self.opened(LOWER, boot_id=lambda: boot)
        self.assertGreater(shutil.disk_usage(self.disk.path).free, 3 * MIB)
        self.assertGreater(log.size, 0.9 * MIB)
        self.assertEqual([seqs(log, stream, self.seq) for stream in STREAMS], [[self.seq]] * len(STREAMS))
        return log

    def test_lower_limit_frees_space_after_a_stop(self) -> None:
        """The log works again, and has its reserve back."""
        self.log.close()
        self.assertEqual(seqs(filled(self.restart(), A, 1, 3), A, 1), [1, 2, 3])
        self.assertEqual(self.reserve.stat().st_size, self.reserved)

    def test_freeing_space_does_not_hide_a_power_failure(self) -> None:
        """The next start still reports that the end may be missing, because the peer has not handled that yet."""
        self.kill(self.log)
        self.restart("another start").close()
        self.assertFalse(self.reopen("another start")[1].is_whole)

    def test_restarts_with_the_same_limit_keep_the_reserve(self) -> None:
        """Each failed restart drops nothing, and the peer can still recover with a lower limit."""
        self.log.close()
        self.disk.fill()
        for _ in range(3):
            log, _ = self.reopen()
            self.assertEqual(len(log), self.seq * len(STREAMS))
            log.append(A, 1, bytes(2 * MIB), 0.0)
            self.fails(log.commit, "disk is full", "--retention")
            log.close()
            self.assertEqual(self.reserve.stat().st_size, self.reserved)
        self.disk.make_room()
        self.restart()
