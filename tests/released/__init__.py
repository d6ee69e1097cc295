"""Snapshots of past releases. Each folder is one release, written by `python -m tests.released.pin COMMIT`."""

import io
import re
import tarfile
from pathlib import Path
from unittest import SkipTest

from tests.systems import write_secret


def version_of(release: Path) -> tuple[int, ...]:
    """Return the numbers of a release's version. As text, 1.10.0 would sort before 1.2.0."""
    return tuple(map(int, re.findall(r"\d+", release.name)))


HERE = Path(__file__).parent
RELEASES = sorted((file.parent for file in HERE.glob("*/left.tar.xz")), key=version_of)
MINOR_RELEASES = [*{version_of(release)[:2]: release for release in RELEASES}.values()]
"""The newest release of each minor version."""
PREVIOUS = RELEASES[-1]
SUPPORTED = [release for release in RELEASES if version_of(release) >= (1, 11)]
"""The releases whose peers have `MIN_LEVEL` or higher, and therefore share a network with ours."""
BEFORE_1 = [release for release in RELEASES if version_of(release) < (1,)]
"""The releases without dictionaries, and without direct connections between NATed peers."""
BEFORE_1_2 = [release for release in RELEASES if version_of(release) < (1, 2)]
"""The releases without validators, streamed replies and member lists."""
BEFORE_1_3 = [release for release in RELEASES if version_of(release) < (1, 3)]
"""The releases without bytes, groups and service calls, and without a declared public API."""
BEFORE_1_4 = [release for release in RELEASES if version_of(release) < (1, 4)]
"""The releases without routes, and without protection for unsent messages."""


def unpack(archive: Path, folder: Path) -> Path:
    """Extract an archive with its file modes. Git does not preserve them, and key files must be private."""
    if not archive.exists() and (HERE.parents[1] / "PKG-INFO").exists():
        raise SkipTest("The source distribution lacks the code of earlier releases.")
    with tarfile.open(archive) as files:
        for member in files:
            content = files.extractfile(member)
            if content is None:  # a folder
                continue
            path = folder / member.name
            path.parent.mkdir(parents=True, exist_ok=True)
            write_secret(path, content.read(), member.mode)
    return folder


def pack(archive: Path, folder: Path) -> None:
    """Write the files of a folder to a reproducible archive."""
    with tarfile.open(archive, "w:xz", preset=9) as files:
        for path in sorted(path for path in folder.rglob("*") if path.is_file()):
            member = tarfile.TarInfo(str(path.relative_to(folder)))
            member.size, member.mode = path.stat().st_size, path.stat().st_mode & 0o777
            files.addfile(member, io.BytesIO(path.read_bytes()))
