"""Tests of shared dictionaries, mostly in simulated networks."""

import gc

from twisted_p2p.sim.world import GARBAGE_THRESHOLD

gc.set_threshold(GARBAGE_THRESHOLD)
