"""A web worker reduced to its channel layer: `layer_worker.py BACKEND CONFIG [once]`.

It answers each line of JSON on its standard input with one line. With `once`, it sends one message and exits.
"""

import asyncio
import importlib
import json
import os
import sys
import time

from django.conf import settings


async def send(layer, count, pause=0.0, size=200, group="room"):
    for _ in range(count):
        await layer.group_send(group, {"type": "chat.message", "at": time.monotonic(), "text": "x" * size})
        if pause:
            await asyncio.sleep(pause)


async def send_together(layer, count, senders):
    await asyncio.gather(*(send(layer, len(range(first, count, senders))) for first in range(senders)))


async def serve(layer):
    channel, arrivals, arrived = await layer.new_channel(), [], asyncio.Event()
    await layer.group_add("room", channel)
    await layer.group_add(f"user{os.getpid()}", channel)

    async def receive():
        while True:
            message = await layer.receive(channel)
            arrivals.append((message["at"], time.monotonic()))
            arrived.set()

    receiving = asyncio.create_task(receive())
    print("null", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, count, *arguments = json.loads(line)
        if verb != "collect":
            await (send if verb == "send" else send_together)(layer, count, *arguments)
            print("null", flush=True)
            continue
        while len(arrivals) < count:
            arrived.clear()
            await asyncio.wait_for(arrived.wait(), 60)
        print(json.dumps(arrivals[:count]), flush=True)
        del arrivals[:count]
    receiving.cancel()


if __name__ == "__main__":
    settings.configure(SECRET_KEY="the secret key of the benchmark")  # noqa: S106
    module, _, name = sys.argv[1].rpartition(".")
    made = getattr(importlib.import_module(module), name)(**json.loads(sys.argv[2]))
    asyncio.run(send(made, 1) if sys.argv[3:] else serve(made))
