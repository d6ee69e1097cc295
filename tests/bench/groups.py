"""Measures groups against topics and second networks, in about five minutes. Needs root, iproute2 and nftables.

    python -m tests.bench.groups [--cases capacity idle] [--write docs:groups]

Each peer is a process with a data directory, in its own network namespace. Both sides of a comparison use the same
processes, in alternating rounds. The command fails if a message is lost.

The workloads are:

- capacity: Eight peers form four pairs, with a group or a topic for each. Every peer broadcasts 10, and then 50,
  messages of 1 kB per second. With topics, the higher rate saturates both cores, which caps the baseline.
- non-member: Two peers exchange 5 MB/s in a group. The third receives one message per second in the main network.
- member: One peer sends another 5 MB/s, and then 100 small messages per second.
- idle: Three peers are in the same 100 groups. The baseline is the whole peer without groups.
- joining: A peer without a trunk opens and joins a group. For the merge, three peers create one group at the same time.
"""

import argparse
import contextlib
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from tests.bench import meters
from tests.bench.peers.workers import Worker
from tests.bench.results.report import figure, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady
from tests.live.natlab import NatLab
from tests.live.processes import Host

FRAME_BYTES, FRAME_RATE = 62_500, 80
"""A video of 5 MB/s."""
SECOND_PORT = 5051


class Result(NamedTuple):
    """One row of the table."""

    what: str
    value: float
    baseline: float
    compared_with: str

    def __str__(self) -> str:
        cells = self.what, figure(self.value), figure(self.baseline), self.compared_with
        return f"| {' | '.join(cells)} |"


class PeerProcess(Worker):
    """A process that runs `group_peer.py` on an emulated host."""

    def __init__(self, host: Host, folder: Path, *genesis: str) -> None:
        script = str(Path(__file__).parent / "peers" / "group_peer.py")
        super().__init__(script, host.address, folder, *genesis, prefix=host.command)
        self.host, self.folder = host, folder

    def call(self, name: str, **arguments: object) -> Any:
        """Call a method of the process's `BenchPeer`."""
        return self.ask(do=name, **arguments)[name]

    def collect(self, topic: str, count: int) -> list[float]:
        """Return the latencies of the next `count` messages, in seconds."""
        delays: list[float] = self.call("collect", topic=topic, count=count)
        if len(delays) != count:
            raise SystemExit(f"Expected {count} messages on the topic {topic}, but received {len(delays)}.")
        return delays

    def cpu(self) -> float:
        """Return the CPU seconds so far, including those of threads that have ended."""
        return time.clock_gettime(~self.process.pid << 3 | 2)  # the process's CPU clock, as in clock_getcpuclockid(3)

    def received(self) -> int:
        """Return the bytes that the host has received, including all headers."""
        return int(
            Path(f"/proc/{self.process.pid}/net/dev").read_text(encoding="utf-8").partition("eth0:")[2].split()[0]
        )

    def stored(self) -> int:
        """Return the size of the log's segments, in all networks."""
        return sum(path.stat().st_size for path in self.folder.rglob("messages.sqlite-0*"))


@contextlib.contextmanager
def start_peers(count: int) -> Iterator[list[PeerProcess]]:
    """Run a main network."""
    with tempfile.TemporaryDirectory() as folder, NatLab(count, []) as lab, contextlib.ExitStack() as stack:
        peers: list[PeerProcess] = []
        for host in lab.public:
            peers.append(PeerProcess(host, Path(folder, host.address), *(each.host.address for each in peers[:1])))
            stack.callback(peers[-1].kill)
            peers[-1].receive("ready")
        wait_members(peers, "main")
        yield peers


def wait_members(peers: Sequence[PeerProcess], network: str) -> None:
    """Wait until the peers know each other in a network."""
    if not all(peer.call("wait_members", network=network, count=len(peers)) for peer in peers):
        raise SystemExit(f"The members of {network} have not found each other.")


