"""Which tests pytest runs, and where: the project's configuration, applied to a tree of sample tests."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.processes import ROOT, TIMEOUT

SAMPLES = (
    "core/test_unit.py",
    "core/long_simulation.py",
    "quick/live_quick.py",
    "live/net/live_slow.py",
    "live/tools/live_tool.py",
)
GROUPED = """
import pytest

@pytest.mark.parametrize("number", range(20))
@pytest.mark.xdist_group("shared")
def test_sample(number):
    pass
"""
SCRATCH = """
import os, subprocess, sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

class ScratchTests(SynchronousTestCase):
    def test_sample(self):
        Path(self.mktemp()).touch()
        Path("relative").touch(exist_ok=False)
        subprocess.run([sys.executable, "-c", "import not_installed"], check=True)
        Path(__file__).with_name(f"{os.getpid()}.cwd").write_text(os.getcwd(), encoding="utf-8")
"""


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    for name in SAMPLES:
        path = tmp_path / "tests" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("def test_sample():\n    pass\n", encoding="utf-8")
    shutil.copy(ROOT / "setup.cfg", tmp_path)
    shutil.copy(ROOT / "tests/conftest.py", tmp_path / "tests")
    return tmp_path


def run_pytest(tree: Path, *arguments: str) -> str:
    # Without its own base, a run with -n deletes the temporary files of earlier runs, which can take minutes.
    options = ["-v", "-o", f"pythonpath={ROOT}", f"--basetemp={tree / 'temporary'}"]
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    done = subprocess.run(command, cwd=tree, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ((), {"test_unit", "live_quick"}),
        (("--long",), {"long_simulation"}),
        (("tests/core/long_simulation.py", "tests/live"), {"long_simulation", "live_slow"}),
        (("tests/live/tools",), {"live_tool"}),
    ],
)
def test_long_and_live_tests_run_only_when_named(tree: Path, arguments: tuple[str, ...], expected: set[str]) -> None:
    output = run_pytest(tree, "-p", "no:xdist", *arguments)
    assert set(re.findall(r"(\w+)\.py::test_sample PASSED", output)) == expected


def test_tests_of_one_group_run_on_one_worker(tree: Path) -> None:
    (tree / "tests/core/test_unit.py").write_text(GROUPED, encoding="utf-8")
    workers = re.findall(r"\[(gw\d)\].* PASSED tests/core/test_unit", run_pytest(tree, "-n", "2"))
    assert (len(workers), len(set(workers))) == (20, 1)


@pytest.mark.parametrize(("arguments", "processes"), [((), 1), (("-n", "2", "--dist", "each"), 2)])
def test_each_process_has_a_temporary_working_directory(tree: Path, arguments: tuple[str, ...], processes: int) -> None:
    (tree / "tests/core/test_unit.py").write_text(SCRATCH, encoding="utf-8")
    (tree / "not_installed.py").touch()
    run_pytest(tree, "tests/core/test_unit.py", *arguments)
    folders = {Path(file.read_text(encoding="utf-8")) for file in tree.glob("tests/core/*.cwd")}
    assert [folder.exists() for folder in folders] == [False] * processes
