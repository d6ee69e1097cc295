"""Measure what each setting of `synchronous` costs a quiet peer: disk writes, and the time to confirm a message.

    python -m tests.bench.syncs [--before VERSION] [--rounds 3] [--seconds 60] [--write docs:syncs]

Each setting has a peer with a callback, and a new ext4 file system on a loop device. All receive the same message of
100 bytes every second. The writes and cache flushes are those that reach the device, so they include the journal.
Afterwards, a lone peer on each disk broadcasts messages, and confirms each with `who_has`. That time depends on the
disk of the images, which TMPDIR chooses. Needs Linux and root.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from tests.bench.lines import table
from tests.bench.meters import ROOT, enter_network_namespace, machine, revision
from tests.bench.peers.workers import Worker
from tests.bench.results.report import write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady
from tests.bench.versions import checkout
from tests.live.processes import wait_until
from tests.soak.disk import Disk, run
from twisted_p2p import Network

SETTINGS = ("off", "normal", "full")
RECEIPTS = 200
SECTOR_BYTES = 512
SECTORS_WRITTEN, FLUSHES = 6, 15
"""Fields of a block device's file `stat`, from the kernel's Documentation/block/stat.rst."""
HEAD = ("`synchronous`", "KiB written per minute", "cache flushes per minute", "`who_has` of an only copy, ms")


class Receiver:
    """A peer on a disk of its own. `stack` stops the peer, and then unmounts the disk."""

    def __init__(self, stack: ExitStack, folder: Path, tree: str, setting: str) -> None:
        self.disk = Disk(folder, "-b", "4096")  # as on a real disk; so small an image would get blocks of 1 KiB
        stack.callback(run, "umount", folder)
        self.worker = Worker("tests/bench/peers/durable_peer.py", tree, folder, setting)
        stack.callback(self.worker.kill)

    def counters(self) -> tuple[float, int]:
        """Return the KiB that the device has written, and its cache flushes."""
        device = self.disk.path.stat().st_dev
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text(encoding="utf-8").split()
        return int(fields[SECTORS_WRITTEN]) * SECTOR_BYTES / 1024, int(fields[FLUSHES])

    def received(self) -> int:
        """Return the number of messages that the callback has got."""
        return int(self.worker.ask(do="received")["received"])


def measure_round(sender: Network, receivers: Sequence[Receiver], seconds: int) -> list[list[float]]:
    """Return the KiB and the flushes per minute of each receiver. Fails if one misses a message."""
    expected = receivers[0].received() + seconds
    before = [each.counters() for each in receivers]
    for _ in range(seconds):
        sender.broadcast("." * 100)
        time.sleep(1)
    after = [each.counters() for each in receivers]
    wait_until(lambda: all(each.received() == expected for each in receivers), "all messages")
    return [
        [(end - start) * 60 / seconds for start, end in zip(first, last, strict=True)]
        for first, last in zip(before, after, strict=True)
    ]


def measure(options: argparse.Namespace, folder: Path) -> dict[str, list[list[float]]]:
    """Return the figures of all rounds, by the title of their row."""
    rows = {f"`{setting}`": (str(ROOT), setting) for setting in SETTINGS}
    if options.before:
        rows[f"`normal`, version {options.before}"] = checkout(options.before, folder / "before"), "normal"
    with ExitStack() as stack, Network(genesis=True) as sender:
        receivers = [Receiver(stack, folder / f"disk{number}", *row) for number, row in enumerate(rows.values())]
        for each in receivers:
            each.worker.ask(do="join", port=sender.port)
        for each in receivers:
            run("sync", "--file-system", each.disk.path)  # the writes of the start must not count
        rounds = [measure_round(sender, receivers, options.seconds) for _ in range(options.rounds)]
        for figures in rounds:
            for each, row in zip(receivers, figures, strict=True):
                row.append(1000 * each.worker.ask(do="receipts", count=RECEIPTS)["receipts"])
    return {title: [figures[number] for figures in rounds] for number, title in enumerate(rows)}


def main() -> None:
    """Run the benchmark and print its table."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.syncs", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--before", metavar="VERSION", help="also measure this release, checkout or commit")
    parser.add_argument("--rounds", type=int, default=3, help="figures are medians of the rounds [default: 3]")
    parser.add_argument("--seconds", type=int, default=60, help="the duration of a round [default: 60]")
    parser.add_argument("--write", metavar="PATH:NAME", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, None)
    if min(options.rounds, options.seconds) < 1:
        parser.error("The rounds and seconds must be positive.")
    if os.geteuid():
        parser.error("Mounting a loop device needs root.")
    enter_network_namespace()
    os.unshare(os.CLONE_NEWNS)  # so that the mounts end with the benchmark, even if it is killed
    run("mount", "--make-rprivate", "/")
    with tempfile.TemporaryDirectory() as folder:
        results = measure(options, Path(folder))
    text = table(HEAD, *([title, *map(median, zip(*rounds, strict=True))] for title, rounds in results.items()))
    footer = f"{options.rounds} rounds of {options.seconds} s, {revision()}, {machine()}."
    print(f"{text}\n\n{footer}")
    require_steady(options, {f"{title} who_has": [row[-1] for row in rounds] for title, rounds in results.items()})
    if options.write:
        write(options.write, text, footer)


if __name__ == "__main__":
    main()
