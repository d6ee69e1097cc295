"""Tests for both ends of a streamed reply of the blocking API."""

from types import SimpleNamespace

from tests.fakenode import THREAD_TIMEOUT, NetworkCase
from twisted_p2p.nodes.replies.buffer import ReplyBuffer
from twisted_p2p.threaded.reply_runners import ThreadProducer, produce_in_loop
from twisted_p2p.threaded.reply_streams import BlockingReplyStream


class ReplyStreamTests(NetworkCase):
    def test_thread_encodes_each_item_and_finishes_with_its_iterator(self) -> None:
        encoded = list[str]()
        buffer = ReplyBuffer(lambda item: encoded.append(item) or b"1", 10_000, bool)
        buffer.max_items = 10
        ThreadProducer(iter("abc")).start(buffer)
        self.assertTrue(buffer.finished.wait(THREAD_TIMEOUT))
        self.assertEqual(encoded, ["a", "b", "c"])

    def test_asyncio_handler_that_returns_a_tuple_does_not_stream(self) -> None:
        self.assertEqual(produce_in_loop((1, 2), SimpleNamespace(is_question=True)).json, b"[1,2]")

    def test_stream_that_has_ended_requests_no_further_batch(self) -> None:
        batches = [["a"], [], ["after the end"]]

        async def next_batch() -> list[str]:
            return batches.pop(0)

        self.peer.start()
        stream = BlockingReplyStream(self.node_thread, SimpleNamespace(next_batch=next_batch))
        self.assertEqual(([*stream], [*stream], batches), (["a"], [], [["after the end"]]))
