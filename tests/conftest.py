"""pytest configuration: the --full option, a shared bytecode cache, and seeds in failure reports."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Generator

import pytest
from hypothesis import settings

from tests import scale
from tests.seeding.hooks import is_seeded
from tests.seeding.seed import reproduction_hint


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="run network, fault and property tests at full size")


def pytest_configure(config: pytest.Config) -> None:
    """Set the test size, and speed up subprocesses.

    If writing bytecode is disabled, each subprocess spends two seconds compiling Twisted. Subprocesses therefore share
    a temporary bytecode cache, which is removed after the run.
    """
    scale.is_full = bool(config.getoption("full"))
    if scale.is_full:
        settings.load_profile("twisted_p2p-full")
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
