"""Runs the unit tests in Windows Python, with the command of the GitHub workflow: `python -m twisted.trial tests`.

`python -m tests.wine ARGUMENT...` passes other arguments to trial, such as tests.store.test_partial_downloads.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

PYTHON = Path(__file__).resolve().with_name("python")
ENCODING_VARIABLES = "PYTHONUTF8", "PYTHONIOENCODING"
"""They would hide text I/O that depends on the code page."""


def main(arguments: list[str]) -> int:
    """Run trial, and return its exit code."""
    drive = Path(os.environ.get("WINPYTHON_HOME") or Path.home() / ".cache/winpython", "prefix/drive_c")
    if not drive.is_dir():
        print("Python for Windows is not installed. Run tests/wine/setup.", file=sys.stderr)
        return 1
    environ = {name: value for name, value in os.environ.items() if name not in ENCODING_VARIABLES}
    # Use a new folder on drive C: for each run, because trial treats one left by a killed run as in use.
    with tempfile.TemporaryDirectory(dir=drive) as folder:
        command = [PYTHON, "-m", "twisted.trial", *(arguments or ["tests"])]
        return subprocess.run(command, stdin=subprocess.DEVNULL, cwd=folder, env=environ).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
