"""`Network` and `AsyncNetwork` under concurrent use from tasks, threads and event loops, and under interruption."""

import asyncio
import queue
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.fakenode import threaded
from tests.live.patient import DEFINE_PATIENT, PATIENT
from tests.live.processes import wait_until
from tests.live.together import together
from twisted_p2p import AskError, AsyncNetwork, Changed, Gap, Kind, Message, Network, NotRunning, P2PError

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure


class Panic(BaseException):
    """An exception outside `Exception`, as raised by Rust extensions, test libraries and gevent timeouts."""


@pytest.fixture
def pair() -> Iterator[list[Network]]:
    """Yield two connected blocking peers."""
    with together(2) as peers:
        yield peers


def run(main: Callable[[AsyncNetwork, AsyncNetwork], Awaitable[None]]) -> None:
    """Run `main` with two connected asyncio peers."""

    async def bounded() -> None:
        async with AsyncNetwork(config=PATIENT) as alice, AsyncNetwork(config=PATIENT) as bob:
            await bob.join_network("127.0.0.1", alice.port)
            await asyncio.wait_for(main(alice, bob), WAIT_TIMEOUT)

    asyncio.run(bounded())


# --- concurrency


def test_concurrent_calls_complete_in_order_without_a_thread_each() -> None:

    async def main(alice: AsyncNetwork, bob: AsyncNetwork) -> None:
        received = asyncio.Queue[Message]()
        bob.on_message(received.put)
        bob.on_direct(lambda request_message: -request_message.message)
        picture, threads = "x" * 20_000, threading.active_count()
        sending = asyncio.gather(*(alice.broadcast([number, picture]) for number in range(1_000)))
        asking = asyncio.gather(*(alice.ask(bob.peer, number) for number in range(500)))
        await asyncio.sleep(0)
        assert threading.active_count() <= threads + 2
        assert [(await received.get()).message[0] for _ in range(1_000)] == [*range(1_000)]
        assert await asking == [-number for number in range(500)]
        assert len({*await sending}) == 1_000

    run(main)


def test_cancelled_broadcasts_neither_block_nor_reorder_the_rest() -> None:
    """The broadcasts are cancelled while backpressure delays them."""

    async def main(alice: AsyncNetwork, bob: AsyncNetwork) -> None:
        received = asyncio.Queue[Message]()
        bob.on_message(received.put)
        picture, submitted = "x" * 20_000, threading.Event()
        # A reactor thread that keeps up with this thread would apply no backpressure.
        threaded(alice).current().thread.reactor.callFromThread(submitted.wait, WAIT_TIMEOUT)
        sending = [asyncio.create_task(alice.broadcast([number, picture])) for number in range(1_000)]
        await asyncio.sleep(0)
        submitted.set()
        waiting = [number for number, task in enumerate(sending) if not task.done()]
        for number in waiting[1::2]:
            sending[number].cancel()
        ends = await asyncio.gather(*sending, return_exceptions=True)
        await alice.broadcast([1_000, ""])
        sent = [number for number, end in enumerate(ends) if isinstance(end, str)]
        assert len(sent) < 1_000
        found: list[int] = []
        while not found or found[-1] != 1_000:
            found.append((await received.get()).message[0])
        # A broadcast that was accepted just before its cancellation is still sent.
        assert found == sorted(found)
        assert {*sent} < {*found} <= {*range(1_001)}

    run(main)


def test_tasks_sharing_an_iterator_handle_each_message_once() -> None:
    """A replacement task receives the messages that are not yet consumed."""

    async def main(alice: AsyncNetwork, bob: AsyncNetwork) -> None:
        orders, handled, done = bob.messages(), Counter[int](), asyncio.Event()

        async def work() -> None:
            async for order in orders:
                assert isinstance(order, Message)
                handled[order.message] += 1
                if len(handled) == 300:
                    done.set()
                await asyncio.sleep(0)

        workers = [asyncio.create_task(work()) for _ in range(4)]
        for number in range(300):
            await alice.broadcast(number)
            if number == 100:
                workers.pop().cancel()
                workers.append(asyncio.create_task(work()))
        await done.wait()
        assert {*handled.values()} == {1}
        await bob.stop()
        assert await asyncio.gather(*workers) == [None] * 4

    run(main)


