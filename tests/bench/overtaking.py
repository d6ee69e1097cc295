"""Measures the delay of small messages beside bulk data, in about two minutes. Needs root, iproute2 and nftables.

    python -m tests.bench.overtaking [--cases request group] [--write docs:overtaking]

Each peer is a process in its own network namespace. Bulk broadcasts saturate a path of 8 Mbit/s, which queues at most
50 ms. The same small messages are sent at the same time in a second network, which has its own connection on that path.
"""

import argparse
import contextlib
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median

from tests.bench import meters
from tests.bench.groups import SECOND_PORT, PeerProcess, join, start_peers, wait_members
from tests.bench.results.report import figure, write
from tests.live.natlab import NatLab

WARM_UP, SMALL_RATE = 3.0, 7
"""The seconds of bulk data before the first small message, and the small messages per second."""
HEADER = "| beside bulk data | median, ms | highest, ms | second network: median, ms | bulk, Mbit/s |"


def shape(command: Sequence[str], device: str, mbits: float) -> None:
    """Limit the rate at which a device in one of our namespaces sends."""
    rule = f"tc qdisc add dev {device} root tbf rate {mbits}mbit burst {max(16, round(mbits))}k latency 50ms"
    subprocess.run([*command, *rule.split()], check=True)


def measure(sender: PeerProcess, receiver: PeerProcess, bulk: str, quiet: str, options: argparse.Namespace) -> str:
    """Return the figures of one row. The small messages are requests if `quiet` is the network of the bulk data."""
    count = round(options.seconds * SMALL_RATE)
    frames = round((WARM_UP + options.seconds + 1) * options.mbits * 1e6 / 8 / options.size)
    receiver.call("listen", network=bulk, topic="bulk")
    began, received = time.monotonic(), receiver.received()
    sender.call("publish", network=bulk, topic="bulk", count=frames, size=options.size, rate=frames / WARM_UP)
    time.sleep(WARM_UP)
    for network in (quiet, "second"):
        if quiet == bulk:
            peer = receiver.call("serve", network=network)
            sender.call("request", network=network, peer=peer, topic=network, count=count, rate=SMALL_RATE)
        else:
            receiver.call("listen", network=network, topic=network)
            sender.call("publish", network=network, topic=network, count=count, size=100, rate=SMALL_RATE)
    time.sleep(options.seconds)
    mbits = (receiver.received() - received) * 8e-6 / (time.monotonic() - began)
    shared, apart = ((sender if quiet == bulk else receiver).collect(topic, count) for topic in (quiet, "second"))
    receiver.collect("bulk", frames)
    latencies = median(shared) * 1e3, max(shared) * 1e3, median(apart) * 1e3
    return " | ".join([*map(figure, latencies), figure(mbits)])


def direct(options: argparse.Namespace, bulk: str, quiet: str) -> str:
    """Two peers with a direct link. The sender's uplink is slow."""
    with start_peers(2) as peers:
        join(peers, "second", SECOND_PORT)
        for group in sorted({bulk, quiet} - {"main"}):
            join(peers, group)
        shape(peers[0].host.command, "eth0", options.mbits)
        return measure(peers[0], peers[1], bulk, quiet, options)


def relayed(options: argparse.Namespace, is_uplink: bool) -> str:
    """Two peers behind symmetric NATs, whose trunk passes through a relay."""
    with tempfile.TemporaryDirectory() as folder, NatLab(1, [1, 1]) as lab, contextlib.ExitStack() as stack:
        lab.make_symmetric(0)
        lab.make_symmetric(1)
        peers: list[PeerProcess] = []
        for number, host in enumerate([*lab.public, *lab.lans[0], *lab.lans[1]]):
            peers.append(PeerProcess(host, Path(folder, str(number)), *(each.host.address for each in peers[:1])))
            stack.callback(peers[-1].kill)
            peers[-1].receive("ready")
        wait_members(peers, "main")
        join(peers, "second", SECOND_PORT)
        for group in ("video", "chat"):
            join(peers[1:], group)
        shape(*((lab.on_router(0), "eth0") if is_uplink else (lab.on_router(1), "lan0")), options.mbits)
        return measure(peers[1], peers[2], "video", "chat", options)


CASES = {
    "request": ("a request in the main network", lambda options: direct(options, "main", "main")),
    "group": ("a quiet group", lambda options: direct(options, "video", "chat")),
    "relay-up": ("a quiet group through a relay; slow sender", lambda options: relayed(options, True)),
    "relay-down": ("a quiet group through a relay; slow receiver", lambda options: relayed(options, False)),
}


def rows(options: argparse.Namespace) -> Iterator[str]:
    """Run the selected cases, and yield the lines of the table."""
    yield from (HEADER, "|---" * 5 + "|")
    for name in options.cases:
        what, run = CASES[name]
        yield f"| {what} | {run(options)} |"


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=[*CASES], help="default: all")
    parser.add_argument("--seconds", type=float, default=12.0, help="the duration of each case (default: 12)")
    parser.add_argument("--mbits", type=float, default=8.0, help="the rate of the path in Mbit/s (default: 8)")
    parser.add_argument("--size", type=int, default=62_500, help="the bytes of a bulk message (default: 62500)")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options, lines = parser.parse_args(), []
    for line in rows(options):
        lines.append(line)
        print(line, flush=True)
    if options.write:
        write(
            options.write, "\n".join(lines), f"{options.seconds:g} s per case, {meters.revision()}, {meters.machine()}."
        )


if __name__ == "__main__":
    main()
