"""Nodes in the test's own reactor, connected by TCP and TLS."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import DeferredQueue, gatherResults
from twisted.internet.task import deferLater

from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT
from twisted_p2p import MonitoredNode, Node


class Inbox:
    """The values that a node has received."""

    def __init__(self, node: Node) -> None:
        self._queue = DeferredQueue()
        node.on_message(lambda message: self._queue.put(message.value))

    async def take(self, count: int) -> list[Any]:
        return [await self._queue.get().addTimeout(TIMEOUT, reactor) for _ in range(count)]


@pytest_twisted.async_yield_fixture()
async def start() -> AsyncIterator[Callable[..., Node]]:
    """Provide a function that starts a node, and stop all nodes after the test."""
    nodes: list[Node] = []

    def start_node(**options: Any) -> Node:
        nodes.append(Node(reactor, config=PATIENT, **options))
        nodes[-1].startService()
        return nodes[-1]

    yield start_node
    await gatherResults([node.stopService() for node in nodes if node.running])


async def ready(node: Node) -> Node:
    await node.when_ready().addTimeout(TIMEOUT, reactor)
    return node


@pytest_twisted.ensureDeferred
async def test_broadcasts_reach_all_peers_in_order_after_a_join_through_any_member(start: Callable[..., Node]) -> None:
    genesis = await ready(start(genesis=True))
    second = await ready(start(join=[genesis.address]))
    third = await ready(start(join=[second.address]))
    inboxes = Inbox(genesis), Inbox(second)
    for number in range(100):
        third.broadcast(number)
    for inbox in inboxes:
        assert await inbox.take(100) == [*range(100)]


@pytest_twisted.ensureDeferred
async def test_request_returns_the_response_of_the_other_peer(start: Callable[..., Node]) -> None:
    server = await ready(start(genesis=True))
    server.on_direct(lambda request: request.value.upper())
    client = await ready(start(join=[server.address]))
    assert await client.ask(server.peer, "tea", timeout=TIMEOUT) == "TEA"


@pytest_twisted.ensureDeferred
async def test_restarted_peer_receives_what_it_missed(start: Callable[..., Node], tmp_path: Path) -> None:
    sender = await ready(start(genesis=True))
    options = {"join": [sender.address], "data_dir": tmp_path / "receiver"}
    receiver = await ready(start(**options))
    inbox = Inbox(receiver)
    await sender.broadcast("before")
    assert await inbox.take(1) == ["before"]
    await receiver.stopService()

    await sender.broadcast("meanwhile")
    assert await Inbox(start(**options)).take(1) == ["meanwhile"]


@pytest_twisted.ensureDeferred
async def test_stopped_nodes_leave_no_timer(start: Callable[..., Node], tmp_path: Path) -> None:
    before = {*reactor.getDelayedCalls()}
    ann = Node(reactor, config=PATIENT, genesis=True)
    monitored = MonitoredNode(reactor, ann, web_port=0)
    monitored.startService()
    bob = await ready(start(join=[ann.address]))
    await bob.fetch(await ann.share(bytes(2_000_000)), tmp_path / "file", timeout=TIMEOUT)
    for node in (ann, bob):
        group = node.group("g")
        group.startService()
        await group.join_network(timeout=TIMEOUT)
        await node.dictionary("d").when_complete(timeout=TIMEOUT)
    await gatherResults([bob.stopService(), monitored.stopService()])
    await deferLater(reactor, 0)
    assert {*reactor.getDelayedCalls()} <= before
