"""Run the examples of a release, and its tests of public behaviour, against the code of this checkout.

    python -m tests.released.programs RELEASE [--code COMMIT] [--tests PATH...] [-- PYTEST_OPTION...]

The release's tests and manual are copied from Git, and only the package and the fake `Node` are replaced. Each test
that fails is repeated with the release's own package, which shows whether the new code or the machine is the cause. The
command exits with 1 unless tests/released/excused.txt explains every failure.
"""

from __future__ import annotations

import argparse
import configparser
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.released import HERE

ROOT = HERE.parents[1]
PACKAGE = "twisted_p2p", "twisted"
FAKE_NODE = "tests/fakenode.py"
"""It imitates the internals of `Node`, so it must match the package."""
REMOVED_NAMES = {
    "1.8.0": {"twisted_p2p/threaded/thread_callbacks.py": ["awaited_by"]},
    "1.9.0": {"twisted_p2p/run/nat_status.py": ["CHECK_INTERVAL", "ROUTER_LOOKUP_INTERVAL"]},
    "1.10.0": {"twisted_p2p/run/declared_tunnels.py": ["check_unchanged"]},
}
"""Internal names that a release's test modules import. They are supplied as None, so that only their users fail."""
PUBLIC_TESTS = (
    "tests/live/manual",
    "tests/live/web/live_dashboard.py",
    "tests/live/web/live_http_workers.py",
    "tests/live/api",
    "tests/live/cli",
    "tests/live/data/live_dictionary.py",
    "tests/live/data/live_folders.py",
    "tests/quick",
    "tests/cli",
    "tests/examples",
    "tests/nodes",
    "tests/run",
    "tests/test_testing.py",
    "tests/threaded",
    "tests/web",
)
"""The tests that use the examples, the Python API, the commands or the routes. A release may lack some of the paths."""


def public_tests(tree: Path) -> list[str]:
    """Return the test files of a release to run, the long ones last, and without the seeded fault schedules.

    Each file is named, because pytest would leave out the long tests of a folder.
    """
    files = [
        file
        for path in map(tree.joinpath, PUBLIC_TESTS)
        for file in ([path] if path.is_file() else sorted(path.rglob("*.py")))
        if file.name.startswith(("test_", "live_", "long_")) and not file.stem.endswith("schedules")
    ]
    return [file.relative_to(tree).as_posix() for file in sorted(files, key=lambda file: file.name.startswith("long_"))]


def export(commit: str, folder: Path, paths: Sequence[str] = ()) -> None:
    """Extract files of a commit, by default all of them, into a new folder."""
    archive = subprocess.check_output(["git", "archive", commit, *paths], cwd=ROOT)
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive, check=True)


def replace_package(tree: Path, source: Path) -> None:
    """Replace the package and its twistd plugin in `tree` with those in `source`."""
    for name in PACKAGE:
        shutil.rmtree(tree / name)
        shutil.copytree(source / name, tree / name, ignore=shutil.ignore_patterns("__pycache__", "dropin.cache"))


def failures(tree: Path, arguments: Sequence[str]) -> list[str]:
    """Run pytest in a tree, and return the ids of the tests and modules that fail. Exits if pytest itself fails."""
    with tempfile.TemporaryDirectory() as cache:
        command = [sys.executable, "-m", "pytest", "-q", "--continue-on-collection-errors", f"-ocache_dir={cache}"]
        # Child processes must import this tree too, instead of the installed package.
        environment = os.environ | {"PYTHONPATH": str(tree)}
        status = subprocess.run([*command, *arguments], cwd=tree, env=environment, check=False).returncode
        record = Path(cache, "v", "cache", "lastfailed")
        failed = sorted(json.loads(record.read_bytes())) if record.exists() else []
    if status != (1 if failed else 0):
        raise SystemExit(f"pytest exited with {status}, so the check is incomplete.")
    # With -n, pytest appends the name of a test's `xdist_group`.
    return [test if test.endswith("]") else test.rsplit("@", 1)[0] for test in failed]


def read_excuses(text: str, version: str) -> dict[str, str]:
    """Return the reason for each excused test or module of a release. Raises ValueError for a line without a reason."""
    excuses = {}
    for line in text.splitlines():
        if line.strip() and not line.startswith("#"):
            release, test, reason = line.split(maxsplit=2)
            if release == version:
                excuses[test] = reason
    return excuses


def report(failed: Sequence[str], failed_before: Sequence[str], excuses: dict[str, str]) -> bool:
    """Print a verdict for each failed test, and return whether all are excused."""
    for test in failed:
        if test in excuses:
            print(f"EXCUSED {test}: {excuses[test]}")
        elif test in failed_before:
            print(f"UNCHECKED {test}: it also fails with the release's own code.")
        else:
            print(f"BROKEN {test}: it passes with the release's own code.")
    return all(test in excuses for test in failed)


def main(arguments: Sequence[str]) -> int:
    """Run the check, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="the commit or tag of the release")
    parser.add_argument("--code", metavar="COMMIT", help="test this commit instead of the checkout")
    parser.add_argument("--tests", nargs="+", metavar="PATH", help="run only these folders, files or test ids")
    end = arguments.index("--") if "--" in arguments else len(arguments)
    options, pytest_options = parser.parse_args(arguments[:end]), arguments[end + 1 :]
    with tempfile.TemporaryDirectory() as scratch:
        old, new, code = (Path(scratch, name) for name in ("old", "new", "code"))
        export(options.release, old)
        export(options.release, new)
        if options.code:
            export(options.code, code, [*PACKAGE, FAKE_NODE])
        replace_package(new, code if options.code else ROOT)
        shutil.copy((code if options.code else ROOT) / FAKE_NODE, new / FAKE_NODE)
        metadata = configparser.ConfigParser()
        metadata.read(old / "setup.cfg", encoding="utf-8")
        version = metadata["metadata"]["version"]
        for path, names in REMOVED_NAMES.get(version, {}).items():
            with (new / path).open("a", encoding="utf-8") as module:
                module.writelines(f"globals().setdefault({name!r})\n" for name in names)
        excuses = read_excuses((HERE / "excused.txt").read_text(encoding="utf-8"), version)
        tests = options.tests or public_tests(old)
        failed = failures(new, [*pytest_options, *tests])
        if (others := [test for test in failed if test not in excuses]) and others != failed:
            # An excused test can leave an unhandled error behind, which then fails some later test.
            print("Repeating the unexcused failures without the excused tests.", flush=True)
            failed = [test for test in failed if test in excuses] + failures(new, [*pytest_options, *others])
        unexcused = [test for test in failed if test not in excuses]
        failed_before = failures(old, [*pytest_options, "--tb=no", *unexcused]) if unexcused else []
    is_passed = report(failed, failed_before, excuses)
    print(f"Release {version}: {len(unexcused)} unexplained and {len(failed) - len(unexcused)} excused failures.")
    return 0 if is_passed else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
