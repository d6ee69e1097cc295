"""One short conversation between two peers, in three parts, so that a host can run each part in its own hook."""

import asyncio
import queue
import threading
import time

from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT
from twisted_p2p import AsyncNetwork, Network

CONTENT = bytes(range(256)) * 2000


def report(text):
    """Append a line to the file `report`, because the host may have replaced `sys.stdout`."""
    with open("report", "a", encoding="utf-8") as file:
        print(text, file=file)


def expect(step, got, wanted):
    assert got == wanted, f"{step}: got {got!r:.100}"


def leftover_threads():
    """Return the library's threads that outlive a grace period. The shared disk threads idle for 5 s by design."""
    end = time.monotonic() + TIMEOUT / 2
    while True:
        left = [each.name for each in threading.enumerate() if each.name.startswith("p2p") and each.name != "p2p disk"]
        if not left or time.monotonic() > end:
            return left
        time.sleep(0.05)


class AsyncConversation:
    """Uses each kind of callback and call of `AsyncNetwork`."""

    async def start(self):
        self.alice, self.bob = AsyncNetwork(config=PATIENT), AsyncNetwork(config=PATIENT)
        self.heard, self.called, self.changes = asyncio.Queue(), asyncio.Queue(), asyncio.Queue()
        await self.alice.start()
        await self.bob.start()

        async def double(request):
            await asyncio.sleep(0.01)
            return 2 * request.value

        async def count(request):
            for number in range(request.value):
                await asyncio.sleep(0)
                yield number

        async def hang(request):
            try:
                self.called.put_nowait("hanging")
                await asyncio.Event().wait()
            finally:
                self.called.put_nowait("cancelled")

        self.bob.on_message(lambda message: self.heard.put(message.value))
        self.bob.subscribe("news", lambda message: self.called.put(message.value))
        self.news = self.bob.subscribe("news")
        for peer in self.alice, self.bob:
            peer.on_direct(double, topic="double")
        self.bob.on_direct(count, topic="count")
        self.bob.on_direct(hang, topic="hang")
        await self.bob.join_network("127.0.0.1", self.alice.port)

    async def talk(self):
        alice, bob = self.alice, self.bob

        async def step(name, call, wanted):
            report(f"step {name}")
            expect(name, await asyncio.wait_for(call, TIMEOUT), wanted)

        async def take(read, n=3):
            return [await read() for _ in range(n)]

        async def iterate():
            return [message.value for message in await take(self.news.__anext__)]

        async def change():
            theirs = await bob.dictionary("scores")
            theirs.on_change(lambda change: self.changes.put_nowait(change.value))
            await (await alice.dictionary("scores")).set("ann", 3)
            return await self.changes.get()

        async def stream():
            return [item async for item in alice.ask_stream(bob.id, 50, topic="count")]

        async def fetch():
            reports = []
            return await bob.fetch(await alice.share(CONTENT), progress=reports.append) == CONTENT and bool(reports)

        async def cancel():
            asking = asyncio.ensure_future(alice.ask(bob.id, 0, topic="hang", timeout=None))
            await self.called.get()
            asking.cancel()
            return await self.called.get()

        for number in range(3):
            await alice.broadcast(number, topic="news")
        await step("on_message", take(self.heard.get), [0, 1, 2])
        await step("subscribe with a callback", take(self.called.get), [0, 1, 2])
        await step("subscribe with iteration", iterate(), [0, 1, 2])
        await step("on_change", change(), 3)
        await step("ask", alice.ask(bob.id, 2, topic="double"), 4)
        await step("ask back", bob.ask(alice.id, 3, topic="double"), 6)
        await step("streamed reply", stream(), [*range(50)])
        await step("share and fetch", fetch(), True)
        await step("cancelled ask", cancel(), "cancelled")
        report("talked")

    async def stop(self):
        await self.alice.stop()
        await self.bob.stop()
        report(f"stopped {leftover_threads()}")

    async def run(self):
        await self.start()
        try:
            await self.talk()
        finally:
            await self.stop()


class BlockingConversation:
    """The same for `Network`."""

    def start(self):
        self.alice, self.bob = Network(config=PATIENT), Network(config=PATIENT)
        self.heard, self.called, self.changes = queue.Queue(), queue.Queue(), queue.Queue()
        self.alice.start()
        self.bob.start()
        self.bob.on_message(lambda message: self.heard.put(message.value))
        self.bob.subscribe("news", lambda message: self.called.put(message.value))
        self.news = self.bob.subscribe("news", timeout=TIMEOUT)
        for peer in self.alice, self.bob:
            peer.on_direct(lambda request: 2 * request.value, topic="double")
        self.bob.on_direct(lambda request: iter(range(request.value)), topic="count")
        self.bob.join_network("127.0.0.1", self.alice.port)
        return self

    def talk(self):
        alice, bob = self.alice, self.bob

        def step(name, call, wanted):
            report(f"step {name}")
            expect(name, call(), wanted)

        def change():
            bob.dictionary("scores").on_change(lambda change: self.changes.put(change.value))
            alice.dictionary("scores")["ann"] = 3
            return self.changes.get(timeout=TIMEOUT)

        for number in range(3):
            alice.broadcast(number, topic="news")
        step("on_message", lambda: [self.heard.get(timeout=TIMEOUT) for _ in range(3)], [0, 1, 2])
        step("subscribe with a callback", lambda: [self.called.get(timeout=TIMEOUT) for _ in range(3)], [0, 1, 2])
        step("subscribe with iteration", lambda: [next(self.news).value for _ in range(3)], [0, 1, 2])
        step("on_change", change, 3)
        step("ask", lambda: alice.ask(bob.id, 2, topic="double"), 4)
        step("ask back", lambda: bob.ask(alice.id, 3, topic="double"), 6)
        step("streamed reply", lambda: [*alice.ask_stream(bob.id, 50, topic="count")], [*range(50)])
        step("share and fetch", lambda: bob.fetch(alice.share(CONTENT)) == CONTENT, True)
        report("talked")

    def stop(self):
        self.alice.stop()
        self.bob.stop()
        report(f"stopped {leftover_threads()}")

    def run(self):
        self.start()
        try:
            self.talk()
        finally:
            self.stop()
