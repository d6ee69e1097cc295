"""A smoke test of the benchmark of operations, with a very small workload."""

import subprocess
import sys
from pathlib import Path

from tests.bench.operations.table import THIS, Results
from tests.bench.operations.trial import CPU, Figure

ROOT = Path(__file__).resolve().parents[3]


def run_benchmark(*options: str) -> tuple[subprocess.CompletedProcess[str], list[list[str]]]:
    command = [sys.executable, "-m", "tests.bench.operations", "--scale", "0.002", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    return done, [line.strip("| ").split(" | ") for line in done.stdout.splitlines() if line.startswith("|")]


def test_release_without_an_operation_gets_a_dash() -> None:
    done, (head, _, *rows) = run_benchmark("--rows", "resume", "--before", "1.13.0")
    assert done.returncode == 0, done.stderr
    assert head[3:] == ["this version", "growth", "1.13.0", "growth", "ratio"]
    assert [row[:3] for row in rows] == [
        ["resume: a subscription with unread messages", "200", "CPU µs"],
        ["resume: a peer after three weeks", "200", "CPU µs"],
        ["resume: a peer after three weeks", "200", "wall µs"],
    ]
    assert all(float(row[3].replace(",", "")) > 0 and row[5:] == ["–"] * 3 for row in rows)


def test_failure_is_shown_and_hides_no_other_trial(tmp_path: Path) -> None:
    (tmp_path / "twisted_p2p").mkdir()
    (tmp_path / "twisted_p2p/__init__.py").write_text("raise ImportError('a broken version')", encoding="utf-8")
    done, (_, _, *rows) = run_benchmark("--rows", "open", "--before", str(tmp_path))
    assert done.returncode == 1
    assert "ImportError: a broken version" in done.stderr
    assert [row[2] for row in rows] == ["CPU µs", "longest reactor turn, ms"]
    assert all(float(row[3].replace(",", "")) > 0 and row[5] == "failed" for row in rows)


def test_table_has_the_ratio_and_marks_growth_above_two() -> None:
    results = Results(["old"])
    for version, small, large in (THIS, 2, 4), ("old", 2, 16):
        results.add("dict", version, False, [Figure("get", CPU, 10, small)])
        results.add("dict", version, True, [Figure("get", CPU, 100, large)])
    assert results.table().splitlines()[-1] == "| dict: get | 100 | CPU µs | 4 | 2.00 | 16 | **8.00 (!)** | 0.25 |"
