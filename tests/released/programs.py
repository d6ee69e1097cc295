"""Run the examples of the previous release, unchanged, against the code of this checkout.

    python -m tests.released.programs RELEASE_COMMIT [PYTEST_OPTION...]

The live tests of the examples run in a copy of the checkout, in which the release's examples replace today's.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.released import HERE
from tests.released.pin import export

ROOT = HERE.parents[1]
EXAMPLE_TESTS = "tests/live/hosts/live_quiet_examples.py", "tests/live/manual/live_examples.py"


def main() -> int:
    """Run the tests, and return pytest's exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="the commit or tag of the release")
    options, pytest_options = parser.parse_known_args()
    with tempfile.TemporaryDirectory() as scratch:
        tree = Path(scratch, "tree")
        shutil.copytree(ROOT, tree, ignore=shutil.ignore_patterns(".*", "build"))
        export(options.release, tree, ["docs/examples"])
        command = [sys.executable, "-m", "pytest", *EXAMPLE_TESTS, *pytest_options]
        return subprocess.run(command, cwd=tree, env=os.environ | {"PYTHONPATH": str(tree)}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
