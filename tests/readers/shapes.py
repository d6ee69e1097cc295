"""Ordinary ways to write a worker. Each prints its steps as JSON arrays, and is interrupted in one job.

Usage: shapes.py SHAPE ENDING DATA_DIR PORT
"""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from twisted.internet.defer import Deferred

from twisted_p2p import AsyncNetwork, Network, Node
from twisted_p2p.threaded import node_thread

TOPIC = "blocks"
CRITICAL = 10
SHAPES = {}
"""Each function, with the endings at which it is tested."""
ending = folder = address = None


def shape(*endings):
    def register(function):
        SHAPES[function.__name__] = function, endings
        return function

    return register


def record(*step):
    os.write(1, json.dumps(step).encode() + b"\n")


def begin(job):
    """Return whether the job hangs until a signal has ended the run."""
    global ending
    record("begin", job.value, job.repeated)
    if job.value != CRITICAL or ending == "none":
        return False
    how, ending = ending, "none"
    if how == "exception":
        raise RuntimeError("The job has failed.")
    os.kill(os.getpid(), signal.SIGKILL if how == "kill" else signal.SIGINT)
    return True


def work(job):
    if begin(job):
        threading.Event().wait()
    record("end", job.value)


async def work_async(job):
    if begin(job):
        await asyncio.Event().wait()
    record("end", job.value)


@contextlib.contextmanager
def joined():
    """Run a peer whose missed messages have arrived before the block begins."""
    with Network(data_dir=folder) as peer:
        peer.join_network(*address)
        peer.when_caught_up()
        yield peer


@contextlib.asynccontextmanager
async def joined_async():
    async with AsyncNetwork(data_dir=folder) as peer:
        await peer.join_network(*address)
        await peer.when_caught_up()
        yield peer


def consume(peer):
    for job in peer.subscribe(TOPIC):
        work(job)


async def consume_async(peer):
    async for job in peer.subscribe(TOPIC):
        await work_async(job)


async def serve_async(callback):
    async with AsyncNetwork(data_dir=folder) as peer:
        peer.on_message(callback, TOPIC)
        await peer.join_network(*address)
        await asyncio.Event().wait()


@shape("kill", "Ctrl-C", "exception")
def loop_before_the_join():
    with Network(data_dir=folder) as peer:
        jobs = peer.subscribe(TOPIC)
        peer.join_network(*address)
        for job in jobs:
            work(job)


@shape("kill", "Ctrl-C")
def callback_before_the_join():
    with Network(data_dir=folder) as peer:
        peer.subscribe(TOPIC, work)
        peer.join_network(*address)
        threading.Event().wait()


@shape("kill", "Ctrl-C", "exception")
def loop_after_the_join():
    with Network(data_dir=folder) as peer:
        peer.join_network(*address)
        consume(peer)


@shape("kill", "Ctrl-C")
def coroutine_before_the_join():
    asyncio.run(serve_async(work_async))


@shape("kill")
def loop_after_catching_up():
    with joined() as peer:
        consume(peer)


@shape("kill")
def loop_in_a_thread():
    with joined() as peer, ThreadPoolExecutor(1) as pool:
        pool.submit(consume, peer).result()


@shape("kill")
def five_jobs_per_block():
    with joined() as peer:
        while True:
            with peer.subscribe(TOPIC) as jobs:
                for job in itertools.islice(jobs, 5):
                    work(job)


@shape("kill")
def lowered_limit():
    with joined() as peer:
        for job in peer.subscribe(TOPIC, max_messages=4):
            work(job)


@shape("exception")
def retry_loop():
    with joined() as peer:
        while True:
            with contextlib.suppress(RuntimeError):
                consume(peer)


@shape("Ctrl-C")
def callback_in_a_block():
    with Network(data_dir=folder) as peer, peer.subscribe(TOPIC, work):
        peer.join_network(*address)
        threading.Event().wait()


@shape("Ctrl-C")
def removed_callback():
    with Network(data_dir=folder) as peer:
        peer.on_message(work, TOPIC)
        peer.join_network(*address)
        with contextlib.suppress(KeyboardInterrupt):
            threading.Event().wait()
        peer.remove_callback(work)


@shape("Ctrl-C")
def caught_ctrl_c():
    with Network(data_dir=folder) as peer, peer.subscribe(TOPIC) as jobs:
        peer.join_network(*address)
        with contextlib.suppress(KeyboardInterrupt):
            for job in jobs:
                assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
                asyncio.run(work_async(job))


@shape("exception")
def exit_with_an_error_and_without_a_stop():
    peer = Network(data_dir=folder)
    jobs = peer.subscribe(TOPIC)
    peer.start()
    peer.join_network(*address)
    try:
        for job in jobs:
            work(job)
    except RuntimeError:
        sys.exit(1)


@shape("exception")
def coroutine_that_exits_with_an_error():
    async def handle(job):
        try:
            await work_async(job)
        except RuntimeError:
            sys.exit(1)

    asyncio.run(serve_async(handle))


@shape("kill")
def tasks_with_acknowledgements():
    async def run(jobs, job, turn):
        async with turn:
            await work_async(job)
        jobs.ack(job)

    async def main():
        async with joined_async() as peer, asyncio.TaskGroup() as tasks:
            jobs, turn = peer.subscribe(TOPIC, auto_ack=False, max_messages=4), asyncio.Lock()
            async for job in jobs:
                tasks.create_task(run(jobs, job, turn))

    asyncio.run(main())


@shape("kill")
def pool_with_acknowledgements():
    def run(job):
        work(job)
        jobs.ack(job)

    with joined() as peer, ThreadPoolExecutor(1) as pool:
        jobs = peer.subscribe(TOPIC, auto_ack=False, max_messages=4)
        for job in jobs:
            pool.submit(run, job)


@shape("kill", "Ctrl-C")
def task_of_a_lifespan():
    async def main():
        async with joined_async() as peer:
            task = asyncio.create_task(consume_async(peer))
            try:
                await asyncio.Event().wait()
            finally:
                task.cancel()

    asyncio.run(main())


@shape("Ctrl-C")
def caught_cancellation():
    async def main():
        async with AsyncNetwork(data_dir=folder) as peer, peer.subscribe(TOPIC) as jobs:
            await peer.join_network(*address)
            with contextlib.suppress(asyncio.CancelledError):
                async for job in jobs:
                    await work_async(job)

    asyncio.run(main())


@shape("kill")
def node_that_subscribes_in_a_callback_and_acknowledges_in_a_thread():
    from twisted.internet import reactor

    async def main():
        await node.when_caught_up()
        jobs = node.subscribe(TOPIC, auto_ack=False, max_messages=1)
        async for job in jobs:
            reactor.callInThread(lambda job=job: (work(job), jobs.ack(job)))

    node = Node(reactor, data_dir=folder)
    node.startService()
    node.join_network(*address).addCallback(lambda _: Deferred.fromCoroutine(main()))
    reactor.run()


if __name__ == "__main__":
    name, ending, folder, port = sys.argv[1:]
    address = "127.0.0.1", int(port)
    node_thread.DELIVER_TIMEOUT = 0.2
    signal.signal(signal.SIGINT, signal.default_int_handler)
    SHAPES[name][0]()
