"""Makes the local TCP connections of tunnels, within the number of sockets that the process and its reactor allow."""

import errno
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, cast
from weakref import WeakSet

from twisted.internet import defer, error
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Factory
from twisted.internet.selectreactor import SelectReactor

from twisted_p2p.core.address_parsing import address_text
from twisted_p2p.core.ip_ranges import is_address
from twisted_p2p.core.trunks.trunk import Reset
from twisted_p2p.errors import CannotListen, TunnelRefused
from twisted_p2p.net.after_fork import register_fork_hook, stays_with_parent
from twisted_p2p.net.listen_address import DualStackPort, count_sockets, listen, pausable_sockets
from twisted_p2p.net.resolver import Resolver
from twisted_p2p.nodes.tunnels.arguments import LOCALHOST
from twisted_p2p.nodes.tunnels.splice import Splice
from twisted_p2p.nodes.waiters import Waiters
from twisted_p2p.system import loopback, machine
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

RESERVED_SOCKETS = 250
"""The descriptors that tunnels leave to the peer's links and files, and to the program."""
FEW_CONNECTIONS, _SPARE_SHARE, _MAX_SPARE = 8, 8, 64
"""A tunnel with fewer connections may exceed the limit by an eighth, up to this many sockets, beside a hung one."""
CONNECT_TIMEOUT = 10.0
"""The seconds in which a tunnel's server must accept. The remote peer waits for twice as long."""
_SELECT_LIMIT, _FREE_PORT_ATTEMPTS = 1_024, 10
_TIMEOUTS = error.ConnectingCancelledError, defer.TimeoutError
_NO_IPV6 = errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT


class TooManySockets(TunnelRefused):
    __doc__ = "This peer has too many tunnel connections for its limit on open files. Close some, or raise the limit."


class TargetUnreachable(TunnelRefused):
    __doc__ = "Cannot connect to the server behind the tunnel."


class _SpliceFactory(Factory):
    noisy = False

    def __init__(self, build: Callable[[], Splice]) -> None:
        self._build = build

    def buildProtocol(self, addr: object) -> Splice:
        return self._build()


