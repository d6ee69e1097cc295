"""Opens a peer's TCP port, and explains failures to the user."""

from __future__ import annotations

import errno
import os
import socket
import sys
from typing import Any, cast

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort, IProtocol, IProtocolFactory
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.tcp import Port
from twisted.logger import Logger
from zope.interface import implementer

from twisted_p2p.errors import FIND_RUNNING_ADVICE, CannotListen
from twisted_p2p.settings import ALL_INTERFACES
from twisted_p2p.store.lockholderlookup import is_listening
from twisted_p2p.system import machine

BACKLOG = 1024
"""The kernel's accept queue length. Twisted's default of 50 is too short for a genesis."""
_RESERVED_CONNECTIONS = 50
"""How many of the reactor's connections are reserved for the peer's owner, rather than the peer's port."""
_ALL_IPV6_INTERFACES = "::"
_FREE_PORT_ATTEMPTS = 5
"""How many free IPv4 ports are tried in search of one that is also free in IPv6."""

_log = Logger()


def listen(reactor: Any, port: int, interface: str, factory: Any, dual_stack: bool = False) -> IListeningPort:
    """Listen for TCP connections. Raises CannotListen.

    Args:
        dual_stack: Listen on all IPv4 and all IPv6 addresses, instead of `interface`.
    """
    try:
        return listen_dual_stack(reactor, port, factory) if dual_stack else _listen(reactor, port, interface, factory)
    except CannotListenError as error:
        why = error.socketError.strerror or error.socketError
        raise CannotListen(f"Cannot listen on {error.interface} port {port}: {why}. {_advice(error)}") from error


def listen_dual_stack(reactor: Any, port: int, factory: Any) -> IListeningPort:
    """Listen on one port of all IPv4 addresses and, if the system has IPv6, of all IPv6 addresses.

    Each family gets its own socket. A shared one would report IPv4 clients as ::ffff:a.b.c.d, and systems differ in
    whether it accepts them at all.

    Raises:
        CannotListenError: The port is not available in one of the families.
    """
    attempts = 1 if port else _FREE_PORT_ATTEMPTS
    while True:
        ipv4: Any = _listen(reactor, port, ALL_INTERFACES, factory)
        try:
            return DualStackPort(ipv4, _listen(reactor, ipv4.getHost().port, _ALL_IPV6_INTERFACES, factory))
        except CannotListenError as error:
            if error.socketError.errno == errno.EAFNOSUPPORT:
                _log.warn("This peer listens only on IPv4, because IPv6 is disabled on this machine.")
                return cast("IListeningPort", ipv4)
            ipv4.stopListening()
            attempts -= 1
            if not attempts:
                raise


def _listen(reactor: Any, port: int, interface: str, factory: Any) -> IListeningPort:
    """Call `reactor.listenTCP`, with workarounds for macOS and Windows. Raises CannotListenError."""
    is_real = isinstance(getattr(reactor, "reactor", reactor), PosixReactorBase)
    if sys.platform == "darwin" and is_real and port:
        family = socket.AF_INET6 if ":" in interface else socket.AF_INET
        if machine.is_port_in_use(family, interface, port):
            taken = OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            raise CannotListenError(interface, port, taken)
    if sys.platform == "win32" and is_real:
        claimed = ExclusivePort(
            port, limit_connections(factory, reactor, _RESERVED_CONNECTIONS), BACKLOG, interface, reactor
        )
        claimed.startListening()
        return claimed
    if interface == _ALL_IPV6_INTERFACES and is_real:
        ipv6 = _IPv6OnlyPort(port, factory, BACKLOG, interface, reactor)
        ipv6.startListening()
        return ipv6
    listening: IListeningPort = reactor.listenTCP(port, factory, backlog=BACKLOG, interface=interface)
    return listening


def limit_connections(factory: Any, reactor: Any, spare: int = 0) -> Any:
    """Wrap a factory so that it refuses connections beyond the reactor's socket limit, if the system has one.

    Args:
        spare: The number of connections to reserve for other ports.
    """
    return ConnectionLimitFactory(factory, reactor, machine.SOCKETS_MAX - spare) if machine.SOCKETS_MAX else factory


class ExclusivePort(Port):
    """A port that no other program can bind at the same time. Twisted does not ensure that on Windows."""

    def createInternetSocket(self) -> socket.socket:
        """Create the socket, and claim exclusive use before it is bound."""
        made: socket.socket = super().createInternetSocket()
        machine.claim_port(made)
        return made


class _IPv6OnlyPort(Port):
    """An IPv6 port that leaves IPv4 to another socket. On Windows, every IPv6 port does."""

    def createInternetSocket(self) -> socket.socket:
        made: socket.socket = super().createInternetSocket()
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        return made


@implementer(IListeningPort)
class DualStackPort:
    """An IPv4 port and an IPv6 port with the same number."""

    def __init__(self, ipv4: IListeningPort, ipv6: IListeningPort) -> None:
        self.ports = ipv4, ipv6

    def startListening(self) -> None:
        """Reopen both ports."""
        for port in self.ports:
            port.startListening()

    def stopListening(self) -> Deferred[None]:
        """Close both ports."""
        return gatherResults([maybeDeferred(port.stopListening) for port in self.ports]).addCallback(lambda _: None)

    def getHost(self) -> IAddress:
        """Return the address of the IPv6 port."""
        return self.ports[1].getHost()


@implementer(IProtocolFactory)
class ConnectionLimitFactory:
    """Refuses new connections at the reactor's socket limit. With one socket too many, the reactor would serve none.

    Args:
        factory: Builds the protocols of accepted connections.
        max_connections: The maximum number of concurrent connections.
    """

    def __init__(self, factory: IProtocolFactory, reactor: Any, max_connections: int) -> None:
        self._factory, self._reactor, self._max_connections = factory, reactor, max_connections
        self.doStart, self.doStop = factory.doStart, factory.doStop

    def buildProtocol(self, addr: IAddress) -> IProtocol | None:
        """Return a protocol, or None to close the connection if the limit is reached."""
        if len(self._reactor.getReaders()) >= self._max_connections:
            return None
        return self._factory.buildProtocol(addr)


def _advice(error: CannotListenError) -> str:
    """Return advice for a port that cannot be opened."""
    if error.socketError.errno == errno.EADDRINUSE:
        if is_listening(error.interface, error.port):
            return (
                f"This process already uses that port. Stop its peer first ({FIND_RUNNING_ADVICE}), "
                "or choose another port."
            )
        return "Choose another port (0 selects a free one), or stop the program that uses it."
    if error.socketError.errno == errno.EACCES:
        return machine.PORT_DENIED_HINT
    return "Choose an interface address of this machine."
