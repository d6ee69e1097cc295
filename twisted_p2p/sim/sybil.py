"""A simulated Sybil attacker with many keys in a few address ranges.

Each key has a `SybilPeer`, a lightweight stand-in for a peer without a core. It completes the handshake, asks to become
a neighbour, accepts every neighbour, and advertises the other Sybil peers. It answers the frames that keep a link open,
and pretends that its streams and directory are in sync. It forwards no bundles.
"""

import random
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import cast

import attrs

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Actions, Dial, Hangup, Reason, WriteLines
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.directory.reachability_format import LEVEL
from twisted_p2p.sim.fake_signatures import CheapSigner
from twisted_p2p.sim.peer import Address, SimPeer, TrafficCounters
lazy from twisted_p2p.sim.connection import SimConnection
lazy from twisted_p2p.sim.world import World

_ADVERTISED_PEERS = 100
"""The number of other Sybil peers that one response advertises."""


@attrs.define(eq=False)
class _SybilHandshake:
    """The handshake state of one connection. `theirs` is the remote nonce, once known."""

    nonce: str
    peer: str = ""
    theirs: str = ""


@attrs.define(eq=False)
class SybilPeer:
    """One key of the attacker. It implements the methods that the world calls on a peer and on its core."""

    swarm: SybilAttacker
    signer: CheapSigner
    address: Address
    record: wire.Record
    running: bool = True
    frozen: bool = False
    lives: int = 1
    is_slow: bool = False
    mask: None = None
    config: Config = LAN
    connections: dict[int, SimConnection[SimPeer]] = attrs.field(factory=dict)
    traffic: TrafficCounters = attrs.field(factory=TrafficCounters)
    neighbours: int = 0
    """How often another peer has accepted this one as a neighbour."""
    _handshakes: dict[int, _SybilHandshake] = attrs.field(factory=dict)
    _dials: int = 0

    @property
    def peer(self) -> str:
        """The peer id."""
        return self.signer.peer

    @property
    def core(self) -> SybilPeer:
        """This object, which also stands in for the core."""
        return self

    # --- called by the world

    def do(self, call: Callable[[float], Actions]) -> None:
        """Make a call, and perform the actions that it returns."""
        world, as_peer = self.swarm.world, cast(SimPeer, self)
        for action in call(world.now):
            if isinstance(action, WriteLines):
                world.write(as_peer, action)
            elif isinstance(action, Hangup) and (connection := self.connections.pop(action.link, None)) is not None:
                self._handshakes.pop(action.link, None)
                world.close(connection, as_peer, action.link)

    def refuses_host(self, host: str) -> bool:
        """Return False: an attacker accepts every connection."""
        return False

    def link_up(
        self, number: int, dial: int | None, now: float, host: str = "", ports: tuple[int, int] = (0, 0)
    ) -> Actions:
        """Start the handshake on a new connection. The dialler sends the first frame."""
        self._handshakes[number] = _SybilHandshake(f"{self.swarm.rng.getrandbits(128):032x}")
        return [] if dial is None else [self._write(number, self._hello(number))]

    def note_dial(self, dial: Dial, is_refused: bool) -> None:
        """Ignore the outcome of a dial."""

    def on_end_of_file(self, link: int) -> None:
        """Ignore how a connection has closed."""

    def on_link_down(self, link: int) -> None:
        """Discard the state of a closed connection."""
        self._handshakes.pop(link, None)

    def dial_failed(self, dial: int, now: float) -> Actions:
        """Do nothing, because the next dial is already scheduled."""
        return []

    def set_congested(self, link: int, is_congested: bool) -> None:
        """Ignore backpressure."""

    def receive_within_limits(self, link: int, lines: list[bytes], size: int) -> None:
        """Handle lines that have arrived on a link. An attacker accepts lines of any length."""
        self.do(lambda now: self.lines_received(link, lines, now))

    def lines_received(self, number: int, lines: Sequence[bytes], now: float) -> Actions:
        """Respond to the frames that need a response, and close the connection on BYE."""
        answers: list[wire.Frame] = []
        for line in lines:
            frame = wire.decode(line)
            if isinstance(frame, wire.Bye):
                return [Hangup(number, Reason.DONE)]
            if frame is not None and number in self._handshakes:
                answers += self._answer(number, frame)
        return [self._write(number, *answers)] if answers else []

    # --- the attack

    def dial(self, address: Address) -> None:
        """Connect to the peer at this address."""
        self._dials += 1
        self.swarm.world.dial(cast(SimPeer, self), Dial(self._dials, *address, 4.0))

    def _write(self, number: int, *frames: wire.Frame) -> WriteLines:
        return WriteLines(number, [wire.encode(frame) for frame in frames])

    def _hello(self, number: int) -> wire.Hello:
        return wire.Hello(wire.VERSION, self.swarm.world.network, self.record, self._handshakes[number].nonce, True)

    def _greet(self, number: int, frame: wire.Hello) -> list[wire.Frame]:
        """Return the proof of this peer's key.

        The dialler may ask to become a neighbour immediately after its own proof.
        """
        handshake, network = self._handshakes[number], self.swarm.world.network
        handshake.peer, handshake.theirs = frame.record.peer, frame.nonce
        data = wire.proof_bytes(network, self.peer, handshake.peer, handshake.theirs, handshake.nonce)
        return [wire.Proof(self.signer.sign(data))]

    def _answer(self, number: int, frame: wire.Frame) -> list[wire.Frame]:
        answers: list[wire.Frame] = []
        if isinstance(frame, wire.Hello):
            is_dialler = not self._was_dialled(number)
            answers = [] if is_dialler else [self._hello(number)]
            answers += self._greet(number, frame)
            if is_dialler:
                answers += [wire.NodeConnAddr(urgent=True), wire.NodesInNetwork(self._sample_records())]
        elif isinstance(frame, wire.Ping):
            answers = [wire.Pong(frame.n)]
        elif isinstance(frame, wire.NodeConnAddr):
            answers = [wire.NodeConnAnswer(True)]
        elif isinstance(frame, wire.NodeConnAnswer):
            self.neighbours += frame.accepted
        elif isinstance(frame, wire.AskRandomNode):
            answers = [wire.ResponseRandomNode(self._sample_records(1)[0])]
        elif isinstance(frame, wire.AskNodesToConnect):
            answers = [wire.ConnectableNodes([self.record, *self._sample_records(8)])]
        elif isinstance(frame, wire.GiveNodesInNetwork):
            answers = [wire.NodesInNetwork([self.record, *self._sample_records()], streams=[])]
        elif isinstance(frame, wire.Roots):
            answers = [wire.Roots(frame.nodes, frame.streams, False)] if frame.answer else []
        elif isinstance(frame, wire.Digest) and frame.of == "streams":
            answers = [frame]
        elif isinstance(frame, wire.Suspect):
            answers = [wire.Verdict(frame.peer, frame.incarnation, True)]
        return answers

    def _was_dialled(self, number: int) -> bool:
        """Return whether the connection is inbound. Its second pipe leads to the end that was dialled."""
        return self.connections[number].ends[1].number == number

    def _sample_records(self, number: int = _ADVERTISED_PEERS) -> list[wire.Record]:
        some = self.swarm.rng.sample(self.swarm.puppets, min(number, len(self.swarm.puppets)))
        return [puppet.record for puppet in some]


