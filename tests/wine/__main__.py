"""Runs unit tests in Python for Windows: `python -m tests.wine [MODULE...]`; without a name all that touch the system.

Some modules run in one process at a time, so that one that hangs costs only its time limit.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TOGETHER = 9
"""Modules in one process, which takes some seconds to start."""
LIMIT = 600.0
"""Seconds for one process."""
SAME = ("core", "sim", "bench", "fuzz")
"""Folders of tests of what does the same on every system."""


@attrs.frozen
class Result:
    """What has come of some modules."""

    modules: list[str]
    count: int
    failed: list[str]
    output: str


def run(modules: list[str]) -> Result:
    """Run them in one process."""
    # On the drive C: of Windows. Trial takes what a killed run has left for a folder in use, so each run has its own.
    drive = Path(os.environ.get("WINPYTHON_HOME") or Path.home() / ".cache/winpython") / "prefix/drive_c"
    folder = tempfile.mkdtemp(dir=drive)
    command = [str(HERE / "python"), "-m", "twisted.trial", "--reporter=verbose", *modules]
    environ = os.environ | {"PYTHONUTF8": "1", "PYTHONUNBUFFERED": "1"}
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=folder,
            env=environ,
            timeout=LIMIT,
        )
        output = done.stdout
    except subprocess.TimeoutExpired as error:
        output = (error.stdout or b"") + b"\nIt took too long.\n"
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return read(modules, output.decode(errors="replace").replace("\r", ""))


def read(modules: list[str], output: str) -> Result:
    """What trial has printed of some modules."""
    end = re.search(r"^Ran (\d+) tests", output, re.MULTILINE)
    if end is None:
        return Result(modules, 0, modules, output)
    reports = re.split(r"^={79}$", output, flags=re.MULTILINE)[1:]
    bad = [report for report in reports if not report.startswith("\n[SKIPPED]")]
    names = {name for report in bad for name in re.findall(r"^(tests\.[\w.]+)$", report, re.MULTILINE)}
    return Result(modules, int(end[1]), sorted(names), output)


def portions() -> list[list[str]]:
    """The names of all modules that touch the system, some at a time."""
    files = sorted(ROOT.glob("tests/**/test_*.py"))
    names = [".".join(file.relative_to(ROOT).with_suffix("").parts) for file in files]
    names = [name for name in names if name.split(".")[1] not in SAME]
    return [names[begin : begin + TOGETHER] for begin in range(0, len(names), TOGETHER)]


def main() -> int:
    """The number of tests that have failed, up to 1."""
    parser = argparse.ArgumentParser(prog="python -m tests.wine", description=__doc__)
    parser.add_argument("--jobs", type=int, default=2, help="processes at a time [%(default)s]")
    parser.add_argument("--verbose", action="store_true", help="show all that trial prints, not the failures only")
    parser.add_argument("modules", nargs="*", help="as trial takes them: tests.store.test_parts")
    options = parser.parse_args()
    with ThreadPoolExecutor(options.jobs) as pool:
        results = []
        for result in pool.map(run, [options.modules] if options.modules else portions()):
            results.append(result)
            # A process that hangs or crashes prints no report, so show its last lines.
            report = result.output.partition("=" * 79)[2] or result.output[-2_000:]
            shown = result.output if options.verbose else report if result.failed else ""
            print(shown, f"{result.count} tests of {result.modules[0]} and so on", flush=True)
    failed = [name for result in results for name in result.failed]
    print(f"\n{sum(result.count for result in results)} tests ran, {len(failed)} failed.", *failed, sep="\n")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
