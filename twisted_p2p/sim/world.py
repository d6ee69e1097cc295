"""A discrete-event simulation of a network of PeerCores: one process, one event heap, one seed.

It runs the production core unchanged, and carries the real bytes of the protocol. A link behaves like TCP: writes
arrive in order after a latency, which packet loss increases. Data stalls while the path is cut or the reader is paused,
and is lost if the connection closes. A peer that writes faster than the other end reads is notified of congestion.
A host that has a limited line (`World.shape`) shares it among all its connections.
"""

import random
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import chain, count
from typing import Any, Protocol

from twisted_p2p.core.actions import Actions, Dial, OpenCircuit, PauseReading, Reason, WriteLines
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.interfaces import ISigner, IVerifier
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.core.wire import PROGRESS_BYTES, PROGRESS_INTERVAL
from twisted_p2p.sim.access_lines import AccessLine, LineTransfer, LinkTransfer
from twisted_p2p.sim.clocks import SimDelayedCall, cancelled_marker
from twisted_p2p.sim.connection import SimConnection, SimPipe
from twisted_p2p.sim.fake_signatures import CheapSigner, CheapVerifier
from twisted_p2p.sim.nat_routers import NatRouters
from twisted_p2p.sim.peer import Address, SimPeer

START_TIME = 1_600_000_000.0
"""The Unix time at which every simulation starts."""
GARBAGE_THRESHOLD = 200_000
"""The garbage collector's allocation threshold for programs with a large world.

At the default threshold of 700, the collector took 40 % of the time and found nothing.
"""
WINDOW = 262_144
"""Bytes that a connection buffers in each direction before the writer is notified of congestion."""
RETRANSMISSION, SYN_RETRANSMISSION = 0.2, 1.0
"""TCP retransmission timeouts in seconds, for data and for SYN packets. They double with each further loss.

They follow RFC 6298, with Linux's minimum timeout. Fast retransmit is not modelled.
"""


DirectedPath = tuple[SimPeer, SimPeer]
"""A directed path: the sender and the receiver."""


class TrafficInterceptor(Protocol):
    """Responds in place of the network while a host is offline. See `outages.Outage`."""

    def on_write(self, writer: SimPeer, link: int) -> None:
        """Handle data that the host sends, or that another host sends to it."""

    def intercept_dial(self, dialler: SimPeer, dial: Dial) -> bool:
        """Respond to a dial, or return False to leave it to the world."""


