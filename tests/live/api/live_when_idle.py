"""`when_idle` of `Network` and `AsyncNetwork`, whose handlers can outlive their callers in threads and tasks."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, wait_until
from tests.live.together import together
from twisted_p2p import AsyncNetwork, Network, NotRunning, PeerLost

BRIEFLY = 0.2


class Job:
    """Handlers that run until the test releases them."""

    def __init__(self) -> None:
        self.started, self.released = threading.Event(), threading.Event()

    def blocking(self, request) -> str:
        self.started.set()
        self.released.wait(TIMEOUT)
        return "done"

    def streaming(self, request) -> Iterator[str]:
        yield self.blocking(request)

    async def in_thread(self, request) -> str:
        return await asyncio.to_thread(self.blocking, request)

    async def cleaning_up(self, request) -> None:
        try:
            self.started.set()
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(self.released.wait, TIMEOUT)

    def abandon(self, caller: Network, name: str) -> None:
        """Start the job, and stop its caller."""
        with ThreadPoolExecutor(1) as pool:
            if name == "streaming":
                pool.submit(list, caller.ask_any_stream(None, "jobs", timeout=TIMEOUT))
            else:
                pool.submit(caller.ask_any, None, "jobs", timeout=TIMEOUT)
            assert self.started.wait(TIMEOUT)
            caller.stop()


def test_caller_gets_the_response_of_a_worker_that_drains_and_stops() -> None:
    job = Job()
    with together(2) as (caller, worker), ThreadPoolExecutor(1) as pool:
        worker.on_direct(job.blocking, "jobs")
        asked = pool.submit(caller.ask_any, None, "jobs", timeout=TIMEOUT)
        assert job.started.wait(TIMEOUT)
        worker.remove_callback(job.blocking)
        threading.Timer(BRIEFLY, job.released.set).start()
        worker.when_idle(TIMEOUT)
        worker.stop()
        assert asked.result() == "done"


def test_stop_does_not_wait_for_the_job_and_ends_the_wait() -> None:
    job = Job()
    with together(2) as (caller, worker), ThreadPoolExecutor(2) as pool:
        worker.on_direct(job.blocking, "jobs")
        asked = pool.submit(caller.ask, worker.id, None, "jobs", timeout=TIMEOUT)
        assert job.started.wait(TIMEOUT)
        waiting = pool.submit(worker.when_idle, None)
        with pytest.raises(TimeoutError):
            worker.when_idle(BRIEFLY)
        worker.stop()
        assert isinstance(asked.exception(TIMEOUT), PeerLost)
        assert isinstance(waiting.exception(TIMEOUT), NotRunning)
        job.released.set()


@pytest.mark.parametrize(("name", "concurrency"), [("blocking", None), ("blocking", 2), ("streaming", None)])
def test_thread_counts_although_its_caller_has_stopped(name: str, concurrency: int | None) -> None:
    job = Job()
    with together(2) as (caller, worker):
        worker.on_direct(getattr(job, name), "jobs", concurrency=concurrency)
        job.abandon(caller, name)
        wait_until(lambda: not worker.peers, "the caller's departure")
        with pytest.raises(TimeoutError, match=r"still running after 0\.2 s"):
            worker.when_idle(BRIEFLY)
        job.released.set()
        worker.when_idle(TIMEOUT)


@pytest.mark.parametrize("name", ["blocking", "in_thread", "cleaning_up"])
def test_handler_of_an_event_loop_counts_although_its_caller_has_stopped(name: str) -> None:
    async def main(caller: Network) -> None:
        async with AsyncNetwork(config=PATIENT) as worker:
            worker.on_direct(getattr(job, name), "jobs", blocking=name == "blocking")
            await worker.join_network(*caller.address)
            await asyncio.to_thread(job.abandon, caller, name)
            await asyncio.to_thread(wait_until, lambda: not worker.peers, "the caller's departure")
            with pytest.raises(TimeoutError, match=r"still running after 0\.2 s"):
                await worker.when_idle(BRIEFLY)
            job.released.set()
            await worker.when_idle(TIMEOUT)

    job = Job()
    with together(1) as (caller,):
        asyncio.run(main(caller))
