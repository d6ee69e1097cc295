"""Tunnels for programs that use sockets: a served TCP server or handler, a forwarded port, and one connection."""

import socket
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from twisted_p2p.core.trunks.trunk import Reset
from twisted_p2p.core.trunks.tunnel_channel import TunnelChannel
from twisted_p2p.errors import CannotListen, P2PError, PeerAway
from twisted_p2p.net.logs.log_limits import BoundedLog
from twisted_p2p.nodes.tunnels.arguments import Allow, read_allow, read_local_address, read_name
from twisted_p2p.nodes.tunnels.manager import RESET_TEXTS, TunnelManager
from twisted_p2p.nodes.tunnels.sockets import TargetUnreachable
from twisted_p2p.nodes.tunnels.splice import Splice
from twisted_p2p.nodes.waiters import pause

SocketHandler = Callable[[socket.socket, str], object]
"""Takes a connection's socket, and the id of its peer."""
OPEN_TIMEOUT, _RETRY_DELAY = 30.0, 2.0
_REPEAT_INTERVALS = {"connected": 3_600.0, "error": 10.0}
"""The seconds for which the same event is not reported again."""
_UNGUARDED_WEB_PORT = (
    "That port is this peer's web UI, which has no token, so every user of a machine that forwards it could control "
    "this peer. Start the peer with --web-token-file FILE (in Python: token_file)."
)


class Forwarder:
    """What a served tunnel and a forwarded port have in common. See `TunnelUser`.

    Attributes:
        port: The local port of a forward.
        on_event: Called with a `TunnelEvent` for a new peer or path, and for an error. By default, errors are logged.
        on_closed: Called at the end.
    """

    peer, port = "", 0
    _listener: Any = None

    def __init__(self, manager: TunnelManager, name: str) -> None:
        self._manager, self.name = manager, read_name(name)
        self.on_event: Callable[[dict[str, str]], object] | None = None
        self.on_closed: Callable[[], object] = bool
        self._splices: dict[Splice, None] = {}
        self._opening: set[Deferred[None]] = set()
        self._repeats = {
            kind: BoundedLog("", "more events of a tunnel were not reported.", each)
            for kind, each in _REPEAT_INTERVALS.items()
        }

    def _log_error(self, event: dict[str, str]) -> None:
        if "error" in event:
            self._manager.log.warn(
                "A connection of the tunnel {name} has failed. {error}", name=self.name, error=event["error"]
            )

    def _report(self, **event: str) -> None:
        if self._repeats[event["event"]].passes(self._manager.clock.seconds(), (*event.values(),)):
            (self.on_event or self._log_error)(event)

    def _open(self, opening: Coroutine[Any, Any, None]) -> None:
        def on_done(result: Failure | None) -> None:
            self._opening.discard(task)
            if result is not None and not result.check(CancelledError):
                self._manager.log.failure("Opening a tunnel connection has failed.", result)

        self._opening.add(task := Deferred.fromCoroutine(opening))
        task.addBoth(on_done)

    def _track(self, splice: Splice) -> None:
        if not (splice.is_lost or splice in self._splices):
            self._splices[splice] = None
            splice.on_lost.append(self._splices.pop)

    def _join(self, splice: Splice, channel: TunnelChannel) -> None:
        self._track(splice)
        splice.on_finished = self._report_reset
        splice.join(channel)
        self._report(event="connected", peer=channel.trunk.peer, path=channel.path)

    def _report_reset(self, reason: Reset | None) -> None:
        """Notify a command such as `p2p serve`. The manager logs the reset."""
        is_watched = self.on_event is not None and self in self._manager.users
        if is_watched and reason is not None and reason is not Reset.PROGRAM:
            self._report(event="error", error=RESET_TEXTS[reason])

    def close(self, drains: bool = False) -> Deferred[Any]:
        """Stop accepting connections, and reset the open ones. The result fires once the port is free.

        Args:
            drains: Delay the reset until the programs' written data has arrived. They get no further input.
        """
        if not self._manager.remove(self):
            return succeed(None)
        if not (drains and self.peer):  # The client of a forward may have written before its connection has opened.
            self._cancel_opening()
        if drains:
            for splice in self._splices:
                splice.is_draining = True
            Deferred.fromCoroutine(self._manager.drain((), self._splices)).addCallback(self._reset_all)
        else:
            self._reset_all()
        self.on_closed()
        return succeed(None) if self._listener is None else maybeDeferred(self._listener.stopListening)

    def _cancel_opening(self) -> None:
        for task in [*self._opening]:
            task.cancel()

    def _reset_all(self, _: object = None) -> None:
        self._cancel_opening()
        for splice in [*self._splices]:
            splice.abort(Reset.STOPPED)


