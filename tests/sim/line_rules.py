"""Switches off each of broadcast's rules for slow lines, and prints the case that gets worse without it.

The times are virtual seconds for each seed. The mean copies per delivery follow in brackets.
"""

import argparse
import gc
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from math import inf
from statistics import mean
from typing import Any, NamedTuple
from unittest.mock import patch

from tests.sim import line_cases as cases
from tests.sim.blocks import Workload
from tests.sim.line_cases import UNEQUAL, Cost
from twisted_p2p.core.broadcast import pull, sender, uplink
from twisted_p2p.core.broadcast.catchup import CatchUp
from twisted_p2p.core.broadcast.pull import PullServer
from twisted_p2p.core.broadcast.queues import LinkQueues
from twisted_p2p.core.broadcast.routes import RouteTable
from twisted_p2p.core.broadcast.send_state import LinkFlow, Upload
from twisted_p2p.core.broadcast.sender import BundleSender
from twisted_p2p.core.broadcast.tree import BroadcastTree
from twisted_p2p.core.broadcast.uplink import Uplink
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

CASES: dict[str, Callable[[int], Cost]] = {
    "blocks": partial(cases.blocks, workload=Workload(16, mbit=0, blocks=6, transactions=0.5)),
    "returning-sender": partial(cases.returning_sender, others=100),
    "returning-among-slow": partial(cases.returning_sender, others=1),
    "slow-first-neighbour": cases.slow_first_neighbour,
    "late-links": cases.links_open_during_upload,
    "catch-up": cases.block_during_catch_up,
    "slow-holder": partial(cases.backlog_from_slow_holder, count=40, size=30_000),
    "slow-holder-block": partial(cases.backlog_from_slow_holder, count=1, size=250_000),
    "equal-blocks": partial(cases.blocks, workload=Workload(32, blocks=6, transactions=0.5)),
    "slow-miner": partial(cases.series, rates=(*[50] * 7, 1), size=200_000, count=3, every=20, is_fair=True),
    "fair-backlog": partial(cases.returning_sender, others=50, is_fair=True),
    "camera": partial(cases.series, rates=[100] * 4, size=100_000, count=60, every=0.1, delay=0.1),
    "slow-viewer": partial(cases.series, rates=(50, 50, 1, 50, 50), size=100_000, count=60, every=0.2, downlink=16),
    "adsl-viewers": partial(cases.series, rates=(1, 1, 10), size=200_000, count=1, every=4, delay=0.01, downlink=16),
    "short-blocks": partial(cases.series, rates=[100] * 5, size=40_000, count=4, every=10, delay=0.075),
    "far-backlog": cases.far_backlog,
    "far-burst": partial(cases.one_burst, rates=[10] * 3, count=18, size=200_000, delay=0.15),
    "far-stream": partial(cases.drawn, conditions=1234119),
    "far-block": partial(cases.drawn, conditions=1234161),
    "photos": partial(cases.one_burst, rates=(1, 1, 4, 10, 1, 1), count=5, size=200_000),
    "readings": partial(cases.one_burst, rates=(1, *[20] * 7), count=200, size=4_000, pause=0.1),
    "export": partial(cases.one_burst, rates=(*UNEQUAL, 1, 1), count=300, size=4_000),
    "export-12k": partial(cases.one_burst, rates=(*[1] * 7, 4), count=100, size=12_000),
    "burst-4k": partial(cases.shared_burst, rates=UNEQUAL, size=4_000),
    "burst-12k": partial(cases.shared_burst, rates=UNEQUAL, size=12_000),
}


class Rule(NamedTuple):
    """A rule is switched off by giving the attribute `name` of `owner` this `value`, always or `within` one method."""

    case: str
    owner: Any
    name: str
    value: Any
    within: tuple[type, str] | None = None

    def switch_off(self) -> AbstractContextManager[object]:
        """Return a context in which the rule does not apply."""
        if self.within is None:
            return patch.object(self.owner, self.name, self.value)
        method, original = getattr(*self.within), getattr(self.owner, self.name)

        def without_rule(*arguments: Any) -> Any:
            setattr(self.owner, self.name, self.value)
            try:
                return method(*arguments)
            finally:
                setattr(self.owner, self.name, original)

        return patch.object(*self.within, without_rule)


def _no(*_: object, **__: object) -> bool:
    return False


RULES = {
    "pull": Rule("blocks", LinkQueues, "is_local", lambda _: True),
    "decline": Rule("fair-backlog", Uplink, "has_room", lambda *_: True, (PullServer, "_has_room")),
    "two-uploads": Rule("equal-blocks", PullServer, "_starts_with_two", _no),
    "probe": Rule("slow-first-neighbour", Uplink, "probe", _no),
    "long-probe": Rule("far-block", uplink, "_FIRST_PROBE_SHARE", 0),
    "stream-rate": Rule("far-stream", Uplink, "can_sustain", lambda *_: True),
    "standing": Rule("camera", LinkFlow, "standing_seconds", _no),
    "first-push": Rule("short-blocks", sender, "QUIET_FACTOR", inf),
    "origin-pause": Rule("slow-miner", pull, "ORIGIN_PAUSE", 0.0),
    "yield": Rule("adsl-viewers", Uplink, "is_yielding", _no),
    "first-copy": Rule("catch-up", LinkFlow, "sent_until", lambda *_: inf),
    "ranges": Rule("slow-holder", sender, "RANGE_ROUND_TRIPS", inf, (BundleSender, "_count_upload")),
    "finish-range": Rule("far-burst", Upload, "continues", lambda upload, remaining, rtt, now: now < upload.ends_at),
    "wait-for-line": Rule("photos", LinkQueues, "is_receiving", _no),
    "bypass-line": Rule("slow-holder-block", LinkQueues, "is_slow_frame", _no),
    "queue-delay": Rule("burst-4k", LinkQueues, "delay", _no, (CatchUp, "_is_overdue")),
    "detour": Rule("export-12k", LinkQueues, "is_any_queued", _no, (CatchUp, "_ask")),
    "omit-notice": Rule("burst-12k", LinkQueues, "is_any_queued", _no, (CatchUp, "_notify_in_sync")),
    "no-early-request": Rule("burst-12k", LinkQueues, "is_queued", _no, (CatchUp, "request_now")),
    "credit": Rule("burst-4k", RouteTable, "_spend_credit", _no),
    "uplink-full": Rule("readings", RouteTable, "_is_uplink_full", _no),
    "prune-congested": Rule("export", BroadcastTree, "on_congested", _no),
}


def compare(rule: Rule, seeds: range) -> tuple[list[Cost], list[Cost]]:
    """Return the costs with the rule, and without it."""
    with_rule = [*map(CASES[rule.case], seeds)]
    with rule.switch_off():
        return with_rule, [*map(CASES[rule.case], seeds)]


def _format(costs: list[Cost]) -> str:
    return f"{' '.join(f'{each.seconds:6.2f}' for each in costs)} ({mean(each.copies for each in costs):.2f})"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.line_rules", description=__doc__)
    parser.add_argument("rules", nargs="*", metavar="RULE", help=f"{', '.join(RULES)} (default: all)")
    parser.add_argument("--seeds", type=int, default=6, help="number of runs per rule (default: 6)")
    options = parser.parse_args()
    gc.set_threshold(GARBAGE_THRESHOLD)
    for name in options.rules or RULES:
        on, off = map(_format, compare(RULES[name], range(1, 1 + options.seeds)))
        print(f"{name:17} {RULES[name].case:21} with: {on}   without: {off}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
