"""Tests on simulated networks, mostly small. Run them at full size with: python -m pytest tests/sim --full"""

import gc

from twisted_p2p.sim.world import GARBAGE_THRESHOLD

gc.set_threshold(GARBAGE_THRESHOLD)
