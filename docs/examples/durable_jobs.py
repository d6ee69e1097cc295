"""Submits jobs that survive a restart to the workers of jobs.py. Run `python durable_jobs.py [NUMBER ...]`."""

import asyncio
import random
import sqlite3
import sys
from collections.abc import Iterator

from twisted_p2p import AskError, AsyncNetwork, NoAnswer, NoHandler, NotStarted, PeerAway, PeerLost, TypeMismatch

MAX_OPEN_CALLS = 100  # keep this above the total concurrency of the workers
database = sqlite3.connect("jobs.db")


async def complete(peer: AsyncNetwork, job: int, number: int) -> int:
    """Return a job's result, however long the workers are away or busy."""
    pause = 1.0
    while True:
        try:
            return await peer.ask_any({"number": number}, topic="jobs", type=int, retry=True, timeout=None)
        except NoHandler, NotStarted, PeerAway:  # the job has not run
            await asyncio.sleep(1)
        except (NoAnswer, PeerLost) as error:  # back off, in case this job is what crashes the workers
            print(f"Repeating job {job}: {error}", flush=True)
            await asyncio.sleep(random.uniform(pause, 2 * pause))  # noqa: S311 (only jitter)
            pause = min(2 * pause, 600)


async def run(peer: AsyncNetwork, pending: Iterator[tuple[int, int]]) -> None:
    for job, number in pending:
        result = error = None
        try:
            result = await complete(peer, job, number)
        except (AskError, TypeMismatch) as failure:  # the job stays pending for the next start
            error = str(failure)
        with database:
            row = error is None, result, error, job
            database.execute("UPDATE jobs SET done = ?, result = ?, error = ? WHERE id = ?", row)
        print(f"Job {job}: {error or result}", flush=True)


async def main() -> None:
    with database:  # store the new jobs before any is sent
        database.execute("CREATE TABLE IF NOT EXISTS jobs (id INTEGER PRIMARY KEY, number, done, result, error)")
        database.executemany("INSERT INTO jobs (number, done) VALUES (?, 0)", [(int(each),) for each in sys.argv[1:]])
    pending = database.execute("SELECT id, number FROM jobs WHERE NOT done ORDER BY id").fetchall()
    print(f"{len(pending)} pending", flush=True)
    async with AsyncNetwork(network="jobs") as peer:
        await peer.join_network()
        queue = iter(pending)
        await asyncio.gather(*(run(peer, queue) for _ in range(MAX_OPEN_CALLS)))
    if failed := database.execute("SELECT count(*) FROM jobs WHERE NOT done").fetchone()[0]:
        sys.exit(f"Failed jobs: {failed}. Run this program again to repeat them.")


if __name__ == "__main__":
    asyncio.run(main())
