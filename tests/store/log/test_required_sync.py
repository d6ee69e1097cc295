"""A commit that requires a sync survives a power failure, together with all earlier commits."""

import errno
import os
from pathlib import Path

from tests.store.log.entries import A, B, filled, seqs
from tests.store.log.test_recovery import ReplayCase
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import SavedState
from twisted_p2p.store.log.memory_log import MemoryLog
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.system import disk


class PowerFailureCase(ReplayCase):
    """A power failure is modelled by a copy of the files, each as it was at its last fsync."""

    def start(self, synchronous: str = "NORMAL", **settings: bool) -> SqliteLog:
        """Open a log with three unsynced bundles."""
        self.path = self.folder / synchronous / "messages.sqlite"
        self.path.parent.mkdir()
        log = self.opened(synchronous=synchronous, boot_id=lambda: "first", **settings)
        self.on_disk = {path.name: path.read_bytes() for path in self.files()}
        self.patch(disk, "sync", self.record_sync)
        return filled(log, A, 1, 3)

    def files(self) -> list[Path]:
        return [path for path in self.path.parent.iterdir() if not path.name.endswith("-shm")]

    def record_sync(self, file: int) -> None:
        for path in self.files():
            if os.path.samestat(path.stat(), os.fstat(file)):
                self.on_disk[path.name] = path.read_bytes()

    def after_power_failure(self) -> tuple[list[int], SavedState]:
        """Return the seqs of stream A that have survived, and the state."""
        folder = self.path.parent / "survivor"
        folder.mkdir()
        for name, content in self.on_disk.items():
            (folder / name).write_bytes(content)
        log = self.opened(path=folder / self.path.name, boot_id=lambda: "second")
        return seqs(log, A, 1), log.load()


class RequiredSyncTests(PowerFailureCase):
    def test_synced_and_earlier_turns_survive_and_later_turns_are_not_synced(self) -> None:
        for synchronous in ("NORMAL", "OFF"):
            log = self.start(synchronous)
            log.keep("member", 1)
            log.require_sync()
            log.commit()
            filled(log, A, 4, 5)
            held, saved = self.after_power_failure()
            self.assertEqual((held, saved.values), ([1, 2, 3], {"member": 1}))

    def test_turn_that_is_committed_through_the_index_survives(self) -> None:
        log = filled(self.start(), B, 1, 1)
        log.forget(B)
        log.move(A, 4)
        log.require_sync()
        log.commit()
        held, saved = self.after_power_failure()
        self.assertEqual((held, saved.positions), ([1, 2, 3], {A: 4}))

    def test_turn_without_changes_syncs_the_earlier_turns(self) -> None:
        log = self.start()
        log.require_sync()
        log.commit()
        self.assertEqual(self.after_power_failure()[0], [1, 2, 3])

    def test_rollback_cancels_the_requirement(self) -> None:
        log = self.start()
        log.require_sync()
        log.rollback()
        filled(log, A, 4, 4)
        self.assertEqual(self.after_power_failure()[0], [])

    def test_failed_sync_undoes_the_turn(self) -> None:
        def fail(file: int) -> None:
            raise OSError(errno.EIO, "Input/output error")

        log = self.start()
        patch = self.patch(disk, "sync", fail)
        log.keep("member", 1)
        log.require_sync()
        self.fails(log.commit, "Check its disk")
        patch.restore()
        self.assertEqual((log.load().values, seqs(log, A, 1)), ({}, [1, 2, 3]))

    def test_memory_log_loses_only_the_commits_after_the_last_synced_one(self) -> None:
        log = filled(MemoryLog(LAN), A, 1, 1)
        log.write_back()
        filled(log, A, 2, 2).require_sync()
        survivor = filled(log, A, 3, 4).after_power_failure()
        self.assertEqual((seqs(survivor, A, 1), survivor.load().is_whole), ([1, 2, 3], False))
