"""Peers that hold TLS links idle, ignore pings or violate the handshake order."""

import contextlib
import ssl
import time
from collections.abc import AsyncIterator, Callable

import attrs
import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.net.live_links import NodeFactory, RecordingNode, until
from tests.live.network import RawPeer
from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, Peers
from twisted_p2p import TEST, Kind
from twisted_p2p.core import wire

MAX_LINKS = 40
"""The link limit of the peer under test."""


@pytest_twisted.async_yield_fixture
async def nodes() -> AsyncIterator[NodeFactory]:
    made = NodeFactory()
    yield made
    await made.stop()


# --- frames out of order


def second_hello(raw: RawPeer) -> None:
    raw.shake_hands()
    raw.send(wire.Hello(wire.VERSION, raw.network, raw.record(), raw.nonce))


def hello_after_data(raw: RawPeer) -> None:
    raw.send(wire.Ping(1), wire.Hello(wire.VERSION, raw.network, raw.record(), raw.nonce))


def data_before_hello(raw: RawPeer) -> None:
    raw.send(wire.NodeConnAddr(urgent=True))


def proof_where_tls_proves(raw: RawPeer) -> None:
    raw.send(raw.proof(raw.say_hello()))


@pytest.mark.parametrize("speak", [second_hello, hello_after_data, data_before_hello, proof_where_tls_proves])
def test_out_of_order_handshake_is_rejected_with_bad_frame(peers: Peers, speak: Callable[[RawPeer], None]) -> None:
    genesis = peers.genesis()
    genesis.wait("ready")
    raw = RawPeer(genesis.port, is_plain=False)
    speak(raw)
    assert raw.wait_end() == "bad-frame"
    friend = RawPeer(genesis.port, is_plain=False)
    friend.shake_hands()
    friend.ping(1)
    assert genesis.find("link-up") == []
    assert "raceback" not in genesis.output


def test_record_that_does_not_match_the_tls_key_is_refused(peers: Peers) -> None:
    """The link of the record's real owner is unaffected."""
    genesis = peers.genesis()
    other = peers.peer(join=genesis)
    genesis.wait("link-up", peer=other.peer)
    asking = RawPeer(genesis.port, is_plain=False)
    asking.shake_hands()
    asking.send(wire.AskNodesToConnect())
    [record] = [node for node in asking.wait(wire.ConnectableNodes).nodes if node.peer == other.peer]
    liar = RawPeer(genesis.port, is_plain=False)
    liar.send(wire.Hello(wire.VERSION, liar.network, record, liar.nonce), wire.NodeConnAddr(urgent=True))
    assert liar.wait_end() == "bad-signature"
    other.say("still here")
    genesis.wait_messages("still here")
    for peer in (genesis, other):
        assert len(peer.find("link-up")) == 1 and peer.find("link-down") == []


# --- peers that send but do not respond


def ping_without_responding(raw: RawPeer) -> float:
    """Act as a neighbour that sends pings and only unsolicited pongs. Return the seconds until disconnection."""
    begun = time.monotonic()
    raw.become_neighbour()
    raw.socket.settimeout(0.05)
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while time.monotonic() < begun + TIMEOUT:
            time.sleep(0.05)
            raw.send(wire.Ping(7), wire.Pong(0), wire.Pong(1_000_000))
            with contextlib.suppress(TimeoutError):  # no data yet
                if not raw.socket.recv(65_536):
                    break
    return time.monotonic() - begun


@pytest_twisted.ensureDeferred
async def test_neighbour_with_only_unsolicited_pongs_is_dropped_at_the_ping_timeout(nodes: NodeFactory) -> None:
    genesis = nodes.genesis(config=attrs.evolve(PATIENT, ping_timeout=TEST.ping_timeout))
    took = await deferToThread(lambda: ping_without_responding(RawPeer(genesis.node.port, is_plain=False)))
    await until(lambda: genesis.changes_of(Kind.LINK_DOWN), "down")
    assert genesis.changes_of(Kind.LINK_DOWN) == [(Kind.LINK_DOWN, "ping-timeout")]
    assert TEST.ping_timeout < took < TIMEOUT
    assert genesis.counts["pong_unasked"] > 0


# --- peers that hold idle links


def open_idle_links(port: int, count: int) -> list[RawPeer]:
    """Open `count` idle links, each with a different key."""
    held = []
    for _ in range(count):
        held.append(RawPeer(port, is_plain=False))
        held[-1].shake_hands()
    return held


@pytest_twisted.ensureDeferred
async def test_idle_links_beyond_the_limit_neither_evict_a_neighbour_nor_block_a_join(nodes: NodeFactory) -> None:
    genesis = nodes.genesis(config=attrs.evolve(PATIENT, max_links=MAX_LINKS))
    friend = nodes.start(genesis)
    await until(lambda: friend.changes_of(Kind.READY), "a neighbour")
    for _ in range(3):
        held = await deferToThread(open_idle_links, genesis.node.port, MAX_LINKS + 20)
        assert len(genesis.node.shell.core.links.by_id) <= MAX_LINKS
        newcomer: RecordingNode = nodes.start(genesis)
        await until(lambda newcomer=newcomer: newcomer.changes_of(Kind.READY), "joined")
        for raw in held:
            raw.close()
    assert genesis.changes_of(Kind.LINK_DOWN) == friend.changes_of(Kind.LINK_DOWN) == []
    await genesis.node.broadcast("all is well")
    await until(lambda: "all is well" in friend.received, "heard")
