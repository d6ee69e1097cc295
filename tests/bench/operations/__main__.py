"""Time dictionaries, log readers, the HTTP API, commands, archives, values, posts, folders and returning peers.

    python -m tests.bench.operations [--before VERSION] [--rivals] [--rows dict log ...] [--rounds 1] [--scale 1]

A figure is the CPU time of all processes per item, unless its row names another unit, and is the median of the rounds.
Each area runs at its full size and at a tenth of it, each time in a new process, and the versions alternate. "growth"
is the figure at the full size divided by that at the small one, and is marked above 2. "ratio" is this version's figure
divided by the other's. A dash means that a version or rival lacks the operation.

A version is a release in tests/released, a checkout or a commit. The rivals need redis-server, nats-server and rsync,
and run only at the full size. If an area fails, the others still run, and the command exits with 1. Linux only.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.operations.areas import AREAS
from tests.bench.operations.table import RIVAL, THIS, Results
from tests.bench.operations.trial import Figure
from tests.bench.versions import ROOT, checkout

SMALL = 0.1
TRIAL_TIMEOUT = 300.0
"""Seconds that a trial may take, at a scale of up to 1."""
SHOWN_LOG_LINES = 30


def import_path(version: str, folder: Path) -> str:
    """Return a PYTHONPATH with the package of `version`, and the `tests` of this checkout."""
    folder.mkdir()
    (folder / "twisted_p2p").symlink_to(Path(checkout(version, folder / "code"), "twisted_p2p"))
    return os.pathsep.join([str(folder), str(ROOT)])


def run_trial(area: str, side: str, path: str, scale: float, seed: int) -> tuple[list[Figure], str]:
    """Run a trial in a new process and directory. Return its figures, and the reason if it failed."""
    with tempfile.TemporaryDirectory() as folder:
        output, log = Path(folder, "figures"), Path(folder, "log")
        output.touch()
        environment = {**os.environ, "HOME": folder, "XDG_STATE_HOME": folder, "PYTHONPATH": path}
        for name in "PYTHONUNBUFFERED", "P2P_DATA_DIR":
            environment.pop(name, None)
        command = [sys.executable, "-m", "tests.bench.operations.areas", area, side, str(scale), str(seed), str(output)]
        with log.open("wb") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            process = subprocess.Popen(command, cwd=folder, env=environment, start_new_session=True, **streams)
        try:
            failure = f"exit code {process.returncode}" if process.wait(TRIAL_TIMEOUT * max(1, scale)) else ""
        except subprocess.TimeoutExpired:
            failure = "timed out"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with any peers that it has left
            process.wait()
        if failure:
            lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
            failure = "\n    ".join([failure, *lines[-SHOWN_LOG_LINES:]])
        return [Figure(**json.loads(line)) for line in output.read_text(encoding="utf-8").splitlines()], failure


def plan(options: argparse.Namespace, versions: Sequence[str]) -> Iterator[tuple[str, str, bool]]:
    """Yield the area and the contestant of each trial, and whether it has the large size."""
    for position, area in enumerate(options.rows):
        for number in range(options.rounds):
            order = versions[::-1] if (position + number) % 2 else versions
            yield from ((area, version, is_large) for is_large in (False, True) for version in order)
            if options.rivals and AREAS[area].measure_rival:
                yield area, RIVAL, True


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.operations",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--before", metavar="VERSION", help="also time this version")
    parser.add_argument("--rivals", action="store_true", help="also time Redis, NATS, SQLite, PyNaCl and rsync")
    parser.add_argument("--rows", nargs="+", choices=AREAS, default=[*AREAS], help="the areas to time (default: all)")
    parser.add_argument("--rounds", type=int, default=1, help="trials of each size and version (default: 1)")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the size of every input (default: 1)")
    parser.add_argument("--seed", type=int, default=1, help="selects the random inputs (default: 1)")
    options = parser.parse_args()
    if options.rounds < 1 or not options.scale > 0:
        parser.error("--rounds and --scale must be positive.")
    return options


def main() -> None:
    """Run the benchmark, and print the table. Progress and the logs of failed trials go to stderr."""
    options = parse_options()
    enter_network_namespace()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that `run_trial` stops its processes
    before = [options.before] if options.before else []
    results = Results([*before, RIVAL] if options.rivals else before)
    with tempfile.TemporaryDirectory() as folder:
        paths = {THIS: import_path(str(ROOT), Path(folder, "this"))}
        paths |= {version: import_path(version, Path(folder, "before")) for version in before}
        for area, contestant, is_large in plan(options, [*paths]):
            began, scale = time.monotonic(), options.scale * (1 if is_large else SMALL)
            side, path = ("rival", paths[THIS]) if contestant == RIVAL else ("ours", paths[contestant])
            figures, failure = run_trial(area, side, path, scale, options.seed)
            results.add(area, contestant, is_large, figures)
            if failure:
                results.failed.append((area, contestant, is_large))
            outcome = f"FAILED, {failure}" if failure else f"{time.monotonic() - began:.1f} s"
            print(f"{area}, {contestant}, scale {scale:g}: {outcome}", file=sys.stderr, flush=True)
    run = f"{options.rounds} rounds, scale {options.scale:g}, seed {options.seed}, {revision(ROOT)}, {machine()}."
    print(f"{results.table()}\n\n{run}")
    for area, contestant, is_large in results.failed:
        print(f"FAILED: {area}, {contestant}, at the {'full' if is_large else 'small'} size.")
    sys.exit(bool(results.failed))


if __name__ == "__main__":
    main()
