"""Plays the plans of `python -m twisted_p2p.sim fuzz`, whose own command cannot recognise the known failures."""

import sys

from tests.sim.seed_runner import run_seeds
from twisted_p2p.sim.fuzz import add_feed, generate_plan, play

if __name__ == "__main__":
    sys.exit(run_seeds("tests.sim.broadcast_fuzz", __doc__, generate_plan, play, add_feed=add_feed))
