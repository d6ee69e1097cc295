"""Dials several addresses from one local port, so that the NAT maps them to one external port for hole punching.

The peer's listening port is never shared: a second peer could then bind it without an error, and would receive half of
its connections.
"""

from __future__ import annotations

import socket
from typing import Any

from twisted.internet import tcp
from twisted.internet.error import ConnectBindError
from twisted.internet.posixbase import PosixReactorBase

from twisted_p2p.system import machine


def can_share(reactor: Any) -> bool:
    """Return whether this reactor can dial from a shared port. Windows's IOCP reactor creates sockets differently."""
    return isinstance(reactor, PosixReactorBase)


class _SharedPortClient(tcp.Client):
    def createInternetSocket(self) -> socket.socket:
        """Create a socket whose port can be bound again. From Twisted 26.10, `makeBinding` can do this."""
        made: socket.socket = super().createInternetSocket()
        machine.share_port(made)
        return made


class _SharedPortConnector(tcp.Connector):
    def _makeTransport(self) -> tcp.Client:
        return _SharedPortClient(self.host, self.port, self.bindAddress, self, self.reactor)


class SharedPort:
    """Makes connections from one local `port`; 0 selects a free port that later connections can share."""

    def __init__(self, reactor: Any, port: int) -> None:
        self._reactor, self._port = reactor, port

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float = 30, bindAddress: Any = None) -> Any:
        """Implement `IReactorTCP.connectTCP`, binding the shared port.

        If the local and remote ports are equal, the two peers have agreed on that port, and this peer may not own it.
        """
        if port == self._port and not machine.is_shareable(port):
            raise ConnectBindError(string=f"Another program is listening on port {port}.")
        local = "::" if ":" in host else ""
        connector = _SharedPortConnector(host, port, factory, timeout, (local, self._port), self._reactor)
        connector.connect()
        return connector
