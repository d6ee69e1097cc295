"""The tests of asyncio callbacks, in loops that start their tasks eagerly, as Textual's does."""

import asyncio

from twisted.internet.defer import CancelledError

from tests.threaded import test_asyncio_callbacks
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.pubsub.calls import Callback


class EagerLoopCallerTests(test_asyncio_callbacks.LoopCallerTests):
    def new_loop(self):
        loop = super().new_loop()
        loop.set_task_factory(asyncio.eager_task_factory)
        return loop

    def test_request_that_is_withdrawn_before_the_first_await_of_its_handler_cancels_it(self):
        async def handler(_):
            asked.cancel()  # as the reactor thread does while the handler is computing
            try:
                for _ in range(20):
                    await asyncio.sleep(0)
                self.called.append("finished")
            except asyncio.CancelledError:
                self.called.append("cancelled")
                raise

        asked = self.caller.answer(Callback(handler), Direct(1, "a", "", 0.0, True))
        self.run_until(self.loop, lambda: self.called)
        self.failureResultOf(asked, CancelledError)
        self.assertEqual(self.called, ["cancelled"])
