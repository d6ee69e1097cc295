"""Link edge cases: self-dials, simultaneous dials, every kind of disconnection, and badly timed crashes."""

import random
import signal
import socket
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs
import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from tests import scale
from tests.live.network import Proxy, RawPeer
from tests.live.patient import PATIENT
from tests.live.processes import POLL, TIMEOUT, Peers, free_port
from tests.scale import sized
from twisted_p2p import LAN, TEST, Changed, Config, Kind, Node
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.address_parsing import read_contact
from twisted_p2p.net.resolver import addresses_of
from twisted_p2p.sim.invariants import violations
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World

HAS_IPV6 = socket.has_ipv6 and Path("/proc/net/if_inet6").exists()


class RecordingNode:
    """An in-process node on real sockets, with short intervals, that records its changes and messages."""

    def __init__(self, config: Config = PATIENT, **options: Any) -> None:
        from twisted.internet import reactor

        self.node = Node(reactor, config=config, **options)
        self.changes: list[Changed] = []
        self.received: list[Any] = []
        self.node.on_change(self.changes.append)
        self.node.on_message(lambda message: self.received.append(message.message))
        self.node.startService()

    @property
    def address(self) -> tuple[str, int]:
        return self.node.address

    @property
    def counts(self) -> Counter[str]:
        """The core's counters."""
        return self.node.shell.core.turn.counts

    @property
    def timers(self) -> int:
        """The number of pending timers in the core."""
        return len(self.node.shell.core.turn.timers)

    @property
    def known_peers(self) -> set[str]:
        """The ids of the other peers in the directory."""
        return {str(entry["peer"]) for entry in self.node.nodes_in_network} - {self.node.peer}

    @property
    def neighbours(self) -> list[str]:
        return [str(entry["peer"]) for entry in self.node.connections]

    @property
    def connections(self) -> dict[int, Any]:
        """All connections, of any purpose."""
        return self.node.shell.connections.links

    @property
    def is_idle(self) -> bool:
        """Whether the node has no connection and no dial in progress."""
        return not (self.connections or self.node.shell.core.links._attempts)

    @property
    def connections_so_far(self) -> int:
        """The total number of connections since the node started."""
        return self.node.shell.connections._last_link_id

    def changes_of(self, *kinds: Kind) -> list[tuple[Kind, str]]:
        """Return the recorded changes of these kinds, with their reasons."""
        return [(change.kind, change.reason) for change in self.changes if change.kind in kinds]

    def break_links(self) -> None:
        """Reset all connections."""
        for link in [*self.connections.values()]:
            link.transport.abortConnection()

    def crash(self) -> Deferred[None]:
        """Imitate kill -9: close the sockets without any further action or notification."""
        shell = self.node.shell
        shell._close()
        closed = shell._listen_address.close()
        self.break_links()
        return closed


async def until(happened: Callable[[], Any], what: str, timeout: float = TIMEOUT) -> None:
    """Run the reactor until `happened()` is true. On timeout, raise an AssertionError that names `what`."""
    from twisted.internet import reactor

    end = time.monotonic() + timeout
    while not happened():
        assert time.monotonic() < end, f"not within {timeout:g} s: {what}"
        await deferLater(reactor, POLL)


class NodeFactory:
    """Starts nodes and stops them after the test."""

    def __init__(self) -> None:
        self.all: list[RecordingNode] = []

    def start(self, *join: RecordingNode | tuple[str, int], **options: Any) -> RecordingNode:
        """Start a node that joins through the given nodes or addresses."""
        addresses = [each.address if isinstance(each, RecordingNode) else each for each in join]
        self.all.append(RecordingNode(join=addresses, **options))
        return self.all[-1]

    def genesis(self, *join: RecordingNode, **options: Any) -> RecordingNode:
        return self.start(*join, genesis=True, **options)

    async def stop(self) -> None:
        stopped = gatherResults([each.node.stopService() for each in self.all])
        await until(lambda: stopped.called, "all have stopped")


@pytest_twisted.async_yield_fixture
async def nodes() -> AsyncIterator[NodeFactory]:
    made = NodeFactory()
    yield made
    await made.stop()


@pytest.fixture
def proxies() -> Iterator[Callable[[int], Proxy]]:
    """Yield a factory for proxies to a port, and close them afterwards."""
    made: list[Proxy] = []

    def make(target: int) -> Proxy:
        made.append(Proxy(target))
        return made[-1]

    yield make
    for proxy in made:
        proxy.close()


