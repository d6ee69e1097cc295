"""Imports all unit tests and prints the project modules that draw random values at import time, before any seeding."""

import random
import sys
from importlib import import_module
from pathlib import Path

from tests.seeding.sources import seeded

ROOT = Path(__file__).resolve().parents[2]
HARMLESS = {"twisted_p2p.net.tls"}
"""Signs a certificate that it discards."""


def main(selected: list[str]) -> None:
    """Check the `selected` modules, or all. In the output, `random` stands for the global generator."""
    paths = sorted([*ROOT.glob("tests/**/test_*.py"), *ROOT.glob("tests/**/long_*.py")])
    modules = selected or [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths]
    with seeded("imports") as streams:
        state = random.getstate()
        for module in modules:
            import_module(module)
        if random.getstate() != state:
            print("random")
    for name in sorted(streams.consumers - HARMLESS):
        if name.startswith(("tests.", "twisted_p2p.", *selected)):
            print(name)


if __name__ == "__main__":
    main(sys.argv[1:])
