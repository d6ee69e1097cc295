"""Measure the memory that a real `Node` needs for each program that has joined, sent a message and left.

    python -m tests.bench.known_peers [--peers 19000] [--data-dir]

The node verifies and merges a signed record for each, and gets the position of its stream. Memory is the growth of the
process's PSS. Linux only.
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


async def measure(reactor: Any, peers: int, data_dir: str | None) -> None:
    node = Node(reactor, genesis=True, data_dir=data_dir)
    node.startService()
    await node.when_ready()
    before = memory(os.getpid())
    for first in range(0, peers, STEP):
        core = node.shell.core
        records = [departed_record(core, number) for number in range(first, min(first + STEP, peers))]
        core.membership.merge(records)
        for record in records:
            core.positions.move((record.peer, record.incarnation), 2)
        await node.broadcast(None)  # its turn stores the records
    known = len(node.shell.core.membership.entries) - 1
    print(f"{known:,} known peers: {(memory(os.getpid()) - before) * 2**20 / known / 1000:.1f} KB each")
    await node.stopService()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, default=19_000, help="the number of programs (default: 19000)")
    parser.add_argument("--data-dir", action="store_true", help="give the node a data directory")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        task.react(measure, [options.peers, folder if options.data_dir else None])


if __name__ == "__main__":
    main()