# --- self-dials


@pytest_twisted.ensureDeferred
async def test_peer_detects_its_own_address_with_one_dial_and_joins_through_another(
    nodes: NodeFactory, proxies: Callable[[int], Proxy]
) -> None:
    """It dials each address of the host name once, reports the problem, and does not dial itself again."""
    # However slow the peer is, it must not start a second attempt before it has detected the self-dial.
    config = attrs.evolve(PATIENT, departed_probe_interval=TIMEOUT)
    genesis = nodes.genesis()
    interface, names = ("::", ["::1", "::ffff:127.0.0.1"]) if HAS_IPV6 else ("127.0.0.1", [])
    found = []
    for host in ("127.0.0.1", "localhost", "a proxy", *names):
        peer = nodes.start(interface=interface, advertise=("127.0.0.1", None), config=config)
        port = peer.node.port
        own = ("127.0.0.1", proxies(port).port) if host == "a proxy" else (host, port)
        peer.node.join_network(*own)
        found.append((peer, own))
    for peer, own in found:
        await until(lambda peer=peer: len(peer.changes_of(Kind.RETRY)) >= 5, "five attempts")
        assert {(change.ip_addr, change.port, change.reason) for change in peer.changes} == {
            (*read_contact(*own), "own-address")
        }
        # Both ends of each connection belong to this peer.
        assert peer.counts["link_end_own-address"] == 2 * len(addresses_of(own[0]))
        peer.node.join_network(*genesis.address)
    for peer, _ in found:
        await until(lambda peer=peer: genesis.node.peer in peer.known_peers, "joined through another address")


@pytest_twisted.ensureDeferred
async def test_genesis_does_not_redial_its_own_address_while_probing_a_lost_peer(
    nodes: NodeFactory, proxies: Callable[[int], Proxy]
) -> None:
    proxy = proxies(0)
    genesis = nodes.genesis(("127.0.0.1", proxy.port))
    proxy.target = genesis.node.port
    await until(lambda: genesis.counts["link_end_own-address"] and genesis.is_idle, "it has found itself")
    dialled, ends = len(proxy.accepted), genesis.counts["link_end_own-address"]
    other = nodes.start(genesis)
    await until(lambda: genesis.neighbours == [other.node.peer], "a link")
    await other.crash()
    await until(lambda: not genesis.known_peers, "the other peer has failed")
    assert len(proxy.accepted) == dialled
    assert genesis.counts["link_end_own-address"] == ends


# --- simultaneous dials


def break_all(peer: SimPeer) -> None:
    """Break all connections of a simulated peer, at both ends simultaneously."""
    for connection in [*peer.connections.values()]:
        for pipe in connection.ends:
            pipe.closed = True
            if pipe.reader.connections.pop(pipe.number, None) is not None:
                pipe.reader.do(lambda now, pipe=pipe: pipe.reader.core.link_down(pipe.number, Reason.CLOSED, now))


def share_one_link(one: SimPeer, other: SimPeer) -> bool:
    """Return whether the two peers are neighbours over exactly one connection."""
    ends = [
        (link.peer, peer.connections[link.id])
        for peer in (one, other)
        for link in peer.core.links.by_id.values()
        if link.is_neighbour
    ]
    return [peer for peer, _ in ends] == [other.peer, one.peer] and ends[0][1] is ends[1][1]


def test_simulated_simultaneous_dials_leave_one_link_and_lose_no_message() -> None:
    """The peers reconnect hundreds of times under traffic, with random latencies. No message is duplicated either."""
    world, rng = World(17, latency=(0.05, 0.2)), random.Random(17)
    pairs = [(genesis, world.newcomer(genesis)) for genesis in [world.genesis() for _ in range(sized(15, 50))]]
    world.run(3)
    for _ in range(20):
        for one, other in pairs:
            break_all(one)
            for peer in (one, other) * 3:
                world.at(world.now + rng.uniform(0, 1), lambda peer=peer: broadcast_from([peer]))
        world.run(1)
        end = world.now + 10
        while not all(share_one_link(*pair) for pair in pairs):
            assert world.now < end, "not within 10 s: one link for each pair"
            world.run(0.25)
    world.run(LAN.linger + 5)
    for pair in pairs:
        assert violations(world, pair) == []
        assert [len(peer.connections) for peer in pair] == [1, 1]
        assert [len(peer.received) for peer in pair] == [60, 60]
    crossed = sum(peer.core.turn.counts["link_end_replaced"] for peer in world.peers)
    assert crossed > len(pairs) // 3


