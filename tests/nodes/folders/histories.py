"""Plays a seeded history against a publisher and a receiver, and checks the outcome.

A history has edits, renames, links, crashes, power failures, changes during a transfer, and new inode numbers.
"""

import contextlib
import gc
import os
import random
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock

from tests.nodes.folders.power import VolatileTree
from tests.nodes.folders.trees import LINK, metadata, read_files, read_tree
from twisted_p2p.core.folders.batches import MAX_BATCH_BYTES
from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.folders.errors import FolderIncomplete
from twisted_p2p.store.folders.link_targets import incomplete_paths
from twisted_p2p.testing import MemoryNetwork

NAMES = "a", "b", "c.txt", ".hidden", "\u00e9 f"
"""Few names, so that files and directories often take each other's paths."""
ROUNDS = 6


class InjectedCrash(P2PError):
    """Ends a fetch at a system call. No code cleans up after it, as after SIGKILL."""


@contextlib.contextmanager
def crashing_when(is_due: Callable[[], bool]) -> Iterator[None]:
    """Make each system call that changes a file raise InjectedCrash if `is_due` returns true before it."""

    def wrap(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **keywords: Any) -> Any:
            if is_due():
                raise InjectedCrash()
            return function(*arguments, **keywords)

        return call

    names = "link", "unlink", "rename", "replace", "mkdir", "rmdir", "write", "utime", "ftruncate"
    gc.disable()  # A collected peer of an earlier test removes its disk, and those calls would count.
    try:
        with mock.patch.multiple(os, **{name: wrap(getattr(os, name)) for name in names}):
            yield
    finally:
        gc.enable()


def crashing(calls: int) -> contextlib.AbstractContextManager[None]:
    """Crash after a number of system calls. The point that this reaches depends on the platform and the umask."""
    counter = count()
    return crashing_when(lambda: next(counter) >= calls)


