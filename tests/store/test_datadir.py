"""Tests for the data directory: its lock, its key and its version."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.store.disk import Disk
from tests.store.log.entries import A, filled, seqs
from tests.systems import posix_only
from twisted_p2p.core.config import LAN
from twisted_p2p.errors import DataDirError
from twisted_p2p.store.datadir import DataDir, default_data_dir
from twisted_p2p.store.identity import Ed25519Verifier
from twisted_p2p.system import disk

ROOT = Path(__file__).resolve().parents[2]
NAMES = st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1, max_size=64)


class DataDirCase(SynchronousTestCase):
    """Helpers for opening data directories."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir(parents=True)
        self.path = self.folder / "deep" / "data"

    def opened(self, path: Path | None = None) -> DataDir:
        """Open a data directory until the end of the test."""
        found = DataDir.open(path or self.path)
        self.addCleanup(found.close)
        return found

    def fails(self, *words: str, path: Path | None = None, call: Callable[[], object] | None = None) -> None:
        """Assert that opening fails with a one-line DataDirError that contains the path and `words`."""
        error = self.assertRaises(DataDirError, call or (lambda: DataDir.open(path or self.path)))
        for word in (str(self.folder), *words):
            self.assertIn(word, str(error))
        self.assertNotIn("\n", str(error))


class OpenTests(DataDirCase):
    """Creating and reopening a directory."""

    @posix_only("Windows has access lists instead of modes: see test_winrights")
    def test_new_directory_and_key_are_private_under_any_umask(self) -> None:
        for umask in (0o000, 0o277):
            self.addCleanup(os.umask, os.umask(umask))
            path = self.folder / f"{umask}"
            self.opened(path)
            self.assertEqual(path.stat().st_mode & 0o777, 0o700)
            self.assertEqual(sorted(os.listdir(path)), ["key", "lock", "version"])
            self.assertEqual((path / "key").stat().st_mode & 0o777, 0o600)

    def test_reopened_directory_has_same_identity_and_log(self) -> None:
        first = self.opened()
        log = first.log(LAN)
        log.load()
        filled(log, A, 1, 3).close()
        first.close()
        second = self.opened()
        self.assertEqual(second.signer.peer, first.signer.peer)
        self.assertTrue(Ed25519Verifier().verify(first.signer.peer, b"x", second.signer.sign(b"x")))
        log = second.log(LAN, "FULL")
        log.load()
        self.addCleanup(log.close)
        self.assertEqual((seqs(log, A, 1), log.path), ([1, 2, 3], self.path / "messages.sqlite"))
        self.assertNotEqual(self.opened(self.folder / "other").signer.peer, first.signer.peer)

    def test_interrupted_creation_is_completed(self) -> None:
        self.path.mkdir(parents=True)
        for name in ("lock", "version.new", "key.new"):
            (self.path / name).write_text("rubbish", encoding="utf-8")
        self.opened()
        self.assertEqual(sorted(os.listdir(self.path)), ["key", "lock", "version"])

    @posix_only("Windows stores the paths of user folders in its registry")
    def test_tilde_expands_to_home_folder(self) -> None:
        self.addCleanup(os.environ.__setitem__, "HOME", os.environ["HOME"])
        os.environ["HOME"] = str(self.folder)
        self.assertEqual(self.opened(Path("~/data")).path, self.folder / "data")


