"""Tests. `test_*.py` run under trial and pytest alike; `live/live_*.py` and `sim/long_*.py` under pytest only."""

import os
import sys

if {"pytest", "unittest"} & sys.modules.keys():  # not in peers that tests and benchmarks start: it takes 6 MiB
    from tests.seeding.seed import pin_hash_seed

    pin_hash_seed()  # before the slow imports, because it may restart the interpreter

    from tests.seeding.hooks import install

    install()
    # Peers that tests start must not use the developer's data directory.
    os.environ.pop("P2P_DATA_DIR", None)
