"""Seeding of unit tests, checked with real test runners."""

import os
import random
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.seeding.sources import seeded

ROOT = Path(__file__).resolve().parents[3]
SAMPLES = "tests.seeding.samples"
RUNNERS = {
    "trial": ["-m", "twisted.trial", SAMPLES],
    "trial script": [str(Path(sys.executable).with_name("trial")), SAMPLES],
    "trial -j 2": ["-m", "twisted.trial", "-j", "2", SAMPLES],
    "pytest": ["-m", "pytest", "-p", "no:cacheprovider", "--tb=short", str(ROOT / "tests/seeding/samples.py")],
}


def run_python(folder: Path, arguments: list[str], **variables: str) -> str:
    """Return the output of a Python process that inherits no seed."""
    environ = {name: value for name, value in os.environ.items() if name not in ("P2P_TEST_SEED", "PYTHONHASHSEED")}
    environ |= {"PYTHONPATH": str(ROOT), **variables}
    done = subprocess.run([sys.executable, *arguments], cwd=folder, env=environ, capture_output=True, text=True)
    return done.stdout + done.stderr


def values(output: str, kind: str = "random") -> set[str]:
    """Return the values of one kind in the samples' failure messages."""
    return set(re.findall(rf"{kind}=<([-\w. ]+)>", output))


def test_all_runners_draw_the_same_values_and_print_the_seed(tmp_path: Path) -> None:
    """Values differ between tests but not between runners or workers. Trial also fixes the hash seed."""
    outputs = {name: run_python(tmp_path, arguments) for name, arguments in RUNNERS.items()}
    assert len(values(outputs["trial"])) == 3
    assert len(values(outputs["trial"], "hash")) == 1
    for name, output in outputs.items():
        assert values(output) == values(outputs["trial"]), name
        assert output.count("Random seed: 0. To reproduce:") == 4, name
        assert "number=1234" in output, name
        if name != "pytest":
            assert values(output, "hash") == values(outputs["trial"], "hash"), name


@pytest.mark.parametrize("runner", ["trial -j 2", "pytest"])
def test_printed_command_reproduces_a_failure_under_another_seed(tmp_path: Path, runner: str) -> None:
    """The command runs the one test, which fails with the values that it had in the full run."""
    output = run_python(tmp_path, RUNNERS[runner], P2P_TEST_SEED="other seed")
    [command] = re.findall(r"^ +(P2P_TEST_SEED=.*test_exception)$", output, re.MULTILINE)
    words = shlex.split(command)
    program = words.index("python")
    variables = dict(word.split("=") for word in words[:program])
    arguments = words[program + 1 :]
    if runner == "pytest":  # its test ids are relative to the repository
        arguments[-1] = str(ROOT / arguments[-1])
    repeated = values(run_python(tmp_path, arguments, **variables))
    assert len(repeated) == 1
    assert repeated <= values(output)
    assert not repeated & values(run_python(tmp_path, arguments))


def test_no_unit_test_module_draws_at_import_time(tmp_path: Path) -> None:
    """A module-level key would differ in each run. If this fails, create the value in `setUp` or from a constant."""
    assert run_python(tmp_path, ["-m", "tests.seeding.importcheck"]) == ""


def test_import_check_reports_module_level_randomness(tmp_path: Path) -> None:
    """The check above can fail."""
    (tmp_path / "careless.py").write_text("import random, secrets\nKEY, DELAY = secrets.token_bytes(), random.random()")
    assert run_python(tmp_path, ["-m", "tests.seeding.importcheck", "careless"]).split() == ["random", "careless"]


class RealRandomnessTests(SynchronousTestCase):
    """Live tests are not seeded, even if they are SynchronousTestCases."""

    def test_sources_are_real_after_a_seeded_block(self) -> None:
        """Unit tests in the same process leave nothing behind, even in a library that kept a reference."""
        drawn = set()
        for _ in range(2):
            with seeded("a"):
                kept = os.urandom
            drawn |= {kept(16), random.SystemRandom().random(), random.Random().random(), random.random()}
        self.assertEqual(len(drawn), 8)
        self.assertIs(os.urandom, sys.modules[os.name].urandom)