def join(peers: Sequence[PeerProcess], network: str, port: int = 0) -> list[float]:
    """Join a group or, with a port, a second network. Return the seconds that each peer took."""
    name, arguments = ("separate", {"port": port}) if port else ("group", {})
    seconds = [peer.call(name, network=network, **arguments) for peer in peers]
    wait_members(peers, network)
    return seconds


def alternate(options: argparse.Namespace, *runs: Callable[[], Sequence[float]]) -> list[list[float]]:
    """Make the runs in turn, and return the median of each figure of each run."""
    results = [[run() for run in runs] for _ in range(options.rounds)]
    by_run = enumerate(zip(*results, strict=True))
    require_steady(options, {f"run {number}: first figure": [each[0] for each in found] for number, found in by_run})
    return [[*map(median, zip(*figures, strict=True))] for figures in zip(*results, strict=True)]


def capacity(options: argparse.Namespace) -> Iterator[Result]:
    """Four pairs of peers. Each peer sends its partner messages of 1 kB, at two rates.

    With topics, the higher rate saturates two cores, which caps the baseline's CPU time per message.
    """
    with start_peers(8) as peers:
        pairs = {f"pair{number}": peers[2 * number : 2 * number + 2] for number in range(4)}
        members = [(name, peer) for name, pair in pairs.items() for peer in pair]
        for name, pair in pairs.items():
            join(pair, name)
        for name, peer in members:
            for network in (name, "main"):
                peer.call("listen", network=network, topic=name)

        def run(network: str, rate: int) -> list[float]:
            count, before = max(1, round(6 * rate * options.scale)), sum(peer.cpu() for peer in peers)
            for name, peer in members:
                peer.call("publish", network=network or name, topic=name, count=count, size=1_000, rate=rate)
            for name, peer in members:
                peer.collect(name, count)
            return [(sum(peer.cpu() for peer in peers) - before) / len(peers) / (count * len(peers)) * 1e6]

        for rate in (10, 50):
            (groups,), (topics,) = alternate(options, partial(run, "", rate), partial(run, "main", rate))
            figure = f"capacity at {rate} messages/s: µs of a peer's CPU per message in the network"
            yield Result(figure, groups, topics, "four topics")


def non_member(options: argparse.Namespace) -> Iterator[Result]:
    """Two peers exchange a video in a group. A third receives one chat message per second in the main network."""
    seconds = max(1, round(8 * options.scale))
    with start_peers(3) as (sender, viewer, quiet):
        join([sender, viewer], "video")
        viewer.call("listen", network="video", topic="video")
        quiet.call("listen", network="main", topic="chat")
        time.sleep(5 * options.scale)

        def run(frames: int) -> list[float]:
            began, cpu, received, stored = time.monotonic(), quiet.cpu(), quiet.received(), quiet.stored()
            sender.call("publish", network="video", topic="video", count=frames, size=FRAME_BYTES, rate=FRAME_RATE)
            sender.call("publish", network="main", topic="chat", count=seconds, size=100, rate=1)
            time.sleep(seconds)
            took = time.monotonic() - began
            figures = [(quiet.cpu() - cpu) / took * 100, (quiet.received() - received) / took]
            viewer.collect("video", frames)
            quiet.collect("chat", seconds)
            return [*figures, quiet.stored() - stored]

        beside, alone = alternate(options, lambda: run(seconds * FRAME_RATE), lambda: run(0))
    yield Result("non-member: % of a core", beside[0], alone[0], "no video")
    yield Result("non-member: bytes/s received", beside[1], alone[1], "no video")
    yield Result("non-member: bytes added to its log", beside[2], alone[2], "no video")