class World:
    """The virtual clock and the network between the simulated peers.

    Args:
        seed: The seed for all random choices.
        latency: The minimum and maximum one-way delay in seconds. It is drawn per write, but writes arrive in order.
        bandwidth: Bytes per second in each direction of a connection, or 0 for no limit.
        loss: The fraction of packets that are lost, 0 to 1. TCP retransmits them, so they are only delayed.
        at_home: The fraction of peers that are each behind their own NAT and cannot be dialled, 0 to 1. The first peer
            is always public.
    """

    peer_class = SimPeer
    compresses = False
    """Whether peers compress messages as their settings say. Most scenarios rely on their padding to fill a line."""
    reply_share = 0.0
    """The share of the scenarios' broadcasts that name received messages as their dependencies."""
    has_firewalls = False
    """Whether some peers cannot dial a reachable peer. They then have fewer neighbours, and brief suspicions."""
    relays_across_cuts = True
    """Whether two peers with a cut between them can still reach each other along a path through other peers."""

    def __init__(
        self,
        seed: int = 0,
        config: Config = LAN,
        network: str = "sim",
        latency: tuple[float, float] = (0.0005, 0.005),
        verifier: IVerifier | None = None,
        bandwidth: float = 0.0,
        loss: float = 0.0,
        at_home: float = 0.0,
    ) -> None:
        self.bandwidth, self.loss = bandwidth, loss
        self.seed, self.config, self.network, self.latency = seed, config, network, latency
        self.rng = random.Random(seed)
        self.verifier: IVerifier = CheapVerifier() if verifier is None else verifier
        self.access = AccessRules()
        """The initial access rules of new peers."""
        self.now = START_TIME
        self.events = 0
        self.peers: list[SimPeer] = []
        self.listening: dict[Address, SimPeer] = {}
        self.names: dict[str, list[str]] = {}
        """Simulated DNS: the hosts that each name resolves to. They may change at any time."""
        self.at_home, self.routers = at_home, NatRouters()
        self.on_write: Callable[[WriteLines], object] | None = None
        """Called with everything that a peer writes to a link."""
        self.groups: dict[str, World] = {}
        """The world of each group that a peer has opened."""
        self.notes: list[str] = []
        """Measurements that a scenario adds to its report."""
        self.lines: defaultdict[SimPeer, AccessLine] = defaultdict(AccessLine)
        """The line of each peer's host. Traffic crosses these lines from the first call of `shape` on."""
        self.outages: dict[SimPeer, TrafficInterceptor] = {}
        """The current outage of each host that has one."""
        self._is_shaped = False
        self._heap: list[tuple[float, int, SimDelayedCall | Callable[[], object]]] = []
        self._order = count()
        self._key_users: Counter[str] = Counter()
        self._dialling: dict[tuple[Address, Address], tuple[SimPeer, Dial, int]] = {}
        """Pending hole-punching dials, by the dialler's public address and the target address."""
        self._last_port = 0
        self._cuts: dict[DirectedPath, None] = {}
        self._unplugged: dict[SimPeer, None] = {}
        self._stalled: dict[DirectedPath, list[Callable[[], object]]] = {}

    # --- time

    def at(self, when: float, function: Callable[[], object]) -> SimDelayedCall:
        """Call `function` at time `when`, or at the current time if that has passed."""
        call = SimDelayedCall(max(when, self.now), function)
        heappush(self._heap, (call.when, next(self._order), call))
        return call

    def _due(self, when: float, function: Callable[[], object]) -> None:
        """Schedule a call like `at`, but without support for cancellation."""
        heappush(self._heap, (when, next(self._order), function))

    def callLater(self, delay: float, function: Callable[..., object], *args: Any, **kwargs: Any) -> SimDelayedCall:
        """See `IReactorTime.callLater`."""
        return self.at(self.now + delay, lambda: function(*args, **kwargs))

    def seconds(self) -> float:
        """See `IReactorTime.seconds`."""
        return self.now

    def run(self, seconds: float) -> None:
        """Advance virtual time by `seconds`."""
        self.run_until(lambda: False, seconds)

    def run_until(self, condition: Callable[[], object], limit: float) -> bool:
        """Run until `condition` holds or `limit` seconds have passed, and return whether it holds."""
        end, heap = self.now + limit, self._heap
        while not condition():
            if not heap or heap[0][0] > end:
                self.now = end
                return bool(condition())
            self.now, _, call = heappop(heap)
            if isinstance(call, SimDelayedCall):
                function, call.function = call.function, None
                if function is None or function is cancelled_marker:
                    continue
                call = function
            self.events += 1
            call()
        return True

    # --- peers

    def add(
        self,
        name: str = "",
        config: Config | None = None,
        signer: ISigner | None = None,
        address: Address | None = None,
        home: str = "",
    ) -> SimPeer:
        """Create a peer, which is inactive until `start` is called.

        Args:
            home: The public IP address of the peer's NAT, if it is behind one.
        """
        number = len(self.peers)
        name = name or f"peer{number}"
        if signer is None:
            signer = CheapSigner(blake2b(f"{self.seed} {name}".encode(), digest_size=32).hexdigest())
        if address is None and number and random.Random(f"home {self.seed} {number}").random() < self.at_home:
            home = home or f"20.{number >> 8 & 255}.{number & 255}.1"
        if address is None:
            # A peer detects that it is behind NAT when it meets a peer with a public address.
            network = "192.168" if home else f"30.{number >> 16 & 255}" if self.at_home else f"10.{number >> 16 & 255}"
            address = (f"{network}.{number >> 8 & 255}.{number & 255}", 5050)
        peer = self.peer_class(self, name, address, config or self.config, signer)
        peer.earlier_key_users = self._key_users[peer.peer]
        self._key_users[peer.peer] += 1
        self.peers.append(peer)
        if home:
            self.routers.public_ips[peer] = home
        return peer

    def genesis(self, **options: Any) -> SimPeer:
        """Add a new genesis, and start it."""
        peer = self.add(**options)
        peer.start()
        peer.join([], genesis=True)
        return peer

    def newcomer(self, *through: SimPeer, **options: Any) -> SimPeer:
        """Add and start a peer that joins through the given peers, or through the first peer of the world."""
        peer = self.add(**options)
        peer.start()
        peer.join([self._seed_peer(other).address for other in through or self.peers[:1]])
        return peer

    def _seed_peer(self, peer: SimPeer) -> SimPeer:
        """Return `peer` as a seed, or a public peer if `peer` is behind NAT: users do not share private addresses."""
        public_peers = [other for other in self.running if other not in self.routers.public_ips]
        return next(iter(public_peers), peer) if peer in self.routers.public_ips else peer

    @property
    def running(self) -> list[SimPeer]:
        """The peers whose process is running."""
        return [peer for peer in self.peers if peer.running]

    @property
    def honest(self) -> list[SimPeer]:
        """The running peers that are not hostile."""
        return [peer for peer in self.all_honest if peer.running]

    @property
    def all_honest(self) -> list[SimPeer]:
        """The peers that are not hostile, whether running or not."""
        return [peer for peer in self.peers if peer.mask is None]

    @property
    def hostile_ids(self) -> set[str]:
        """The ids that hostile peers use."""
        return {peer.peer for peer in self.peers if peer.mask is not None}

    @property
    def honest_ids(self) -> set[str]:
        """The ids that no hostile peer uses."""
        return {peer.peer for peer in self.peers} - self.hostile_ids

    # --- the network

    def shape(self, peer: SimPeer, up: float, down: float | None = None, is_fair: bool = False) -> None:
        """Limit the line of a peer's host, in bytes per second; 0 lifts the limit. `down` defaults to `up`.

        With `is_fair`, the router uses fair queueing in both directions.
        """
        line, self._is_shaped = self.lines[peer], True
        line.up.rate, line.down.rate = up, up if down is None else down
        line.up.is_fair = line.down.is_fair = is_fair

    def cut(self, source: SimPeer, target: SimPeer, both: bool = True) -> None:
        """Block all traffic from `source` to `target`, and in the other direction if `both` is true."""
        self._cuts[source, target] = None
        if both:
            self._cuts[target, source] = None

    def separates(self, one: str, other: str) -> bool:
        """Return whether no peer may relay between the peers with these ids."""
        return not self.relays_across_cuts and any({a.peer, b.peer} == {one, other} for a, b in self._cuts)

    def heal(self, left: Sequence[SimPeer] = (), right: Sequence[SimPeer] = ()) -> None:
        """Restore all cut paths, or only those between two groups, and release the stalled data."""
        between = {way for one in left for other in right for way in ((one, other), (other, one))}
        self._cuts = {way: None for way in self._cuts if left and way not in between}
        self._release()

    def unplug(self, peer: SimPeer) -> None:
        """Block all traffic to and from `peer`, as if its cable were unplugged."""
        self._unplugged[peer] = None

    def plug(self, peer: SimPeer) -> None:
        """Reconnect an unplugged peer, and release the stalled data."""
        self._unplugged.pop(peer, None)
        self._release()

    def _release(self) -> None:
        for way in [way for way in self._stalled if self._is_open(way)]:
            for go in self._stalled.pop(way):
                go()

    def _is_open(self, way: DirectedPath) -> bool:
        return way not in self._cuts and way[0] not in self._unplugged and way[1] not in self._unplugged

    def connected_parts(self, peers: Sequence[SimPeer]) -> list[list[SimPeer]]:
        """Divide peers into the sets that can reach each other, directly or through other peers of the set."""
        parts: list[list[SimPeer]] = []
        for peer in peers:
            reached = [part for part in parts if any(self._is_open((peer, other)) for other in part)]
            parts = [part for part in parts if part not in reached] + [[*chain.from_iterable(reached), peer]]
        return parts

    def partition(self, left: Sequence[SimPeer], right: Sequence[SimPeer]) -> None:
        """Cut every path between two groups."""
        for one in left:
            for other in right:
                self.cut(one, other)

    def delay(self, retransmission: float = RETRANSMISSION) -> float:
        """Return a packet's transit time in seconds, including any retransmissions."""
        least, most = self.latency
        delay = least + (most - least) * self.rng.random()
        while self.loss and self.rng.random() < self.loss:
            delay += retransmission
            retransmission *= 2
        return delay

    def _send(self, source: SimPeer, target: SimPeer, go: Callable[[], object]) -> None:
        """Call `go` once the path from `source` to `target` is open."""
        if self._is_open((source, target)):
            go()
        else:
            self._stalled.setdefault((source, target), []).append(go)

    def report(self, peer: SimPeer, call: Callable[[float], Actions]) -> None:
        """Tell a peer's core of a new link or a failed dial, unless a long pause replaces that core first."""
        run_id = peer.lives
        peer.do(lambda now: call(now) if peer.lives == run_id else [])

    def dial(self, peer: SimPeer, action: Dial) -> None:
        """Open a connection. It fails at once if no peer is listening, and after the timeout if there is no reply."""
        if peer in self.outages and self.outages[peer].intercept_dial(peer, action):
            return
        if action.source:
            self._punch_hole(peer, action)
            return
        hosts = [host for host in self.names.get(action.host, [action.host]) if host not in action.excluded]
        none_left = () if hosts else (Reason.NO_OTHER_ADDRESS,)
        addresses, opened = [(host, action.port) for host in hosts], self.routers.opened
        found = [opened.get(address, self.listening.get(address)) for address in addresses]
        there = [peer for peer in found if peer is not None]
        target = self.rng.choice(there) if len(there) > 1 else next(iter(there), None)
        is_let_in = target is not None and self.routers.lets_in(peer, target, addresses)
        if is_let_in and target in self.outages and self.outages[target].intercept_dial(peer, action):
            return
        outcome: list[bool] = []
        run_id = peer.lives

        def fail(is_refused: bool = True) -> None:
            if not outcome and peer.lives == run_id:
                outcome.append(False)
                peer.note_dial(action, is_refused and peer not in self._unplugged)
                self.report(peer, lambda now: peer.core.dial_failed(action.dial, now, *none_left))

        def answer() -> None:
            if target is None or not target.running:
                self._due(self.now + self.delay(SYN_RETRANSMISSION), fail)
            else:
                self._send(target, peer, lambda: self._due(self.now + self.delay(SYN_RETRANSMISSION), connected))

        def connected() -> None:
            if target is None or not target.running:
                fail()  # It has stopped since its SYN-ACK, so its host resets the connection.
            elif not outcome and peer.running and peer.lives == run_id:
                outcome.append(True)
                peer.note_dial(action, is_refused=False)
                self._connect(peer, target, action)

        self._due(self.now + action.timeout, partial(fail, is_refused=False))
        if target is None:
            self._due(self.now + self.delay(SYN_RETRANSMISSION), fail)
        elif is_let_in:
            self._send(peer, target, lambda: self._due(self.now + self.delay(SYN_RETRANSMISSION), answer))

    def _punch_hole(self, peer: SimPeer, action: Dial) -> None:
        """Simulate TCP hole punching: a NAT admits only packets from an address that its peer is currently dialling."""
        run_id, until = peer.lives, self.now + action.timeout
        here = (
            self.routers.public_ips.get(peer, peer.address[0]),
            self.routers.public_port(peer, action.source or 0, self.now),
        )
        there = action.host, action.port
        self._dialling[here, there] = peer, action, run_id

        def fail() -> None:
            if self._dialling.get((here, there), (None, None))[1] is action:
                del self._dialling[here, there]
                if peer.lives == run_id:
                    self.report(peer, lambda now: peer.core.dial_failed(action.dial, now))

        def connected() -> None:
            both = [self._dialling.pop(way, None) for way in ((here, there), (there, here))]
            # If a peer was restarted meanwhile, its new core knows nothing of the dial.
            ends = [end[:2] for end in both if end is not None and end[0].running and end[0].lives == end[2]]
            if len(ends) == 2:
                (dialler, first), (listener, second) = sorted(ends, key=lambda end: end[1].as_server)
                self._connect(dialler, listener, first, second)

        def arrive() -> None:
            if (there, here) not in self._dialling and self.routers.refuse:
                self._due(self.now + self.delay(), fail)

        self._due(until, fail)
        other = self._dialling.get((there, here))
        if other is None:
            self._due(self.now + self.delay(), arrive)
        else:
            self._send(peer, other[0], lambda: self._due(self.now + self.delay(SYN_RETRANSMISSION), connected))

    def next_link_number(self) -> int:
        """Return a number that no link has had."""
        return next(self._order)

    def _connect(self, peer: SimPeer, target: SimPeer, dial: Dial, back: Dial | None = None) -> None:
        """Connect two peers. `back` is the dial of `target` in a simultaneous open."""
        self._last_port = 32768 + (self._last_port + 1) % 28_000
        ours, theirs = dial.source or self._last_port, target.address[1] if back is None else back.source or 0
        outside = self.routers.public_port(peer, ours, self.now)
        numbers = next(self._order), next(self._order)
        connection = SimConnection((SimPipe(peer, numbers[0]), SimPipe(target, numbers[1])))
        peer.connections[numbers[0]] = target.connections[numbers[1]] = connection
        hosts = self.routers.observed_ip(target, by=peer), self.routers.observed_ip(peer, by=target)
        number = None if back is None else back.dial
        if back is None and target.refuses_host(hosts[1]):
            self.close(target.connections.pop(numbers[1]), target, numbers[1])
        else:
            self.report(
                target, lambda now: target.core.link_up(numbers[1], number, now, hosts[1], ports=(theirs, outside))
            )
        # A peer that has dialled itself may have replaced its core in that call, which closes the connection.
        if numbers[0] in peer.connections:
            self.report(
                peer, lambda now: peer.core.link_up(numbers[0], dial.dial, now, hosts[0], ports=(ours, dial.port))
            )

    def open_circuit(self, peer: SimPeer, action: OpenCircuit) -> None:
        """Turn a connection to a relay into a relay circuit to the peer behind it, under a new link number."""
        connection = peer.connections.pop(action.link, None)
        if connection is None:
            self.at(self.now, lambda: self.report(peer, lambda now: peer.core.dial_failed(action.dial, now)))
            return
        number = connection.into(action.link).number = next(self._order)
        peer.connections[number] = connection
        self.at(self.now, lambda: self.report(peer, lambda now: peer.core.link_up(number, action.dial, now)))

    def write(self, peer: SimPeer, action: WriteLines) -> None:
        """Carry lines to the other end of a link."""
        if self.on_write is not None:
            self.on_write(action)
        connection = peer.connections.get(action.link)
        if connection is None:
            return
        pipe = connection.out_of(action.link)
        if self.outages and (outage := self.outages.get(peer) or self.outages.get(pipe.reader)):
            outage.on_write(peer, action.link)
        if pipe.closed:
            return
        size = sum(map(len, action.lines)) + len(action.lines)
        peer.traffic.lines_out += len(action.lines)
        peer.traffic.bytes_out += size
        pipe.unread += size
        if self._is_shaped:
            pipe.transfer = pipe.transfer or self._open_transfer(connection, pipe, peer)
            pipe.transfer.write(action.lines, size)
        if pipe.is_full(WINDOW) and not pipe.congested:
            pipe.congested = True
            peer.filled.append(action.link)
            self.at(self.now, peer.report_congestion)
        if self._is_shaped:
            return

        arrive = partial(self._arrive, connection, pipe, peer, action.lines, size)
        if self._cuts or self._unplugged:
            self._send(peer, pipe.reader, lambda: self._carry(pipe, size, action.lines, arrive))
        else:
            self._carry(pipe, size, action.lines, arrive)

    def _open_transfer(
        self, connection: SimConnection[SimPeer], pipe: SimPipe[SimPeer], writer: SimPeer
    ) -> LineTransfer:
        before = 0

        def on_arrived(lines: list[bytes], incomplete: int) -> None:
            """Deliver lines, and report an incomplete one when `net.link` would."""
            nonlocal before
            is_same_line = 0 < before <= incomplete
            is_due, before = incomplete // PROGRESS_BYTES > before // PROGRESS_BYTES, incomplete
            if lines:
                self._arrive(connection, pipe, writer, lines, sum(map(len, lines)) + len(lines))
            if not is_same_line:
                pipe.progress_at = self.now
            elif not pipe.held and (is_due or self.now >= pipe.progress_at + PROGRESS_INTERVAL):
                pipe.progress_at = self.now
                self._report_progress(pipe, incomplete)

        ours, theirs = self.lines[writer], self.lines[pipe.reader]
        if ours is theirs and writer is not pipe.reader:
            ours = theirs = AccessLine()  # Traffic between the peers of one host does not cross its line.
        up, down = ours.up, theirs.down
        when_open, on_sent = partial(self._send, writer, pipe.reader), partial(self._drain, connection, pipe, writer)
        return LinkTransfer(self, pipe, up, down, when_open, on_sent, on_arrived)

    def pause(self, peer: SimPeer, action: PauseReading) -> None:
        """Pause `peer`'s reading from a link."""
        connection = peer.connections.get(action.link)
        if connection is not None:
            pipe = connection.into(action.link)
            pipe.paused_until = self.now + action.seconds
            self._due(pipe.paused_until, partial(self._resume, pipe))

    def _resume(self, pipe: SimPipe[SimPeer]) -> None:
        held, pipe.held = pipe.held, []
        for go in held:
            go()

    def _carry(self, pipe: SimPipe[SimPeer], size: int, lines: list[bytes], arrive: Callable[[], None]) -> None:
        start = max(self.now + self.delay(), pipe.due)
        pipe.due = start + (size / self.bandwidth if self.bandwidth else 0.0)
        self._due(pipe.due, arrive)
        if self.bandwidth and size > PROGRESS_BYTES and (longest := max(map(len, lines))) > PROGRESS_BYTES:
            for arrived in range(PROGRESS_BYTES, size, PROGRESS_BYTES):
                self._due(start + arrived / self.bandwidth, partial(self._report_progress, pipe, min(arrived, longest)))

    def _report_progress(self, pipe: SimPipe[SimPeer], size: int) -> None:
        """Notify the reader that part of a long line has arrived."""
        reader = pipe.reader
        if not (pipe.closed or reader.frozen) and pipe.number in reader.connections:
            reader.do(lambda now: reader.core.line_progress(pipe.number, size, now))

    def _arrive(
        self, connection: SimConnection[SimPeer], pipe: SimPipe[SimPeer], writer: SimPeer, lines: list[bytes], size: int
    ) -> None:
        there = partial(self._hand_over, connection, pipe, writer, lines, size)
        if pipe.reader.is_slow:
            pipe.reader.backlog.add(pipe.number, (size, there))
        else:
            there()

    def _hand_over(
        self, connection: SimConnection[SimPeer], pipe: SimPipe[SimPeer], writer: SimPeer, lines: list[bytes], size: int
    ) -> None:
        reader = pipe.reader
        if pipe.closed or not reader.running or pipe.number not in reader.connections:
            return
        if pipe.held or self.now < pipe.paused_until:
            pipe.held.append(lambda: self._hand_over(connection, pipe, writer, lines, size))
            return
        if reader.frozen:
            reader.when_thawed(lambda: self._hand_over(connection, pipe, writer, lines, size))
            return
        pipe.unread -= size
        reader.traffic.lines_in += len(lines)
        reader.traffic.bytes_in += size
        reader.receive_within_limits(pipe.number, lines, size)
        self._drain(connection, pipe, writer)

    def _drain(self, connection: SimConnection[SimPeer], pipe: SimPipe[SimPeer], writer: SimPeer) -> None:
        """Notify the writer if a congested connection has room again."""
        if pipe.congested and not pipe.is_full(WINDOW // 2):
            pipe.congested = False
            back = connection.out_of(pipe.number).number
            writer.set_congested(back, False)

    def close(self, connection: SimConnection[SimPeer], peer: SimPeer, link: int) -> None:
        """Close a link. The other end receives the earlier writes and then EOF, and its own later writes are lost."""
        pipe = connection.out_of(link)
        connection.into(link).closed = True
        other = pipe.reader
        if peer.mask is not None and pipe.congested:
            # A hostile peer ignores backpressure, so it may have queued minutes of data. No socket buffer holds that
            # much after the process has ended: the connection is reset.
            pipe.closed, pipe.due = True, self.now

        def end() -> None:
            if other.connections.pop(pipe.number, None) is not None:
                if not (pipe.is_reset or pipe.closed):
                    other.on_end_of_file(pipe.number)
                other.on_link_down(pipe.number)

        def arrive() -> None:
            if pipe.held:
                pipe.held.append(end)
            elif other.is_slow:
                other.backlog.add(pipe.number, (0, end))
            else:
                end()

        def go() -> None:
            pipe.due = max(self.now + self.delay(), pipe.due)
            self.at(pipe.due, arrive)

        if pipe.transfer is not None:
            pipe.transfer.end(go)
        else:
            self._send(peer, other, go)
