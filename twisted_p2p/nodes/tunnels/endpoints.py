"""The Twisted endpoints of tunnels."""

from collections.abc import Callable
from typing import Any

from twisted.internet import defer, error
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort, IStreamClientEndpoint, IStreamServerEndpoint
from zope.interface import implementer

from twisted_p2p.core.address_parsing import read_port
from twisted_p2p.core.trunks.tunnel_channel import TunnelChannel
from twisted_p2p.errors import CannotListen, NoAnswer, P2PError, PeerAway, TunnelRefused
from twisted_p2p.nodes.argument_checks import read_seconds
from twisted_p2p.nodes.node import Node, internals_of
from twisted_p2p.nodes.peer_info import PeerInfo
from twisted_p2p.nodes.tunnels.arguments import Allow, read_allow, read_name, read_peer
from twisted_p2p.nodes.tunnels.manager import TunnelManager
from twisted_p2p.nodes.tunnels.transport import TunnelAddress, TunnelTransport


class _EndpointError(P2PError):
    """An error of this package that is also the one which Twisted's interface promises."""

    osError = interface = port = socketError = None

    def __init__(self, text: str) -> None:
        Exception.__init__(self, text)

    def __str__(self) -> str:
        return str(self.args[0])


class _ListenFailed(_EndpointError, CannotListen, error.CannotListenError):
    """The tunnel cannot be served."""


class _ConnectFailed(_EndpointError, error.ConnectError):
    """The local peer cannot connect to any tunnel."""


class _ConnectRefused(_EndpointError, TunnelRefused, error.ConnectionRefusedError):
    """The tunnel has refused the connection."""


class _NoRoute(_EndpointError, PeerAway, error.NoRouteError):
    """The remote peer cannot be reached."""


class _ConnectTimedOut(_EndpointError, NoAnswer, error.TimeoutError):
    """The connection did not open in time."""


_CONNECT_ERRORS = {TunnelRefused: _ConnectRefused, PeerAway: _NoRoute, NoAnswer: _ConnectTimedOut}


def _check_node(node: Node) -> Node:
    if not isinstance(node, Node):
        raise TypeError(
            f"The first argument of a tunnel endpoint must be a Node, not {type(node).__name__}. A Network has "
            "serve_tunnel and open_tunnel instead."
        )
    return node


@implementer(IListeningPort)
class _TunnelPort:
    peer, port = "", 0

    def __init__(self, node: Node, address: TunnelAddress, allow: Callable[[str], bool], factory: Any) -> None:
        self._node, self._address, self._allow, self._factory, self.name = node, address, allow, factory, address.name

    def startListening(self) -> None:
        try:
            self._manager: TunnelManager = internals_of(self._node).tunnel_manager()
            self._manager.serve(self, self._allow, self._accept)
        except P2PError as cause:
            raise _ListenFailed(str(cause)) from cause
        try:
            self._factory.doStart()
        except BaseException:
            self._manager.remove(self)
            raise

    def _accept(self, channel: TunnelChannel) -> None:
        try:
            protocol = self._factory.buildProtocol(TunnelAddress(channel.trunk.peer, self.name))
            if protocol is None:
                channel.abort()
            else:
                TunnelTransport(channel, self._address, self._manager.log).start(protocol)
        except Exception:  # noqa: BLE001  # an application callback
            self._manager.log.failure("The factory of the tunnel {name} has failed.", name=self.name)
            channel.abort()

    def stopListening(self) -> Deferred[None]:
        return defer.execute(self._factory.doStop) if self._manager.remove(self) else defer.succeed(None)

    def close(self) -> None:
        self.stopListening()

    def getHost(self) -> TunnelAddress:
        return self._address


@implementer(IStreamServerEndpoint)
class TunnelServerEndpoint:
    """A Twisted endpoint that accepts connections from other peers. Its transports have a `TunnelAddress`."""

    def __init__(self, node: Node, name: str, *, allow: Allow, port: int = 80) -> None:
        """Create the endpoint of the tunnel `name` of `node`. For `name` and `allow`, see `Network.serve_tunnel`.

        Args:
            port: the number that `getHost` reports. `twisted.web` puts it into URLs, so pass 443 if you run TLS over
                the tunnel.
        """
        self._node, self._allow = _check_node(node), read_allow(allow)
        self._address = TunnelAddress(node.peer, read_name(name), read_port(port))

    def listen(self, protocolFactory: Any) -> Deferred[IListeningPort]:
        """Offer the tunnel, even before the node starts.

        If the Deferred fails, its error is an instance of both `CannotListen` and Twisted's `CannotListenError`.
        """
        port = _TunnelPort(self._node, self._address, self._allow, protocolFactory)
        return defer.execute(port.startListening).addCallback(lambda _: port)


@implementer(IStreamClientEndpoint)
class TunnelClientEndpoint:
    """A Twisted endpoint that connects to a tunnel of another peer."""

    def __init__(self, node: Node, peer: str | PeerInfo, name: str, timeout: float | None = 30.0) -> None:
        """Create an endpoint that connects from `node`. The other arguments are those of `Network.open_tunnel`."""
        self._node, self._timeout = _check_node(node), read_seconds("timeout", timeout)
        self._address = TunnelAddress(read_peer(peer), read_name(name))

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        """Connect a protocol to the tunnel.

        Every failure is a `ConnectError`. If `Network.open_tunnel` has an exception for the same cause, the error is
        also an instance of that class.
        """
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: Any) -> Any:
        factory.doStart()
        try:
            manager, channel = await self._open()
        except Exception:
            factory.doStop()
            raise
        transport = TunnelTransport(channel, TunnelAddress(self._node.peer, self._address.name), manager.log)
        try:
            if (protocol := factory.buildProtocol(self._address)) is None:
                raise error.NoProtocol()
        except Exception:
            channel.abort()
            factory.doStop()
            raise
        transport.start(protocol, on_finished=factory.doStop)
        return protocol

    async def _open(self) -> tuple[TunnelManager, TunnelChannel]:
        try:
            manager = internals_of(self._node).tunnel_manager()
            return manager, await manager.connect(self._address.peer, self._address.name, self._timeout)
        except defer.CancelledError:
            raise error.ConnectingCancelledError(self._address) from None
        except P2PError as cause:
            raise _CONNECT_ERRORS.get(type(cause), _ConnectFailed)(str(cause)) from cause