@pytest_twisted.ensureDeferred
async def test_simultaneous_dials_on_sockets_leave_one_link_and_lose_no_message(nodes: NodeFactory) -> None:
    from twisted.internet import reactor

    config = attrs.evolve(PATIENT, refill_interval=0.01)  # both redial after 2 ms, too soon for a handshake
    pairs = []
    for _ in range(10):
        genesis = nodes.genesis(config=config)
        pairs.append((genesis, nodes.start(genesis, config=config)))
    for _, other in pairs:
        await until(lambda other=other: other.changes_of(Kind.READY), "joined")
    for number in range(5):
        for pair in pairs:
            await until(lambda pair=pair: are_linked(pair), "one link, the same for both")
        for peer in nodes.all:
            peer.node.broadcast(f"{number} before")
        await deferLater(reactor, 0)  # the write is in progress
        for peer in nodes.all:
            peer.break_links()
            peer.node.broadcast(f"{number} after")
        for peer in nodes.all:
            await until(lambda peer=peer, n=number: len(peer.changes_of(Kind.LINK_DOWN)) > n, "the link is down")
    wanted = [f"{number} {when}" for number in range(5) for when in ("before", "after")]
    for pair in pairs:
        for peer in pair:
            await until(lambda peer=peer: len(peer.received) >= len(wanted), "all messages")
        await until(lambda pair=pair: are_linked(pair) and all(len(peer.connections) == 1 for peer in pair), "one link")
        assert [peer.received for peer in pair] == [wanted, wanted]


def are_linked(pair: Sequence[RecordingNode]) -> bool:
    """Return whether the two nodes are neighbours over exactly one connection."""
    one, other = pair
    if (one.neighbours, other.neighbours) != ([other.node.peer], [one.node.peer]):
        return False
    numbers = [
        (peer, link.id)
        for peer in pair
        for link in peer.node.shell.core.links.by_id.values()
        if link.is_neighbour and link.id in peer.connections
    ]
    if [peer for peer, _ in numbers] != [one, other]:
        return False
    near, far = [peer.connections[number].transport for peer, number in numbers]
    return (near.getHost(), near.getPeer()) == (far.getPeer(), far.getHost())


# --- disconnections


@pytest_twisted.ensureDeferred
async def test_half_open_link_times_out_at_both_ends_and_recovers(
    nodes: NodeFactory, proxies: Callable[[int], Proxy]
) -> None:
    """Messages sent during the outage arrive once the path works again."""
    one, two = proxies(0), proxies(0)
    config = attrs.evolve(PATIENT, ping_timeout=TEST.ping_timeout)
    genesis = nodes.genesis(advertise=("127.0.0.1", one.port), config=config)
    one.target = genesis.node.port
    other = nodes.start(genesis, advertise=("127.0.0.1", two.port), config=config)
    two.target = other.node.port
    pair = (genesis, other)
    await until(lambda: genesis.neighbours and other.neighbours and other.changes_of(Kind.READY), "a link")
    for peer in pair:
        peer.changes.clear()  # on a slow machine, an earlier link may have timed out
    for proxy in (one, two):
        proxy.freeze()
    await genesis.node.broadcast("into the void")
    for peer in pair:
        await until(lambda peer=peer: peer.changes_of(Kind.LINK_DOWN), "down")
        assert peer.changes_of(Kind.LINK_DOWN) == [(Kind.LINK_DOWN, "ping-timeout")]
    for proxy in (one, two):
        proxy.thaw()
    await until(lambda: genesis.neighbours and other.neighbours, "a new link")
    await until(lambda: other.received, "the message")
    assert other.received == ["into the void"]


def end_cleanly(raw: RawPeer) -> None:
    raw.become_neighbour()
    raw.close()


def end_by_reset(raw: RawPeer) -> None:
    raw.become_neighbour()
    raw.reset()


def end_in_a_line(raw: RawPeer) -> None:
    raw.become_neighbour()
    raw.socket.sendall(b'{"title":"#PI')
    raw.close()


