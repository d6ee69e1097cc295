"""Simulate how the frames and bytes of idling, a delivery and a join scale with the network size.

    python -m tests.bench.growth [--peers 100 1000] [--known 0 35] [--part 1] [--json FILE] [--plot FILE]

`--known` sets `max_known`. With 0, every peer knows all others, and the simulator's memory limits the size because it
holds every directory. `--part` scales down the time, messages and joins that are measured, for large networks:
simulating one second of 10,000 peers takes half a minute.

The real core and wire format are used, without TLS and TCP overhead. The cost of a delivery or join is the traffic
during it, minus the idle traffic for the same time. Results are deterministic for each seed.
"""

import argparse
import gc
import json
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any

import attrs

from tests.bench.meters import revision
from tests.bench.results.report import figure, write
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import GARBAGE_THRESHOLD, World

JOINING = 0.01
"""Seconds between joins."""
SETTLING, IDLE, SPREADING = 60.0, 60.0, 5.0
"""The seconds to wait after the last join, to measure idle cost, and to wait after a message or a join."""
MESSAGES, JOINS = 50, 12
"""The numbers of sequential messages and joins over which the cost is averaged."""
TITLES = {
    "peers": "peers",
    "directory": "directory",
    "idle_frames": "idle: frames/s",
    "idle_bytes": "bytes/s",
    "payload": "per delivery: payload frames",
    "control": "other frames",
    "delivery_bytes": "bytes",
    "join_frames": "per join: frames/peer",
    "join_bytes": "bytes/peer",
    "directory_bytes": "directory bytes",
}

Row = dict[str, Any]


@attrs.define(eq=False)
class Meter:
    """Frames and bytes written, by title."""

    frames: Counter[str] = attrs.field(factory=Counter)
    bytes: Counter[str] = attrs.field(factory=Counter)

    def wrote(self, action: WriteLines) -> None:
        """Count the lines of one write."""
        for line in action.lines:
            title = line[10 : line.index(b'"', 10)].decode()
            self.frames[title] += 1
            self.bytes[title] += len(line) + 1

    def taken(self) -> Meter:
        """Return the counts since the last call, and reset them."""
        found = Meter(self.frames, self.bytes)
        self.frames, self.bytes = Counter(), Counter()
        return found


def measure(peers: int, known: int, seed: int = 0, part: float = 1.0) -> Row:
    """Measure a network of `peers` peers with `max_known` set to `known`, for the fraction `part` of the usual time."""
    meter = Meter()
    world = World(seed, attrs.evolve(LAN, max_known=known) if known else LAN)
    world.genesis()
    for _ in range(peers - 1):
        world.run(JOINING)
        world.newcomer()
    world.run(SETTLING * part)
    world.on_write = meter.wrote
    world.run(IDLE * part)
    idle, seconds = meter.taken(), IDLE * part
    frames, size = (counter.total() / seconds / peers for counter in (idle.frames, idle.bytes))
    row: Row = {"peers": peers, "max_known": known, "idle_frames": frames, "idle_bytes": size}
    row["directory"] = "sampled" if known else "full"
    row["idle_titles"] = {title: [idle.frames[title], idle.bytes[title]] for title in idle.frames}

    messages, joins = max(2, round(MESSAGES * part)), max(1, round(JOINS * part))
    for _ in range(messages // 2):
        broadcast_from([world.peers[1]], text="x" * 100)
        world.run(0.5)
    world.run(SPREADING)
    meter.taken()
    for _ in range(messages):
        broadcast_from([world.peers[1]], text="x" * 100)
        world.run(0.5)
    spread = meter.taken()
    deliveries, spreading = messages * (peers - 1), messages * 0.5
    row["payload"] = spread.frames["#BROADCAST"] / deliveries
    others = spread.frames.total() - spread.frames["#BROADCAST"]
    row["control"] = (others - frames * peers * spreading) / deliveries
    row["delivery_bytes"] = (spread.bytes.total() - size * peers * spreading) / deliveries

    world.run(SPREADING)
    meter.taken()
    for _ in range(joins):
        world.newcomer()
        world.run(SPREADING)
    joined, pages = meter.taken(), "#NODES_IN_NETWORK"
    row["directory_bytes"] = (joined.bytes[pages] - idle.bytes[pages] / seconds * joins * SPREADING) / joins
    rest = joined.bytes.total() / joins - row["directory_bytes"]
    present = peers + joins / 2
    row["join_frames"] = joined.frames.total() / joins / present - frames * SPREADING
    row["join_bytes"] = rest / present - size * SPREADING
    return row


def table(rows: list[Row]) -> str:
    """Return the rows as a Markdown table."""
    lines = ["| " + " | ".join(TITLES.values()) + " |", "|---" * len(TITLES) + "|"]
    for row in rows:
        cells = (row[name] if isinstance(row[name], str) else figure(row[name]) for name in TITLES)
        lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines)


def plot(rows: list[Row], path: Path) -> None:
    """Plot bytes against the number of peers."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    drawing, axes = pyplot.subplots(1, 3, figsize=(12, 4))
    names = {
        "idle_bytes": "idle: bytes/s",
        "delivery_bytes": "bytes per delivery",
        "join_bytes": "bytes per join and peer",
    }
    for axis, (name, title) in zip(axes, names.items(), strict=True):
        for all_known in (True, False):
            mine = [row for row in rows if (not row["max_known"]) == all_known]
            if mine:
                label = "full directory" if all_known else "sampled directory"
                axis.semilogx([row["peers"] for row in mine], [row[name] for row in mine], "o-", label=label)
        axis.set_ylim(bottom=min(0.0, axis.get_ylim()[0]))
        axis.set_title(title)
        axis.set_xlabel("peers")
        axis.legend()
    drawing.tight_layout()
    drawing.savefig(path)
    pyplot.close(drawing)


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.growth", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--peers", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--known", type=int, nargs="+", default=[0, 35])
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--part", type=float, default=1.0)
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    parser.add_argument("--plot", type=Path, metavar="FILE")
    options = parser.parse_args()
    rows = []
    for known in options.known:
        for peers in options.peers:
            begin = time.monotonic()
            rows.append(measure(peers, known, options.seed, options.part))
            print(
                f"{peers} peers, {known or 'all'} known: {time.monotonic() - begin:.0f} s", file=sys.stderr, flush=True
            )
    print(table(rows))
    if options.write:
        write(options.write, table(rows), f"Seed {options.seed}, {revision()}.")
    if options.json:
        options.json.write_text(json.dumps(rows), encoding="utf-8")
    if options.plot:
        plot(rows, options.plot)


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    main()
