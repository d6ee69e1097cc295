"""Chooses the data directory of a peer that is started without `--data-dir`.

If P2P_DATA_DIR is set and the default directory contains no peer, the variable's directory is used, unless another
process is using it. If the two differ and each contains a peer, the start fails, and the user must select one with
`--data-dir`.
"""

import os
from collections.abc import Callable
from pathlib import Path

from twisted.python.usage import UsageError

from twisted_p2p.errors import DataDirError
from twisted_p2p.store.datadir import default_data_dir
from twisted_p2p.store.dir_lock import lock_holder_pid
from twisted_p2p.store.path_validation import BadPath, find_data_dir
from twisted_p2p.store.presence import may_be_present

DATA_DIR_VARIABLE = "P2P_DATA_DIR"


def choose_data_dir(network: str, port_or_role: int | str, warn: Callable[[str], object]) -> str | None:
    """Return the directory in P2P_DATA_DIR, or else the default directory, or None if the peer stores nothing.

    A peer that already has its identity in the default directory stays there: the variable may have been set only for
    the other commands.

    Args:
        port_or_role: Selects the default directory. Port 0 has none.
        warn: Called with a message if the variable is ignored.

    Raises:
        UsageError
    """
    named = _read_variable()
    try:
        default = str(default_data_dir(network, port_or_role)) if port_or_role else None
    except DataDirError as error:
        if named is None:
            raise UsageError(f"{error} Or use --ephemeral to store nothing.") from None
        default = None
    if named is None:
        return default
    if default is not None and _has_peer(default) and os.path.realpath(default) != os.path.realpath(named):
        if _has_peer(named):
            raise UsageError(
                f"Both {named} ({DATA_DIR_VARIABLE}) and {default} contain a peer: select one with --data-dir."
            )
        warn(
            f"{DATA_DIR_VARIABLE} is ignored, because this peer already has its data in {default}. "
            f"Move the data to {named}, or select a directory with --data-dir."
        )
        return default
    if holder := lock_holder_pid(Path(named)):
        raise UsageError(
            f"{DATA_DIR_VARIABLE} is set to {named}, which process {holder} is using. To start another peer, "
            "give --data-dir DIR or --ephemeral, or unset the variable."
        )
    return named


def _read_variable() -> str | None:
    """Return the full path in the variable. As with the XDG variables, an empty value means that it is not set."""
    value = os.environ.get(DATA_DIR_VARIABLE)
    try:
        return find_data_dir(value) if value else None
    except BadPath as error:
        raise UsageError(f"{DATA_DIR_VARIABLE}: {error}") from None


def _has_peer(folder: str) -> bool:
    return may_be_present(os.path.join(folder, "version"))
