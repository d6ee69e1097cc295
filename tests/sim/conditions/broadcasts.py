"""Draws a workload of broadcasts, and measures how long one version takes to deliver it.

A seed draws these conditions:

- Broadcast workload: A stream, chatter from all peers, a block, a burst, or a backlog to or from a restarted peer;
  messages of 300 bytes to 200 kB, of equal or varying size, among 3 to 14 peers.
- Catch-up workload: A restarted peer has missed messages of 300 bytes to 40 kB, which 2 to 5 senders have sent in turn.
- Compression: The broadcasts of the kind `compressed`, and three catch-up cases in five, compress their messages. Their
  lines have up to 10 Mbit/s, and a delay of 25 or 75 ms.
- Groups: One in five of the cases without a restart sends in a group.
- Mixed releases: In one broadcast case in five, every third peer runs a recent release, also in the reference's
  network.
"""

import random
from base64 import b64encode
from functools import partial
from statistics import median

import attrs

from tests.released import SUPPORTED
from tests.sim.conditions.environments import Environment
from tests.sim.conditions.verdicts import CaseFailed
from tests.sim.conditions.versions import GROUP, VersionedWorld
from tests.sim.swarm_cases import KBIT
from twisted_p2p.core.actions import Deliver
from twisted_p2p.sim.peer import SimPeer

LIVE_WORK = ("stream", "stream", "chatter", "block", "burst")
BACKLOG_WORK = ("catch-up", "outbox")
OLDER_RELEASES = [release.name for release in SUPPORTED[-3:]]
"""The releases in mixed networks. A change to this list, or to any other choice, changes the cases of the seeds."""
STREAM_SECONDS, MAX_RATE = 10, 10
"""The duration of a stream, and the most messages per second."""
MAX_BACKLOG = 200
"""The most messages of one sender in a burst or a backlog."""
MAX_TOTAL_BYTES = 24e6
"""The most that all receivers of a case get together, which limits its CPU time."""
MAX_VARIED_SIZE = 100_000
"""Larger messages vary less, to stay below `message_max`."""
JOIN_TIMEOUT, DELIVERY_TIMEOUT = 120, 300
PERCENTILE = 0.95
_MESSAGE = b'{"id":"%064d","time":0.0,"values":["%b"]}'
_READING = b"sensor: room-%d, celsius: %.1f; "


@attrs.frozen
class BroadcastCase:
    """The conditions of one comparison. The last peer is the sender, or the peer that returns.

    Attributes:
        work: A `stream` from one sender, `chatter` from all, one `block`, a `burst`, or a backlog that a restarted peer
            has missed (`catch-up`) or has broadcast while offline (`outbox`).
        size: The bytes of each message.
        load: The fraction of the lines' capacity that a stream or chatter uses.
        group: Whether the messages are sent in a group of all peers.
        older: The release that every third peer runs, whichever version is measured, or "".
        varying: Whether `size` is only the mean, as for the frames of a video.
        senders: How many peers take turns to send the backlog of a `catch-up`.
        compressed: Whether the links compress, and the messages are text that shrinks.
    """

    environment: Environment
    work: str
    peers: int
    size: int
    load: float = 0.1
    group: bool = False
    older: str = ""
    varying: bool = False
    senders: int = 1
    compressed: bool = False

    @classmethod
    def draw(cls, seed: int) -> BroadcastCase:
        """Return the case of a seed."""
        rng = random.Random(f"broadcast conditions {seed}")
        work = rng.choice(LIVE_WORK + BACKLOG_WORK)
        return cls(
            Environment.draw(rng),
            work,
            peers=rng.choice([3, 4, 6, 9, 14]),
            size=rng.choice([300, 4000, 20_000, 40_000, 100_000, 200_000]),
            load=rng.choice([0.03, 0.1, 0.25]),
            group=rng.random() < 0.2 and work in LIVE_WORK,
            older=rng.choice(OLDER_RELEASES) if rng.random() < 0.2 else "",
            varying=rng.random() < 0.3 and work != "block",
        )

    @classmethod
    def draw_compressed(cls, seed: int) -> BroadcastCase:
        """Return the case that `draw` gives for a seed, on links that compress."""
        case, rng = cls.draw(seed), random.Random(f"compressed conditions {seed}")
        return attrs.evolve(case, environment=_compressing(case.environment, rng), compressed=True)

    @classmethod
    def draw_catch_up(cls, seed: int) -> BroadcastCase:
        """Return the case of a seed among the catch-ups with several senders, which `draw` leaves out."""
        rng = random.Random(f"catch-up conditions {seed}")
        peers, environment, compressed = rng.choice([3, 4, 4, 6]), Environment.draw(rng), rng.random() < 0.6
        return cls(
            _compressing(environment, rng) if compressed else environment,
            "catch-up",
            peers,
            size=rng.choice([300, 1000, 1000, 4000, 40_000]),
            varying=rng.random() < 0.3,
            senders=rng.randint(2, peers - 1),
            compressed=compressed,
        )


