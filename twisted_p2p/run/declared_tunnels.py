"""Opens the tunnels and forwarded ports of a configuration file. They last until the peer stops."""

from functools import partial

from twisted.logger import Logger

from twisted_p2p.core.address_parsing import address_text
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.errors import CannotListen, P2PError
from twisted_p2p.nodes.node import Node, internals_of
from twisted_p2p.nodes.tunnels import access
from twisted_p2p.nodes.tunnels.arguments import read_local_address
from twisted_p2p.nodes.tunnels.forwarding import ForwardedPort, ServedTunnel
from twisted_p2p.run.options.options import Options
from twisted_p2p.run.options.tunnel_tables import ForwardEntry, ServeEntry
from twisted_p2p.settings import is_local

LIST_DELAY = 5.0
"""The seconds after the join by which the member list has arrived, so that a missing name deserves a warning."""

_log = Logger(namespace="p2p")


def open_declared_tunnels(node: Node, options: Options) -> None:
    """Open all entries, before the node starts. Raises CannotListen with the name of the entry."""
    for entry in options.tunnels:
        try:
            warning = _serve(node, entry, options) if isinstance(entry, ServeEntry) else _forward(node, entry)
        except P2PError as error:
            raise CannotListen(f"{options['config']}: {entry.label}: {error}") from None
        _warn(entry.label, warning)
    node.when_ready().addCallbacks(
        lambda _: node.shell.clock.callLater(LIST_DELAY, _check_names, node, options), lambda _: None
    )


def _warn(label: str, warning: str) -> None:
    if warning:
        _log.warn("{label}: {advice}", label=label, advice=warning)


def _check_names(node: Node, options: Options) -> None:
    for entry in options.tunnels if node.running else ():
        words = entry.allow if isinstance(entry, ServeEntry) else [entry.peer]
        _warn(entry.label, access.missing_names_warning(node.shell, words))
        _warn(entry.label, access.unenforced_list_warning(node.shell))


def _serve(node: Node, entry: ServeEntry, options: Options) -> str:
    """Serve a tunnel, and return a warning or ""."""
    expects_list = options["invitation"] is not None and read_invitation(options["invitation"]).ticket is not None
    if entry.allows_all and not (expects_list or access.is_closed_network(node.shell)):
        raise CannotListen(
            "Any peer can join this network, so allow-all would admit anyone. Use allow, a network key or a member "
            "list."
        )
    allow, (host, port) = access.make_allow(node.shell, entry.allow, entry.allows_all), read_local_address(entry.target)
    ServedTunnel(internals_of(node).tunnel_manager(), entry.name, entry.target, allow)
    _log.info("Serving {target} as the tunnel {name}.", target=address_text(host, port), name=entry.name)
    return access.WEB_UI_WARNING if is_local(host) and options["web"] and options["web"][1] == port else ""


def _forward(node: Node, entry: ForwardEntry) -> str:
    """Forward a port, and return a warning or ""."""
    port = ForwardedPort(internals_of(node).tunnel_manager(), entry.peer, entry.name, entry.listen)
    port.find_server, port.waits_for_peer = partial(access.find_server, node.shell, entry.peer), True
    text = "Forwarding {address} to the tunnel {name} of {peer}."
    _log.info(text, address=address_text(port.host, port.port), name=entry.name, peer=entry.peer)
    return "" if is_local(port.host) else access.OPEN_PORT_WARNING