class ServedTunnel(Forwarder):
    """Joins each connection of a tunnel to a TCP server, or passes it to a handler, which must not block.

    Raises:
        CannotListen, TypeError, ValueError
    """

    def __init__(self, manager: TunnelManager, name: str, target: int | str | SocketHandler, allow: Allow) -> None:
        super().__init__(manager, name)
        self._target = target if callable(target) else read_local_address(target)
        if not callable(self._target) and manager.is_owner_port(*self._target):
            raise CannotListen(_UNGUARDED_WEB_PORT)
        manager.serve(self, read_allow(allow), lambda channel: self._open(self._accept(channel)))

    async def _accept(self, channel: TunnelChannel) -> None:
        reason: Reset | None = Reset.STOPPED
        is_small = self._manager.is_small(self.name)
        try:
            if callable(self._target):
                splice, sock = await self._manager.sockets.make_pair(is_small)
                self._join(splice, channel)
                self._target(sock, channel.trunk.peer)
            else:
                self._join(await self._connect(*self._target, is_small), channel)
            reason = None
        except (P2PError, RuntimeError) as error:  # RuntimeError: no thread can start, or the event loop has ended
            reason = Reset.NO_TARGET if isinstance(error, TargetUnreachable) else Reset.BUSY
            self._report(event="error", error=str(error))
        finally:
            if reason is not None:
                channel.abort(reason)

    async def _connect(self, host: str, port: int, is_small: bool) -> Splice:
        splice = await self._manager.sockets.connect(host, port, is_small)
        # The web port may have opened after the tunnel, or a host name may lead to it.
        if self._manager.is_owner_port(splice.transport.getPeer().host, port):
            splice.abort(Reset.PROGRAM)
            raise TargetUnreachable(_UNGUARDED_WEB_PORT)
        return splice


class ForwardedPort(Forwarder):
    """Joins each connection of a local port to a tunnel of another peer. Raises CannotListen, ValueError.

    Attributes:
        find_server: Returns the id of the peer for a new connection. Raises P2PError.
        waits_for_peer: Whether a client waits for an absent peer until the timeout, as it may after a boot.
    """

    waits_for_peer = False

    def __init__(self, manager: TunnelManager, peer: str, name: str, address: int | str) -> None:
        super().__init__(manager, name)
        self.peer, (self.host, port) = peer, read_local_address(address, least_port=0)
        self.find_server: Callable[[], str] = lambda: peer
        for each in manager.users:
            if isinstance(each, ForwardedPort) and (each.host, each.port) == (self.host, port):
                raise CannotListen(f"This peer already forwards port {port}, to {each.name}. Choose another port.")
        self._listener = manager.sockets.listen(self.host, port, self._on_connection)
        self.port = self._listener.getHost().port
        manager.users[self] = None

    def _on_connection(self, splice: Splice) -> None:
        self._track(splice)
        self._open(self._forward(splice))

    async def _connect(self) -> TunnelChannel:
        clock = self._manager.clock
        deadline = clock.seconds() + OPEN_TIMEOUT
        while True:
            try:
                self.peer = self.find_server()
                return await self._manager.connect(self.peer, self.name, max(0.0, deadline - clock.seconds()))
            except PeerAway:
                if not self.waits_for_peer or clock.seconds() + 2 * _RETRY_DELAY >= deadline:
                    raise
            await pause(clock, _RETRY_DELAY)

    async def _forward(self, splice: Splice) -> None:
        try:
            self._manager.sockets.check_room(self._manager.is_small(self.name))
            self._join(splice, await self._connect())
        except P2PError as error:
            self._report(event="error", error=str(error))
        finally:
            if splice.channel is None:
                splice.abort(Reset.PROGRAM)


class TunnelListener:
    """The result of `Node.serve_tunnel` and `Node.forward_tunnel`.

    Attributes:
        port: the local port on which `forward_tunnel` listens; 0 for the result of `serve_tunnel`.
    """

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder, self.port = forwarder, forwarder.port

    def close(self) -> Deferred[None]:
        """See `TunnelHandle.close`. The result fires once the port is free."""
        return self._forwarder.close(drains=True).addCallback(lambda _: None)


async def open_spliced[T](
    manager: TunnelManager,
    peer: str,
    name: str,
    timeout: float | None,
    connect: Callable[[bool], Awaitable[tuple[Splice, T]]],
) -> tuple[Splice, T]:
    """Open a tunnel connection, and join it to the local connection that `connect` then makes. Raises P2PError.

    Args:
        connect: Takes the argument of `LocalSockets.check_room`.
    """
    manager.sockets.check_room(is_small := manager.is_small(name))
    channel = await manager.connect(peer, name, timeout)
    try:
        splice, result = await connect(is_small)
    except BaseException:
        channel.abort()
        raise
    splice.join(channel)
    return splice, result
