"""Counts the wrong and the missing marks `replayed` in the join fuzzer's plans, for the checkout and for a release.

All hosts of a plan run the same version, so the plans with older releases are left out. No plan is a grown one.
"""

import argparse
from collections import Counter
from itertools import count, islice

from tests.released import PREVIOUS
from tests.sim.conditions.versions import CHECKOUT
from tests.sim.join_checks import DELIVERIES, NEW_MARKED, OLD_UNMARKED
from tests.sim.join_fuzz import Conditions, generate_plan, play

OLD_WITH_RIGHT_CLOCKS = f"{OLD_UNMARKED}, right clocks"


def measure(seeds: list[int], version: str) -> Counter[str]:
    """Return the counts of these plans. The old messages count only in plans with right clocks, in all and by case."""
    total = Counter[str]()
    for seed in seeds:
        happened = play(generate_plan(seed, may_grow=False), version).happened
        total.update({name: happened[name] for name in (DELIVERIES, NEW_MARKED)})
        if not Conditions.of(seed).has_wrong_clocks:
            cases = {name: number for name, number in happened.items() if name.startswith(OLD_UNMARKED)}
            total.update(cases | {OLD_WITH_RIGHT_CLOCKS: sum(cases.values())})
    return total


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.join_marks", description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="number of plans to run (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("versions", nargs="*", default=[PREVIOUS.name, CHECKOUT], help="(default: %(default)s)")
    options = parser.parse_args()
    uniform = (seed for seed in count(options.first) if not Conditions.of(seed).has_older_releases)
    seeds = [*islice(uniform, options.seeds)]
    for version in options.versions:
        print(f"{version}, {len(seeds)} plans:")
        for name, number in sorted(measure(seeds, version).items()):
            print(f"  {number:7} {name}", flush=True)


if __name__ == "__main__":
    main()
