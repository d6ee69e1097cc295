"""Which changes to a data directory count as a restore, after which a member waits for its list to be confirmed."""

import os
import shutil
import time
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.store.log import numbering
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.system import disk


class MarkerTests(SynchronousTestCase):
    def setUp(self):
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.marker = self.folder / "marker"
        self.assertFalse(self.starts_as_copy())

    def starts_as_copy(self):
        log = SqliteLog(self.folder / "messages.sqlite", LAN, marker=self.marker)
        try:
            return COPIED_KEY in log.load().values
        finally:
            log.close()

    def change_permissions(self):
        """Do what Kubernetes does to a volume with an `fsGroup`, in a later tick of the file system's clock."""
        if not disk.birth_time(self.marker):
            raise SkipTest("needs a file system that records when a file was created")
        while self.marker.stat().st_ctime_ns == self.marker.stat().st_mtime_ns:
            time.sleep(0.002)
            for path in self.folder.iterdir():
                path.chmod(path.stat().st_mode | 0o060)

    def back_up(self):
        self.change_permissions()
        return shutil.copytree(self.folder, Path(self.mktemp()).absolute())

    def test_changed_permissions_are_no_restore(self):
        for _ in range(2):
            self.change_permissions()
            self.assertFalse(self.starts_as_copy())

    def test_copy_is_a_restore_even_if_it_gets_the_same_inode_number(self):
        backup = self.back_up()
        self.marker.unlink()
        shutil.copy2(backup / "marker", self.marker)
        self.assertTrue(self.starts_as_copy())

    def test_copy_over_the_files_of_the_same_run_is_a_restore(self):
        (self.folder / "members").write_text("old", encoding="utf-8")
        backup = self.back_up()
        written = (self.folder / "members").stat().st_mtime_ns
        while disk.birth_time(self.folder / "members") <= max(written, disk.birth_time(self.marker)):
            (self.folder / "members.new").write_text("new", encoding="utf-8")
            os.replace(self.folder / "members.new", self.folder / "members")
        shutil.copytree(backup, self.folder, dirs_exist_ok=True)
        self.assertTrue(self.starts_as_copy())

    def test_marker_is_on_disk_before_the_index_refers_to_it(self):
        """A power failure could otherwise leave a fingerprint without its file, which looks like a restore."""
        steps, write_values = [], numbering.write_values
        self.patch(disk, "sync", lambda file: steps.append(os.fstat(file).st_ino))
        self.patch(disk, "sync_folder", steps.append)

        def check_and_write(database, values):
            for name, file in (("marker", "marker"), ("marker renewal", "marker.renewal")):
                if values.get(name):
                    checked.append(steps[-2:] == [(self.folder / file).stat().st_ino, self.folder])
            write_values(database, values)

        checked = []
        self.patch(numbering, "write_values", check_and_write)
        self.starts_as_copy()
        self.assertEqual(checked, [True, True])


class SealTests(SynchronousTestCase):
    """On exFAT, the marker of a remounted directory looks like that of a copy."""

    def setUp(self):
        base = Path(self.mktemp()).resolve()
        self.folder, self.backup, self.state = base / "data", base / "backup", base / "state"
        self.folder.mkdir(parents=True)
        self.patch(disk, "mounts", lambda: {str(self.folder): "exfat"})
        self.patch(numbering, "user_state_path", lambda *_, **__: self.state)
        self.start().close()

    def start(self):
        log = SqliteLog(self.folder / "messages.sqlite", LAN, marker=self.folder / "marker")
        self.addCleanup(log._close_files)
        self.is_copy = COPIED_KEY in log.load().values
        return log

    def starts_as_copy_of(self, folder):
        copy = shutil.copytree(folder, self.mktemp())
        os.rename(self.folder, self.mktemp())
        os.rename(copy, self.folder)
        self.start().close()
        return self.is_copy

    def test_remount_after_a_clean_stop_is_no_restore(self):
        self.assertEqual([self.starts_as_copy_of(self.folder) for _ in range(2)], [False, False])

    def test_backup_from_before_a_run_that_crashed_is_a_restore(self):
        shutil.copytree(self.folder, self.backup)
        self.start()._close_files()
        self.assertTrue(self.starts_as_copy_of(self.backup))

    def test_backup_from_the_last_run_is_a_restore(self):
        log = self.start()
        log._close_files()
        shutil.copytree(self.folder, self.backup)
        log.load()
        log.close()
        self.assertTrue(self.starts_as_copy_of(self.backup))

    def test_deleted_marker_is_a_restore(self):
        (self.folder / "marker").unlink()
        self.assertTrue(self.starts_as_copy_of(self.folder))

    def test_remount_without_a_seal_is_a_restore_and_the_warning_names_the_cause(self):
        shutil.rmtree(self.state)
        events = logged(self)
        self.assertTrue(self.starts_as_copy_of(self.folder))
        self.assertIn("exFAT", texts(events)[0])
