"""The tests of `test_sqlite_log.py` that take too long for the unit suite."""

import attrs

from tests.store.log.entries import NO_BYTE_LIMIT, A, B, filled, seqs
from tests.store.log.test_sqlite_log import DiskFailureCase, SqliteLogCase
from tests.systems import posix_only
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import LogEntry
from twisted_p2p.store.log.sqlite_log import SqliteLog


class CrashTests(SqliteLogCase):
    """The state after a process is killed or a log is reopened."""

    def test_kill_keeps_committed_turns_and_discards_uncommitted_turn(self) -> None:
        for last_words in ("", "; assert seqs(log, A, 1) == [1, 2, 3, 4]"):
            self.run_program(
                "log.load(); filled(log, A, len(seqs(log, A, 1)) + 1, 3); log.move(A, 4); log.commit();"
                f"log.append(A, 4, b'4', 0.0); log.move(A, 5); log.append(B, 1, b'1', 0.0) {last_words}\n"
                "os.kill(os.getpid(), KILLED)"
            )
            log = SqliteLog(self.path, LAN)
            saved = log.load()
            self.assertEqual((saved.positions, saved.is_whole), ({A: 4}, True))
            self.assertEqual((seqs(log, A, 1), log.floor(B), len(log), log.last), ([1, 2, 3], 0, 3, 3))
            log.close()


class RetentionTests(SqliteLogCase):
    """Retention drops a bounded amount in each turn."""

    def test_committed_usage_and_dropped_ranges_survive_kill(self) -> None:
        self.run_program(
            "import attrs; log.config = attrs.evolve(LAN, retention_count=8); log.load()\n"
            "filled(filled(log, A, 1, 3), B, 1, 9); log.append(B, 10, b'10', 0.0)\n"
            "log.expire(0.0); log.entries(0, 1 << 20); os.kill(os.getpid(), KILLED)"
        )
        log = self.opened(attrs.evolve(LAN, retention_count=8))
        self.assertEqual((log.floor(A), log.floor(B), len(log)), (1, 5, 8))
        self.assertEqual(log.entries(3, NO_BYTE_LIMIT)[0], LogEntry(7, B, 1, None, 4))
        filled(log, B, 10, 10)
        self.assertEqual((log.floor(A), log.floor(B), len(log)), (1, 6, 8))


class DiskFailureTests(DiskFailureCase):
    """The errors when the disk fails, and recovery afterwards."""

    @posix_only("Windows has no such limit")
    def test_file_size_limit_rolls_back_turn_and_keeps_committed_data(self) -> None:
        output = self.run_program(
            "signal.signal(signal.SIGXFSZ, signal.SIG_IGN); log.load(); filled(log, A, 1, 3)\n"
            "resource.setrlimit(resource.RLIMIT_FSIZE, (65536, resource.getrlimit(resource.RLIMIT_FSIZE)[1]))\n"
            "log.append(A, 4, bytes(100_000), 0.0)\n"
            "try: log.commit()\n"
            "except LogError as error: print(error)\n"
            "print(seqs(log, A, 1), log.last)\n"
            "resource.setrlimit(resource.RLIMIT_FSIZE, (resource.getrlimit(resource.RLIMIT_FSIZE)[1],) * 2)\n"
            "filled(log, A, 4, 4); print(seqs(log, A, 1), log.last)"
        )
        self.assertEqual(
            output.splitlines(),
            [
                f"Cannot read or write the log {self.path}. Check its disk.",
                "[1, 2, 3] 3",
                "[1, 2, 3, 4] 4",
            ],
        )
        self.assertEqual(seqs(self.opened(), A, 1), [1, 2, 3, 4])

    @posix_only("Windows has no such limit")
    def test_large_turn_needs_no_temporary_file(self) -> None:
        """A container may have no writable folder for one."""
        output = self.run_program(
            "log.load(); filled(log, A, 1, 3); free = os.dup(0); os.close(free)\n"
            "resource.setrlimit(resource.RLIMIT_NOFILE, (free, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))\n"
            "for seq in range(4, 14): log.append(A, seq, b'%d' % seq + bytes(250_000), 0.0)\n"
            "log.withdraw(A, 13); log.commit(); print(len(log), log.last)"
        )
        self.assertEqual(output, "12 13\n")