def _compressing(environment: Environment, rng: random.Random) -> Environment:
    """Return an environment for compression. Only distant peers compress, and only a slow line gains by that."""
    return attrs.evolve(environment, lines=rng.choice(["1M", "1M", "adsl", "10M"]), delay=rng.choice([0.025, 0.075]))


def _text(number: int, size: int, is_compressible: bool) -> bytes:
    """Return at least `size` bytes: a sensor's readings, or random bytes in base64."""
    rng = random.Random(number)
    if not is_compressible:
        return b64encode(rng.randbytes(size))
    return b"".join(_READING % (rng.randrange(20), rng.uniform(0, 30)) for _ in range(size // 25 + 1))


class Deliveries:
    """Sends numbered messages, and records when each peer has each one."""

    def __init__(self, world: VersionedWorld, peers: list[SimPeer]) -> None:
        self._world = world
        self._sent: list[tuple[float, SimPeer]] = []
        self._arrivals: dict[SimPeer, dict[int, float]] = {peer: {} for peer in peers}
        self._newest: dict[tuple[SimPeer, str], int] = {}
        for peer in peers:
            peer.listeners.append(partial(self._on_event, peer))

    def send(self, sender: SimPeer, size: int) -> None:
        """Broadcast a message with `size` bytes of text: a dot that marks it, and `_text`."""
        number = len(self._sent)
        text = b"." + _text(number, size, self._world.compresses)[: size - 1]
        self._sent.append((self._world.now, sender))
        sender.broadcast([_MESSAGE % (number, text)])

    def _on_event(self, peer: SimPeer, event: object) -> None:
        if not isinstance(event, Deliver):
            return
        for bundle in event.bundles:
            for message in bytes(bundle.messages).split(b'{"id":"')[1:]:
                if b'"values":[".' in message[:100]:  # Nodes also broadcast messages of their own.
                    self._record(peer, bundle.origin, int(message[:64]))

    def _record(self, peer: SimPeer, origin: str, number: int) -> None:
        if number <= self._newest.get((peer, origin), -1):
            raise CaseFailed(f"{peer.name} received message {number} twice or out of order")
        self._newest[peer, origin] = number
        self._arrivals[peer][number] = self._world.now

    def wait(self, receivers: list[SimPeer], since: float = 0.0) -> list[float]:
        """Run until these peers have every message. Return the delays, each counted from `since` at the earliest."""
        expected = [
            (self._arrivals[peer], number, max(at, since))
            for number, (at, sender) in enumerate(self._sent)
            for peer in receivers
            if peer is not sender
        ]
        deadline = self._world.now + DELIVERY_TIMEOUT
        while missing := sum(number not in arrivals for arrivals, number, _ in expected):
            if self._world.now > deadline:
                raise CaseFailed(f"{missing} of {len(expected)} deliveries are missing after {DELIVERY_TIMEOUT} s")
            self._world.run(0.25)
        return [arrivals[number] - began for arrivals, number, began in expected]


class BroadcastRun:
    """One network of a case. The seed decides its ids, its overlay, and which host has which line."""

    def __init__(self, case: BroadcastCase, seed: int, version: str) -> None:
        self.case = case
        self.world = case.environment.make_world(VersionedWorld, seed)
        self.world.compresses = case.compressed
        self.lines = case.environment.draw_lines(seed, case.peers)
        versions = [case.older if case.older and number % 3 == 1 else version for number in range(case.peers)]
        self.peers = self._form_group(versions) if case.group else self._form_network(versions)
        self.deliveries = Deliveries(self.world, self.peers)

    def _form_network(self, versions: list[str]) -> list[SimPeer]:
        for version in versions:
            self._plug_in(self.world.start_core(version))
        self._settle(self.world.peers)
        return self.world.peers

    def _form_group(self, versions: list[str]) -> list[SimPeer]:
        nodes = []
        for version in versions:
            host, node = self.world.start_node(version)
            self._plug_in(host)
            nodes.append(node)
        self._settle(self.world.peers)
        for node in nodes:
            group = node.group(GROUP)
            group.startService()
            group.join_network()
            self.world.run(1)
        members = [host.groups[GROUP] for host in self.world.peers]
        self._settle(members)
        return members

    def _plug_in(self, host: SimPeer) -> None:
        self.case.environment.shape(self.world, host, self.lines[len(self.world.peers) - 1])
        self.world.run(0.1)

    def _settle(self, peers: list[SimPeer]) -> None:
        deadline = self.world.now + JOIN_TIMEOUT
        self.world.run(10)
        while any(peer.core.membership.living < len(peers) - 1 for peer in peers):
            if self.world.now > deadline:
                raise CaseFailed(f"the peers have not all joined after {JOIN_TIMEOUT} s")
            self.world.run(1)

    @property
    def capacity(self) -> float:
        """The bytes per second that the sender's uplink, every downlink and half of all uplinks can carry."""
        uplinks = [line.up for line in self.lines]
        return KBIT * min(uplinks[-1], median(uplinks), *(line.down for line in self.lines))

    def play(self) -> float:
        """Return the seconds within which `PERCENTILE` of the deliveries take place, or in which a backlog arrives."""
        case = self.case
        for _ in range(6):  # These messages prune the broadcast tree.
            self.peers[0].broadcast([_MESSAGE % (self.world.rng.getrandbits(200), b"hello")])
            self.world.run(1)
        most_messages = MAX_TOTAL_BYTES / case.peers / case.size
        backlog = max(2, int(min(MAX_BACKLOG * case.senders, 3 * self.capacity / case.size, most_messages)))
        if case.work in BACKLOG_WORK:
            return self._return_with_backlog(backlog)
        if case.work in ("stream", "chatter"):
            rate = min(MAX_RATE, case.load * self.capacity / case.size, most_messages / STREAM_SECONDS)
            senders = self.peers if case.work == "chatter" else self.peers[-1:]
            self._send_in_turn(senders, max(2, round(rate * STREAM_SECONDS)), 1 / rate)
        else:
            self._send_in_turn(self.peers[-1:], backlog if case.work == "burst" else 1, 0.0)
        delays = sorted(self.deliveries.wait(self.peers))
        return delays[int(PERCENTILE * len(delays))]

    def _send_in_turn(self, senders: list[SimPeer], count: int, interval: float) -> None:
        rng = random.Random(count)  # Every version gets the same sizes.
        for number in range(count):
            factor = rng.uniform(0.75, 1.25) if self.case.size > MAX_VARIED_SIZE else rng.uniform(0.25, 1.75)
            size = int(factor * self.case.size) if self.case.varying else self.case.size
            self.deliveries.send(senders[number % len(senders)], size)
            if interval:
                self.world.run(interval)

    def _return_with_backlog(self, count: int) -> float:
        """Restart the last peer after an absence. Return the seconds from its first link until the last delivery."""
        world = self.world
        *others, absent = self.peers
        absent.leave()
        world.run(5)
        absent.kill()
        world.unplug(absent)
        if self.case.work == "outbox":
            absent.restart()
            self._send_in_turn([absent], count, 1 / MAX_RATE)
            receivers = others
        else:
            self._send_in_turn(others[: self.case.senders], count, 1 / MAX_RATE)
            self.deliveries.wait(others)
            absent.restart()
            receivers = [absent]
        world.plug(absent)
        if not world.run_until(lambda: absent.core.overlay.active, JOIN_TIMEOUT):
            raise CaseFailed(f"the restarted peer has no link after {JOIN_TIMEOUT} s")
        return max(self.deliveries.wait(receivers, since=world.now))


def measure(case: BroadcastCase, seed: int, version: str) -> float:
    """Play one network of a case, and return its seconds. Raises CaseFailed."""
    return BroadcastRun(case, seed, version).play()
