"""Creates the followers of a configuration file. They last until the peer stops."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from twisted_p2p.errors import AccessError
from twisted_p2p.nodes.folders.following import FolderFollower
from twisted_p2p.nodes.node import Node
from twisted_p2p.run.config_file import read_config_file
from twisted_p2p.run.follow_tables import follow_label
from twisted_p2p.run.options import PATH_OPTIONS, Options


def make_followers(node: Node, options: Options, date: Callable[[], float]) -> list[FolderFollower]:
    """Return a follower for each entry, without starting it. Raises ValueError with the name of the entry."""
    data_dir = None if options["data-dir"] is None else Path(options["data-dir"])
    for number, entry in enumerate(options.followed, 1):
        # Nothing here may touch the target, whose disk can be absent or hang.
        if data_dir is not None and Path(entry.target).is_relative_to(os.path.abspath(data_dir)):
            raise ValueError(
                f"{options['config']}: {follow_label(number)}: The target is inside the peer's data directory. Choose "
                "another one."
            )
    return [FolderFollower(entry, node, date, data_dir) for entry in options.followed]


def check_followed_unchanged(options: Options) -> None:
    """Raise AccessError if the file's entries have changed. A reload would otherwise seem to have applied them."""
    if not os.path.isfile(path := options["config"]) or not os.access(path, os.R_OK):  # a pipe, or root's file
        return
    try:
        followed = read_config_file(path, options.known, PATH_OPTIONS).followed
    except ValueError as error:
        if options.followed:
            raise AccessError(f"The keys and lists were reloaded, but {path} is invalid: {error}") from None
        return
    if followed != options.followed:
        raise AccessError(
            f"The keys and lists were reloaded, but not the followed folders. Restart the peer to apply {path}."
        )
