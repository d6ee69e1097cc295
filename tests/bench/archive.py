"""Benchmark an archive's write rate, and a new peer's read rate while another peer broadcasts.

    python tests/bench/archive.py [--messages 1000000] [--bundle 16] [--database postgresql://...]

Messages have 100 bytes, and all bundles are signed. The new peer reads with `all_messages`, and checks that each
message arrives once and in order. The other peer broadcasts 20 messages a second, whose latency is measured in
`on_message`. Use `--messages 200000 --bundle 1` for single messages, which are much slower to read.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.meters import machine
from twisted_p2p import Network
from twisted_p2p.core.wire import bundle_bytes, bundle_line
from twisted_p2p.nodes.archive.audience import PUBLIC
from twisted_p2p.nodes.archive.database import open_database
from twisted_p2p.nodes.codec.messages import Message, MessageEncoder
from twisted_p2p.store.identity import Ed25519Signer

ROOT = Path(__file__).resolve().parents[2]
NAME = "bench"
_BUNDLES_PER_TRANSACTION = 500
"""The number of bundles per transaction."""


def fill(address: str, messages: int, bundle: int) -> float:
    """Write `messages` messages from one origin, and return the database's rate in messages per second."""
    signer, encoder, took = Ed25519Signer.from_seed(os.urandom(32)), MessageEncoder(10**6, 10**6), 0.0
    database = open_database(address, NAME)
    lines: list[Message] = []
    for seq, first in enumerate(range(0, messages, bundle), 1):
        prepared = [
            encoder.prepare(f"{n:08} ".ljust(100, "x"), 5.0) for n in range(first, min(first + bundle, messages))
        ]
        groups = b"[" + b",".join(encoder.groups(prepared)) + b"]"
        signature = signer.sign(bundle_bytes(NAME, signer.peer, 7, seq, groups))
        line = bundle_line(signer.peer, 7, seq, signature, groups)
        lines.append(Message(line, 0.0, signer.peer, 7, seq, "", cursor=1))
        if len(lines) == _BUNDLES_PER_TRANSACTION or first + bundle >= messages:
            began = time.perf_counter()
            database.write(signer.peer, lines, 0)
            took += time.perf_counter() - began
            lines = []
    database.replace_audience(None, PUBLIC)  # an archive serves no history whose network is unknown
    database.close()
    return messages / took


def read(address: str, messages: int) -> None:
    """Read the whole archive in this process, and print the timings."""
    latencies: list[float] = []
    with Network(network=NAME) as peer:
        peer.on_message(lambda message: latencies.append(time.time() - message.message))
        peer.join_network(address)
        began, number = time.perf_counter(), 0
        for item in peer.all_messages():
            if isinstance(item, Message) and isinstance(item.message, str):
                assert int(item.message[:8]) == number, f"expected {number}, received {item.message[:8]}"
                number += 1
                if number == messages:
                    break
        took = time.perf_counter() - began
    latencies.sort()
    print(f"read in {took:.0f} s, {messages / took:,.0f} messages/s")
    print(
        f"live latency: median {latencies[len(latencies) // 2] * 1000:.0f} ms, maximum {latencies[-1] * 1000:.0f} ms",
        flush=True,
    )


def main() -> None:
    """Run the write benchmark and then the read benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--bundle", type=int, default=16, help="messages per bundle")
    parser.add_argument("--database", help="URL of an empty database [default: a temporary SQLite file]")
    parser.add_argument("--read", metavar="HOST:PORT", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.read:
        read(options.read, options.messages)
        return
    print(machine())
    with tempfile.TemporaryDirectory() as folder, Network(network=NAME) as publisher:
        address = options.database or f"sqlite:///{folder}/archive.sqlite"
        print(f"written: {fill(address, options.messages, options.bundle):,.0f} messages/s", flush=True)
        if not options.database:
            size = sum(each.stat().st_size for each in Path(folder).iterdir())
            print(f"database: {size / options.messages:,.0f} bytes per message", flush=True)
        command = [
            sys.executable,
            "-m",
            "twisted_p2p",
            "archive",
            address,
            "--network",
            NAME,
            "--data-dir",
            f"{folder}/peer",
        ]
        with subprocess.Popen(
            [*command, "--join", f"127.0.0.1:{publisher.port}"], cwd=ROOT, stderr=subprocess.PIPE
        ) as archive:
            assert archive.stderr is not None
            while b"Joined" not in archive.stderr.readline():
                assert archive.poll() is None, "the archive process exited"
            over = threading.Event()

            def talk() -> None:
                while not over.wait(0.05):
                    publisher.broadcast(time.time())

            threading.Thread(target=talk, daemon=True).start()
            newcomer = [sys.executable, __file__, "--read", f"127.0.0.1:{publisher.port}"]
            try:
                subprocess.run([*newcomer, "--messages", str(options.messages)], check=True)
            finally:
                over.set()
                archive.terminate()


if __name__ == "__main__":
    main()