@attrs.define(eq=False)
class SybilAttacker:
    """An attacker that controls many keys.

    Attributes:
        keys: The number of keys.
        ranges: The number of /24 ranges that hold the keys, all in one /16. Up to 250 keys per range have their own
            address. Further keys share addresses on different ports, so 1,000 keys in one range are four to an address.
        pause: Seconds between two dials of one key.
    """

    world: World
    keys: int
    ranges: int = 1
    pause: float = 2.0
    targets: list[Address] = attrs.field(factory=list)
    puppets: list[SybilPeer] = attrs.field(factory=list)
    rng: random.Random = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.rng = random.Random(f"{self.world.seed} swarm")
        for number in range(self.keys):
            place, turn = number // self.ranges, number % self.ranges
            address = f"66.6.{turn}.{place % 250 + 1}", 5050 + place // 250
            signer = CheapSigner(blake2b(f"{self.world.seed} key {number}".encode(), digest_size=32).hexdigest())
            puppet = SybilPeer(self, signer, address, self.signed(signer, address))
            self.puppets.append(puppet)
            self.world.listening[address] = cast(SimPeer, puppet)

    @property
    def ids(self) -> set[str]:
        """The peer ids of all the attacker's keys."""
        return {puppet.peer for puppet in self.puppets}

    def signed(self, signer: CheapSigner, address: Address) -> wire.Record:
        """Return a signed record for one of the attacker's keys, at any address."""
        incarnation = int(self.world.now * 1000)
        data = wire.record_bytes(self.world.network, signer.peer, incarnation, "alive", *address, f"p2p={LEVEL}")
        return wire.Record(signer.peer, incarnation, "alive", *address, signer.sign(data), f"p2p={LEVEL}")

    def attack(self, *targets: SimPeer) -> None:
        """Add `targets` to the peers that every key keeps dialling in random order."""
        begins = not self.targets
        self.targets += [peer.address for peer in targets]
        for puppet in self.puppets if begins else ():
            self.world.callLater(self.rng.uniform(0, self.pause), self._dial_next, puppet)

    def _dial_next(self, puppet: SybilPeer) -> None:
        puppet.dial(self.rng.choice(self.targets))
        self.world.callLater(self.pause, self._dial_next, puppet)
