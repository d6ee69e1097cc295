"""Service calls and handler concurrency, with real threads, event loops, processes and releases."""

import asyncio
import re
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, Process, wait_until
from tests.live.together import together
from tests.released import PREVIOUS, unpack
from twisted_p2p import AsyncNetwork, Direct, Network, NoAnswer, NoHandler

JOBS = ROOT / "docs" / "examples" / "jobs.py"


def port_of(worker: Process) -> str:
    return worker.wait_for(lambda: re.search(r"on port (\d+)\n", worker.stdout), "its port")[1]


def test_job_queue_example_completes_every_job_although_a_worker_is_killed(peers: Peers) -> None:
    with Network(network="jobs") as seed:
        address = f"127.0.0.1:{seed.port}"
        workers = [peers.process(sys.executable, JOBS, "work", address, name=f"worker{n}") for n in range(3)]
        for worker in workers:
            port_of(worker)
        submitter = peers.process(sys.executable, JOBS, "submit", address, name="submitter")
        victim = wait_until(lambda: next((each for each in workers if "Working" in each.stdout), None), "a job")
        victim.stop(signal.SIGKILL)
        assert submitter.wait_end() == 0, submitter.output
    assert submitter.stdout == f"{[n * n for n in range(12)]}\n"


WORKER_PROGRAM = """
import os, sys, time
from twisted_p2p import Network
with Network() as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    peer.on_direct(lambda job: time.sleep(0.02) or [job.value**2, os.getpid()], topic="jobs", concurrency=2)
    print("serving", flush=True)
    input()
"""


def test_thousand_jobs_complete_while_the_workers_restart_in_turn_and_then_all_at_once(peers: Peers) -> None:
    async def main() -> None:
        async with AsyncNetwork() as caller:

            def start(count: int) -> list[Process]:
                started = [peers.process(sys.executable, "-c", WORKER_PROGRAM, str(caller.port)) for _ in range(count)]
                for worker in started:
                    worker.wait_output("serving")
                return started

            workers, calls = await asyncio.to_thread(start, 3), []
            for victims in ([0], [1], [2], [0, 1, 2]):
                jobs = range(len(calls), len(calls) + 250)
                calls += [asyncio.ensure_future(caller.ask_any(n, "jobs", 5 * TIMEOUT, retry=True)) for n in jobs]
                await calls[jobs[30]]
                for index in victims:
                    workers[index].send_signal(signal.SIGKILL)
                assert not calls[-1].done()
                for index, worker in zip(victims, await asyncio.to_thread(start, len(victims)), strict=True):
                    workers[index] = worker
            squares, pids = zip(*await asyncio.gather(*calls), strict=True)
            assert squares == tuple(n * n for n in range(1_000))
            assert pids[-1] in {worker.popen.pid for worker in workers}

    asyncio.run(main())


RELEASED_CALLER_AND_WORKER = """
import sys
from twisted_p2p import Network
with Network() as peer:
    peer.on_direct(lambda request: ["released", request.value], topic="old", concurrency=1)
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    input()
    print([peer.ask_any(n, topic="new", timeout=60) for n in range(3)], flush=True)
    input()
"""


def test_service_calls_work_in_both_directions_with_the_previous_release(peers: Peers, tmp_path: Path) -> None:
    program = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code") / "program.py"
    program.write_text(RELEASED_CALLER_AND_WORKER)
    with Network() as peer, ThreadPoolExecutor(5) as pool:
        peer.on_direct(lambda request: -request.value, topic="new", concurrency=1)
        released = peers.process(sys.executable, program, str(peer.port))
        wait_until(lambda: peer.peers, "the released peer")
        results = pool.map(lambda n: peer.ask_any(n, topic="old", timeout=TIMEOUT), range(10))
        assert [*results] == [["released", n] for n in range(10)]
        released.say("call")
        released.wait_output("[0, -1, -2]")


def test_job_leaves_a_threaded_worker_without_a_limit_that_is_busy_with_a_long_one() -> None:
    started, may_return = threading.Event(), threading.Event()
    with together(3) as (busy, idle, caller), ThreadPoolExecutor(2) as pool:
        busy.on_direct(lambda _: started.set() or may_return.wait(2 * TIMEOUT), topic="jobs")
        long = pool.submit(caller.ask_any, "long", "jobs", None)
        started.wait(TIMEOUT)
        short = pool.submit(caller.ask_any, "short", "jobs", TIMEOUT)
        idle.on_direct(lambda request: request.value, topic="jobs")
        try:
            assert short.result() == "short"
        finally:
            may_return.set()
        assert long.result() is True