def member(options: argparse.Namespace) -> Iterator[Result]:
    """One peer sends another a video, and then 100 small messages per second."""
    frames, count = max(1, round(4 * FRAME_RATE * options.scale)), max(1, round(300 * options.scale))
    with start_peers(2) as peers:
        sender, viewer = peers
        for network, port in (("group", 0), ("second", SECOND_PORT)):
            join(peers, network, port)
            viewer.call("listen", network=network, topic="video")

        def run(network: str) -> list[float]:
            before = sender.cpu() + viewer.cpu()
            sender.call("publish", network=network, topic="video", count=frames, size=FRAME_BYTES, rate=FRAME_RATE)
            viewer.collect("video", frames)
            cpu = sender.cpu() + viewer.cpu() - before
            sender.call("publish", network=network, topic="video", count=count, size=100, rate=100)
            return [cpu / (frames * FRAME_BYTES) * 1e9, median(viewer.collect("video", count)) * 1e3]

        group, second = alternate(options, lambda: run("group"), lambda: run("second"))
    yield Result("member: ns of both peers' CPU per byte", group[0], second[0], "second network")
    yield Result("member: median latency, ms", group[1], second[1], "second network")


def idle(options: argparse.Namespace) -> Iterator[Result]:
    """Three peers are in the same groups. The cost of one group is compared with that of a peer without groups."""
    with start_peers(3) as peers:

        def measure(settle: float, seconds: float) -> list[float]:
            time.sleep(settle * options.scale)
            began, cpu, received = time.monotonic(), peers[1].cpu(), peers[1].received()
            time.sleep(seconds * options.scale)
            took, pid = time.monotonic() - began, peers[1].process.pid
            rates = [(peers[1].cpu() - cpu) / took * 100, (peers[1].received() - received) / took]
            return [*rates, meters.memory(pid) * 2**20 / 1e6, len(os.listdir(f"/proc/{pid}/fd"))]

        without = measure(5, 15)
        names = [f"group{number}" for number in range(options.groups)]
        for peer in peers:
            for name in names:
                peer.call("group", network=name)
        for name in names:
            wait_members(peers, name)
        total = measure(20, 60)
    units = "% of a core", "bytes/s received", "MB", "open files"
    for what, before, after in zip(units, without, total, strict=True):
        yield Result(f"idle, each of {len(names)} groups: {what}", (after - before) / len(names), before, "the peer")


def joining(options: argparse.Namespace) -> Iterator[Result]:
    """A peer opens and joins a group that another has created. Then three peers create one group at the same time."""
    with start_peers(options.rounds + 2) as (creator, *others):
        joins, networks, merges = [], [], []
        for number, peer in enumerate(others[1:]):  # a new peer has no trunk yet
            creator.call("group", network=f"group{number}")
            time.sleep(1.5)  # for the advertisement to arrive
            joins.append(peer.call("group", network=f"group{number}"))
            networks.append(join([creator, peer], f"second{number}", SECOND_PORT + number)[1])
            began, rivals = time.monotonic(), [creator, others[0], peer]
            for rival in rivals:
                rival.send(do="group", network=f"merged{number}")
            wait_members(rivals, f"merged{number}")
            merges.append(time.monotonic() - began)
    yield Result("joining, s", median(joins), median(networks), "second network")
    yield Result("merging after simultaneous creation, s", median(merges), median(joins), "joining")


CASES = {case.__name__.replace("_", "-"): case for case in (capacity, non_member, member, idle, joining)}


def main() -> None:
    """Run the selected cases, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=[*CASES], help="default: all")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for all durations (default: 1)")
    parser.add_argument("--groups", type=int, default=100, help="the number of idle groups (default: 100)")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, None)
    lines = ["| figure | with groups | baseline | the baseline is |", "|---" * 4 + "|"]
    print(*lines, sep="\n")
    for name in options.cases:
        for result in CASES[name](options):
            lines.append(str(result))
            print(result, flush=True)
    if options.write:
        write(options.write, "\n".join(lines), f"{options.rounds} rounds, {meters.revision()}, {meters.machine()}.")


if __name__ == "__main__":
    main()