def end_in_the_handshake(raw: RawPeer) -> None:
    raw.say_hello()
    raw.close()


def end_in_the_handshake_by_reset(raw: RawPeer) -> None:
    raw.say_hello()
    raw.reset()


ENDS = {
    "clean": (end_cleanly, 1),
    "reset": (end_by_reset, 1),
    "in a line": (end_in_a_line, 1),
    "in the handshake": (end_in_the_handshake, 0),
    "in the handshake by a reset": (end_in_the_handshake_by_reset, 0),
    "at once": (RawPeer.close, 0),
    "at once by a reset": (RawPeer.reset, 0),
}


@pytest.mark.parametrize("is_plain", [True, False])
@pytest_twisted.ensureDeferred
async def test_any_disconnection_reports_link_down_once_and_leaks_no_timer(nodes: NodeFactory, is_plain: bool) -> None:
    from twisted.internet import reactor

    genesis = nodes.genesis(plaintext=is_plain)
    timers, calls = genesis.timers, len(reactor.getDelayedCalls())
    for number, (name, (end, links)) in enumerate(ENDS.items(), 1):
        genesis.changes.clear()
        await deferToThread(lambda end=end: end(RawPeer(genesis.node.port, is_plain=is_plain)))
        await until(lambda n=number: genesis.connections_so_far == n and not genesis.connections, f"the end: {name}")
        assert genesis.changes_of(*Kind) == [(Kind.LINK_UP, ""), (Kind.LINK_DOWN, "closed")] * links, name
        assert genesis.timers <= timers and len(reactor.getDelayedCalls()) <= calls, name


def test_process_reports_each_disconnection_once_and_then_idles(peers: Peers) -> None:
    genesis = peers.genesis("--plaintext")
    genesis.wait("ready")
    for end, links in ENDS.values():
        raw = RawPeer(genesis.port)
        after = len(genesis.events)
        end(raw)
        if links:
            assert genesis.wait("link-down", after=after)["reason"] == "closed"
    last = RawPeer(genesis.port)
    last.shake_hands()
    assert len(genesis.find("link-down")) == len(genesis.find("link-up")) == sum(links for _, links in ENDS.values())
    last.close()
    if sys.platform != "linux":
        pytest.skip("needs Linux's /proc")
    genesis.wait_idle()


def suspects(members: list[RecordingNode]) -> set[str]:
    """Return the ids of the peers that any member suspects."""
    return {peer for each in members for peer in each.node.shell.core.detection.suspicions}


@pytest_twisted.ensureDeferred
async def test_peer_that_leaves_is_never_suspected_or_declared_failed(nodes: NodeFactory) -> None:
    genesis = nodes.genesis()
    # Those that stay must be too many for a full mesh, in which no peer needs a probe.
    members = [genesis, *[nodes.start(genesis) for _ in range(11)]]
    ids = {each.node.peer for each in members}
    for each in members:
        await until(lambda each=each: each.known_peers | {each.node.peer} == ids, "all know each other")
    leaver = members.pop()
    await until(lambda: leaver.node.peer not in suspects(members), "no peer suspects it")
    suspected: set[str] = set()

    def is_probed() -> bool:
        suspected.update(suspects(members))  # a suspicion lasts for many polls
        return sum(each.connections_so_far for each in members) >= probes

    stopped = leaver.node.stopService()
    for each in members:
        await until(lambda each=each: each.changes_of(Kind.LEFT), "it has left")
    probes = sum(each.connections_so_far for each in members) + 60
    await until(is_probed, "probes")
    assert stopped.called
    assert leaver.node.peer not in suspected
    assert not [change for each in members for change in each.changes_of(Kind.FAILED)]


# --- crashes


@pytest_twisted.ensureDeferred
async def test_node_rejoins_and_broadcasts_after_each_of_fifty_crashes(nodes: NodeFactory) -> None:
    genesis = nodes.genesis()
    steady = [genesis, nodes.start(genesis), nodes.start(genesis)]
    port = free_port()
    victim = nodes.start(genesis, port=port)
    await until(lambda: all(each.changes_of(Kind.READY) for each in (*steady[1:], victim)), "all have joined")
    for number in range(50):
        await victim.crash()
        nodes.all.remove(victim)
        victim = nodes.start(genesis, port=port)
        await until(lambda victim=victim: victim.changes_of(Kind.READY), f"restart {number}")
        await victim.node.broadcast(number)
        for peer in steady:
            await until(lambda peer=peer, number=number: number in peer.received, f"{number} is received")
            await until(lambda peer=peer, victim=victim: victim.node.peer in peer.known_peers, "it is listed")
    assert [peer.received for peer in steady] == [list(range(50))] * 3
    last = {peer.node.peer for peer in (*steady, victim)}
    for peer in steady:
        await until(
            lambda peer=peer: {peer.node.peer, *peer.known_peers} == last, "the crashed nodes are declared failed"
        )


