"""Real trees with links over real sockets, and the shared folders that release 1.2.0 has stored."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.nodes.folders.test_patterns import git
from tests.nodes.folders.trees import LINK, read_tree, write_tree
from tests.released import unpack
from twisted_p2p import FolderResult, Network

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure
ZONEINFO = Path("/usr/share/zoneinfo")
RELEASED_SHARE = """
import sys
from twisted_p2p import Network
with Network(data_dir="ann") as peer:
    # Sharing any path waits until the stored folders are loaded.
    peer.share(sys.argv[1], exclude=sys.argv[2:])
    print(len(peer.shared_folders))
"""


def copy(source: Path, target: Path, exclude: list[str] | None = None) -> FolderResult:
    """Transfer a folder between two peers."""
    with Network() as ann, Network() as bob:
        bob.join_network("127.0.0.1", ann.port)
        result: FolderResult = bob.fetch(ann.share(source, exclude=exclude), target, WAIT_TIMEOUT)
        return result


def run_released(directory: Path, program: str, *arguments: object) -> str:
    """Run a program with release 1.2.0, and return its output."""
    code = directory / "code"
    if not code.exists():
        unpack(Path(__file__).parents[2] / "released" / "1.2.0" / "code.tar.xz", code)
    command, environment = (
        [sys.executable, "-c", program, *map(str, arguments)],
        {**os.environ, "PYTHONPATH": str(code)},
    )
    return subprocess.check_output(command, env=environment, cwd=directory, text=True, timeout=2 * WAIT_TIMEOUT)


@pytest.mark.skipif(not ZONEINFO.is_dir(), reason="needs tzdata")
def test_zoneinfo_arrives_identical_apart_from_absolute_links(tmp_path: Path) -> None:
    expected, result = read_tree(ZONEINFO), copy(ZONEINFO, tmp_path / "copy")
    absolute = {path for path, content in expected.items() if content and content.startswith(LINK + b"/")}
    assert {*result.skipped} == absolute
    assert read_tree(tmp_path / "copy") == {path: each for path, each in expected.items() if path not in absolute}
    assert (tmp_path / "copy" / "UTC").read_bytes().startswith(b"TZif")


@pytest.mark.skipif(not shutil.which("git"), reason="needs Git")
def test_git_checkout_arrives_clean(tmp_path: Path) -> None:
    source, target = tmp_path / "project", tmp_path / "copy"
    write_tree(source, {"tools/run": b"#!/bin/sh\n", "docs/README": b"text"})
    (source / "tools" / "run").chmod(0o755)
    (source / "README").symlink_to("docs/README")
    (source / "docs" / "bin").symlink_to("../tools")
    for words in (["init"], ["add", "."], ["-c", "user.name=A", "-c", "user.email=a@example.org", "commit", "-m1"]):
        git(source, *words)
    assert copy(source, target, exclude=["!.git"]).skipped == {}
    assert read_tree(target) == read_tree(source)
    assert git(target, "status", "--porcelain") == "?? .p2p-sync/\n"
    assert git(target, "show", "HEAD:README") == "docs/README"


def test_neither_upgrade_nor_downgrade_publishes_an_excluded_file(tmp_path: Path) -> None:
    source = tmp_path / "project"
    write_tree(source, {"main": b"1", "docs/old/a.pdf": b"2", ".env": b"3"})
    assert run_released(tmp_path, RELEASED_SHARE, "project", "docs/*.pdf") == "1\n"
    with Network(data_dir=tmp_path / "ann") as ann:
        assert ann.share(source)["files"] == 2
        assert ann.share(source, exclude=["docs/*.pdf", "**/.env"])["files"] == 1
    with Network(data_dir=tmp_path / "ann") as ann:
        assert ann.share(source)["files"] == 1
    assert run_released(tmp_path, RELEASED_SHARE, "project/main") == "0\n"
