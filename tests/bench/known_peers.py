"""Measure the memory that a real `Node` needs for each program that has joined, sent a message and left.

    python -m tests.bench.known_peers [--peers 19000] [--data-dir] [--streams]

The node verifies and merges a signed record for each, and gets the position of its stream. Memory is the growth of the
process's PSS. Linux only.

With `--streams`, the directory has forgotten the programs. The node has only the idle stream of each, with one bundle
in its log. Add `--data-dir`, or the figure includes that bundle.
"""

import argparse
import os
import tempfile
import time
from typing import Any

import msgspec
from twisted.internet import task

from tests.bench.meters import memory
from twisted_p2p import Node
from twisted_p2p.core import wire
from twisted_p2p.store.identity import Ed25519Signer

STEP = 100


def departed_record(core: Any, number: int) -> wire.Record:
    """Return the record of a new peer, decoded as if it had come from a link."""
    signer = Ed25519Signer()
    fields = signer.peer, int(time.time() * 1000), "left", "127.0.0.1", 20_000 + number, core.membership.own.more
    record = wire.Record(*fields[:5], signer.sign(wire.record_bytes(core.network, *fields)), fields[5])
    return msgspec.json.decode(msgspec.json.encode(record), type=wire.Record)


def add_known_peers(core: Any, numbers: range) -> None:
    """Add a record and a stream position for each number."""
    records = [departed_record(core, number) for number in numbers]
    core.membership.merge(records)
    for record in records:
        core.positions.move((record.peer, record.incarnation), 2)


def add_idle_streams(core: Any, numbers: range) -> None:
    """Accept the only bundle of a new stream for each number, and retire that stream."""
    for number in numbers:
        signer, now = Ed25519Signer(), time.time()
        batch = msgspec.json.encode({"id": f"{number:032x}", "time": now, "values": [number]})
        epoch, body = int(now * 1000), wire.bundle_body(batch, False)
        signature = signer.sign(wire.bundle_bytes(core.network, signer.peer, epoch, 1, body))
        line = wire.bundle_line(signer.peer, epoch, 1, signature, body)
        frame = wire.read_bundle(line)
        core.eager_push._accept(None, frame.stream, 1, line, frame)  # `receive` would need a link
        core.positions.retire(frame.stream, core.turn.now)


async def measure(reactor: Any, peers: int, data_dir: str | None, only_streams: bool) -> None:
    node = Node(reactor, genesis=True, data_dir=data_dir)
    node.startService()
    await node.when_ready()
    before, add = memory(os.getpid()), add_idle_streams if only_streams else add_known_peers
    for first in range(0, peers, STEP):
        add(node.shell.core, range(first, min(first + STEP, peers)))
        await node.broadcast(None)  # its turn stores them
    core = node.shell.core
    known = len(core.positions if only_streams else core.membership.entries) - 1
    kind = "idle streams" if only_streams else "known peers"
    print(f"{known:,} {kind}: {(memory(os.getpid()) - before) * 2**20 / known / 1000:.1f} KB each")
    await node.stopService()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, default=19_000, help="the number of programs (default: 19000)")
    parser.add_argument("--data-dir", action="store_true", help="give the node a data directory")
    parser.add_argument("--streams", action="store_true", help="measure the streams of forgotten programs instead")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        task.react(measure, [options.peers, folder if options.data_dir else None, options.streams])


if __name__ == "__main__":
    main()