def test_threads_sharing_an_iterator_handle_each_message_once_and_exit_on_stop(pair: list[Network]) -> None:
    alice, bob = pair
    orders, handled = bob.messages(), queue.Queue[Any]()

    def work() -> None:
        for order in orders:
            handled.put(order.message if isinstance(order, Message) else order)

    workers = [threading.Thread(target=work, daemon=True) for _ in range(4)]
    for worker in workers:
        worker.start()
    with ThreadPoolExecutor(8) as pool:
        assert len({*pool.map(alice.broadcast, range(300))}) == 300
    assert sorted(handled.get(timeout=WAIT_TIMEOUT) for _ in range(300)) == [*range(300)]
    bob.stop()
    for worker in workers:
        worker.join(WAIT_TIMEOUT)
        assert not worker.is_alive()
    assert handled.empty()


def test_peer_is_usable_from_several_event_loops_at_once() -> None:
    """Some web servers run an event loop in each thread."""
    alice, bob, handled = AsyncNetwork(config=PATIENT), AsyncNetwork(config=PATIENT), queue.Queue[Any]()

    async def begin() -> None:
        await alice.start()
        await bob.start()
        await bob.join_network("127.0.0.1", alice.port)
        bob.on_message(lambda message: handled.put(message.message))
        bob.on_direct(lambda request_message: -request_message.message)

    async def request(number: int) -> Any:
        await alice.broadcast(number)
        return await alice.ask(bob.peer, number)

    async def serve(numbers: range) -> list[Any]:
        return await asyncio.gather(*map(request, numbers))

    async def main() -> None:
        await begin()
        answers = await asyncio.gather(*(asyncio.to_thread(asyncio.run, serve(range(n, n + 50))) for n in (0, 50, 100)))
        assert [answer for each in answers for answer in each] == [-number for number in range(150)]
        assert sorted([await asyncio.to_thread(handled.get, timeout=WAIT_TIMEOUT) for _ in range(150)]) == [*range(150)]
        await bob.stop()
        await alice.stop()

    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))


# --- event loops that close or pause


def test_callbacks_complete_when_each_request_has_its_own_event_loop() -> None:
    site, handled = AsyncNetwork(config=PATIENT), set[int]()
    all_handled = threading.Event()

    async def handle(message: Message) -> None:
        await asyncio.sleep(0.01)
        handled.add(message.message)
        if len(handled) == 30:
            all_handled.set()

    async def begin(port: int) -> None:
        await site.start()
        await site.join_network("127.0.0.1", port)

    async def end() -> None:
        await site.broadcast("the last request takes its time")
        assert await asyncio.to_thread(all_handled.wait, WAIT_TIMEOUT)
        await site.stop()

    site.on_message(handle)
    with Network(config=PATIENT) as shop:
        asyncio.run(begin(shop.port))
        for number in range(30):
            shop.broadcast(number)
        for number in range(10):
            asyncio.run(site.broadcast(number))
        asyncio.run(end())
    assert handled == {*range(30)}


def test_callbacks_run_in_the_current_loop_while_the_starting_loop_is_paused() -> None:
    """This happens when a fixture starts the peers in a different loop from the test's."""
    session, function = asyncio.new_event_loop(), asyncio.new_event_loop()
    alice, bob = AsyncNetwork(config=PATIENT), AsyncNetwork(config=PATIENT)

    async def begin() -> None:
        for peer in (alice, bob):
            await peer.start()
        await bob.join_network("127.0.0.1", alice.port)

    async def use() -> None:
        received = asyncio.Queue[Message]()
        bob.on_message(received.put)
        bob.on_direct(lambda request_message: asyncio.sleep(0, "answer"))
        await alice.broadcast("hello")
        assert (await asyncio.wait_for(received.get(), WAIT_TIMEOUT)).message == "hello"
        assert await alice.ask(bob.peer, "question") == "answer"
        assert bob.remove_callback(received.put)

    async def end() -> None:
        await bob.stop()
        await alice.stop()

    session.run_until_complete(begin())
    function.run_until_complete(use())
    function.close()
    session.run_until_complete(end())
    session.close()


