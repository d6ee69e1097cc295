"""The tests of `test_writer.py` that take too long for the unit suite."""

from pathlib import Path

import attrs

from tests.store.log.test_writer import MIB, A, CheckpointCase
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.index import JOURNAL_BYTES, MIN_JOURNAL_BYTES, journal_bytes
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.store.log.writer import Checkpointer


class CheckpointTests(CheckpointCase):
    """Commits leave syncing to a background thread."""

    def test_wal_size_follows_retention_limit(self) -> None:
        """The default is a large WAL, so that few commits wait for the disk."""
        log = SqliteLog(Path(self.mktemp()), attrs.evolve(LAN, retention_bytes=1_000_000))
        log.load()
        self.addCleanup(log.close)
        journal, sizes = log.path.with_name(f"{log.path.name}-wal"), list[int]()
        for seq in range(1, 601):
            log.append(A, seq, bytes(20_000), 0.0)
            log.commit()
            sizes.append(journal.stat().st_size)
        self.assertEqual(log.read(A, 600, MIB), [bytes(20_000)])
        # While the thread checkpoints on a slow disk, up to twice the WAL size can be committed.
        self.assertLess(max(sizes), 4 * MIN_JOURNAL_BYTES)
        self.assertEqual(journal_bytes(LAN.retention_bytes), JOURNAL_BYTES)

    def test_busy_index_is_checkpointed_only_if_it_grows(self) -> None:
        """A checkpoint does not delay frequent write transactions, unless the WAL has many new pages."""
        self.log._checkpoints.is_possible = False  # no real thread
        streams = iter(range(2))

        def write_meanwhile(checkpoints: Checkpointer) -> None:
            stream = ("b" * 64, next(streams))
            for seq in range(1, count + 1):
                self.log.append(stream, seq, b"x", 0.0)
            self.log.withdraw(stream, count)
            self.log.commit()

        self.patch(Checkpointer, "_sync_segments", write_meanwhile)
        count = 1
        self.assertEqual(self.checkpoint(), [])
        count = 20_000
        self.assertEqual(self.checkpoint(), [True])
