"""The command `python -m tests.fuzz`, as described in CONTRIBUTING.md."""

import re
import subprocess
import sys
from pathlib import Path

from tests.fuzz.targets import TARGETS
from tests.live.processes import python_environment


def run(folder: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run the fuzzer, and return its output and exit code."""
    command = [sys.executable, "-m", "tests.fuzz", *map(str, arguments)]
    return subprocess.run(command, cwd=folder, env=python_environment(folder), capture_output=True, text=True)


def test_fuzzer_performs_the_requested_runs_and_reports_speed_and_memory(tmp_path: Path) -> None:
    done = run(tmp_path, "framing", "--runs", "2000")
    assert done.returncode == 0, done.stderr
    line = r"framing: 2000 runs, \d+/s, peak RSS \d+ MiB, [+-]\d+\.\d MiB since the first tenth of the runs\n"
    assert re.fullmatch(line, done.stdout)
    assert [*tmp_path.iterdir()] == []


def test_saved_inputs_can_be_replayed(tmp_path: Path) -> None:
    files = sorted(TARGETS["core"].folder.iterdir())[:2]
    done = run(tmp_path, "core", "--replay", *files)
    assert (done.returncode, done.stdout) == (0, "".join(f"{file}: fine\n" for file in files)), done.stderr


def test_unknown_target_is_rejected_with_the_list_of_targets(tmp_path: Path) -> None:
    done = run(tmp_path, "fuzzy")
    assert done.returncode == 2
    assert ", ".join(TARGETS) in " ".join(done.stderr.split())


def test_finding_exits_1_saves_the_input_and_prints_a_replay_command(tmp_path: Path) -> None:
    program = (
        "import sys; from tests.fuzz import framing, __main__;"
        "framing.LineSplitter._is_too_long = lambda self, *line: False;"
        "sys.argv[1:] = ['framing', '--runs', '100000']; sys.exit(__main__.main())"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, env=python_environment(tmp_path), capture_output=True, text=True
    )
    assert done.returncode == 1, done.stderr
    found = re.search("To replay it: python -m tests.fuzz framing --replay (.+)", done.stdout)
    assert found is not None, done.stdout
    assert (tmp_path / found[1]).exists()
    assert run(tmp_path, "framing", "--replay", found[1]).returncode == 0
