"""Bytes and typed values on real sockets, with both threaded APIs."""

import asyncio
import base64
import queue
import subprocess
import sys
from typing import Any

import pytest

from tests.live.manual.live_examples import DOCS, page_block
from tests.live.processes import TIMEOUT
from tests.nodes.codec.test_typed import RAW, Order
from twisted_p2p import AskError, AsyncNetwork, Direct, Network, TypeMismatch

TEXT = base64.b64encode(RAW).decode()
WRONG = {"number": "1", "item": "tea"}


def test_blocking_and_asyncio_peers_exchange_bytes_and_typed_values() -> None:
    async def count(direct: Direct[Order]) -> Order:
        return Order(direct.value.number + 1, direct.value.item)

    def call_from(peer: Network, other: str) -> None:
        assert peer.ask(other, Order(1, "tea"), "count", TIMEOUT, type=Order) == Order(2, "tea")
        assert peer.ask_all(Order(1, "tea"), "count", TIMEOUT, type=Order) == {other: Order(2, "tea")}
        assert [*peer.ask_stream(other, Order(1, "tea"), "count", TIMEOUT, type=Order)] == [Order(2, "tea")]
        with pytest.raises(TypeMismatch, match="got `object`"):
            next(peer.ask_stream(other, Order(1, "tea"), "count", TIMEOUT, type=bytes))
        for call in (peer.ask, peer.send):
            with pytest.raises(AskError, match=r"\$\.number"):
                call(other, WRONG, "count")

    async def main(blocking: Network) -> None:
        async with AsyncNetwork() as peer:
            peer.on_direct(count, "count", type=Order)
            await peer.join_network("127.0.0.1", blocking.port, timeout=TIMEOUT)
            await asyncio.to_thread(call_from, blocking, peer.peer)
            assert await peer.ask(blocking.peer, RAW, "echo", TIMEOUT, type=bytes) == RAW
            assert await peer.ask_all(RAW, "echo", TIMEOUT, type=bytes) == {blocking.peer: RAW}
            stream = peer.ask_stream(blocking.peer, RAW, "echo", TIMEOUT, type=bytes)
            assert [item async for item in stream] == [RAW]
            for call in (peer.ask, peer.send):
                with pytest.raises(AskError, match="got `str`"):
                    await call(blocking.peer, TEXT, "echo")
            await peer.broadcast_all([RAW, TEXT, Order(7, "tea")])
            received = [await asyncio.to_thread(inbox.get, timeout=TIMEOUT) for _ in range(3)]
            assert received == [RAW, TEXT, {"number": 7, "item": "tea"}]

    inbox: queue.Queue[Any] = queue.Queue()
    with Network(genesis=True) as blocking:
        blocking.on_message(lambda message: inbox.put(message.value))
        blocking.on_direct(lambda direct: direct.value, "echo", type=bytes)
        asyncio.run(main(blocking))


WITHOUT_PYDANTIC = """
import dataclasses, sys
from twisted_p2p.testing import MemoryNetwork
Order = dataclasses.make_dataclass("Order", [("raw", bytes)])
network = MemoryNetwork()
ann, bob = network.node(), network.node()
bob.on_direct(lambda request: request.value, type=Order)
network.settle()
assert network.result(ann.ask(bob.peer, Order(b"x"), type=Order)) == Order(b"x")
print([name for name in sys.modules if "pydantic" in name])
"""


def test_pydantic_is_not_imported_for_other_types() -> None:
    assert subprocess.check_output([sys.executable, "-c", WITHOUT_PYDANTIC], text=True).strip() == "[]"


def test_example_of_the_guide_prints_what_its_comment_says() -> None:
    program = page_block(DOCS / "guides/values.md")
    printed = subprocess.check_output([sys.executable, "-c", program], text=True).strip()
    assert printed.startswith("Photo(") and f"# {printed}" in program
