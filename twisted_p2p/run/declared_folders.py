"""Creates the followers of a configuration file. They last until the peer stops."""

import os
from collections.abc import Callable
from pathlib import Path

from twisted_p2p.nodes.folders.following import FolderFollower
from twisted_p2p.nodes.node import Node
from twisted_p2p.run.options.follow_tables import follow_label
from twisted_p2p.run.options.options import Options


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
