"""What was released, as it was: each folder here is a release, written by `python -m tests.released.pin COMMIT`."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

from tests.systems import write_secret

HERE = Path(__file__).parent
RELEASES = sorted(file.parent for file in HERE.glob("*/surface.json"))
BEFORE_1 = [release for release in RELEASES if release.name < "1"]
"""Those that know no dictionaries, and no direct connections between homes."""


def unpack(archive: Path, folder: Path) -> Path:
    """The files of an archive, with their modes, which git does not keep: others may not read a key."""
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
    """The files of a folder, so that the same ones give the same archive."""
    with tarfile.open(archive, "w:xz", preset=9) as files:
        for path in sorted(path for path in folder.rglob("*") if path.is_file()):
            member = tarfile.TarInfo(str(path.relative_to(folder)))
            member.size, member.mode = path.stat().st_size, path.stat().st_mode & 0o777
            files.addfile(member, io.BytesIO(path.read_bytes()))
