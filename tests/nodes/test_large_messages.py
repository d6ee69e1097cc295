"""Nodes whose `message_max` is raised or lowered."""

from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p import LAN, MessageTooBig
from twisted_p2p.core.wire import LARGEST_MESSAGE, LONG_LINE_MAX
from twisted_p2p.nodes.node import Node
from twisted_p2p.nodes.replies.buffer import PAGE_BYTES, ReplyBuffer
from twisted_p2p.nodes.replies.wire import ReplyPage
from twisted_p2p.testing import MemoryNetwork


class MessageMaxTests(SynchronousTestCase):
    def begin(self, message_max: int) -> tuple[Node, Node]:
        self.network = MemoryNetwork(config=attrs.evolve(LAN, message_max=message_max))
        nodes = self.network.node(), self.network.node()
        self.network.settle()
        return nodes

    def test_streamed_reply_carries_the_largest_item(self) -> None:
        ann, bob = self.begin(LARGEST_MESSAGE)
        bob.on_direct(lambda direct: iter(["a", direct.value, "b"]))

        async def sizes() -> list[int]:
            return [len(item) async for item in ann.ask_stream(bob.peer, "x" * (LARGEST_MESSAGE - 200))]

        self.assertEqual(self.network.result(sizes()), [1, LARGEST_MESSAGE - 200, 1])

    def test_small_items_are_not_packed_into_an_oversized_page(self) -> None:
        buffer = ReplyBuffer(bytes, LARGEST_MESSAGE, bool)
        for _ in range(5):
            buffer.put(b"1" * (PAGE_BYTES // 3))
        page = buffer.take()
        assert isinstance(page, ReplyPage)
        self.assertEqual(len(page.items), 2)

    def test_bundle_that_fits_no_line_causes_one_warning_that_names_the_setting(self) -> None:
        (ann, bob), events, received = self.begin(LAN.message_max), logged(self), list[Any]()
        bob.on_message(lambda message: received.append(message.value))
        ann.shell.run(lambda core, now: core.broadcast([b'"%b"' % (b"x" * LONG_LINE_MAX)], now))
        self.network.advance(1)
        ann.broadcast("later")
        self.network.advance(60)
        self.assertEqual((received, sum("message_max" in text for text in texts(events))), (["later"], 1))

    def test_low_limit_applies_to_the_application_but_not_to_file_transfers(self) -> None:
        ann, bob = self.begin(1_000)
        self.assertRaises(MessageTooBig, ann.broadcast, "x" * 1_000)
        data = bytes(range(256)) * 1_000
        shared = self.network.result(ann.share(data))
        self.assertTrue(self.network.result(bob.fetch(shared)) == data)
