"""Opens the control socket through which the `p2p` command reaches an embedded peer that has a data directory."""

import contextlib
from collections.abc import Callable

from twisted_p2p.core.invitation import GROUP_NETWORK_PREFIX
from twisted_p2p.store.datadir import folder_name
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.control_socket import ControlSocket
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.running_peers import programs_folder
lazy from twisted_p2p.net.reactor_interface import IPeerReactor


def open_control_socket(overview: NodeOverview, reactor: IPeerReactor, end: Callable[[], object]) -> ControlSocket:
    """Open the control socket of a started node. Must be called in the reactor thread.

    Args:
        overview: the node's status overview.
        end: starts stopping the peer, for `p2p leave`. It must not block.

    Returns:
        The socket, which the caller must stop once the node has left the network.
    """
    node, programs = overview.node, None
    with contextlib.suppress(RuntimeError):  # no home directory, so `p2p` will need --data-dir
        # A group is found through its peer, and must not look like a second running peer.
        programs = None if node.network.startswith(GROUP_NETWORK_PREFIX) else programs_folder()
    control = ControlSocket(reactor, AdminHandlers(overview, node.reload, end), programs)
    control.start(folder_name(node.network, node.port))
    return control