@pytest.mark.parametrize("blocking", [True, False])
def test_thread_of_an_asyncio_worker_keeps_its_slot_after_its_caller_has_given_up(blocking: bool) -> None:
    started, may_return, ended = threading.Event(), threading.Event(), threading.Event()

    def work(request: Direct) -> bool:
        if request.value == "block":
            started.set()
            may_return.wait(TIMEOUT)
        return may_return.is_set()

    async def work_in_thread(request: Direct) -> bool:
        try:
            return await asyncio.to_thread(work, request)
        finally:
            ended.set()

    async def main() -> None:
        async with AsyncNetwork() as worker, AsyncNetwork() as caller:
            worker.on_direct(work if blocking else work_in_thread, topic="jobs", concurrency=1, blocking=blocking)
            await caller.join_network("127.0.0.1", worker.port)
            [peer] = caller.peers
            abandoned = asyncio.ensure_future(caller.ask(peer, "block", "jobs", TIMEOUT))
            await asyncio.to_thread(started.wait, TIMEOUT)
            abandoned.cancel()
            try:
                assert blocking or await asyncio.to_thread(ended.wait, TIMEOUT / 2), "the task was not cancelled"
                with pytest.raises(NoAnswer):
                    await caller.ask(peer, "early", "jobs", 0.5)
            finally:
                may_return.set()
            assert await caller.ask(peer, "late", "jobs", TIMEOUT) is True

    asyncio.run(main())


def test_concurrency_of_threads_exceeds_the_default_limits_per_caller_and_in_total() -> None:
    barrier = threading.Barrier(70, timeout=TIMEOUT)
    with together(3) as (worker, *callers), ThreadPoolExecutor(70) as pool:
        worker.on_direct(lambda _: barrier.wait(), topic="jobs", concurrency=70)
        places = pool.map(lambda n: callers[n % 2].ask_any(n, topic="jobs", timeout=TIMEOUT), range(70))
        assert sorted(places) == [*range(70)]


def test_thread_keeps_its_slot_after_its_caller_has_given_up() -> None:
    started, may_return = threading.Event(), threading.Event()
    with together(2) as (worker, caller), ThreadPoolExecutor(1) as pool:

        @worker.on_direct(topic="jobs", concurrency=1)
        def work(request: Direct) -> bool:
            if request.value == "block":
                started.set()
                may_return.wait(TIMEOUT)
            return may_return.is_set()

        while not started.is_set():
            with pytest.raises(NoAnswer):
                caller.ask(worker.id, "block", topic="jobs", timeout=0.1)
        with pytest.raises(NoAnswer):
            caller.ask(worker.id, "early", topic="jobs", timeout=0.2)
        queued = pool.submit(caller.ask, worker.id, "late", "jobs", TIMEOUT)
        may_return.set()
        assert queued.result() is True


def test_removed_handler_refuses_its_queued_request_while_its_thread_still_runs() -> None:
    started, may_return = threading.Event(), threading.Event()

    def work(_: Direct) -> bool:
        started.set()
        return may_return.wait(2 * TIMEOUT)

    async def main() -> None:
        with Network() as worker:
            worker.on_direct(work, topic="jobs", concurrency=1)
            worker.on_direct(lambda _: None, topic="ping")
            async with AsyncNetwork() as caller:
                await caller.join_network("127.0.0.1", worker.port)
                running, queued = (asyncio.ensure_future(caller.ask(worker.id, n, "jobs", TIMEOUT)) for n in range(2))
                await asyncio.to_thread(started.wait, TIMEOUT)
                await caller.ask(worker.id, None, "ping", TIMEOUT)  # the earlier requests have arrived
                worker.remove_callback(work)
                try:
                    with pytest.raises(NoHandler):
                        await queued
                finally:
                    may_return.set()
                assert await running is True

    asyncio.run(main())


def test_asyncio_handler_reaches_its_limit_and_never_exceeds_it() -> None:
    running, counts = set(), []

    async def main() -> None:
        is_full = asyncio.Event()
        async with AsyncNetwork() as worker, AsyncNetwork() as caller:

            @worker.on_direct(topic="jobs", concurrency=3)
            async def work(request: Direct) -> int:
                running.add(request.value)
                counts.append(len(running))
                if len(running) == 3:
                    is_full.set()
                await is_full.wait()
                await asyncio.sleep(0.01)
                running.remove(request.value)
                return -request.value

            await caller.join_network("127.0.0.1", worker.port)
            calls = [caller.ask_any(n, topic="jobs", timeout=TIMEOUT) for n in range(20)]
            assert await asyncio.gather(*calls) == [-n for n in range(20)]

    asyncio.run(main())
    assert max(counts) == 3