# --- exceptions and interruptions


def test_peer_survives_base_exception_from_any_callback(pair: list[Network]) -> None:
    alice, bob = pair
    received = queue.Queue[Any]()

    def fail(item: Any) -> None:
        received.put(item)
        raise Panic

    bob.on_message(fail)
    bob.on_change(fail)
    bob.on_direct(fail)
    for number in range(3):
        alice.broadcast(number)
        with pytest.raises(AskError):
            alice.ask(bob.peer, number)
        alice.send(bob.peer, number)
    with Network(config=PATIENT) as carol:
        carol.join_network("127.0.0.1", alice.port)
        found = Counter[type]()
        while found[Message] < 3 or not found[Changed]:
            found[type(received.get(timeout=WAIT_TIMEOUT))] += 1
    with pytest.raises(Panic):
        alice.who_has(alice.broadcast("last"), progress=fail)
    assert alice.who_has(alice.broadcast("very last")).complete


def test_peers_keep_working_after_repeated_cancellation_of_every_call() -> None:

    async def main(alice: AsyncNetwork, bob: AsyncNetwork) -> None:
        bob.on_direct(lambda request_message: asyncio.sleep(WAIT_TIMEOUT), topic="slow")
        bob.on_direct(lambda request_message: "pong", topic="ping")
        shared = await alice.share(b"x" * 3_000_000)
        begins: list[Callable[[], Awaitable[Any]]] = [
            lambda: alice.ask(bob.peer, 1, topic="slow", timeout=None),
            lambda: alice.ask_all(1, topic="slow"),
            lambda: alice.join_network("127.0.0.1", 1, timeout=None),
            lambda: bob.fetch(shared),
            lambda: alice.when_caught_up(),
            lambda: bob.messages().__anext__(),
            lambda: alice.broadcast("x"),
        ]
        for number in range(70):
            for begin in begins:
                task = asyncio.ensure_future(begin())
                for _ in range(number % 3):
                    await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task])
        assert await alice.ask(bob.peer, None, topic="ping") == "pong"
        assert await bob.fetch(shared) == b"x" * 3_000_000

    run(main)


def test_request_interrupted_by_a_signal_handler_frees_its_slot(pair: list[Network]) -> None:
    worker, shop = pair
    free = threading.Event()
    shop.on_direct(lambda request_message: free.wait(WAIT_TIMEOUT), topic="report")
    shop.on_direct(lambda request_message: "pong", topic="ping")

    class JobTimeout(Exception):
        """The job timed out."""

    def on_alarm(*_: object) -> None:
        raise JobTimeout

    before = signal.signal(signal.SIGALRM, on_alarm)
    try:
        for number in range(70):
            with pytest.raises(JobTimeout):
                signal.setitimer(signal.ITIMER_REAL, 0.01)
                worker.ask(shop.peer, number, topic="report", timeout=None)
        assert worker.ask(shop.peer, None, topic="ping") == "pong"
    finally:
        signal.signal(signal.SIGALRM, before)
        free.set()


def test_slow_request_handler_does_not_block_other_topics(pair: list[Network]) -> None:
    controller, robot = pair
    stopped, drives = threading.Event(), threading.Event()

    def drive(_: object) -> str:
        drives.set()
        return "stopped" if stopped.wait(WAIT_TIMEOUT) else "arrived"

    robot.on_direct(drive, topic="drive")
    robot.on_direct(lambda _: stopped.set(), topic="stop")
    with ThreadPoolExecutor() as pool:
        driving = pool.submit(controller.ask, robot.peer, "kitchen", "drive", WAIT_TIMEOUT)
        assert drives.wait(WAIT_TIMEOUT)
        controller.ask(robot.peer, None, topic="stop", timeout=WAIT_TIMEOUT)
        assert driving.result(WAIT_TIMEOUT) == "stopped"


# --- shutdown

