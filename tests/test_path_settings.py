"""Path arguments: `~`, data that release 1.1.0 kept in a folder named `~`, and empty paths."""

import contextlib
import os
from pathlib import Path
from typing import Any

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.systems import posix_only
from twisted_p2p import AccessError, AsyncNetwork, DataDirError, Network, Node
from twisted_p2p.settings import Settings
from twisted_p2p.store.datadir import DataDir

FILES = ("network_key_file", "allow_file", "deny_file")


class HomeCase(SynchronousTestCase):
    """Runs in an empty working directory, with an empty home folder."""

    def setUp(self) -> None:
        root = Path(self.mktemp()).resolve()
        self.home, self.project = root / "home", root / "project"
        self.home.mkdir(parents=True)
        self.project.mkdir()
        self.patch(os, "environ", {**os.environ, "HOME": str(self.home), "USERPROFILE": str(self.home)})
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.project)
        self.log = logged(self)

    def peer_in(self, folder: Any) -> str:
        """Open or create a data directory, and return its peer id."""
        with contextlib.closing(DataDir.open(folder)) as opened:
            return opened.signer.peer


class DataDirTests(HomeCase):
    """`data_dir="~/x"` opens the data of every release."""

    def test_new_directory_is_in_home(self) -> None:
        """No folder named `~` is created."""
        self.peer_in(Settings(data_dir="~/x").data_dir)
        self.assertEqual((os.listdir(self.home), os.listdir(self.project), self.log), (["x"], [], []))

    def test_data_in_home_is_opened(self) -> None:
        """An empty `./~/x` does not hide it."""
        peer = self.peer_in(self.home / "x")
        (self.project / "~" / "x").mkdir(parents=True)
        self.assertEqual(self.peer_in(Settings(data_dir=Path("~/x")).data_dir), peer)

    def test_data_in_unexpanded_folder_is_opened_with_warning(self) -> None:
        """The peer keeps its identity, also if the path names an unknown user, and the home folder stays unchanged."""
        (self.home / "x").mkdir()
        for path in ("~/x", "~no-such-user/x"):
            peer = self.peer_in(self.project / path)
            self.assertEqual(self.peer_in(Settings(data_dir=path).data_dir), peer)
            self.assertIn(f"resolves to {self.project / path}", texts(self.log)[-1])
        self.assertEqual([*self.home.rglob("*")], [self.home / "x"])

    def test_data_in_both_folders_is_refused_and_unchanged(self) -> None:
        """The error names both folders, and suggests no removal."""
        folders = self.home / "x", self.project / "~" / "x"
        for folder in folders:
            self.peer_in(folder)

        def files() -> dict[Path, int]:
            return {path: path.stat().st_mtime_ns for path in self.home.parent.rglob("*")}

        before = files()
        for make in (Network, AsyncNetwork, lambda **settings: Node(MemoryReactorClock(), **settings)):
            text = str(self.assertRaises(DataDirError, make, data_dir="~/x"))
            self.assertIn(f"both {folders[0]} and {folders[1]} hold data", text)
            self.assertNotRegex(text, r"\b(rm|rmdir|remove|delete)\b")
        self.assertEqual(files(), before)

    @posix_only("not every user may create links on Windows")
    def test_link_to_home_is_no_conflict(self) -> None:
        """A link named `~` is a plausible workaround for release 1.1.0."""
        self.peer_in(self.home / "x")
        (self.project / "~").symlink_to(self.home)
        self.assertEqual(Settings(data_dir="~/x").data_dir, str(self.home / "x"))

    def test_name_with_leading_tilde_is_relative(self) -> None:
        """`~backup` is an ordinary name if there is no such user."""
        self.peer_in("~backup-of-peer")
        self.assertEqual(Settings(data_dir="~backup-of-peer").data_dir, str(self.project / "~backup-of-peer"))
        self.assertEqual(self.log, [])

    def test_empty_path_is_refused(self) -> None:
        """An unset variable does not select the working directory."""
        self.assertIn("data_dir is an empty string", str(self.assertRaises(DataDirError, Network, data_dir="")))


class FileTests(HomeCase):
    """The key file and the allow and deny files follow the same rules."""

    def test_tilde_prefers_the_existing_file(self) -> None:
        """The default is the home folder, and two files are ambiguous."""
        (self.project / "~").mkdir()
        for name in FILES:
            settings: dict[str, Any] = {name: f"~/{name}"}
            self.assertEqual(getattr(Settings(**settings), name), str(self.home / name))
            (self.project / "~" / name).touch()
            self.assertEqual(getattr(Settings(**settings), name), str(self.project / "~" / name))
            (self.home / name).touch()
            self.assertIn("ambiguous", str(self.assertRaises(AccessError, Settings, **settings)))

    def test_empty_path_is_refused(self) -> None:
        """The error names the argument."""
        for name in FILES:
            self.assertIn(f"{name} is an empty string", str(self.assertRaises(AccessError, Settings, **{name: ""})))
