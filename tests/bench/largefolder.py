"""Measures the traffic of one edit in a folder of many small files, beside rsync, and the peak memory of both peers.

    python -m tests.bench.largefolder [--files 200000] [--updates 5]

It needs what `tests.bench.folders` needs, and 2.5 GB of disk. Each edit changes the length of the file's line in the
manifest. Traffic is the number of bytes on the loopback interface, so nothing else may use it: as root, run the
benchmark with `unshare -n sh -c 'ip link set lo up && python -m tests.bench.largefolder'`.
"""

import argparse
import contextlib
import random
import tempfile
import time
from pathlib import Path

import psutil

from tests.bench.folders import Copy, Servers
from tests.bench.meters import machine
from twisted_p2p.store.shared_files import CTIME_GRANULARITY_NS


def write_tree(root: Path, count: int) -> list[Path]:
    """Create files with distinct content, 100 per directory."""
    paths = [root / f"part{n // 10_000}" / f"directory{n // 100}" / f"file{n}.txt" for n in range(count)]
    for number, path in enumerate(paths):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(random.Random(number).randbytes(8 * len(f"{number}\n")))
    return paths


def transfer(servers: Servers, copy: Copy, source: Path, target: Path) -> str:
    """Copy the folder, check the result, and return the traffic and the time as table cells."""
    before = psutil.net_io_counters(pernic=True)["lo"].bytes_recv
    elapsed, _ = servers.measure(copy, source, target)
    return f"{(psutil.net_io_counters(pernic=True)['lo'].bytes_recv - before) / 1e6:.2f} MB | {elapsed:.1f} s"


def peak_memory(data_dir: Path) -> str:
    """Return the peak resident memory of the peer with a data directory."""
    (peer,) = (each for each in psutil.Process().children() if str(data_dir) in each.cmdline())
    status = Path(f"/proc/{peer.pid}/status").read_text(encoding="utf-8")
    return f"{int(status.split('VmHWM:')[1].split()[0]) * 1024 / 1e6:.0f} MB"


def main() -> None:
    """Run the benchmark, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=200_000, help="the number of files [default: %(default)d]")
    parser.add_argument("--updates", type=int, default=5, help="the number of edits [default: %(default)d]")
    options, rng = parser.parse_args(), random.Random(0)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        root = Path(name)
        servers, paths = Servers(root, stack), write_tree(root / "source", options.files)
        time.sleep(CTIME_GRANULARITY_NS / 1e9)
        print(machine(), "\n\n| case | rsync | time | twisted_p2p | time | publisher's peak | receiver's peak |")
        print("| --- " * 7 + "|")
        print(f"| idle | | | | | {peak_memory(root / 'ann')} | {peak_memory(root / 'bob')} |")
        for number in range(options.updates + 1):
            if number:
                rng.choice(paths).write_bytes(rng.randbytes(2_000))
            cells = [
                f"edit {number}" if number else f"{options.files:,} files",
                transfer(servers, servers.rsync, root / "source", root / "rsync"),
                transfer(servers, servers.commands, root / "source", root / "copy"),
                peak_memory(root / "ann"),
                peak_memory(root / "bob"),
            ]
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
