"""Measures for how long a copy mixes two versions when all of its small files are replaced, beside rsync.

    python -m tests.bench.switch [--files 20000] [--rounds 1]

It needs what `tests.bench.folders` needs. Each file has 1,000 bytes. The mixed time is the span of the files' change
times, which a rename sets. rsync runs with --delay-updates --delete-after. The old files of both copies are synced
first, because freeing their blocks is the slow part of a replacement. Set TMPDIR to choose the file system.
"""

import argparse
import contextlib
import os
import random
import tempfile
from pathlib import Path
from statistics import median

from tests.bench.folders import Servers
from tests.bench.meters import machine

FILE_SIZE, FILES_PER_DIRECTORY = 1_000, 200


def write_version(root: Path, count: int, version: int) -> None:
    """Give each file new content, and an mtime by which rsync notices that."""
    rng = random.Random(version)
    for number in range(count):
        path = root / f"{number // FILES_PER_DIRECTORY}" / f"{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(FILE_SIZE))
        os.utime(path, (10**9 + 100 * version,) * 2)


def mixed_seconds(copy: Path) -> float:
    """Return the time between the first and the last replacement."""
    times = [path.stat().st_ctime_ns for path in copy.glob("[0-9]*/*")]
    return (max(times) - min(times)) / 1e9


def main() -> None:
    """Run the benchmark, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=20_000, help="the number of files [default: %(default)d]")
    parser.add_argument("--rounds", type=int, default=1, help="the number of updates [default: %(default)d]")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        root = Path(name)
        servers, source = Servers(root, stack), root / "source"

        def delayed_rsync(source: Path, target: Path) -> None:
            servers.rsync(source, target, "--delay-updates", "--delete-after")

        tools = {"rsync": delayed_rsync, "twisted_p2p": servers.commands}
        mixed, total = ({tool: list[float]() for tool in tools} for _ in range(2))
        for version in range(options.rounds + 1):
            write_version(source, options.files, version)
            for tool, copy in tools.items():
                elapsed, _ = servers.measure(copy, source, root / tool)
                if version:
                    mixed[tool].append(mixed_seconds(root / tool))
                    total[tool].append(elapsed)
    print(machine(), f"\n\n| {options.files:,} files | mixed versions | whole update |\n| --- | --- | --- |")
    for tool in tools:
        print(f"| {tool} | {median(mixed[tool]):.2f} s | {median(total[tool]):.1f} s |")
    if baseline := median(mixed["rsync"]):
        print(f"\ntwisted_p2p mixes versions for {median(mixed['twisted_p2p']) / baseline:.2f} times as long as rsync.")


if __name__ == "__main__":
    main()
