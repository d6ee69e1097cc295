"""`AsyncNetwork` on real sockets, in ordinary asyncio event loops."""

import asyncio
import time
from collections.abc import Awaitable, Callable

import attrs
import pytest

from tests.fakenode import threaded
from tests.live.patient import PATIENT
from tests.live.together import wait_refusal
from twisted_p2p import (
    TEST,
    AskError,
    AsyncNetwork,
    Changed,
    Gap,
    History,
    JoinError,
    Kind,
    Message,
    NotCaughtUp,
    NotRunning,
)

TIMEOUT = 60.0  # seconds; turns a hang into a failure


def run(main: Callable[[], Awaitable[None]]) -> None:
    """Run `main` in a new event loop, with a timeout."""

    async def bounded() -> None:
        await asyncio.wait_for(main(), TIMEOUT)

    asyncio.run(bounded())


def test_sync_and_async_callbacks_receive_messages_in_order_despite_exceptions() -> None:

    async def main() -> None:
        async with AsyncNetwork(config=PATIENT) as alice, AsyncNetwork(config=PATIENT) as bob:
            received: list[object] = []
            all_received = asyncio.Event()

            async def on_message(message: Message) -> None:
                await asyncio.sleep(0)
                received.append(message.message)
                if message.message == 99:
                    all_received.set()
                raise ValueError("an exception in a callback must not stop delivery")

            bob.on_message(on_message)
            alice.on_message(lambda message: received.append(message.origin))
            await bob.join_network("127.0.0.1", alice.port)
            assert [node["peer"] for node in bob.connections] == [alice.peer]
            assert len(bob.nodes_in_network) == 2
            for number in range(100):
                await alice.broadcast(number)
            await all_received.wait()
            assert received == [*range(100)]

    run(main)


def test_messages_iterator_survives_cancellation_and_ends_on_stop() -> None:

    async def main() -> None:
        async with AsyncNetwork(config=PATIENT) as alice:
            async with AsyncNetwork(config=PATIENT) as bob:
                await bob.join_network("127.0.0.1", alice.port)
                messages = bob.messages()
                ids = [await alice.broadcast({"number": number}) for number in range(300)]
                read: list[Message | Gap] = []
                while len(read) < len(ids):
                    try:
                        read.append(await asyncio.wait_for(messages.__anext__(), 0.001))
                    except TimeoutError:
                        continue
                assert [message.id for message in read if isinstance(message, Message)] == ids
                assert [item async for item in bob.messages(after=read[9].cursor, timeout=0)] == read[10:]
            assert [item async for item in messages] == []
            with pytest.raises(NotRunning):
                bob.messages()

    run(main)


def test_messages_iterator_starts_at_the_call_even_if_reactor_thread_is_busy() -> None:

    async def main() -> None:
        async with AsyncNetwork(config=PATIENT) as alice, AsyncNetwork(config=PATIENT) as bob:
            await bob.join_network("127.0.0.1", alice.port)
            received = asyncio.Queue[Message]()
            bob.on_message(received.put)
            await alice.broadcast("before")
            await received.get()
            threaded(bob).current().thread.reactor.callFromThread(time.sleep, 0.5)
            messages = bob.messages()
            await alice.broadcast("after")
            item = await asyncio.wait_for(messages.__anext__(), TIMEOUT)
            assert isinstance(item, Message) and item.message == "after"

    run(main)


def test_when_caught_up_waits_until_callbacks_have_processed_history() -> None:
    """A callback can also await it without deadlock."""

    async def main() -> None:
        async with AsyncNetwork(config=PATIENT) as alice, AsyncNetwork(config=PATIENT, history=History()) as bob:
            for number in range(2_000):
                last = await alice.broadcast(number)
            received: list[object] = []
            asked = asyncio.Event()

            async def on_message(message: Message) -> None:
                if message.message == 0:
                    await bob.when_caught_up()
                    asked.set()
                received.append(message.message)

            bob.on_message(on_message)
            await bob.join_network("127.0.0.1", alice.port)
            await bob.when_caught_up()
            assert received == [*range(2_000)]
            assert asked.is_set()
            assert [item async for item in bob.messages(after=0, timeout=0)][-1].id == last  # type: ignore[union-attr]
            slow = asyncio.Event()
            bob.on_message(lambda _: slow.wait())
            await alice.who_has(await alice.broadcast("slow"))
            loop = asyncio.get_running_loop()

            def ask(timeout: float) -> None:
                asyncio.run_coroutine_threadsafe(bob.when_caught_up(timeout), loop).result()

            await asyncio.to_thread(wait_refusal, ask, NotCaughtUp, "the callbacks did not process them")
            slow.set()
            await bob.when_caught_up()

    run(main)


def test_peer_is_joinable_after_failed_or_cancelled_join() -> None:

    async def main() -> None:
        async with AsyncNetwork(config=PATIENT) as first, AsyncNetwork(config=PATIENT) as second:
            with pytest.raises(JoinError, match=r"Could not join within 0\.2 s"):
                await first.join_network("127.0.0.1", 1, timeout=0.2)
            joining = asyncio.create_task(first.join_network("127.0.0.1", 1, timeout=None))
            await asyncio.sleep(0)
            joining.cancel()
            with pytest.raises(asyncio.CancelledError):
                await joining
            await second.join_network("127.0.0.1", first.port)

    run(main)


def test_peer_stays_connected_while_event_loop_is_blocked_beyond_ping_timeout() -> None:
    config = attrs.evolve(PATIENT, ping_timeout=TEST.ping_timeout)

    async def main() -> None:
        async with AsyncNetwork(config=config) as busy, AsyncNetwork(config=config) as other:
            await busy.join_network("127.0.0.1", other.port)
            changes: list[Changed] = []
            other.on_change(changes.append)
            time.sleep(2 * config.ping_timeout)
            assert (await other.who_has(await other.broadcast("still there?"), TIMEOUT)).complete
            assert [item.message async for item in busy.messages(after=0, timeout=0)] == ["still there?"]  # type: ignore[union-attr]
            assert {change.kind for change in changes} <= {Kind.JOINED, Kind.LINK_UP, Kind.READY}

    run(main)


def test_peer_outlives_its_event_loop_and_resumes_in_the_next() -> None:
    """Messages that arrive in between are delivered in the next loop, where request handlers also work again."""
    received: list[object] = []
    alice, bob = AsyncNetwork(config=PATIENT), AsyncNetwork(config=PATIENT)
    bob.on_message(lambda message: received.append(message.message))
    bob.on_direct(lambda request: request.message + 1)

    async def begin() -> None:
        await alice.start()
        await bob.start()
        await bob.join_network("127.0.0.1", alice.port)

    async def go_on() -> None:
        await alice.who_has(await alice.broadcast("between"))
        with pytest.raises(AskError, match="The peer's application has stopped"):
            await alice.ask(bob.peer, 1)
        assert received == []
        await bob.when_caught_up()
        assert received == ["between"]
        assert await alice.ask(bob.peer, 1) == 2

    async def end() -> None:
        await alice.who_has(await alice.broadcast("at the end"))
        await bob.stop()
        await alice.stop()

    for each in (begin, go_on, end):
        run(each)
    assert received == ["between", "at the end"]


def test_cancelled_start_leaves_no_running_peer() -> None:

    async def main() -> None:
        peer = AsyncNetwork(config=PATIENT)
        starting = asyncio.create_task(peer.start())
        await asyncio.sleep(0)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
        assert peer.nodes_in_network == []

    run(main)