def test_process_rejoins_and_broadcasts_after_each_of_five_kills(peers: Peers) -> None:
    genesis = peers.genesis()
    steady = peers.peer(join=genesis)
    port = str(free_port())
    victim = peers.peer("--port", port, join=genesis)
    genesis.wait("joined", peer=victim.peer)
    steady.wait("ready")  # a newcomer does not receive earlier messages
    for number in range(5):
        victim.send_signal(signal.SIGKILL)
        victim.wait_end()
        victim = peers.peer("--port", port, join=genesis)
        victim.wait_output("Listening on")
        victim.wait("ready")
        victim.say(f"life {number}")
        for peer in (genesis, steady):
            peer.wait_messages(f"life {number}")


@pytest_twisted.ensureDeferred
async def test_newcomers_join_when_most_suggested_peers_have_just_crashed(nodes: NodeFactory) -> None:
    genesis = nodes.genesis()
    members = [nodes.start(genesis) for _ in range(8)]
    all_ids = {each.node.peer for each in nodes.all}
    for each in nodes.all:
        await until(lambda each=each: each.known_peers | {each.node.peer} == all_ids, "all know each other")
    await gatherResults([dead.crash() for dead in members[1:]])
    nodes.all[2:] = []
    newcomers = [nodes.start(through) for through in (genesis, members[0]) * 3]
    for each in newcomers:
        await until(lambda each=each: each.changes_of(Kind.READY), "joined")
        assert each.changes_of(Kind.RETRY) == []
    alive = {each.node.peer for each in nodes.all}
    for each in nodes.all:
        await until(lambda each=each: each.known_peers | {each.node.peer} == alive, "only the live peers are listed")


@pytest_twisted.ensureDeferred
async def test_peers_back_off_with_jitter_and_join_once_the_genesis_appears(
    nodes: NodeFactory, proxies: Callable[[int], Proxy]
) -> None:
    """Each of the twenty peers joins with its next dial."""
    proxy = proxies(0)
    config = attrs.evolve(LAN, handshake_timeout=TIMEOUT, dial_timeout=TIMEOUT)
    waiting = [nodes.start(("127.0.0.1", proxy.port), config=config) for _ in range(20)]
    await until(lambda: all(len(each.changes_of(Kind.RETRY)) >= 2 for each in waiting), "two attempts each")
    dials = len(proxy.accepted)
    delays = [[change.after for change in each.changes if change.kind is Kind.RETRY] for each in waiting]
    assert dials <= sum(len(each) + 1 for each in delays)
    for attempt in range(2):
        factors = {each[attempt] / (LAN.retry_first * 2**attempt) for each in delays}
        assert len(factors) > len(waiting) / 2 and all(0.5 <= factor <= 1.5 for factor in factors)
    genesis = nodes.genesis(config=config, advertise=("127.0.0.1", proxy.port))
    proxy.target = genesis.node.port
    start, tries = time.monotonic(), [len(each.changes_of(Kind.RETRY)) for each in waiting]
    for each in waiting:
        await until(lambda each=each: each.changes_of(Kind.READY), "joined")
    # One more failing attempt may have been in progress.
    assert all(len(each.changes_of(Kind.RETRY)) <= tried + 1 for each, tried in zip(waiting, tries, strict=True))
    # Peers that the full genesis refuses retry after a pause.
    rounds = 1 + (time.monotonic() - start) / LAN.refused_pause
    assert len(proxy.accepted) - dials <= 3 * len(waiting) * rounds
    if scale.is_full:
        assert busiest_second(proxy.accepted) <= 3 * len(waiting)
    assert len(genesis.neighbours) <= LAN.active_max


def busiest_second(times: Sequence[float]) -> int:
    """Return the maximum number of timestamps in any one-second window."""
    return max(sum(begin <= at < begin + 1 for at in times) for begin in times)
