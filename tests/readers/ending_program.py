"""A program with one consumer, which ends in the middle of its backlog. It prints each step as a JSON array.

Usage: ending_program.py CONSUMER ENDING DATA_DIR PORT
"""

import asyncio
import json
import os
import shutil
import signal
import sys
import threading
import time

from twisted.internet.defer import Deferred

from twisted_p2p import AsyncNetwork, Network, Node
from twisted_p2p.nodes.pubsub import final_calls
from twisted_p2p.threaded import async_network, node_thread

TOPIC, GROUP = "blocks", "team"
CRITICAL = 10
"""The value of the message in which the run ends."""
SIGNALS = {"Ctrl-C": signal.SIGINT, "SIGTERM": signal.SIGTERM, "SIGTERM handler": signal.SIGTERM}

BLOCKING = "loop", "loop in a thread", "loop in a group", "subscribe", "subscribe after the join", "on_message"
ASYNCIO = "loop", "loop in a task", "subscribe", "on_message", "plain on_message"
TWISTED = "loop", "subscribe", "on_message", "plain on_message"
CONSUMERS = [
    f"{api}: {form}"
    for api, forms in (("Network", BLOCKING), ("AsyncNetwork", ASYNCIO), ("Node", TWISTED))
    for form in (*forms, "on_messages")
]
positions_are_synced = threading.Event()
"""Set once the new position has reached the disk, which takes one fsync."""


def record(*step):
    os.write(1, json.dumps(step).encode() + b"\n")


def record_gap(gap):
    record("gap", gap.cursor, gap.reason)


def copy_positions_at_each_sync():
    """Keep what a power failure would leave of each file `delivered`, beside that file."""

    def watched(sync):
        def call(file):
            path = os.readlink(f"/proc/self/fd/{file}")
            if os.path.basename(path) == "delivered":
                shutil.copy(path, f"{path}.copy")
                os.replace(f"{path}.copy", f"{path}.synced")
                if threading.current_thread().name == "p2p sync":
                    positions_are_synced.set()
            sync(file)

        return call

    os.fsync, os.fdatasync = watched(os.fsync), watched(os.fdatasync)


class Program:
    def __init__(self, form, ending, folder, port):
        self.form, self.ending, self.folder, self.address = form, ending, folder, ("127.0.0.1", int(port))
        self.leave = None
        """Makes the main program stop its peer."""

    def begin(self, message):
        """Start to handle a message. Return whether the handler now hangs until the run has ended."""
        record("begin", message.value, message.repeated, message.cursor)
        if message.value != CRITICAL or self.ending in ("none", "return"):
            return False
        if self.ending == "exception":
            self.leave()
            raise RuntimeError("The handler has failed.")
        if self.ending == "power failure":
            positions_are_synced.wait(10)
        os.kill(os.getpid(), SIGNALS.get(self.ending, signal.SIGKILL))
        return True

    def end(self, message):
        """Finish a message. Return whether the program has had enough."""
        record("end", message.value)
        if is_last := message.value == CRITICAL and self.ending == "return":
            self.leave()
        return is_last

    def handle(self, message):
        # A plain callback in an event loop cannot outlast the stop.
        if self.begin(message) and type(self) is BlockingProgram:
            time.sleep(3600)
        return self.end(message)

    def handle_all(self, messages):
        for message in messages:
            self.handle(message)

    async def handle_async(self, message):
        if self.begin(message):
            await self.hang()
        return self.end(message)

    def loop(self, subscription):
        for message in subscription:
            if self.handle(message):
                break

    async def loop_async(self, subscription):
        async for message in subscription:
            if await self.handle_async(message):
                break

    def add_consumer(self, peer, handle):
        """Add the consumer, and return its subscription if it is a loop."""
        peer.on_gap(record_gap)
        if self.form.startswith("loop"):
            return peer.subscribe(TOPIC)
        if self.form.startswith("subscribe"):
            peer.subscribe(TOPIC, handle, on_gap=record_gap)
        elif self.form == "on_messages":
            peer.on_messages(self.handle_all)
        else:
            peer.on_message(self.handle if self.form.startswith("plain") else handle, TOPIC)
        return None


class BlockingProgram(Program):
    def run(self):
        done = threading.Event()
        self.leave = done.set
        with Network(data_dir=self.folder) as peer:
            is_late = self.form.endswith(("group", "after the join"))
            if is_late:
                peer.join_network(*self.address)
            target = peer.group(GROUP) if self.form.endswith("group") else peer
            subscription = self.add_consumer(target, self.handle)
            if target is not peer:
                target.join_network()
            elif not is_late:
                peer.join_network(*self.address)
            if self.form == "loop in a thread":
                self._loop_in_thread(subscription)
            elif subscription is not None:
                self.loop(subscription)
            else:
                done.wait()

    def _loop_in_thread(self, subscription):
        errors = []
        threading.excepthook = lambda failure: errors.append(failure.exc_value)
        thread = threading.Thread(target=self.loop, args=(subscription,), daemon=True)
        thread.start()
        thread.join()
        if errors:
            raise errors[0]


class AsyncioProgram(Program):
    def run(self):
        asyncio.run(self._main())

    async def hang(self):
        await asyncio.Event().wait()

    async def _main(self):
        done = asyncio.Event()
        self.leave = done.set
        async with AsyncNetwork(data_dir=self.folder) as peer:
            subscription = self.add_consumer(peer, self.handle_async)
            await peer.join_network(*self.address)
            if self.form == "loop in a task":
                # As in a web server, a signal only ends the main task, which then stops the peer without an exception.
                asyncio.get_running_loop().add_signal_handler(signal.SIGINT, done.set)
                task = asyncio.create_task(self.loop_async(subscription))
                await done.wait()
                task.cancel()
                await asyncio.wait([task])
            elif subscription is not None:
                await self.loop_async(subscription)
            else:
                await done.wait()


class TwistedProgram(Program):
    def run(self):
        from twisted.internet import reactor

        def stop(_=None):
            reactor.callLater(0, lambda: node.stopService().addCallback(lambda _: reactor.stop()))

        node = Node(reactor, data_dir=self.folder, join=[self.address])
        subscription = self.add_consumer(node, self.handle_async)
        self.leave = stop
        if subscription is not None:
            self.leave = lambda: None
            Deferred.fromCoroutine(self._read(node, subscription)).addBoth(lambda _: node.running or reactor.stop())
        reactor.addSystemEventTrigger("before", "shutdown", node.stopService)
        node.startService()
        reactor.run()

    async def _read(self, node, subscription):
        try:
            await self.loop_async(subscription)
        finally:
            await node.stopService()

    async def hang(self):
        await Deferred()


def main(consumer, ending, folder, port):
    api, form = consumer.split(": ")
    node_thread.DELIVER_TIMEOUT = async_network.DELIVER_TIMEOUT = final_calls.DELIVER_TIMEOUT = 0.2
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if ending == "SIGTERM handler":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    if ending.startswith("power failure"):
        copy_positions_at_each_sync()
    kind = {"Network": BlockingProgram, "AsyncNetwork": AsyncioProgram, "Node": TwistedProgram}[api]
    kind(form, ending, folder, port).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
