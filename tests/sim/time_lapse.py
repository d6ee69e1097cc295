"""Lets weeks pass quickly in a `MemoryNetwork`, and leaves departed senders behind."""

import hashlib
import random
from base64 import b64encode

from twisted_p2p.core import wire
from twisted_p2p.sim.fake_signatures import CheapSigner

HOUR = 3_600
DAY = 24 * HOUR


def pass_time(network, running, seconds):
    """Suspend the running nodes together, and let them meet before any of them would rejoin."""
    while seconds > 0:
        step = min(seconds, 11 * HOUR if seconds < 3 * DAY else 23 * HOUR) if running else seconds
        for node in running:
            network.freeze(node)
        network.advance(step)
        for node in running:
            network.thaw(node)
        network.advance(5)
        seconds -= step


def run_script(network, through, *values):
    """Run a short program that joins with a new key, broadcasts and stops. Return its node."""
    script = network.node(join=[through])
    network.result(script.when_ready())
    for value in values:
        network.result(script.broadcast(value))
    network.result(script.stopService())
    return script


def add_senders(node, count, first=0, padding=0):
    """Give a node what `count` runs of `run_script` leave behind, but far more quickly: a stream with one message each.

    The messages are the numbers from `first` on. The streams become idle at the next expiry. Each bundle
    has about `padding` further bytes, which hardly compress.
    """

    def write():
        for number in range(first, first + count):
            signer, date = CheapSigner(hashlib.sha256(b"sender %d" % number).hexdigest()), core.turn.date
            stream = signer.peer, int(date * 1000) - first - count + number
            pad = b',"pad":"%b"' % b64encode(random.Random(number).randbytes(padding * 3 // 4)) if padding else b""
            batch = b'{"id":"%064x","time":%d,"values":[%d]%b}' % (number << 64, date, number, pad)
            body = wire.bundle_body(batch, False)
            signature = signer.sign(wire.bundle_bytes(core.network, *stream, 1, body))
            core.log.append(stream, 1, wire.bundle_line(*stream, 1, signature, body), core.turn.now)
            core.positions.move(stream, 2)

    core = node.shell.core
    node.shell.run(lambda core, now: core._run_turn(now, write))


class Inbox:
    """What a program has received in all its runs."""

    def __init__(self):
        self.messages, self.gaps = [], []

    @property
    def values(self):
        return [each.value for each in self.messages]

    def start(self, node):
        """Register the callbacks, start the node, and return it."""
        node.on_message(self.messages.append)
        node.on_gap(self.gaps.append)
        node.startService()
        return node