class LocalSockets:
    """The TCP connections of one node's tunnels."""

    def __init__(self, reactor: IPeerReactor) -> None:
        self._reactor, self._resolver = reactor, Resolver(reactor)
        self.splices: dict[Splice, None] = {}
        self._lent: WeakSet[socket.socket] = WeakSet()
        """The sockets that the program has got. A slow handler may keep one long after its connection has ended."""
        self._connecting: set[defer.Deferred[Splice]] = set()
        self._working: dict[tuple[str, int], str] = {}
        """The address of a target that has last accepted. Windows takes two seconds to refuse a connection."""
        self._emptied = Waiters()
        register_fork_hook(self, LocalSockets._close_after_fork)

    @cached_property
    def limit(self) -> int:
        """The number of sockets that tunnels may use."""
        machine.raise_open_files_limit()
        is_select = isinstance(getattr(self._reactor, "reactor", self._reactor), SelectReactor)
        limits = machine.usage()["max_fds"], machine.SOCKETS_MAX, _SELECT_LIMIT * is_select, sys.maxsize
        limit = int(min(each for each in limits if each > 0))
        return max(limit - RESERVED_SOCKETS, limit // 4)

    def check_room(self, is_small: bool = False) -> None:
        """Raise TooManySockets if there is no room for another connection. For `is_small`, see `FEW_CONNECTIONS`."""
        spare = min(self.limit // _SPARE_SHARE, _MAX_SPARE) if is_small else 0
        used = len(self.splices) + len(self._connecting)
        if used + len(self._lent) >= self.limit:
            self._lent = WeakSet(sock for sock in self._lent if sock.fileno() >= 0)
        is_reactor_full = machine.SOCKETS_MAX and count_sockets(self._reactor) >= machine.SOCKETS_MAX
        if used + len(self._lent) >= self.limit + spare or is_reactor_full:
            raise TooManySockets()

    def _build(self, on_made: Callable[[Splice], object] = bool) -> Splice:
        def register(splice: Splice) -> None:
            on_made(splice)
            self.splices[splice] = None
            pausable_sockets.add(splice.transport)

        splice = Splice(register)
        splice.on_lost.append(self._on_lost)
        return splice

    def _on_lost(self, splice: Splice) -> None:
        pausable_sockets.discard(splice.transport)
        self.splices.pop(splice, None)
        if not self.splices:
            self._emptied.wake()

    # --- outbound

    async def connect(self, host: str, port: int, is_small: bool = False) -> Splice:
        """Connect to a TCP server. Raises TooManySockets, TargetUnreachable."""
        self.check_room(is_small)
        connecting = defer.Deferred.fromCoroutine(self._connect(host, port)).addTimeout(CONNECT_TIMEOUT, self._reactor)
        self._connecting.add(connecting)
        try:
            return await connecting
        except (OSError, UnicodeError, error.ConnectError, error.ConnectingCancelledError, defer.TimeoutError) as cause:
            if getattr(cause, "osError", None) in (errno.EMFILE, errno.ENFILE):
                raise TooManySockets() from None
            why = "it did not respond in time" if isinstance(cause, _TIMEOUTS) else str(cause).rstrip(".")
            raise TargetUnreachable(f"Cannot connect to {address_text(host, port)}: {why}.") from None
        finally:
            self._connecting.discard(connecting)

    async def _connect(self, host: str, port: int) -> Splice:
        addresses = [loopback.HOST, "::1"] if host == LOCALHOST else [host]
        if not is_address(addresses[0]):
            addresses = await self._resolver.addresses(host)
        errors = list[Exception]()
        for address in sorted(addresses, key=lambda each: each != self._working.get((host, port))):
            endpoint = (TCP6ClientEndpoint if ":" in address else TCP4ClientEndpoint)(self._reactor, address, port)
            try:
                splice = cast(Splice, await endpoint.connect(_SpliceFactory(self._build)))
            except error.ConnectError as cause:
                errors.append(cause)
            else:
                if len(addresses) > 1:
                    self._working[host, port] = address
                return splice
        raise errors[0]

    async def make_pair(self, is_small: bool = False) -> tuple[Splice, socket.socket]:
        """Return both ends of a new loopback connection. The socket is for the program. Raises TunnelRefused."""
        with _as_refusal(), loopback.listen() as listener:
            splice = await self.connect(loopback.HOST, listener.getsockname()[1], is_small)
            try:
                sock = loopback.accept_from(listener, splice.transport.getHost().port)
            except OSError:
                splice.abort(Reset.BUSY)
                raise
        self._lent.add(sock)
        return splice, sock

    # --- inbound

    def listen(self, host: str, port: int, on_connection: Callable[[Splice], object]) -> IListeningPort:
        """Accept TCP connections. Raises CannotListen.

        For localhost, both addresses are bound. Another user could otherwise take the clients that try ::1 first.
        """
        factory = _SpliceFactory(lambda: self._build(on_connection))
        if host != LOCALHOST:
            if not is_address(host):  # Twisted would resolve a name in the reactor thread.
                raise CannotListen(f"Cannot listen on {host}. Give an IP address of this machine, or only the port.")
            return listen(self._reactor, port, host, factory)
        attempts = 1 if port else _FREE_PORT_ATTEMPTS
        while True:
            ipv4: Any = listen(self._reactor, port, loopback.HOST, factory)
            try:
                return DualStackPort(ipv4, listen(self._reactor, ipv4.getHost().port, "::1", factory))
            except CannotListen as failure:
                if cast(Any, failure.__cause__).socketError.errno in _NO_IPV6:
                    return cast(IListeningPort, ipv4)
                ipv4.stopListening()
                if not (attempts := attempts - 1):
                    raise

    # --- end

    async def stop(self) -> None:
        """Reset the remaining connections, and wait until their sockets are closed."""
        self._resolver.stop()
        for connecting in [*self._connecting]:
            connecting.cancel()
        for splice in [*self.splices]:
            splice.abort(Reset.STOPPED)
        if self.splices:
            await self._emptied.wait()

    def _close_after_fork(self) -> None:
        """Close a forked child's copies, which would keep the parent from resetting a connection."""
        if stays_with_parent(self._reactor):
            for splice in self.splices:
                splice.transport.getHandle().close()


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except TunnelRefused:
        raise
    except OSError as cause:
        raise TooManySockets(f"Cannot create a local socket for the tunnel connection: {cause}.") from None
