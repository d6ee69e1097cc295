"""Lets the command `p2p` talk to a peer that a Python program runs, if that peer has a data directory."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

from twisted_p2p.store.datadir import folder_name
from twisted_p2p.web.control import ControlSocket
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.owner import Owner
from twisted_p2p.web.running import programs_folder


def take_commands(overview: Overview, reactor: Any, end: Callable[[], object]) -> ControlSocket:
    """Open the control socket of a node that has started. Called in the reactor's thread.

    Args:
        overview: of the node.
        end: begins to stop the peer, for `p2p leave`. It must not wait.
    Returns:
        The socket, which is to be stopped once the node has left.
    """
    node, programs = overview.node, None
    with contextlib.suppress(RuntimeError):  # the user has no home; `p2p` then needs --data-dir
        programs = programs_folder()
    control = ControlSocket(reactor, Owner(overview, node.reload, end), programs)
    control.start(folder_name(node.network, node.port))
    return control
