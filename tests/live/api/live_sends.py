"""Replies with `send`, buffered sends and stops, with real threads, event loops and an older peer."""

import asyncio
import contextlib
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest

from tests.fakenode import threaded
from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, wait_until
from tests.released import PREVIOUS, unpack
from twisted_p2p import AsyncNetwork, Network, NoAnswer, NoHandler, SendBufferFull
from twisted_p2p.nodes.handler_scope import in_direct_handler
from twisted_p2p.nodes.sends import drain, inbox, sender
from twisted_p2p.nodes.sends.drain import InboxDrain
from twisted_p2p.nodes.stop_wait import StopRequest
from twisted_p2p.threaded.node_thread import NodeThread


@pytest.fixture
def pair():
    with Network(config=PATIENT) as ann, Network(config=PATIENT) as bob:
        bob.join_network(*ann.address)
        wait_until(lambda: ann.peers, "the join")
        yield ann, bob


@pytest.mark.parametrize("concurrency", [None, 1])
def test_threads_send_under_the_lock_of_their_handlers_and_the_stop_handles_the_rest(pair, concurrency, monkeypatch):
    monkeypatch.setattr(inbox, "SUSPICION_PERIOD", 0.2)
    both = threading.Barrier(2, timeout=TIMEOUT)

    def run(peer, other):
        got, lock = [], threading.Lock()

        @peer.on_direct(concurrency=concurrency)
        def store(message):
            with lock:
                got.append(message.value)

        with lock:
            both.wait()
            for number in range(6):
                peer.send(other, number, timeout=TIMEOUT)
        both.wait()
        peer.stop()
        return got

    with ThreadPoolExecutor(2) as pool:
        results = [*pool.map(run, pair, [each.id for each in pair[::-1]])]
    wait_until(lambda: results == [[*range(6)]] * 2, "the last handlers")


def test_handler_that_stops_its_peer_is_followed_by_the_confirmed_messages(pair, caplog, monkeypatch):
    monkeypatch.setattr(inbox, "SUSPICION_PERIOD", float("inf"))  # the handler's `ask` must prove the cycle
    (ann, bob), got = pair, []

    @ann.on_direct
    def report(request):
        for number in range(1, 4):
            ann.send(request.origin, number)

    @bob.on_direct
    def handle(message):
        if not message.value:
            bob.ask(message.origin, None, timeout=TIMEOUT)
            bob.stop()
        got.append(message.value)

    ann.send(bob.id, 0)
    wait_until(lambda: got == [0, 1, 2, 3], "the confirmed messages")
    assert "3 confirmed direct messages are not handled yet" in caplog.text


@pytest.fixture
def queue_message(monkeypatch):
    """A function that leaves a confirmed message with a peer. Its handler starts once the stop waits for it."""
    started, is_awaited, wait = threading.Semaphore(0), threading.Event(), InboxDrain.wait

    def queue(bob, work):
        @bob.on_direct(blocking=True)
        def handle(direct):
            started.release()
            if is_awaited.wait(TIMEOUT) and not direct.is_question:
                work()

        ann.join_network(*bob.address)
        pool.submit(ann.ask, bob.id, "occupies the thread", timeout=TIMEOUT)
        assert started.acquire(timeout=TIMEOUT)
        ann.send(bob.id, "message", timeout=TIMEOUT)
        monkeypatch.setattr(InboxDrain, "wait", lambda *arguments: is_awaited.set() or wait(*arguments))

    with ThreadPoolExecutor(1) as pool, Network(config=PATIENT) as ann:
        yield queue


@pytest.mark.parametrize("api", [Network, AsyncNetwork])
def test_stop_waits_for_a_handler_that_starts_while_the_peer_leaves_even_if_it_also_stops(api, queue_message):
    bob, handled = api(config=PATIENT), threading.Event()

    def work(stop):
        stop()
        handled.set()

    async def main():
        loop = asyncio.get_running_loop()
        async with bob:
            queue_message(bob, lambda: work(lambda: asyncio.run_coroutine_threadsafe(bob.stop(), loop).result()))

    if api is AsyncNetwork:
        asyncio.run(main())
    else:
        with bob:
            queue_message(bob, lambda: work(bob.stop))
    assert handled.is_set()