class GroupDirectoryTests(DataDirCase):
    """What the operator does to restore a peer also applies to its groups."""

    def jumps_at_start(self) -> list[int]:
        """Start and stop a peer and its group, and return how often each log has detected a restore."""
        counts = []
        for path in (self.path, self.path / "groups" / "staff"):
            with contextlib.closing(DataDir.open(path)) as folder, contextlib.closing(folder.log(LAN)) as log:
                log.load()
                counts.append(len(log.jumps) - 1)  # the first is that of a new log
        return counts

    def test_deleting_the_peers_marker_counts_as_one_restore_of_each_group(self) -> None:
        self.jumps_at_start()
        self.assertEqual(self.jumps_at_start(), [0, 0])
        (self.path / "groups" / "stray file").touch()
        (self.path / "marker").unlink()
        self.assertEqual(self.jumps_at_start(), [1, 1])
        self.assertEqual(self.jumps_at_start(), [1, 1])

    def test_kill_during_the_renewal_of_the_peers_marker_leaves_the_groups_alone(self) -> None:
        self.jumps_at_start()
        (self.path / "marker").rename(self.path / "marker.renewal")
        self.assertEqual(self.jumps_at_start()[1], 0)

    def test_new_directory_may_contain_the_founder_key_of_a_group(self) -> None:
        (self.path / "groups" / "staff").mkdir(parents=True)
        self.fails("it contains other files (groups)")
        (self.path / "groups" / "staff" / "founder.key").touch()
        self.opened()


class UnusableDirectoryTests(DataDirCase):
    """Errors give the cause, the path and advice."""

    def test_empty_or_unresolvable_path_is_refused(self) -> None:
        for path in ("", "~nobody-of-that-name/data"):
            error = self.assertRaises(DataDirError, DataDir.open, path)
            self.assertIn("Cannot use the data directory: ", str(error))

    @posix_only("Windows has access lists instead of modes: see test_winrights")
    def test_world_readable_key_is_refused_with_chmod_advice(self) -> None:
        self.opened().close()
        for mode in (0o604, 0o666):
            (self.path / "key").chmod(mode)
            self.fails("Other users can read the key", f"chmod 600 {shlex.quote(str(self.path / 'key'))}")
        (self.path / "key").chmod(0o400)
        self.opened()

    @posix_only("Windows has access lists instead of modes: see test_winrights")
    def test_group_permissions_on_key_are_revoked_at_each_start(self) -> None:
        """Kubernetes grants them on a volume before each start."""
        self.opened().close()
        for _ in range(2):
            for path in (self.path, *self.path.iterdir()):
                path.chmod(path.stat().st_mode | 0o060)
            self.opened().close()
            self.assertEqual((self.path / "key").stat().st_mode & 0o777, 0o600)

    def test_damaged_key_is_refused_and_not_replaced(self) -> None:
        self.opened().close()
        for text in (b"", b"\n", b"00" * 31, b"00" * 33, b"x" * 64, b"\xff" * 64):
            (self.path / "key").write_bytes(text)
            self.fails(f"The key {self.path / 'key'} is damaged", "Restore it from a backup")
            self.assertEqual((self.path / "key").read_bytes(), text)

    def test_file_in_place_of_directory_or_parent_is_refused(self) -> None:
        self.path.parent.mkdir()
        self.path.write_text("", encoding="utf-8")
        self.fails("a file is in the way")
        self.fails("a file is in the way", path=self.path / "deeper")

    def test_directory_with_unrelated_files_is_refused(self) -> None:
        self.path.mkdir(parents=True)
        (self.path / "letter.txt").write_text("Dear", encoding="utf-8")
        self.fails("is not a data directory", "letter.txt")

    def test_read_only_disk_is_reported(self) -> None:
        disk = Disk(self.folder / "disk", 256)
        self.addCleanup(disk.remove)
        self.opened(disk.path / "old").close()
        disk.make_read_only()
        for name in ("old", "new"):
            self.fails("read-only disk", path=disk.path / name)

    def test_full_disk_is_reported_and_open_succeeds_once_space_is_freed(self) -> None:
        """The failed attempt leaves no partial key."""
        disk = Disk(self.folder / "disk", 256)
        self.addCleanup(disk.remove)
        disk.fill()
        self.fails("disk is full", path=disk.path / "data")
        disk.make_room()
        self.opened(disk.path / "data")


class LockCase(DataDirCase):
    """The fixture of `LockTests`, which the long tests share."""

    def error_in_other_process(self) -> str:
        """Return the error output of another process that tries to open the directory."""
        program = "import sys; from twisted_p2p.store.datadir import DataDir; DataDir.open(sys.argv[1])"
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        arguments = [sys.executable, "-c", program, str(self.path)]
        return subprocess.run(arguments, env=environment, capture_output=True, text=True, check=False).stderr


