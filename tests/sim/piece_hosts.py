"""Simulated peers that run a `Node` with real piece links, on the shared lines of `World.shape`.

The files are real, and disk access takes no virtual time. A piece link writes to a `PieceSocket`, which models the
buffers of Twisted and the kernel. Its reader receives whole TLS records.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar

import attrs

from twisted_p2p import Node
from twisted_p2p.core.actions import HandOver, WriteLines
from twisted_p2p.net.clocks import MonotonicReactor
from twisted_p2p.net.files.piece_links import PieceLinks
from twisted_p2p.net.files.piece_protocol import PieceLink
from twisted_p2p.nodes.files.disk_threads import STUCK_TIMEOUT
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.sim.access_lines import SEGMENT, AccessLine, LineTransfer, SharedLine
from twisted_p2p.sim.connection import SimConnection, SimPipe
from twisted_p2p.sim.node_shell import ProcessClock, SimProcess
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

RECORD_SIZE = 2**14
"""The largest payload of a TLS record."""
MIN_SEND_BUFFER, MAX_SEND_BUFFER = 2**16, 2**22
"""The range in bytes of a kernel's send buffer. Linux sizes it to about twice the congestion window."""
BURSTS_PER_WINDOW = 3
"""A connection's packets travel in bursts of this fraction of its window, which saves CPU time on fast lines."""


class Record(bytes):
    """Bytes of a piece link. The world carries them like a line, but no newline follows them."""


@attrs.define(eq=False)
class BurstLine(SharedLine):
    """One direction of an access line that carries bursts of packets.

    Attributes:
        queue: The queueing delay in seconds when the line is saturated.
        payload: The bytes that have entered the line, without headers.
    """

    queue: float = 0.2
    payload: int = 0

    def carry(self, size: int, now: float) -> float:
        self.payload += size
        return super().carry(size, now)

    def window(self, latency: float) -> float:
        if self.is_fair and self.rate:
            return super().window(latency)
        return self.rate * (self.queue + latency) / max(1, self.users) if self.rate else MAX_SEND_BUFFER


@attrs.define(eq=False)
class BurstTransfer(LineTransfer):
    """Sends several packets as one event."""

    min_user: ClassVar[int] = SEGMENT
    """A request or a bitmap does not make TCP on another connection back off."""

    @property
    def window(self) -> float:
        """The bytes that the connection may have in transit."""
        return min(self.up.window(self.world.latency[1]), self.down.window(self.world.latency[1]))

    def discard_unsent(self) -> None:
        """Drop the data that has not left the host, as a reset does."""
        self._lines.clear()

    def _take_packet(self) -> tuple[list[bytes], int]:
        lines, size = list[bytes](), 0
        limit = max(SEGMENT, min(RECORD_SIZE + 1, int(self.window / BURSTS_PER_WINDOW)))
        while self._lines and size < limit:
            part = min(len(self._lines[0]) + 1 - self._offset, limit - size)
            size, self._offset = size + part, self._offset + part
            if self._offset > len(self._lines[0]):
                lines.append(self._lines.popleft())
                self._offset = 0
        self._unsent -= size
        return lines, size


class PieceSocket:
    """The transport of a piece link.

    Like Twisted's, it reports congestion when more than `bufferSize` bytes wait for room in the kernel's send buffer,
    and reports that it has drained when none do.
    """

    bufferSize = 2**16
    handler: PieceLink | None = None

    def __init__(self, host: PieceHost, link: int, is_upload: bool) -> None:
        self._host, self._link, self._is_upload = host, link, is_upload
        self._pipe = host.connections[link].out_of(link)
        self._records: deque[Record] = deque()
        self._buffered = 0
        self._is_congested = False

    def write(self, data: bytes) -> None:
        """See `ITransport.write`."""
        if self._is_upload and self._host.tamper is not None:
            data = self._host.tamper(data)
        self._records += (Record(data[at : at + RECORD_SIZE]) for at in range(0, len(data), RECORD_SIZE))
        self._buffered += len(data)
        self._fill_send_buffer()
        if self._buffered > self.bufferSize and not self._is_congested and self.handler is not None:
            self._is_congested = True
            self.handler.on_congested()

    def abortConnection(self) -> None:
        """See `ITCPTransport.abortConnection`."""
        host = self._host
        if (connection := host.connections.pop(self._link, None)) is not None:
            if isinstance(self._pipe.transfer, BurstTransfer):
                self._pipe.transfer.discard_unsent()
            host.world.close(connection, host, self._link)
            host.process.clock.callLater(0, host.on_link_down, self._link)

    def _fill_send_buffer(self) -> None:
        window = self._pipe.transfer.window if isinstance(self._pipe.transfer, BurstTransfer) else 0.0
        room = min(MAX_SEND_BUFFER, max(MIN_SEND_BUFFER, 2 * window)) - self._pipe.unread
        records = list[bytes]()
        while self._records and room > 0:
            records.append(self._records.popleft())
            room -= len(records[-1])
            self._buffered -= len(records[-1])
        if records:
            self._host.world.write(self._host, WriteLines(self._link, records))

    def on_acknowledged(self) -> None:
        """Refill the send buffer, because data has arrived at the other end."""
        if self._records:
            self._fill_send_buffer()
        if self._is_congested and not self._records and self.handler is not None:
            self._is_congested = False
            self.handler.on_drained()