@pytest.mark.parametrize("has_started", [True, False])
def test_interrupted_stop_resumes_its_wait_for_a_queued_handler_but_not_for_a_running_one(
    queue_message, monkeypatch, has_started
):
    monkeypatch.setattr(StopRequest, "covers", lambda *_: False)
    monkeypatch.setattr(drain, "HURRIED_TIMEOUT", 2 * TIMEOUT)
    started, released, handled, leave = threading.Event(), threading.Event(), threading.Event(), NodeThread._leave

    def work():
        started.set()
        released.wait(TIMEOUT if has_started else 0.3)
        handled.set()

    def interrupt(run):
        monkeypatch.setattr(NodeThread, "_leave", leave)
        if has_started:
            run.begin_leaving(is_interrupted=False)
            assert started.wait(TIMEOUT)
        raise KeyboardInterrupt

    with Network(config=PATIENT) as bob:
        queue_message(bob, work)
        monkeypatch.setattr(NodeThread, "_leave", interrupt)
        with pytest.raises(KeyboardInterrupt):
            bob.stop()
    assert handled.is_set() != has_started
    released.set()


def test_handler_of_another_peer_waits_for_the_queued_message_when_it_stops_this_one(queue_message, pair):
    bob, handled, seen = Network(config=PATIENT), threading.Event(), []
    pair[0].on_direct(lambda request: bob.stop() or seen.append(handled.is_set()))
    with bob:
        queue_message(bob, lambda: time.sleep(0.1) or handled.set())
        pair[1].ask(pair[0].id, None, timeout=TIMEOUT)
    assert seen == [True]


def test_stop_does_not_wait_for_a_closed_loop(caplog, monkeypatch):
    monkeypatch.setattr(drain, "STUCK_TIMEOUT", float("inf"))
    bob = AsyncNetwork(config=PATIENT)
    bob.on_direct(lambda message: None)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(bob.start())
    with Network(config=PATIENT) as ann:
        ann.join_network(*bob.address)
        ann.send(bob.id, 0, timeout=TIMEOUT)
        loop.close()
        threaded(bob).stop()
    assert "1 confirmed direct messages are not handled yet" in caplog.text


def test_failed_message_fills_the_buffer_while_its_callback_runs(pair, monkeypatch):
    monkeypatch.setattr(sender, "MAX_UNREPORTED", 1)
    (ann, bob), meeting = pair, threading.Barrier(2, timeout=TIMEOUT)

    def try_send():
        with contextlib.suppress(SendBufferFull):
            return ann.send(bob.id, 1, wait=False) is None

    ann.on_send_failure(lambda failure: failure.value or (meeting.wait(), meeting.wait()))
    ann.send(bob.id, 0, wait=False)
    meeting.wait()
    assert not try_send()
    meeting.wait()
    wait_until(try_send, "room in the buffer")


def test_handler_that_stops_its_peer_warns_of_the_message_that_waits_for_its_thread(pair, caplog):
    (ann, bob), meeting, got = pair, threading.Barrier(2, timeout=TIMEOUT), []

    @bob.on_direct
    def handle(direct):
        if direct.is_question:
            meeting.wait()
            meeting.wait()
            bob.stop()
        got.append(direct.value)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(ann.ask, bob.id, "request", timeout=TIMEOUT)
        meeting.wait()
        ann.send(bob.id, "message", timeout=TIMEOUT)
        meeting.wait()
    wait_until(lambda: got == ["request", "message"], "the confirmed message")
    assert "1 confirmed direct messages are not handled yet" in caplog.text


