"""Opens a peer's TCP port, and explains failures to the user."""

from __future__ import annotations

import errno
import os
import socket
import sys
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort, IProtocol, IProtocolFactory
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.tcp import Port
from zope.interface import implementer

from twisted_p2p.errors import FIND_RUNNING_ADVICE, CannotListen
from twisted_p2p.store.lockholderlookup import is_listening
from twisted_p2p.system import machine

BACKLOG = 1024
"""The kernel's accept queue length. Twisted's default of 50 is too short for a genesis."""
_RESERVED_CONNECTIONS = 50
"""How many of the reactor's connections are reserved for the peer's owner, rather than the peer's port."""


def listen(reactor: Any, port: int, interface: str, factory: Any) -> IListeningPort:
    """Listen for TCP connections. Raises CannotListen."""
    try:
        return _listen(reactor, port, interface, factory)
    except CannotListenError as error:
        why = error.socketError.strerror or error.socketError
        raise CannotListen(f"Cannot listen on {interface} port {port}: {why}. {_advice(error)}") from error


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
