"""Imitates a file system without permissions, such as FAT or exFAT."""

import os
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.system import disk


def ignore_modes(test: SynchronousTestCase, folder: Path) -> None:
    """Give every file that is opened below `folder` the mode 0755, and make `set_mode` do nothing."""
    open_file = disk.open_file

    def open_public(path: Any, flags: int, mode: int = 0o777) -> int:
        file = open_file(path, flags, mode)
        if Path(path).resolve().is_relative_to(folder.resolve()):
            os.chmod(file, 0o755)  # noqa: S103  # as on FAT
        return file

    test.patch(disk, "open_file", open_public)
    test.patch(disk, "set_mode", lambda file, mode: None)
