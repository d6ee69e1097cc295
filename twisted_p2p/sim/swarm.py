"""An attacker with many keys in few address ranges, in a simulated network.

Each key has a `Puppet`, a simple substitute for a peer, without a core. A puppet makes the handshake, asks to be a
neighbour, accepts every neighbour, and names other puppets as peers. It answers all frames that keep a link open, and
pretends to be level on all streams and on the directory. It passes on no bundles.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, cast

import attrs

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Actions, Dial, Hangup, Reason, Write
from twisted_p2p.sim.peer import Address, SimPeer, Traffic
from twisted_p2p.sim.signing import CheapSigner

if TYPE_CHECKING:
    from twisted_p2p.sim.world import Connection, World

_TOLD = 100
"""How many other puppets one answer names."""


@attrs.define(eq=False)
class _Meeting:
    """The handshake on one connection of a puppet. `theirs`: the nonce of the other end, once it is known."""

    nonce: str
    peer: str = ""
    theirs: str = ""


@attrs.define(eq=False)
class Puppet:
    """One key of the attacker. It has the methods that a world calls on a peer, and those that it calls on a core."""

    swarm: Swarm
    signer: CheapSigner
    address: Address
    record: wire.Record
    running: bool = True
    frozen: bool = False
    lives: int = 1
    is_slow: bool = False
    mask: None = None
    connections: dict[int, Connection] = attrs.field(factory=dict)
    traffic: Traffic = attrs.field(factory=Traffic)
    neighbours: int = 0
    """How often another peer has accepted this puppet as a neighbour."""
    _meetings: dict[int, _Meeting] = attrs.field(factory=dict)
    _dials: int = 0

    @property
    def peer(self) -> str:
        """The id of this puppet."""
        return self.signer.peer

    @property
    def core(self) -> Puppet:
        """The puppet itself, because a world calls some methods on the core of a peer."""
        return self

    # --- what a world calls

    def do(self, call: Callable[[float], Actions]) -> None:
        """Make a call, and perform the actions that it returns."""
        world, as_peer = self.swarm.world, cast(SimPeer, self)
        for action in call(world.now):
            if isinstance(action, Write):
                world.write(as_peer, action)
            elif isinstance(action, Hangup) and (connection := self.connections.pop(action.link, None)) is not None:
                self._meetings.pop(action.link, None)
                world.close(connection, as_peer, action.link)

    def link_up(
        self, number: int, dial: int | None, now: float, host: str = "", ports: tuple[int, int] = (0, 0)
    ) -> Actions:
        """A connection is open. The end that has dialled sends the first frame."""
        self._meetings[number] = _Meeting(f"{self.swarm.rng.getrandbits(128):032x}")
        return [] if dial is None else [self._write(number, self._hello(number))]

    def link_down(self, number: int, reason: Reason, now: float) -> Actions:
        """A connection has ended. The reason does not matter."""
        self._meetings.pop(number, None)
        return []

    def dial_failed(self, dial: int, now: float) -> Actions:
        """Do nothing. The puppet soon dials another peer."""
        return []

    def congested(self, number: int, now: float) -> Actions:
        """Do nothing. A puppet holds no frames back."""
        return []

    def drained(self, number: int, now: float) -> Actions:
        """Do nothing. A puppet has held no frames back."""
        return []

    def receive(self, link: int, lines: list[bytes]) -> None:
        """Handle lines that have arrived on a link, as `SimPeer.receive` does."""
        self.do(lambda now: self.lines_received(link, lines, now))

    def lines_received(self, number: int, lines: Sequence[bytes], now: float) -> Actions:
        """Answer the frames that need an answer. If the other end says BYE, close the connection."""
        answers: list[wire.Frame] = []
        for line in lines:
            frame = wire.decode(line)
            if isinstance(frame, wire.Bye):
                return [Hangup(number, Reason.DONE)]
            if frame is not None and number in self._meetings:
                answers += self._answer(number, frame)
        return [self._write(number, *answers)] if answers else []

    # --- what a puppet does

    def dial(self, address: Address) -> None:
        """Connect to the peer at this address."""
        self._dials += 1
        self.swarm.world.dial(cast(SimPeer, self), Dial(self._dials, *address, 4.0))

    def _write(self, number: int, *frames: wire.Frame) -> Write:
        return Write(number, [wire.encode(frame) for frame in frames])

    def _hello(self, number: int) -> wire.Hello:
        return wire.Hello(wire.VERSION, self.swarm.world.network, self.record, self._meetings[number].nonce, True)

    def _greet(self, number: int, frame: wire.Hello) -> list[wire.Frame]:
        """Prove the key of this puppet.

        The end that has dialled may ask to be a neighbour at once, right after its own proof.
        """
        meeting, network = self._meetings[number], self.swarm.world.network
        meeting.peer, meeting.theirs = frame.record.peer, frame.nonce
        data = wire.proof_bytes(network, self.peer, meeting.peer, meeting.theirs, meeting.nonce)
        return [wire.Proof(self.signer.sign(data))]

    def _answer(self, number: int, frame: wire.Frame) -> list[wire.Frame]:
        answers: list[wire.Frame] = []
        if isinstance(frame, wire.Hello):
            is_dialler = not self._was_dialled(number)
            answers = [] if is_dialler else [self._hello(number)]
            answers += self._greet(number, frame)
            if is_dialler:
                answers += [wire.NodeConnAddr(urgent=True), wire.NodesInNetwork(self._fellows())]
        elif isinstance(frame, wire.Ping):
            answers = [wire.Pong(frame.n)]
        elif isinstance(frame, wire.NodeConnAddr):
            answers = [wire.NodeConnAnswer(True)]
        elif isinstance(frame, wire.NodeConnAnswer):
            self.neighbours += frame.accepted
        elif isinstance(frame, wire.AskRandomNode):
            answers = [wire.ResponseRandomNode(self._fellows(1)[0])]
        elif isinstance(frame, wire.AskNodesToConnect):
            answers = [wire.ConnectableNodes([self.record, *self._fellows(8)])]
        elif isinstance(frame, wire.GiveNodesInNetwork):
            answers = [wire.NodesInNetwork([self.record, *self._fellows()], streams=[])]
        elif isinstance(frame, wire.Roots):
            answers = [wire.Roots(frame.nodes, frame.streams, False)] if frame.answer else []
        elif isinstance(frame, wire.Digest) and frame.of == "streams":
            answers = [frame]
        elif isinstance(frame, wire.Suspect):
            answers = [wire.Verdict(frame.peer, frame.incarnation, True)]
        return answers

    def _was_dialled(self, number: int) -> bool:
        """Whether the other end has dialled. The second pipe of a connection leads to the end that was dialled."""
        return self.connections[number].ends[1].number == number

    def _fellows(self, number: int = _TOLD) -> list[wire.Record]:
        some = self.swarm.rng.sample(self.swarm.puppets, min(number, len(self.swarm.puppets)))
        return [puppet.record for puppet in some]


@attrs.define(eq=False)
class Swarm:
    """The attacker.

    Attributes:
        keys: the number of its keys.
        ranges: the number of /24 ranges that have these keys, all in one /16. Up to 250 keys of a range have addresses
            of their own. If there are more, keys share addresses, and have different ports: 1,000 keys in one range are
            four to an address.
        pause: seconds from one dial of a key to the next dial of this key.
    """

    world: World
    keys: int
    ranges: int = 1
    pause: float = 2.0
    targets: list[Address] = attrs.field(factory=list)
    puppets: list[Puppet] = attrs.field(factory=list)
    rng: random.Random = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.rng = random.Random(f"{self.world.seed} swarm")
        for number in range(self.keys):
            place, turn = number // self.ranges, number % self.ranges
            address = f"66.6.{turn}.{place % 250 + 1}", 5050 + place // 250
            signer = CheapSigner(blake2b(f"{self.world.seed} key {number}".encode(), digest_size=32).hexdigest())
            puppet = Puppet(self, signer, address, self.signed(signer, address))
            self.puppets.append(puppet)
            self.world.listening[address] = cast(SimPeer, puppet)

    @property
    def ids(self) -> set[str]:
        """The ids of all keys of the attacker."""
        return {puppet.peer for puppet in self.puppets}

    def signed(self, signer: CheapSigner, address: Address) -> wire.Record:
        """A signed record of one of the attacker's keys, at any address."""
        incarnation = int(self.world.now * 1000)
        data = wire.record_bytes(self.world.network, signer.peer, incarnation, "alive", *address, "")
        return wire.Record(signer.peer, incarnation, "alive", *address, signer.sign(data))

    def attack(self, *targets: SimPeer) -> None:
        """From now on every key also dials these peers, one after another, in random order, for ever."""
        begins = not self.targets
        self.targets += [peer.address for peer in targets]
        for puppet in self.puppets if begins else ():
            self.world.callLater(self.rng.uniform(0, self.pause), self._go_on, puppet)

    def _go_on(self, puppet: Puppet) -> None:
        puppet.dial(self.rng.choice(self.targets))
        self.world.callLater(self.pause, self._go_on, puppet)
