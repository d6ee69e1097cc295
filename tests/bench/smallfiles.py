"""How long many small files take from many holders, compared with one holder.

    python -m tests.bench.smallfiles [--files 200] [--holders 20] [--rounds 3]

One peer fetches the files by id, one after the other and in random order, into a folder. Both networks have the same
size. They run in virtual time, and as processes on this machine with TLS. With processes, the time includes the CPU
time of all holders, which in a real network have their own machines.
"""

from __future__ import annotations

import argparse
import os
import random
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

from tests.bench.files import network
from tests.bench.meters import machine
from twisted_p2p import Network
from twisted_p2p.testing import MemoryNetwork

SIZE = 10_000
"""Bytes of each file."""


def write_files(folder: Path, count: int) -> list[str]:
    """Create files with random content, and return their paths."""
    paths = [folder / f"file{number}" for number in range(count)]
    for path in paths:
        path.write_bytes(os.urandom(SIZE))
    return [str(path) for path in paths]


def in_virtual_time(paths: list[str], peers: int, holders: int) -> float:
    """Return the virtual seconds for all files."""
    memory = MemoryNetwork()
    *nodes, fetcher = (memory.node() for _ in range(peers + 1))
    memory.settle()
    files = [memory.result(nodes[number % holders].share(path))["file"] for number, path in enumerate(paths)]
    began = memory.world.now
    for file in random.sample(files, len(files)):
        memory.result(fetcher.fetch(file, f"{paths[0]}.{file}"))
    return float(memory.world.now - began)


def with_processes(paths: list[str], peers: int, holders: int) -> float:
    """Return the real seconds for all files."""
    with network(peers) as others, Network() as fetcher:
        fetcher.join_network("127.0.0.1", others[0].port)
        files = [others[number % holders].call("share", path)[0]["file"] for number, path in enumerate(paths)]
        began = time.perf_counter()
        for file in random.sample(files, len(files)):
            fetcher.fetch(file, f"{paths[0]}.{file}")
        return time.perf_counter() - began


def main() -> None:
    """Parse the options, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=200)
    parser.add_argument("--holders", type=int, default=20)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()

    def measure(way: Callable[[list[str], int, int], float], holders: int) -> float:
        with tempfile.TemporaryDirectory() as folder:
            return way(write_files(Path(folder), options.files), options.holders, holders)

    print(f"{options.files} files of {SIZE:,} bytes; medians; {machine()}, load {os.getloadavg()[0]:.1f}\n")
    print(f"| | 1 holder, s | {options.holders} holders, s | ratio |\n| --- | --- | --- | --- |")
    for name, way in (("virtual time", in_virtual_time), ("processes", with_processes)):
        rounds = [(measure(way, 1), measure(way, options.holders)) for _ in range(options.rounds)]
        one, many = (median(seconds) for seconds in zip(*rounds, strict=True))
        print(f"| {name} | {one:.2f} | {many:.2f} | {median(b / a for a, b in rounds):.2f} |", flush=True)


if __name__ == "__main__":
    main()
