"""pytest configuration: the choice of suites and sizes, working directories, a bytecode cache, and seeds in reports."""

import os
import tempfile
import unittest
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import settings

from tests import scale, withheld
from tests.seeding.hooks import is_seeded
from tests.seeding.seed import reproduction_hint

LIVE = Path(__file__).parent / "live"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="run network, fault and property tests at full size")
    parser.addoption("--long", action="store_true", help="run the long tests (long_*.py) instead of the others")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the live, tool, host and long tests. pytest does not ask about a path that its command line names."""
    if collection_path in (LIVE, LIVE / "tools", LIVE / "hosts"):
        return True
    if collection_path.suffix == ".py" and collection_path.name.startswith("long_") != config.getoption("long"):
        return True
    return None


def pytest_configure(config: pytest.Config) -> None:
    """Set the test size, and speed up subprocesses.

    If writing bytecode is disabled, each subprocess spends two seconds compiling Twisted. Subprocesses therefore share
    a temporary bytecode cache, which is removed after the run.
    """
    config.addinivalue_line("markers", "nightly: of CI's stages, only `tools` runs this test")
    scale.is_full = bool(config.getoption("full"))
    if scale.is_full:
        settings.load_profile("twisted_p2p-full")
    if os.environ.pop("PYTHONDONTWRITEBYTECODE", "") and "PYTHONPYCACHEPREFIX" not in os.environ:
        folder = tempfile.TemporaryDirectory(prefix="bytecode-")
        os.environ["PYTHONPYCACHEPREFIX"] = folder.name
        config.add_cleanup(folder.cleanup)
    _distribute_by_group(config)


def _distribute_by_group(config: pytest.Config) -> None:
    """With -n, send the tests in order to the next free worker, and those of one `xdist_group` to the same worker.

    This equals `--dist loadgroup --no-loadscope-reorder`, which pytest would reject in `addopts` without pytest-xdist.
    """
    if hasattr(config, "workerinput"):
        config.option.loadgroup = True
    elif config.getoption("dist", "no") == "load":
        config.option.dist, config.option.loadscopereorder = "loadgroup", False


@pytest.fixture(scope="session")
def _process_folder() -> Iterator[str]:
    # The paths of `tmp_path_factory` are longer, and Windows limits a path to 260 characters.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        yield folder


@pytest.fixture(autouse=True)
def _private_working_directory(request: pytest.FixtureRequest, _process_folder: str) -> Iterator[None]:
    """Run each `TestCase` in a folder that belongs to this process, as trial does.

    `mktemp` creates folders in the working directory, with truncated names that can collide between processes. pytest
    functions create their files in `tmp_path`, which is already private.
    """
    with pytest.MonkeyPatch.context() as patch:
        if isinstance(request.instance, unittest.TestCase):
            patch.chdir(_process_folder)
            # Child processes must still import this tree if it is not installed.
            patch.setenv("PYTHONPATH", str(request.config.rootpath), prepend=os.pathsep)
        yield


@pytest.fixture(autouse=True)
def _no_withheld_frames() -> Iterator[None]:
    with withheld.forbidden():
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the seed and the reproduction command to the report of a failed unit test."""
    report = yield
    if report.failed and is_seeded(getattr(item, "cls", None)):
        options = ["--full"] if scale.is_full else []
        report.sections.append(("seed", reproduction_hint("pytest", item.nodeid, *options)))
    return report
