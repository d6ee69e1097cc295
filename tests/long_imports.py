"""Every module can be imported, including those that the package loads only on demand."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[1]
# A module for another system, or for PostgreSQL, may need a package that is not installed.
SCRIPT = """
import importlib, os, sys
os.environ["PYI_LOG_LEVEL"] = "ERROR"  # PyInstaller logs a warning in a virtual environment of a conda Python.
for name in sys.stdin.read().split():
    try:
        importlib.import_module(name)
    except ModuleNotFoundError as error:
        assert not error.name.startswith("twisted_p2p"), error
"""


class ImportTests(SynchronousTestCase):
    def test_all_modules_import_with_warnings_as_errors(self) -> None:
        paths = (path for path in (ROOT / "twisted_p2p").rglob("*.py") if not path.name.startswith("__"))
        names = sorted(".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths)
        self.assertGreater(len(names), 100)
        if sys.platform == "win32":  # The editor is for Unix, and prompt_toolkit asserts that on import.
            names.remove("twisted_p2p.run.console.line_editor")
        command = [sys.executable, "-W", "error", "-c", SCRIPT]
        done = subprocess.run(command, input=" ".join(names), cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual((done.returncode, done.stderr), (0, ""))
