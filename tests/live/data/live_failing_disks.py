"""Real disks that fail to write, or drop out, and then return. The tests need root."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.data.live_power_failures import system
from tests.store.disk import Disk
from tests.store.log.entries import A, filled
from twisted_p2p import FileError, Network
from twisted_p2p.core.config import LAN
from twisted_p2p.store.log.numbering import LOSS_JUMP
from twisted_p2p.store.log.sqlite_log import SqliteLog
from twisted_p2p.system import disk


class ThinDisk:
    """An ext4 file system whose unused blocks get their space from a pool only when they are written."""

    def __init__(self, folder: Path) -> None:
        self.path, self.pool = folder / "disk", Disk(folder / "pool", 48 * 1024)
        self._image = self.pool.path / "image"

    def install(self) -> None:
        self.path.mkdir()
        system("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", self._image, "32M")
        system("fallocate", "-l", "32M", self._image)
        system("mount", "-o", "loop", self._image, self.path)
        system("fstrim", self.path)

    def remount(self) -> None:
        """Mount a copy, because the mount namespace of another test may keep the file system and its cache alive."""
        subprocess.run(["sync", "-f", self.path], capture_output=True, check=False)  # It reports old errors again.
        system("umount", "--lazy", self.path)
        copy = self.path.with_name("image")
        system("cp", self._image, copy)
        system("mount", "-o", "loop", copy, self.path)

    @contextlib.contextmanager
    def failing(self) -> Iterator[None]:
        """Make the write-back to unused blocks fail."""
        self.pool.fill()
        yield
        self.pool.make_room()


@pytest.fixture
def thin(tmp_path: Path) -> Iterator[ThinDisk]:
    thin = ThinDisk(tmp_path)
    try:
        try:
            thin.install()
        except (OSError, subprocess.SubprocessError) as error:
            pytest.skip(f"needs mkfs.ext4 and a loop device: {error}")
        yield thin
    finally:
        subprocess.run(["umount", "--lazy", thin.path], capture_output=True, check=False)
        thin.pool.remove()


@pytest.mark.parametrize(("shared", "size"), [("source/file", 3_000_001), ("source", 3_000_001), ("source", 500_000)])
def test_fetch_after_a_failed_sync_puts_the_content_on_the_disk(
    thin: ThinDisk, tmp_path: Path, shared: str, size: int
) -> None:
    content = os.urandom(size)
    (tmp_path / "source").mkdir()
    (tmp_path / "source" / "file").write_bytes(content)
    target = thin.path / "file" if shared == "source/file" else thin.path
    with Network("127.0.0.1", genesis=True) as ann, Network("127.0.0.1") as bob, contextlib.ExitStack() as failure:
        bob.join_network(f"127.0.0.1:{ann.port}")
        descriptor = ann.share(tmp_path / shared)
        sync = disk.sync

        def fail_for_content(file: int) -> None:
            if os.fstat(file).st_size >= size and not (thin.pool.path / "filler").exists():
                failure.enter_context(thin.failing())
            sync(file)

        with pytest.MonkeyPatch.context() as patch, pytest.raises(FileError):
            patch.setattr(disk, "sync", fail_for_content)
            bob.fetch(descriptor, target)
        failure.close()
        bob.fetch(descriptor, target)
    thin.remount()
    assert (thin.path / "file").read_bytes() == content
    assert not [*thin.path.glob("*.part")]


def killed_log(folder: Path) -> int:
    """Open a log, abandon it as SIGKILL would, and return the number of its last entry at the start."""
    log = SqliteLog(folder / "messages.sqlite", LAN)
    log.load()
    last = log.last
    if not last:
        filled(log, A, 1, 3)
    log._close_files()
    return last


def test_cursors_jump_after_a_remount_but_not_after_a_crash_or_in_a_new_container(
    thin: ThinDisk, tmp_path: Path
) -> None:
    assert [killed_log(thin.path), killed_log(thin.path)] == [0, 3]
    (tmp_path / "volume").mkdir()
    system("mount", "--bind", thin.path, tmp_path / "volume")
    try:
        assert killed_log(tmp_path / "volume") == 3
    finally:
        system("umount", "--lazy", tmp_path / "volume")
    thin.remount()
    assert killed_log(thin.path) >= LOSS_JUMP