class FreezableClock(ProcessClock):
    """A clock whose timers fire late if its host is frozen."""

    def __init__(self, host: PieceHost) -> None:
        super().__init__(host.world)
        self._host = host

    def callLater(self, delay: float, function: Callable[..., object], *args: Any, **kwargs: Any) -> Any:
        def call() -> None:
            if self._host.frozen:
                handle.function = call  # still pending, so that its owner can cancel it
                self._host.when_thawed(lambda: handle.active() and call())
            else:
                handle.function = None
                function(*args, **kwargs)

        handle = super().callLater(delay, call)
        return handle


class PieceHost(SimPeer):
    """A peer that runs a `Node` with piece links.

    Attributes:
        tamper: Alters each write on the piece links on which this peer uploads.
        relayed: The bytes that this peer has forwarded as a relay.
    """

    node: Node
    process: SimProcess
    tamper: Callable[[bytes], bytes] | None = None
    relayed = 0
    links_class = PieceLinks

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.sockets: dict[int, PieceSocket] = {}

    def launch(self, **settings: Any) -> None:
        """Start a process with these arguments of `Node`."""
        process = self.process = SimProcess(self)
        process.clock = FreezableClock(self)
        self._settings = settings
        # Piece links reset their timers, which the world's timers do not support.
        clock = MonotonicReactor(process.clock, self.world.seconds)
        process.pieces = self.links_class(process.run, clock, self.config.pieces_rate)  # type: ignore[attr-defined]
        self.node = self._make_node(process.clock, shell=lambda clock, settings: process, **settings)
        self.node.startService()

    def _make_node(self, clock: Any, **settings: Any) -> Node:
        return Node(clock, config=self.config, **settings)

    @property
    def parts(self) -> Any:
        """The components of the node."""
        return vars(self.node)["_Node__parts"]

    def kill(self) -> None:
        self.process.clock.is_killed, self.sockets = True, {}
        super().kill()

    def sleep(self, seconds: float) -> None:
        """Suspend the machine. Its network returns two seconds after it wakes."""
        self.freeze()
        self.world.unplug(self)
        self.world.callLater(seconds, self.thaw)
        self.world.callLater(seconds + 2, self.world.plug, self)

    def pause_disk(self, seconds: float) -> None:
        """Withhold the results of all disk tasks that begin in the next `seconds`, until those have passed."""
        pool, world, clock = self.parts.serving.disks, self.world, self.process.clock
        until, blocked_at = world.now + seconds, dict[str, float]()

        def delay(result: Any, file: str) -> Any:
            if not file or world.now >= until:
                return result
            blocked_at.setdefault(file, world.now)
            return pause(clock, until - world.now).addCallback(lambda _: result)

        def pausing(submit: Any) -> Any:
            return lambda file, task: submit(file, task).addCallback(delay, file)

        pool.submit, pool.submit_steps = pausing(pool.submit), pausing(pool.submit_steps)
        pool.is_stuck = lambda file: blocked_at.get(file, until) + STUCK_TIMEOUT <= world.now < until

    def crash(self) -> None:
        """Kill the process. Its fetches are cancelled, because they would otherwise keep their files locked."""
        self.kill()
        self.parts.folders.end()
        self.parts.files.end()

    def restart(self) -> None:
        if not self.running:
            self.process.end()
            self.load()
            self.launch(**self._settings)

    def _hand_over(self, action: HandOver) -> None:
        if action.is_trunk:
            super()._hand_over(action)
        elif action.link in self.connections:
            socket = self.sockets[action.link] = PieceSocket(self, action.link, action.give)
            socket.handler = self.process.pieces.on_handover(action, socket)
        else:
            self.process.pieces.on_handover(action, None)

    def _end_trunk(self, link: int) -> None:
        super()._end_trunk(link)
        if (socket := self.sockets.pop(link, None)) is not None and socket.handler is not None:
            # As with a real socket, the notification does not arrive during a call into the core.
            self.process.clock.callLater(0, socket.handler.on_connection_lost)

    def set_congested(self, link: int, is_congested: bool) -> None:
        if link not in self.sockets:
            super().set_congested(link, is_congested)

    def receive(self, link: int, lines: list[bytes]) -> None:
        if (socket := self.sockets.get(link)) is None:
            self.relayed += sum(map(len, lines)) if link in self.circuits else 0
            super().receive(link, lines)
        elif socket.handler is not None:
            socket.handler.on_data(b"".join(line if type(line) is Record else line + b"\n" for line in lines))


class PieceWorld(World):
    """A world of `PieceHost` peers."""

    peer_class = PieceHost

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.lines = defaultdict(lambda: AccessLine(BurstLine(), BurstLine()))
        self._is_shaped = True

    def launch(self, folder: Path | None = None, **options: Any) -> PieceHost:
        """Add a peer with the arguments of `add`, and start it. The first one is the genesis."""
        host: Any = self.add(**options)
        first = self.peers[0]
        host.launch(genesis=host is first, join=[] if host is first else [first.address], data_dir=folder)
        return host

    def _open_transfer(
        self, connection: SimConnection[SimPeer], pipe: SimPipe[SimPeer], writer: SimPeer
    ) -> LineTransfer:
        plain = super()._open_transfer(connection, pipe, writer)
        return BurstTransfer(self, pipe, plain.up, plain.down, plain.when_open, plain.on_sent, plain.on_arrived)

    def _drain(self, connection: SimConnection[SimPeer], pipe: SimPipe[SimPeer], writer: Any) -> None:
        super()._drain(connection, pipe, writer)
        if (socket := writer.sockets.get(connection.out_of(pipe.number).number)) is not None:
            socket.on_acknowledged()