class FolderHistory:
    """One history. `edits` holds the content of each local edit that the user has not removed again."""

    def __init__(self, seed: int, root: Path) -> None:
        self.rng, self.network = random.Random(seed), MemoryNetwork(seed)
        self.publisher, self.receiver = self.network.node(), self.network.node()
        self.network.settle()
        self.source, self.target = root / "source", root / "target"
        self.edits: set[bytes] = set()
        self.outside = root / "outside"
        self.outside.mkdir()
        self.source.mkdir()
        self.target.mkdir()
        (self.source / "anchor").write_bytes(b"keeps the folder from becoming empty")

    def play(self) -> None:
        """Play all rounds. Raises AssertionError."""
        for number in range(ROUNDS):
            for _ in range(self.rng.randint(1, 8) if number else 15):
                self._change(self.source, self._published_content)
            self.network.result(self.publisher.share(self.source))
            self._edit_locally()
            for root in (self.source, self.target):
                if self.rng.random() < 0.15:
                    _renumber_inodes(root)
            if self.rng.random() < 0.25:
                self._fetch_while_the_source_changes()
                self._check_no_edit_is_lost()
                self.network.result(self.publisher.share(self.source))
            while self.rng.random() < 0.55:
                # Windows cannot sync a directory.
                if self.rng.random() < 0.5 and sys.platform != "win32":
                    self._fetch_and_cut_power()
                else:
                    self._fetch_and_crash()
                self._check_no_edit_is_lost()
                self._edit_locally()
            if number == ROUNDS - 1 or self.rng.random() < 0.7:
                self.network.result(self._fetch())
                self._check_no_edit_is_lost()
                self._check_trees_are_equal()

    def _fetch(self) -> Any:
        return self.receiver.fetch(f"source@{self.publisher.peer}", self.target, delete=True)

    def _fetch_while_the_source_changes(self) -> None:
        """Every file must arrive whose content the source still has at one of its published paths.

        Only a link waits for a file that has failed.
        """
        published, fetching, failed = self._without_skipped(read_files(self.source)), self._fetch(), dict[str, str]()
        intact = dict(published)
        for _ in range(self.rng.randint(1, 4)):
            self.network.advance(self.rng.uniform(0.0, 0.02))
            self._change(self.source, self._published_content)
            now = read_files(self.source)
            if (
                self.rng.random() < 0.5
                and (path := self.rng.choice(sorted(now))) != "anchor"
                and not now[path].startswith(LINK)
            ):
                with (self.source / path).open("ab") as log:
                    log.write(b"appended")
            intact = {path: content for path, content in intact.items() if now.get(path, b"").startswith(content)}
        try:
            self.network.result(fetching, 30)
        except FolderIncomplete as error:
            failed = error.result.failed
        arrived = read_files(self.target)
        links = {path: os.fsdecode(data[len(LINK) :]) for path, data in published.items() if data.startswith(LINK)}
        waiting_links = links.keys() & incomplete_paths(failed.keys() - links.keys(), links)
        for path, content in published.items():
            assert arrived.get(path) == content or path in failed, f"{path} is wrong, but was not reported"
            may_fail = content not in intact.values() or path in waiting_links
            assert path not in failed or may_fail, f"{path} was held up: {failed[path]}"

    def _fetch_and_cut_power(self) -> None:
        """Cut the power after one or two fetches. If the last one has succeeded, nothing may be lost."""
        tree, has_succeeded = VolatileTree(self.target), False
        for _ in range(self.rng.randint(1, 2)):
            has_succeeded = False
            with tree.recording(), crashing(self.rng.randrange(90)), contextlib.suppress(InjectedCrash):
                self.network.result(self._fetch())
                has_succeeded = True
        tree.cut_power(self.rng, self.rng.choice([0.3, 0.6, 1.0]))
        if has_succeeded:
            self._check_trees_are_equal()

    def _fetch_and_crash(self) -> None:
        if self.rng.random() < 0.7:
            with crashing(self.rng.randrange(40)), contextlib.suppress(InjectedCrash):
                self.network.result(self._fetch())
            return
        fetching = self._fetch().addErrback(lambda _: None)
        self.network.advance(self.rng.uniform(0.0, 0.06))
        self.network.kill(self.receiver)
        fetching.cancel()  # releases the lock on the target, as the end of the process would
        self.receiver = self.network.restart(self.receiver)
        self.network.settle()

    def _published_content(self) -> bytes:
        kind = self.rng.random()
        if kind < 0.05:
            return self.rng.randbytes(8) * (MAX_BATCH_BYTES // 8 + 1)
        return self.rng.choice([b"", b"equal content"]) if kind < 0.3 else self.rng.randbytes(16)

    def _edit_locally(self) -> None:
        for _ in range(self.rng.choice([0, 0, 1, 3])):
            self._change(self.target, lambda: b"local:" + self.rng.randbytes(10))
        self.edits = {content for content in read_files(self.target).values() if content.startswith(b"local:")}

    def _change(self, root: Path, content: Callable[[], bytes]) -> None:
        """Make one random change. Only the publisher renames and makes directories, so the trees can become equal."""
        rng, is_source = self.rng, root == self.source
        paths = [root / path for path in read_tree(root) if path != "anchor"]
        files = [path for path in paths if not path.is_symlink() and path.is_file()]
        new = root.joinpath(*rng.choices(NAMES, k=rng.randint(1, 3)))
        action = rng.choice(
            ["create", "edit", "edit", "delete", *["create", "rename", "swap", "mkdir", "chmod"] * is_source]
            + ["link"] * (sys.platform != "win32")
        )
        if any(path.is_symlink() for path in (new, *new.parents) if path.is_relative_to(root)):
            new = root / "spare"
            if new.is_symlink():
                new.unlink()
        with contextlib.suppress(OSError):  # the random path may lead through a file
            if action == "mkdir":
                new.mkdir(parents=True)
            elif action == "link":
                # The user's own links lead out of the target, so that a write through one is noticed.
                target = rng.choice([*NAMES, "../a", "a/b", ".", self.outside]) if is_source else self.outside
                path = rng.choice(paths) if paths and rng.random() < 0.5 else new
                _remove(path)
                path.symlink_to(target)
            elif action == "create" or len(files) < 2:
                if is_source:
                    _remove(new)
                    new.parent.mkdir(parents=True, exist_ok=True)
                new.write_bytes(content())
            elif action == "edit":
                # The same size and mtime make the edit as hard to notice as possible.
                path = rng.choice(files)
                before = path.stat()
                path.write_bytes(content())
                if is_source:
                    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
            elif action == "delete":
                _remove(rng.choice(paths))
            elif action == "rename":
                rng.choice(paths).rename(new)
            elif action == "chmod":
                rng.choice(files).chmod(rng.choice([0o644, 0o755]))
            else:
                first, second = rng.sample(files, 2)
                first.rename(root / "swap")
                second.rename(first)
                (root / "swap").rename(second)

    def _without_skipped(self, tree: dict[str, Any]) -> dict[str, Any]:
        skipped = tuple(f"{path}/" for path in self.publisher.shared_folders[0]["status"]["skipped"])
        return {path: content for path, content in tree.items() if not f"{path}/".startswith(skipped)}

    def _check_no_edit_is_lost(self) -> None:
        assert not os.listdir(self.outside), "a file was written through a link"
        lost = self.edits - {*read_files(self.target).values()}
        assert not lost, f"lost local edits: {lost}"

    def _check_trees_are_equal(self) -> None:
        source, target = self._without_skipped(read_tree(self.source)), self._without_skipped(read_tree(self.target))
        for path, content in source.items():
            assert path in target and target[path] == content, f"{path} differs"
            is_file = content is not None and not content.startswith(LINK)
            assert not is_file or metadata(self.source / path) == metadata(self.target / path), path
        edited = [path for path, content in target.items() if content in {*self.edits, LINK + bytes(self.outside)}]
        for path in target.keys() - source.keys():
            is_local_work = any(each == path or each.startswith(f"{path}/") for each in edited)
            # A directory that became a conflict copy keeps its contents, also after the user has deleted the edit.
            is_moved = ".conflict-" in path.rpartition("/")[0] or (
                target[path] is None and any(".conflict-" in each for each in target if each.startswith(path))
            )
            assert is_local_work or is_moved, f"{path} is left over"


def _renumber_inodes(root: Path) -> None:
    """Replace a tree with an equal one, as a restore or a remount of exFAT does."""
    copy = shutil.copytree(root, root.with_name("restored"), symlinks=True)
    shutil.rmtree(root)
    os.rename(copy, root)


def _remove(path: Path) -> None:
    if not path.is_symlink() and path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def play_history(seed: int) -> None:
    """Play the history of a seed in a temporary directory. Raises AssertionError."""
    with tempfile.TemporaryDirectory() as root:
        try:
            FolderHistory(seed, Path(root)).play()
        except Exception as error:
            command = f"from tests.nodes.folders.histories import play_history; play_history({seed})"
            raise AssertionError(f"To reproduce: python -c '{command}'") from error
