"""A peer with a data directory that reports its CPU time per received message, for `versions.py`.

    python tests/bench/peers/consuming.py TREE FOLDER PORT API CONSUMER

It imports `twisted_p2p` from the checkout TREE, joins through PORT, and prints "joined". At the value null, it prints
the CPU seconds that it has used since then.
"""

import asyncio
import gc
import sys
import threading
import time

sys.path.insert(0, sys.argv[1])

from twisted.internet.defer import Deferred
from twisted.internet.task import react

from twisted_p2p import AsyncNetwork, Network, Node

FOLDER, PORT, API, CONSUMER = sys.argv[2:]
began = 0.0


def on_joined():
    global began
    gc.collect()  # otherwise chance decides whether the first full collection falls into the measurement
    began = time.process_time()
    print("joined", flush=True)


def handle(message):
    if message.value is None:
        print(time.process_time() - began, flush=True)


async def handle_async(message):
    if message.value is None:
        handle(message)


def add_consumer(peer):
    """Register the consumer, and return its subscription if it is a loop."""
    if CONSUMER == "loop":
        return peer.subscribe("readings")
    if CONSUMER == "subscribe":
        peer.subscribe("readings", handle)
    elif CONSUMER == "on_messages":
        peer.on_messages(lambda messages: handle(messages[-1]))
    else:
        peer.on_message(handle_async if CONSUMER == "async-on_message" else handle)
    return None


def run_blocking():
    with Network(data_dir=FOLDER) as peer:
        subscription = add_consumer(peer)
        peer.join_network("127.0.0.1", int(PORT))
        on_joined()
        if subscription is None:
            threading.Event().wait()
        for message in subscription:
            handle(message)


async def consume(peer, subscription, for_ever):
    await peer.join_network("127.0.0.1", int(PORT))
    on_joined()
    if subscription is None:
        await for_ever
    async for message in subscription:
        handle(message)


async def run_asyncio():
    async with AsyncNetwork(data_dir=FOLDER) as peer:
        await consume(peer, add_consumer(peer), asyncio.Future())


async def run_twisted(reactor):
    node = Node(reactor, data_dir=FOLDER)
    subscription = add_consumer(node)
    node.startService()
    await consume(node, subscription, Deferred())


if API == "Network":
    run_blocking()
elif API == "AsyncNetwork":
    asyncio.run(run_asyncio())
else:
    react(run_twisted)
