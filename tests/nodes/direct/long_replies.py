"""The tests of `test_replies.py` that take too long for the unit suite."""

import gc
from collections.abc import AsyncIterator

from twisted.internet.defer import Deferred

from tests.nodes.direct.test_replies import StreamedReplyCase
from twisted_p2p import Direct
from twisted_p2p.nodes.replies.server import MAX_STREAMS_PER_PEER


class StreamedReplyTests(StreamedReplyCase):
    """Alice serves streams, and Bob reads them."""

    def test_close_with_block_and_garbage_collection_close_the_iterator(self) -> None:
        with self.open() as stream:
            self.next(stream)
        self.assertEqual(self.read(stream), [])
        self.open().close()
        self.next(self.open())
        gc.collect()
        self.network.advance(1)
        self.assertGreaterEqual(self.closed, 2)
        streams = [self.open() for _ in range(MAX_STREAMS_PER_PEER)]
        self.assertEqual([self.next(each) for each in streams], [0] * MAX_STREAMS_PER_PEER)

    def test_garbage_collection_of_a_blocked_iterator_logs_no_failure(self) -> None:
        async def never_closes(request: Direct) -> AsyncIterator[None]:
            try:
                while True:
                    yield None
            finally:
                await Deferred()

        self.alice.on_direct(never_closes)
        with self.open() as stream:
            self.next(stream)
        self.network.advance(1)
        del self.network, self.alice, self.bob, stream
        gc.collect()
        self.assertEqual(self.flushLoggedErrors(), [])