def test_iterator_sends_to_a_caller_that_reads_it_in_a_message_handler(pair):
    (ann, bob), got = pair, []

    @ann.on_direct
    def produce(request):
        ann.send(request.origin, "progress", "note")
        yield "item"

    bob.on_direct(lambda message: got.extend(bob.ask_stream(message.origin, None)))
    bob.on_direct(lambda message: got.append(message.value), "note")
    ann.send(bob.id, 0)
    wait_until(lambda: got == ["item", "progress"], "the stream and the message")


def test_stop_flushes_buffered_messages_and_reports_the_refused_one(pair):
    (ann, bob), got, failures = pair, [], []
    bob.on_direct(lambda message: got.append(message.value), "n")
    ann.on_send_failure(failures.append)
    for number in range(301):
        ann.send(bob.id, number, "n" if number else "unknown", wait=False)
    ann.stop()
    assert [(each.value, type(each.error)) for each in failures] == [(0, NoHandler)]
    wait_until(lambda: got == [*range(1, 301)], "all messages")


def test_request_that_expires_in_the_queue_of_its_caller_is_logged_with_the_remedy(pair, caplog):
    (ann, bob), gate = pair, threading.Event()
    bob.on_direct(lambda request: gate.wait(TIMEOUT))
    ann.send(bob.id, 0)
    with pytest.raises(NoAnswer):
        ann.ask(bob.id, 0, timeout=0.2)
    wait_until(lambda: "pass concurrency" in caplog.text, "the warning")
    gate.set()


RELEASED_REPLIER = """
import sys
from twisted_p2p import Network
with Network() as peer:
    peer.on_direct(lambda message: peer.send(message.origin, message.value - 1))
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    input()
"""


def test_asyncio_peer_and_previous_release_reply_to_each_other(peers, tmp_path):
    program = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code") / "program.py"
    program.write_text(RELEASED_REPLIER)

    async def main():
        async with AsyncNetwork(config=PATIENT) as peer:
            finished = asyncio.Queue()
            peer.on_direct(lambda ball: peer.send(ball.origin, ball.value) if ball.value else finished.put(ball))
            peers.process(sys.executable, program, str(peer.port))
            [other] = await asyncio.to_thread(wait_until, lambda: peer.peers, "the released peer")
            for _ in range(4):
                await peer.send(other, 20, wait=False)
            for _ in range(4):
                assert (await asyncio.wait_for(finished.get(), TIMEOUT)).origin == other.id

    asyncio.run(main())


@pytest.mark.parametrize("streams", [False, True])
def test_context_counts_as_a_threaded_handler_only_until_that_has_returned(pair, streams):
    (ann, bob), contexts = pair, []

    def handle(request):
        contexts.append(copy_context())
        return bool(in_direct_handler.get())

    bob.on_direct((lambda request: map(handle, [request])) if streams else handle)
    assert ([*ann.ask_stream(bob.id, 0)] if streams else [ann.ask(bob.id, 0)]) == [True]
    assert not contexts[0][in_direct_handler]


@pytest.mark.parametrize("streams", [False, True])
def test_task_counts_as_an_asyncio_handler_only_until_that_has_returned(streams):
    async def main():
        returned, tasks = asyncio.Event(), []

        async def is_handler(after):
            await after
            return bool(in_direct_handler.get())

        async def handle(request):
            tasks.append(asyncio.create_task(is_handler(returned.wait())))
            return await asyncio.create_task(is_handler(asyncio.sleep(0)))

        async def produce(request):
            yield await handle(request)

        async with AsyncNetwork(config=PATIENT) as ann, AsyncNetwork(config=PATIENT) as bob:
            bob.on_direct(produce if streams else handle)
            await ann.join_network(*bob.address)
            during = [each async for each in ann.ask_stream(bob.id, 0)] if streams else [await ann.ask(bob.id, 0)]
            returned.set()
            return during, await tasks[0]

    assert asyncio.run(main()) == ([True], False)
