"""What every run of pytest has: the option for full sizes, programs that start quickly, and seeds in failures."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Generator

import pytest

from tests import scale
from tests.seeding.hooks import is_seeded
from tests.seeding.seed import reproduction_hint


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="play networks and faults in full size")


def pytest_configure(config: pytest.Config) -> None:
    """Tell the tests their size, and let programs start quickly.

    Where Python is told to write no bytecode beside the sources, each program that a test starts compiles Twisted anew,
    for two seconds. Those programs share a folder for it, which goes with the run.
    """
    scale.is_full = bool(config.getoption("full"))
    if os.environ.pop("PYTHONDONTWRITEBYTECODE", "") and "PYTHONPYCACHEPREFIX" not in os.environ:
        folder = tempfile.TemporaryDirectory(prefix="bytecode-")
        os.environ["PYTHONPYCACHEPREFIX"] = folder.name
        config.add_cleanup(folder.cleanup)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the seed and the reproduction command to the report of a failed unit test."""
    report = yield
    if report.failed and is_seeded(getattr(item, "cls", None)):
        options = ["--full"] if scale.is_full else []
        report.sections.append(("seed", reproduction_hint("pytest", item.nodeid, *options)))
    return report
