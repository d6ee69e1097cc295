"""Switches off each tuning rule of the file scheduler, and prints the case that gets worse without it.

The figures are virtual seconds until the receivers have everything, for each seed, unless the rule saves traffic.
"""

import argparse
import sys
from math import inf
from typing import Any, NamedTuple
from unittest.mock import patch

from tests.sim.swarm_cases import CASES
from tests.sim.swarms import play
from twisted_p2p.core.files import ledger, piece_selector, pipeline, upload_queue
from twisted_p2p.core.files.ledger import UploadLedger
from twisted_p2p.core.files.piece_selector import PieceSelector
from twisted_p2p.nodes.files import holder_candidates, piece_requests
from twisted_p2p.nodes.folders import batch_pull, content_download
from twisted_p2p.nodes.pull import strategies


class Rule(NamedTuple):
    """A rule is switched off by giving the attribute `name` of `owner` this `value`."""

    case: str
    owner: Any
    name: str
    value: Any
    scale: float = 1.0
    finish: Any = max
    """Selects the receiver whose time counts."""
    traffic: str = ""
    """For a rule that saves traffic instead of time: `copies` or `surplus`."""


RULES = {
    "declines": Rule("thin", UploadLedger, "is_reserved", lambda *_: False),
    "short-pipeline": Rule("home", pipeline, "RECORD_BYTES", 2**18, 0.5),
    "more-files": Rule("distant-photos", content_download, "LARGE_FILE_LANES", 5),
    "small-batches": Rule("folder", batch_pull, "MIN_BATCH_BYTES", 2**20),
    "far-slower": Rule("slow-holder", piece_selector, "_SLOWER_SECONDS", 1e6),
    "patience": Rule("slow-receiver", PieceSelector, "_is_patient", lambda *_: True, finish=min),
    "rotation": Rule("hidden-server", strategies, "ROTATION_INTERVAL", inf),
    "turns": Rule("classroom", upload_queue.UploadQueue, "has_room", lambda *_: True),
    "more-holders": Rule("classroom", holder_candidates, "MAX_CONNECTED_HOLDERS", 8, traffic="surplus"),
    "crowd-patience": Rule("classroom", piece_selector, "_CROWD_SLOWER_FACTOR", 4, traffic="surplus"),
    "crowd-polls": Rule("classroom", piece_requests, "_MAX_CROWD_SLOWDOWN", 1, traffic="surplus"),
    "crowd-declines": Rule("classroom", ledger, "_CROWD_FACTOR", 1, traffic="copies"),
    "wide-uplink": Rule("slow-downlinks", upload_queue.UploadQueue, "_is_wide", False),
    "probing": Rule("unequal-downlinks", upload_queue, "_PROBE_OVERBOOKING", 1.5),
    "spare-uplink": Rule("slow-downlinks", upload_queue.UploadQueue, "is_underused", lambda *_: False),
    "spare-seeder": Rule("fast-seeder", PieceSelector, "_has_spare_capacity", lambda *_: False),
}


def cost(rule: Rule, seed: int) -> float:
    outcome = play(CASES[rule.case].scaled(rule.scale), seed)
    if outcome.errors:
        return inf
    return getattr(outcome, rule.traffic) if rule.traffic else rule.finish(outcome.times)


def compare(rule: Rule, seeds: range) -> tuple[list[float], list[float]]:
    """Return the costs with the rule, and without it."""
    with_rule = [cost(rule, seed) for seed in seeds]
    with patch.object(rule.owner, rule.name, rule.value):
        return with_rule, [cost(rule, seed) for seed in seeds]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.swarm_rules", description=__doc__)
    parser.add_argument("rules", nargs="*", metavar="RULE", help=f"{', '.join(RULES)} (default: all)")
    parser.add_argument("--seeds", type=int, default=3, help="number of runs per rule (default: 3)")
    options = parser.parse_args()
    for name in options.rules or RULES:
        on, off = (" ".join(f"{each:6.2f}" for each in times) for times in compare(RULES[name], range(options.seeds)))
        print(
            f"{name:15} {RULES[name].case:14} {RULES[name].traffic or 'seconds':7} with: {on}   without: {off}",
            flush=True,
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
