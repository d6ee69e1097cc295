"""Let a real `Node` serve many clients, and compare its calls per message and its memory before and after.

    python -m tests.growth.clients [--clients 20000] [--at-once 200]

The node has a data directory, and another process sends to it over loopback. Each client has a topic of its own, with
an `async def` callback, a log reader, a subscription, a durable subscription and a request handler. Its four listeners
get one message, and then it leaves. A few rounds of clients come first, to load the code and to fill the bounded table
of ended consumers. Memory is what `tracemalloc` sees. The exit code is 1 if a message takes more than 1.1 times the
calls, or a client leaves 100 bytes or more.
"""

import argparse
import cProfile
import gc
import subprocess
import sys
import tempfile
import tracemalloc
from statistics import median

from twisted.internet import task
from twisted.internet.defer import Deferred, DeferredQueue, gatherResults

from tests.growth.visits import read
from twisted_p2p import Network, Node
from twisted_p2p.nodes.pubsub import first_cursors
from twisted_p2p.store.log import segments

MAX_RATIO, MAX_BYTES = 1.1, 100
FIRST_ROUNDS = 3
SAMPLES = 101
"""The number of single messages whose median is taken, because periodic work falls into some."""


class Client:
    """The listeners of one client. `served` fires when each has had a message."""

    def __init__(self, node, topic, cursor):
        self._node, self._missing, self.served = node, 4, Deferred()
        node.on_message(self.on_message, topic)
        node.on_direct(self.append, topic)
        self._readers = [node.messages(topic=topic), node.subscribe(topic), node.subscribe(topic, after=cursor)]
        for reader in self._readers:
            read(reader, self)

    async def on_message(self, message):
        self.append(message)

    def append(self, message):
        self._missing -= 1
        if not self._missing:
            self.served.callback(None)

    def leave(self):
        self._node.remove_callback(self.on_message)
        self._node.remove_callback(self.append)
        for reader in self._readers:
            reader.close()


class Server:
    """The measured node, and the pipe on which it orders messages from the sender."""

    def __init__(self, reactor, node, orders):
        self._reactor, self._node, self._orders, self._news = reactor, node, orders, DeferredQueue()
        node.subscribe("news", self._news.put)

    def _order(self, topics):
        print(*topics, file=self._orders, flush=True)

    async def serve(self, numbers):
        topics, cursor = [f"client.{number}" for number in numbers], self._node.messages().cursor
        clients = [Client(self._node, topic, cursor) for topic in topics]
        self._order(topics)
        await gatherResults([client.served for client in clients])
        await task.deferLater(self._reactor, 0)
        for client in clients:
            client.leave()

    async def calls_per_message(self):
        counts = []
        for _ in range(SAMPLES):
            with cProfile.Profile() as profile:
                self._order(["news"])
                await self._news.get()
                await task.deferLater(self._reactor, 0.01)  # log readers run after the delivery
            counts.append(sum(entry.callcount for entry in profile.getstats()))
        return median(counts)


def send(port):
    """Broadcast on the topics of each line of the standard input."""
    with Network() as peer:
        peer.join_network("127.0.0.1", port)
        for line in sys.stdin:
            for topic in line.split():
                peer.broadcast("x", topic)


async def compare(server, clients, at_once):
    tracemalloc.start()
    for first in range(-FIRST_ROUNDS * at_once, 0, at_once):
        await server.serve(range(first, first + at_once))
    before = await server.calls_per_message()
    gc.collect()
    baseline = tracemalloc.get_traced_memory()[0]
    for first in range(0, clients, at_once):
        await server.serve(range(first, min(first + at_once, clients)))
    after = await server.calls_per_message()
    gc.collect()
    retained = (tracemalloc.get_traced_memory()[0] - baseline) / clients
    print(f"Calls per message: {before:,.0f} before {clients:,} clients, and {after:,.0f} after them.")
    print(f"Retained: {retained:,.1f} bytes per client.")
    return after <= MAX_RATIO * before and retained < MAX_BYTES


async def run(reactor, options):
    # The log's cache of long lines would look like growth. It fills only if a busy machine makes the bundles long.
    segments.MAX_CACHE_BYTES = 0
    first_cursors.MAX_TOPICS = options.at_once  # So would this index, until it is full.
    with tempfile.TemporaryDirectory() as folder:
        node = Node(reactor, genesis=True, data_dir=folder)
        node.startService()
        command = [sys.executable, "-m", "tests.growth.clients", "--send-to", str(node.port)]
        sender = subprocess.Popen(command, stdin=subprocess.PIPE, text=True)
        try:
            is_flat = await compare(Server(reactor, node, sender.stdin), options.clients, options.at_once)
        finally:
            sender.kill()
            sender.communicate()
            await node.stopService()
    raise SystemExit(0 if is_flat else 1)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=20_000, help="the number of clients (default: 20000)")
    parser.add_argument("--at-once", type=int, default=200, help="how many are connected at a time (default: 200)")
    parser.add_argument("--send-to", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.send_to:
        send(options.send_to)
    else:
        task.react(run, [options])


if __name__ == "__main__":
    main()
