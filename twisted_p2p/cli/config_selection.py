"""Implements `--config` for the control commands: selects the peer that a configuration file starts."""

import os
from argparse import Namespace
from pathlib import Path

from twisted_p2p.cli.client import ControlClient, PeerUnavailable, find_peer
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.core.address_parsing import PORT, read_ports
from twisted_p2p.core.invitation import NETWORK, TicketKind, is_invitation, read_invitation
from twisted_p2p.errors import DataDirError
from twisted_p2p.run.datadir_choice import DATA_DIR_VARIABLE
from twisted_p2p.run.member_directories import member_label, members_started_with
from twisted_p2p.run.options.config_file import read_config_file
from twisted_p2p.run.options.options import PATH_OPTIONS, Options
from twisted_p2p.store.datadir import default_data_dir
from twisted_p2p.store.path_validation import full_path, shown_path
from twisted_p2p.store.presence import may_be_present


def find_configured_peer(options: Namespace) -> ControlClient:
    """Return a client for the peer of the file `options.config`, unless `--data-dir` or `--port` overrides the file.

    Raises:
        CommandLineError: The file is invalid, or does not identify a peer.
        PeerUnavailable
    """
    path, found = _read(options.config)
    if options.data_dir is not None or options.port is not None:
        return find_peer(options.data_dir, options.port)
    if "data-dir" in found:
        return find_peer(found["data-dir"][0], None)
    try:
        ports = read_ports(found["port"][0], least=0) if "port" in found else PORT if "genesis" in found else 0
        port = 0 if isinstance(ports, range) else ports
        folder = None if "ephemeral" in found else _implied_data_dir(path, found, port)
    except (ValueError, DataDirError) as error:
        raise CommandLineError(f"{path}: {error}") from None
    if port:
        try:
            return find_peer(None, port)
        except PeerUnavailable:
            # Some commands also work on the directory of a stopped peer.
            if folder is None or not (may_be_present(folder) or getattr(options, "create", False)):
                raise
    if folder is None:
        # The only running peer may be an unrelated one, which a command such as `leave` must not reach.
        if isinstance(ports, range):
            raise CommandLineError(f"{path} does not identify one peer, because its port is a range. Give --port.")
        raise CommandLineError(f"{path} does not identify one peer. Set data-dir or port in it, or give --port.")
    return find_peer(str(folder), None)


def apply_join_settings(options: Namespace) -> None:
    """Complete the options of `p2p doctor --join` from the configuration file. Raises CommandLineError."""
    _, found = _read(options.config)
    options.network = options.network or found.get("network", [None])[0]
    options.network_key_file = options.network_key_file or found.get("network-key-file", [None])[0]
    options.plaintext = options.plaintext or "plaintext" in found
    options.proxy = options.proxy or found.get("proxy", [None])[0]


def _read(name: str) -> tuple[str, dict[str, list[str]]]:
    """Return the full path of a configuration file, and its options."""
    try:
        path = full_path(name)
        return path, read_config_file(path, Options().known, PATH_OPTIONS).options
    except ValueError as error:
        raise CommandLineError(f"{shown_path(name)}: {error}") from None


def _implied_data_dir(path: str, found: dict[str, list[str]], port: int) -> Path | None:
    """Return the directory that `p2p run` chooses for a file without `data-dir`, or None if there is not just one."""
    invitations = [read_invitation(word) for word in found.get("join", ()) if is_invitation(word)]
    network = found.get("network", [invitations[0].network if invitations else NETWORK])[0]
    tickets = [each.ticket for each in invitations if each.ticket and each.ticket.kind is TicketKind.SINGLE_USE]
    label = port or (member_label(tickets[0]) if tickets else "")
    default = default_data_dir(network, label) if label else None
    if (named := os.environ.get(DATA_DIR_VARIABLE)) and not (default and may_be_present(default)):
        return Path(named)
    if default is not None:
        return default
    members = members_started_with(path)
    return members[0] if len(members) == 1 else None
