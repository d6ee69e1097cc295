"""The means to use each API from a test's thread.

`run` calls a function where the API wants it, and returns its result. `read` iterates in the background. `wait` returns
whether a condition has become true in time.
"""

import asyncio
import inspect
import threading
import time

from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread

TIMEOUT = 60.0


class Blocking:
    api = "Network"

    def run(self, function):
        return function()

    def read(self, sink, iterator):
        threading.Thread(target=sink.drain, args=(iterator,), daemon=True).start()

    def wait(self, condition, seconds=TIMEOUT):
        end = time.monotonic() + seconds
        while not condition() and time.monotonic() < end:
            time.sleep(0.05)
        return condition()

    def require(self, condition, failure):
        assert self.wait(condition), failure

    def pause(self, seconds):
        self.wait(lambda: False, seconds)


class Asyncio(Blocking):
    api = "AsyncNetwork"

    def __init__(self):
        self._loop, self._tasks = asyncio.new_event_loop(), []
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def run(self, function):
        async def call():
            result = function()
            return await result if inspect.iscoroutine(result) else result

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result(TIMEOUT)

    def read(self, sink, iterator):
        self._tasks.append(self._loop.create_task(sink.drain_async(iterator)))


class Twisted(Blocking):
    api = "Node"

    def __init__(self, reactor):
        self.reactor = reactor
        threading.Thread(target=reactor.run, args=(False,), daemon=True).start()

    def run(self, function):
        return blockingCallFromThread(self.reactor, function)

    def read(self, sink, iterator):
        Deferred.fromCoroutine(sink.drain_async(iterator))


class Memory(Blocking):
    api = "Node"

    def __init__(self, net):
        self._net = net

    def run(self, function):
        result = function()
        return self._net.result(result) if isinstance(result, Deferred) else result

    def read(self, sink, iterator):
        Deferred.fromCoroutine(sink.drain_async(iterator))

    def wait(self, condition, seconds=TIMEOUT):
        return self._net.world.run_until(condition, seconds)
