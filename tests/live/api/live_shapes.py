"""Interrupts workers of many shapes in their backlog. `live_endings.py` has every ending for each kind of consumer."""

import asyncio
import contextlib
import sys
import threading

import pytest

from tests.live.api.live_endings import alice, calls_of, miss, steps_of  # noqa: F401  # `alice` is a fixture
from tests.live.processes import TIMEOUT
from tests.readers import shapes
from tests.readers.endings import violations
from tests.readers.shapes import CRITICAL, SHAPES, TOPIC
from twisted_p2p import AsyncNetwork, Network
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.threaded.network import thread_of

SENT = range(24)


@pytest.mark.parametrize(("shape", "ending"), [(name, each) for name, (_, some) in SHAPES.items() for each in some])
def test_worker_loses_no_job_and_repeats_only_with_the_mark(peers, alice, shape, ending):  # noqa: F811
    folder, last = peers.folder / "bob", len(SENT)
    miss(alice, folder, [*SENT])

    def start(ending):
        return peers.process(sys.executable, shapes.__file__, shape, ending, folder, str(alice.address[1]))

    first, runs = start(ending), []
    if shape != "retry_loop":
        first.wait_end()
        runs, first = [steps_of(first)], start("none")
    alice.broadcast(last, TOPIC)
    first.wait_for(lambda: ["end", last] in steps_of(first), "the last job")
    runs.append(steps_of(first))
    assert ["begin", CRITICAL, False] in runs[0]
    calls = [calls_of(each) for each in runs]
    assert violations(SENT, calls, (), may_mark=range(CRITICAL, CRITICAL + 4)) == []


def results_of(alice, count):  # noqa: F811
    results = alice.subscribe("results", timeout=TIMEOUT)
    return lambda: [next(results).value for _ in range(count)]


def wait_until_stopping(run):
    """Block a callback until the stop has begun to wait for it."""
    while run.drain.began is None:
        threading.Event().wait(0.001)


@pytest.mark.parametrize("form", ["subscribe", "closed subscription", "on_message", "group"])
@pytest.mark.parametrize("has_data_dir", [True, False])
def test_stop_lets_a_running_callback_reply(tmp_path, alice, form, has_data_dir):  # noqa: F811
    def reply(job):
        has_begun.set()
        wait_until_stopping(run)
        bob.broadcast(job.value, "results")

    has_begun, read = threading.Event(), results_of(alice, 1)
    with Network(data_dir=tmp_path if has_data_dir else None) as bob:
        bob.join_network(*alice.address)
        run, (sender, receiver) = thread_of(bob), (alice, bob)
        if form == "group":
            for each in (sender := alice.group("team")), (receiver := bob.group("team")):
                each.join_network()
        jobs = receiver.on_message(reply, TOPIC) if form == "on_message" else receiver.subscribe(TOPIC, reply)
        sender.broadcast("job", TOPIC)
        assert has_begun.wait(TIMEOUT)
        if form == "closed subscription":
            jobs.close()
    assert read() == ["job"]
    if has_data_dir and form != "group":
        with Network(data_dir=tmp_path) as bob:
            assert [*bob.subscribe(TOPIC, timeout=0)] == []


@pytest.mark.parametrize("form", ["subscribe", "on_message"])
def test_stop_lets_a_running_coroutine_reply(tmp_path, alice, form):  # noqa: F811
    async def main():
        async def reply(job):
            has_begun.set()
            await asyncio.to_thread(wait_until_stopping, run)
            await bob.broadcast(job.value, "results")

        has_begun = asyncio.Event()
        async with AsyncNetwork(data_dir=tmp_path) as bob:
            await bob.join_network(*alice.address)
            run = bob._AsyncNetwork__peer.current()
            bob.subscribe(TOPIC, reply) if form == "subscribe" else bob.on_message(reply, TOPIC)
            alice.broadcast("job", TOPIC)
            await asyncio.wait_for(has_begun.wait(), TIMEOUT)
        async with AsyncNetwork(data_dir=tmp_path) as bob:
            assert [each async for each in bob.subscribe(TOPIC, timeout=0)] == []

    read = results_of(alice, 1)
    asyncio.run(main())
    assert read() == ["job"]


@pytest.mark.parametrize("form", ["closed subscription", "on_message"])
def test_call_that_is_cancelled_before_the_stop_comes_again(tmp_path, alice, form):  # noqa: F811
    async def main():
        async def hang(job):
            has_begun.set()
            await asyncio.Event().wait()

        has_begun = asyncio.Event()
        async with AsyncNetwork(data_dir=tmp_path) as bob:
            await bob.join_network(*alice.address)
            jobs = bob.on_message(hang, TOPIC) if form == "on_message" else bob.subscribe(TOPIC, hang)
            alice.broadcast("job", TOPIC)
            await asyncio.wait_for(has_begun.wait(), TIMEOUT)
            bob._AsyncNetwork__peer.current().drain.hold() if form == "on_message" else jobs.close()
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
        async with AsyncNetwork(data_dir=tmp_path) as bob:
            assert [(each.value, each.repeated) async for each in bob.subscribe(TOPIC, timeout=0)] == [("job", True)]

    asyncio.run(main())


def test_job_that_a_timeout_around_its_loop_cancels_comes_again(tmp_path, alice):  # noqa: F811
    async def main():
        async with AsyncNetwork(data_dir=tmp_path) as bob, bob.subscribe(TOPIC) as jobs:
            await bob.join_network(*alice.address)
            alice.broadcast("job", TOPIC)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TIMEOUT) as limit:
                    async for _ in jobs:
                        limit.reschedule(0)
                        await asyncio.Event().wait()
        async with AsyncNetwork(data_dir=tmp_path) as bob:
            assert [(each.value, each.repeated) async for each in bob.subscribe(TOPIC, timeout=0)] == [("job", True)]

    asyncio.run(main())


def test_timeout_of_a_stop_ends_a_callback_that_waits_for_the_peer(alice):  # noqa: F811
    def ask(_):
        has_begun.set()
        answers.append([*bob.subscribe("answers")])

    has_begun, answers = threading.Event(), []
    with Network() as bob:
        bob.subscribe(TOPIC, ask)
        bob.join_network(*alice.address)
        alice.broadcast("job", TOPIC)
        assert has_begun.wait(TIMEOUT)
        run = thread_of(bob)
        bob.stop(timeout=0)
    assert (answers, run.drain.began) == ([[]], None)


def test_late_subscription_skips_the_log_and_idle_callback_thread_gets_no_messages(tmp_path, alice):  # noqa: F811
    with Network(data_dir=tmp_path) as bob:
        blocks, run, queued = bob.subscribe(TOPIC, timeout=TIMEOUT), thread_of(bob), []
        bob.join_network(*alice.address)
        bob.when_caught_up()
        enqueue = run._backlog._enqueue_messages
        run._backlog._enqueue_messages = lambda messages: queued.append(messages) or enqueue(messages)
        for number in range(50):
            alice.broadcast(number, TOPIC)
            next(blocks)
        bob.who_has(bob.broadcast("own"))
        assert len(queued) < 5  # a change of the membership keeps the thread busy for a moment
        assert bob.subscribe("quiet")._consumer.claim.start == internals_of(run.node).shared_reader.log.newest()
