"""Checks the configuration file at a reload, which applies none of its changes."""

import os

from twisted_p2p.errors import AccessError
from twisted_p2p.run.options.config_file import read_config_file
from twisted_p2p.run.options.options import PATH_OPTIONS, Options

_RELOADED = "The keys and lists were reloaded"


def check_unchanged(options: Options) -> None:
    """Raise AccessError if the file is invalid, or its tunnels or followed folders have changed.

    A reload would otherwise seem to have applied the changes, such as a revoked access.
    """
    if not os.path.isfile(path := options["config"]) or not os.access(path, os.R_OK):  # a pipe, or root's file
        return
    try:
        current = read_config_file(path, options.known, PATH_OPTIONS)
    except ValueError as error:
        raise AccessError(f"{_RELOADED}, but {path} is invalid, and would prevent a restart: {error}") from None
    if current.tunnels != options.tunnels:
        raise AccessError(f"{_RELOADED}, but the tunnels keep their old rules. Restart the peer to apply {path}.")
    if current.followed != options.followed:
        raise AccessError(f"{_RELOADED}, but not the followed folders. Restart the peer to apply {path}.")
