"""A job queue. Start `python jobs.py work` several times, and then `python jobs.py submit`. Kill a worker if you like.

The peers find each other on this machine; add --lan for several machines, or the HOST:PORT of a worker.
"""

import asyncio
import multiprocessing
import sys
import time
from dataclasses import dataclass

from twisted_p2p import AsyncNetwork, Direct


@dataclass
class Job:
    number: int


def square(job: Job) -> int:
    print(f"Working on {job}", flush=True)
    time.sleep(1)
    return job.number**2


async def work(peer: AsyncNetwork) -> None:
    # A computation that holds the GIL would stall the peer, so the jobs run in other processes.
    with multiprocessing.get_context("spawn").Pool(2) as pool:

        @peer.on_direct(topic="jobs", type=Job, concurrency=2, blocking=True)
        def run(request: Direct[Job]) -> int:
            return pool.apply_async(square, [request.value]).get(timeout=120)

        print(f"Waiting for jobs on port {peer.port}", flush=True)
        await asyncio.Event().wait()


async def main(role: str, address: str | None = None) -> None:
    async with AsyncNetwork(network="jobs", lan="--lan" in sys.argv) as peer:
        await peer.join_network(address)
        if role == "work":
            await work(peer)
        # Squaring twice does no harm, so a job whose worker dies may run again.
        calls = [peer.ask_any(Job(n), topic="jobs", type=int, retry=True, timeout=120) for n in range(12)]
        print(await asyncio.gather(*calls))


if __name__ == "__main__":
    asyncio.run(main(*(each for each in sys.argv[1:] if each != "--lan")))