STOPS = DEFINE_PATIENT
STOPS += """
import asyncio, sys, threading
from twisted_p2p import AsyncNetwork, Network

async def main():
    peer = AsyncNetwork(config=PATIENT)
    await peer.start()
    await peer.join_network("127.0.0.1", int(sys.argv[1]))
    for number in range(200):
        await peer.broadcast([number, "x" * 1000])
    ending = asyncio.create_task(peer.stop())
    await asyncio.sleep(0)

def plain():
    peer = Network(config=PATIENT)
    peer.start()
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    for number in range(200):
        peer.broadcast([number, "x" * 1000])
    threading.Thread(target=peer.stop, daemon=True).start()

asyncio.run(main()) if sys.argv[2] == "task" else plain()
"""


@pytest.mark.parametrize("where", ["task", "thread"])
def test_process_exit_during_stop_still_flushes_messages_and_leaves(where: str) -> None:
    received, ends = list[int](), list[Kind]()
    with Network(config=PATIENT) as other:
        other.on_message(lambda message: received.append(message.message[0]))
        other.on_change(lambda change: ends.append(change.kind) if change.kind in (Kind.LEFT, Kind.FAILED) else None)
        subprocess.run([sys.executable, "-c", STOPS, str(other.port), where], check=True, timeout=WAIT_TIMEOUT)
        wait_until(lambda: bool(ends), "the other peer to leave")
    assert (received, ends) == ([*range(200)], [Kind.LEFT])


def test_concurrent_stops_all_return_and_only_one_concurrent_start_succeeds(pair: list[Network]) -> None:
    alice, bob = pair
    for _ in range(3):
        with ThreadPoolExecutor(4) as pool:
            for stopping in [pool.submit(bob.stop) for _ in range(4)]:
                stopping.result(WAIT_TIMEOUT)
        with pytest.raises(NotRunning):
            bob.broadcast("x")
        with ThreadPoolExecutor(4) as pool:
            starting = [pool.submit(bob.start) for _ in range(4)]
            errors = [error for each in starting if (error := each.exception(WAIT_TIMEOUT)) is not None]
        assert len(errors) == 3
        assert {type(error) for error in errors} == {P2PError}
        bob.join_network("127.0.0.1", alice.port)


def test_signal_handler_can_stop_the_peer_during_start_or_stop() -> None:
    peer, stops = Network(config=PATIENT), list[int]()

    def stop(*_: object) -> None:
        peer.stop()
        stops.append(1)

    before = signal.signal(signal.SIGALRM, stop)
    try:
        for number in range(40):
            signal.setitimer(signal.ITIMER_REAL, 0.0005 * (number + 1))
            peer.start()
            peer.stop()
            # A blocking wait would delay the handler of a signal that arrives just before it.
            wait_until(lambda: stops, "the signal handler")
            stops.clear()
            peer.stop()
            assert peer not in Network.running()
    finally:
        signal.signal(signal.SIGALRM, before)


def test_second_stop_completes_an_interrupted_stop(pair: list[Network]) -> None:

    class JobTimeout(Exception):
        """The job timed out."""

    def on_alarm(*_: object) -> None:
        raise JobTimeout

    before, peer = signal.signal(signal.SIGALRM, on_alarm), pair[1]
    interrupted = 0
    try:
        for number in range(30):
            try:
                signal.setitimer(signal.ITIMER_REAL, 0.001 * (number + 1))
                peer.stop()
                signal.setitimer(signal.ITIMER_REAL, 0)
            except JobTimeout:
                interrupted += 1
            peer.stop()
            peer.start()
            peer.join_network("127.0.0.1", pair[0].port)
    finally:
        signal.signal(signal.SIGALRM, before)
    assert interrupted


def test_subclass_attributes_do_not_collide_with_internals(pair: list[Network]) -> None:

    class Game(Network):
        """A subclass that uses common attribute names."""

        def __init__(self) -> None:
            super().__init__(config=PATIENT)
            self._running = self._life = self._lock = self._peer = self._settings = self.__peer = self.log = None

    received = queue.Queue[Message | Gap]()
    with Game() as game:
        game.on_message(received.put)
        game.join_network("127.0.0.1", pair[0].port)
        pair[0].broadcast("tick")
        assert received.get(timeout=WAIT_TIMEOUT).message == "tick"  # type: ignore[union-attr]
