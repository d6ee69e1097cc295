"""A job queue. Start `python jobs.py work` several times, and then `python jobs.py submit`. Kill a worker if you like.

The peers find each other on this machine; add --lan for several machines, or the HOST:PORT of a worker.
"""

import asyncio
import sys
from dataclasses import dataclass

from twisted_p2p import AsyncNetwork, Direct


@dataclass
class Job:
    number: int


async def square(request: Direct[Job]) -> int:
    print(f"Working on {request.value}", flush=True)
    await asyncio.sleep(1)
    return request.value.number**2


async def main(role: str, address: str | None = None) -> None:
    async with AsyncNetwork(network="jobs", lan="--lan" in sys.argv) as peer:
        await peer.join_network(address)
        if role == "work":
            peer.on_direct(square, topic="jobs", type=Job, concurrency=2)
            print(f"Waiting for jobs on port {peer.port}", flush=True)
            await asyncio.Event().wait()
        # Squaring twice does no harm, so a job whose worker dies may run again.
        calls = [peer.ask_any(Job(n), topic="jobs", type=int, retry=True, timeout=120) for n in range(12)]
        print(await asyncio.gather(*calls))


asyncio.run(main(*(each for each in sys.argv[1:] if each != "--lan")))
