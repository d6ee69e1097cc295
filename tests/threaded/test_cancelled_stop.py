"""Tests for an `AsyncNetwork.stop` that is cancelled, with a fake node."""

import asyncio
import threading

from tests.fakenode import THREAD_TIMEOUT, FakeNode, NetworkCase, threaded
from twisted_p2p import LAN, AsyncNetwork


class CancelledStopTests(NetworkCase):
    def test_cancelled_stop_limits_the_wait_for_unsent_messages_to_the_leave_timeout(self) -> None:
        peer, limits = AsyncNetwork(), list[float]()
        is_waiting, may_stop = threading.Event(), threading.Event()
        threaded(peer).make_node = FakeNode  # type: ignore[assignment]  # the fake has the members that the test needs
        self.addCleanup(threaded(peer).stop)
        self.addCleanup(may_stop.set)

        async def cancel_stop() -> None:
            await peer.start()
            run = threaded(peer).current()
            run.node.stopping = lambda: (is_waiting.set(), may_stop.wait(THREAD_TIMEOUT))
            self.patch(run, "limit_wait", limits.append)
            stopping = asyncio.create_task(peer.stop())
            await asyncio.to_thread(is_waiting.wait, THREAD_TIMEOUT)
            self.assertEqual(limits, [])
            stopping.cancel()
            await asyncio.wait([stopping])
            may_stop.set()
            self.assertTrue(stopping.cancelled())

        asyncio.run(cancel_stop())
        [limit] = limits
        self.assertLessEqual(limit, LAN.leave_timeout)
