"""A price service whose workers invalidate each other's caches. Run `uvicorn cache:app --workers 3`."""

import asyncio
import contextlib
import os
import sqlite3
import time
from dataclasses import dataclass

from fastapi import FastAPI, HTTPException

from twisted_p2p import WORKERS, AsyncNetwork

TTL = 300  # seconds; limits the effect of an invalidation that was never sent


@dataclass
class Entry:
    expires: float
    price: int | None = None


cache: dict[str, Entry] = {}
peer = AsyncNetwork(network="cache", port="5051-5066", genesis=True, join=["127.0.0.1:5051-5066"], config=WORKERS)


def query(sql: str, *parameters: object) -> list[tuple[int]]:
    with contextlib.closing(sqlite3.connect("prices.db", timeout=30)) as database, database:
        return database.execute(sql, parameters).fetchall()


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI):
    query("CREATE TABLE IF NOT EXISTS prices (item TEXT PRIMARY KEY, price INTEGER)")
    peer.subscribe(
        "prices.changed",
        lambda message: cache.pop(message.value, None),
        type=str,
        resume=False,  # the cache starts empty
        max_messages=1000,
        on_gap=lambda gap: cache.clear(),  # messages were lost, so any entry may be stale
    )
    async with peer:
        await peer.join_network()
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/prices/{item}")
async def read_price(item: str):
    entry = cache.get(item)
    if entry is None or entry.expires < time.monotonic():
        # Add the entry before the query. An invalidation during the query then discards its result.
        entry = cache[item] = Entry(time.monotonic() + TTL)
    is_cached = entry.price is not None
    if not is_cached:
        rows = await asyncio.to_thread(query, "SELECT price FROM prices WHERE item = ?", item)
        if not rows:
            cache.pop(item, None)
            raise HTTPException(404)
        entry.price = rows[0][0]
    return {"price": entry.price, "cached": is_cached, "worker": os.getpid()}


@app.put("/prices/{item}")
async def write_price(item: str, price: int):
    await asyncio.to_thread(query, "REPLACE INTO prices VALUES (?, ?)", item, price)
    cache.pop(item, None)  # a peer does not receive its own broadcasts
    await peer.broadcast(item, topic="prices.changed")
