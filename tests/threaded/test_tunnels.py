"""A tunnel's handler closes its connection when it returns, and resets it when it fails."""

import asyncio
import threading
from unittest.mock import AsyncMock, MagicMock, Mock

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.threaded import tunnels


class HandlerTests(SynchronousTestCase):
    def setUp(self):
        self.sock, self.writer, self.resets, self.log = MagicMock(), Mock(wait_closed=AsyncMock()), [], Mock()
        self.patch(tunnels, "reset_on_close", lambda _, resets: self.resets.append(resets))
        self.patch(tunnels, "_log", self.log)

    def run_task(self, handler):
        """Return the calls that the writer has received."""

        async def main():
            tunnels.in_tasks(handler)(self.sock, "ann")
            await asyncio.sleep(0)
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

        self.patch(asyncio, "open_connection", AsyncMock(return_value=(Mock(), self.writer)))
        asyncio.run(main())
        return [name for name, *_ in self.writer.mock_calls]

    def test_handler_of_the_wrong_form_is_refused(self):
        async def coroutine(sock, peer):
            """It has too few arguments for asyncio."""

        self.assertRaises(TypeError, tunnels.in_threads, coroutine)
        self.assertRaises(TypeError, tunnels.in_threads, lambda sock: None)
        self.assertRaises(TypeError, tunnels.in_tasks, coroutine)

    def test_every_failure_of_a_thread_resets_but_only_a_bug_is_logged(self):
        def handler(sock, peer):
            if error:
                raise error

        for error in None, ConnectionResetError, SystemExit, KeyError:
            tunnels.in_threads(handler)(self.sock, "ann")
            for thread in [each for each in threading.enumerate() if each.name == "p2p tunnel"]:
                thread.join()
            self.assertEqual(self.log.failure.called, error is KeyError)
        self.assertEqual(self.resets, [True] * 3)

    def test_failed_task_resets_its_connection(self):
        async def handler(reader, writer, peer):
            raise KeyError(peer)

        self.assertEqual((self.run_task(handler), self.resets), (["transport.abort"], [True]))

    def test_streams_of_a_plain_function_stay_open_until_it_closes_them(self):
        self.assertEqual((self.run_task(lambda *_: None), self.resets), (["wait_closed", "close"], []))
