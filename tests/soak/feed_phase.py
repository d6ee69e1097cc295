"""The last phase of a run: peers return and join beside full logs, while a sender never pauses.

It has four peers of its own, on lines with a delay, because a full log must drop bundles during a round trip. This
module is also their program.
"""

import argparse
import itertools
import signal
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import attrs

from tests.live.netlab import Lab
from tests.live.processes import Process, wait_until
from tests.soak.cluster import Cluster
from tests.soak.history import History, Record, RunDirectory, select
from twisted_p2p import LAN, Gap, Network
from twisted_p2p import History as Backlog
from twisted_p2p.sim.feeds import MAX_LAG, STEADY_TIME, catch_up_limit

NAMES = SENDER, HOLDER, RETURNER, JOINER = "sender", "holder", "returner", "joiner"
PORT = 5050
RATE, RETENTION_COUNT, ROUND_TRIP = 30, 900, 0.1
"""Messages per second, the bundles in a log, and seconds. The logs outlast the search for a gap."""
MAX_DELAY = LAN.gap_patience / 2
"""Seconds that a message may take to the holder. It must not wait for the search of another peer."""


def find_disorder(history: Sequence[Record]) -> list[str]:
    """Return the places at which a reader has repeated a bundle, or skipped one without a gap."""
    return [
        f"bundle {item['first']} follows {before['last']}"
        for before, item in itertools.pairwise(select(history, "item"))
        if item["first"] != before["last"] + 1 and not (item["sent"] and item["first"] == before["last"])
    ]


def live_since(history: Sequence[Record], now: float) -> float | None:
    """Return since when a reader's newest message has never been older than `MAX_LAG`, or None if it is now."""
    since = None
    for item in reversed([item for item in select(history, "item") if item["sent"]]):
        if item["sent"] < now - MAX_LAG:
            break
        since = now = item["t"]
    return since


class FeedPhase:
    """Runs the phase, and records its violations in the nemesis history."""

    def __init__(self, cluster: Cluster, lab: Lab) -> None:
        self._cluster, self._hosts = cluster, dict(zip(NAMES, lab.hosts, strict=True))
        self._directory = cluster.directory.group("full-logs")
        self._processes, self._starts = dict[str, Process](), itertools.count(1)

    def run(self) -> None:
        self._directory.root.mkdir()
        for name in SENDER, HOLDER, RETURNER:
            self._start(name)
        self._wait_until_live(HOLDER, RETURNER)
        self._kill(RETURNER)
        time.sleep(RETENTION_COUNT / RATE + 5)
        self._start(RETURNER)
        self._start(JOINER)
        self._cluster.record("full logs", seconds=self._wait_until_live(RETURNER, JOINER))
        items = [item for item in select(self._read(HOLDER), "item") if item["sent"]]
        if (delay := max(time.time() - items[-1]["t"], *(item["t"] - item["sent"] for item in items))) > MAX_DELAY:
            self._cluster.record("violation", kind="stall", name=HOLDER, text=f"a message has taken {delay:.0f} s")
        for name in NAMES:
            self._kill(name)
            for text in find_disorder(self._read(name)):
                self._cluster.record("violation", kind="out of order", name=name, text=text)
        for name in RETURNER, JOINER:
            if all(item["sent"] for item in select(self._read(name), "item")):
                self._cluster.record(
                    "violation", kind="no gap", name=name, text="it has not reported the expired bundles"
                )

    def _read(self, name: str) -> list[Record]:
        return self._directory.history(name).read_new()

    def _start(self, name: str) -> None:
        program = [sys.executable, "-m", __name__, self._directory.root, name, self._hosts[SENDER].address]
        log_name, began = f"{name}-{next(self._starts)}", time.time()
        self._processes[name] = Process([*self._hosts[name].command, *program], self._cluster.directory.logs, log_name)
        wait_until(lambda: self._ready_at(name) > began, f"the start of the {name}")

    def _ready_at(self, name: str) -> float:
        return max((record["t"] for record in select(self._read(name), "ready")), default=0.0)

    def _kill(self, name: str) -> None:
        self._processes[name].popen.send_signal(signal.SIGKILL)
        self._processes[name].popen.wait()

    def _wait_until_live(self, *names: str) -> dict[str, float]:
        """Return how many seconds after its join each reader was live. Exceeding the bound is a violation."""
        began, limit = {name: self._ready_at(name) for name in names}, catch_up_limit(LAN)
        while True:
            time.sleep(1)
            now = time.time()
            since = {name: live_since(self._read(name), now) or now for name in names}
            late = [name for name, at in since.items() if at > began[name] + limit]
            for name in late:
                self._cluster.record("violation", kind="stall", name=name, text=f"not live within {limit:g} s")
            if late or max(since.values()) < now - STEADY_TIME:
                return {name: round(max(0.0, at - began[name]), 1) for name, at in since.items()}


def run_feed_phase(cluster: Cluster) -> None:
    with Lab(len(NAMES), delay=ROUND_TRIP / 2) as lab:
        FeedPhase(cluster, lab).run()


def send_feed(peer: Network) -> None:
    began = time.monotonic()
    for number in itertools.count():
        time.sleep(max(0.0, began + number / RATE - time.monotonic()))
        peer.broadcast(time.time())


def read_feed(peer: Network, history: History, cursor: int) -> None:
    """Record each message and gap. `sent` is None for a gap."""
    for item in peer.messages(after=cursor):
        first, last, sent = (item.first, item.last, None) if isinstance(item, Gap) else (item.seq, item.seq, item.value)
        history.record("item", first=first, last=last, sent=sent, cursor=item.cursor)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path)
    parser.add_argument("name", choices=NAMES)
    parser.add_argument("seed")
    options = parser.parse_args()
    history = RunDirectory(options.root).history(options.name)
    cursor = max((item["cursor"] for item in select(history.read_new(), "item")), default=0)
    peer = Network(
        lan=True,
        genesis=options.name == SENDER,
        data_dir=options.root / options.name,
        history=Backlog() if options.name == JOINER else None,
        config=attrs.evolve(LAN, retention_count=RETENTION_COUNT),
    )
    peer.start(PORT)
    if options.name == SENDER:
        history.record("ready")
        send_feed(peer)
    else:
        reader = threading.Thread(target=read_feed, args=(peer, history, cursor))
        reader.start()
        peer.join_network(f"{options.seed}:{PORT}", timeout=None)
        history.record("ready")
        reader.join()


if __name__ == "__main__":
    main()