class LockTests(LockCase):
    """Only one process can use a directory at a time."""

    def test_second_open_in_same_process_names_this_process(self) -> None:
        """This happens when a notebook cell is run again."""
        first = self.opened()
        self.fails("in use by another peer in this process. Stop that peer first")
        first.close()
        first.close()
        self.opened()

    def test_error_names_other_process_and_lock_is_freed_when_it_is_killed(self) -> None:
        program = "import sys; from twisted_p2p.store.datadir import DataDir; data = DataDir.open(sys.argv[1]);"
        child = subprocess.Popen(
            [sys.executable, "-c", program + "print('open', flush=True); sys.stdin.read()", str(self.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
        )
        self.addCleanup(child.communicate)
        self.addCleanup(child.kill)
        assert child.stdout is not None
        self.assertEqual(child.stdout.readline().strip(), b"open")
        self.fails(f"(process {child.pid})")
        child.kill()
        child.wait()
        self.opened()

    @posix_only("Windows has no fork")
    def test_daemonised_child_keeps_lock_and_is_named_in_error(self) -> None:
        read_end, write_end = os.pipe()
        end, go_on = os.pipe()
        parent = os.fork()
        if parent == 0:
            try:
                os.close(go_on)
                data = DataDir.open(self.path)
                if os.fork() == 0:
                    data.write_pid()
                    os.write(write_end, b"%d\n" % os.getpid())
                    os.read(end, 1)
            finally:
                os._exit(0)
        os.close(write_end)
        os.close(end)
        os.waitpid(parent, 0)
        with open(read_end, encoding="ascii") as answer:
            daemon = int(answer.readline())
            self.fails(f"(process {daemon})")
            os.kill(daemon, signal.SIGKILL)
            # The pipe reaches EOF when the daemon has exited, or is just exiting.
            self.assertEqual(answer.read(), "")
        os.close(go_on)
        for _ in range(10_000):
            with contextlib.suppress(DataDirError):
                self.opened()
                return
            threading.Event().wait(0.005)
        self.opened()


class VersionTests(DataDirCase):
    """Directories from other versions of this program."""

    def test_newer_version_is_refused_and_lock_is_released(self) -> None:
        self.opened().close()
        (self.path / "version").write_text("2\n", encoding="utf-8")
        for _ in range(2):
            self.fails("was written by a newer version of this program (format 2; this version supports 1)")

    def test_invalid_version_file_is_refused(self) -> None:
        self.opened().close()
        for text in ("", "0", "one", "1.5", "9" * 5000):
            (self.path / "version").write_text(text, encoding="utf-8")
            self.fails(f"The file {self.path / 'version'} is damaged")

    def test_older_version_is_migrated_once(self) -> None:
        peer = self.opened()
        peer.close()
        taken: list[tuple[int, Path]] = []
        steps = [lambda folder: taken.append((1, folder)), lambda folder: taken.append((2, folder))]
        for _ in range(2):
            again = DataDir.open(self.path, steps)
            self.assertEqual(again.signer.peer, peer.signer.peer)
            again.close()
        self.assertEqual(taken, [(1, self.path), (2, self.path)])
        self.assertEqual((self.path / "version").read_text(encoding="utf-8"), "3\n")

    def test_new_directory_needs_no_migration(self) -> None:
        DataDir.open(self.path, [lambda folder: self.fail("a step")]).close()
        self.assertEqual((self.path / "version").read_text(encoding="utf-8"), "2\n")

    def test_failed_migration_releases_lock_and_resumes_at_failed_step(self) -> None:
        self.opened().close()
        taken: list[int] = []

        def fail(folder: Path) -> None:
            taken.append(2)
            if len(taken) < 3:
                raise OSError(28, "No space left on device")

        steps = [lambda folder: taken.append(1), fail]
        self.fails("disk is full", call=lambda: DataDir.open(self.path, steps))
        self.assertEqual((self.path / "version").read_text(encoding="utf-8"), "2\n")
        DataDir.open(self.path, steps).close()
        self.assertEqual(taken, [1, 2, 2])


class DefaultPathTests(SynchronousTestCase):
    """The default location of the data directory."""

    @posix_only("Windows stores the paths of user folders in its registry")
    def test_default_is_in_state_directory_by_network_and_port(self) -> None:
        self.addCleanup(os.environ.pop, "XDG_STATE_HOME", None)
        if "XDG_STATE_HOME" in os.environ:
            self.addCleanup(os.environ.__setitem__, "XDG_STATE_HOME", os.environ["XDG_STATE_HOME"])
        os.environ["XDG_STATE_HOME"] = "/state"
        self.assertEqual(default_data_dir("p2p", 5050), Path("/state/twisted-p2p/p2p-5050"))
        self.assertEqual(default_data_dir("../a.b/C%", 0).name, "%2e.%2fa.b%2f%43%25-0")
        self.assertEqual(default_data_dir(".", 1).name, "%2e-1")

    @given(st.lists(st.tuples(NAMES, st.integers(0, 65535)), min_size=2, max_size=2, unique=True))
    @example([("Net", 1), ("net", 1)])
    @example([("../a", 1), ("/" * 64, 1)])
    @example([("a-1", 2), ("a", 12)])
    def test_different_networks_or_ports_never_share_a_directory(self, peers: list[tuple[str, int]]) -> None:
        """Each is a direct child of the state directory."""
        one, two = (default_data_dir(*peer) for peer in peers)
        self.assertNotEqual(str(one).lower(), str(two).lower())
        for path in (one, two):
            self.assertEqual(path.parent, default_data_dir("p2p", 1).parent)
            self.assertLess(len(path.name), 256)

    def test_similar_names_get_different_directories(self) -> None:
        """Covers letter case, escape sequences, and hyphens before the port."""
        names = [("a", 1), ("A", 1), ("%41", 1), ("a-1", 1), ("a-", 11), ("a-1-1", 1), (".a", 1), ("%2ea", 1)]
        paths = {str(default_data_dir(*peer)).lower() for peer in names}
        self.assertEqual(len(paths), len(names))


class SyncTests(DataDirCase):
    """A new or copied directory survives a power failure, also on file systems that sync each directory separately."""

    def test_entries_of_the_directory_and_its_new_parents_are_synced(self) -> None:
        root, synced = Path(self.mktemp()).resolve(), list[Path]()
        root.mkdir()
        self.patch(disk, "sync_folder", synced.append)
        DataDir.open(root / "new" / "data").close()
        self.assertEqual({*synced}, {root, root / "new", root / "new" / "data"})

    def test_files_of_a_copy_are_synced_but_not_those_of_the_application(self) -> None:
        """The names are those of the manual, so a new kind of file is not forgotten."""
        page = (ROOT / "docs" / "reference" / "data-directory.md").read_text(encoding="utf-8")
        table = page.partition("| file | content |")[2].partition("\n\n")[0]
        names = {*re.findall(r"^\| `([^`]+)`", table, re.MULTILINE)} - {"lock", "control", "folders/", "groups/"}
        self.assertIn("founder.key", names)
        DataDir.open(self.path).close()
        (self.path / "folders").mkdir()
        (self.path / "private-groups").mkdir()
        names |= {"folders/one", "private-groups/one", "files.sqlite-wal", "archive.sqlite", "archive-one.sqlite"}
        files = [self.path / name for name in names]
        for file in (*files, self.path / "application.sqlite"):
            file.touch()
        inodes, folders = set[int](), list[Path]()
        self.patch(disk, "sync", lambda opened: inodes.add(os.fstat(opened).st_ino))
        self.patch(disk, "sync_folder", folders.append)
        self.opened()
        self.assertEqual(inodes, {file.stat().st_ino for file in files})
        self.assertEqual({folder.name for folder in folders}, {"folders", "private-groups", "data", "deep"})
