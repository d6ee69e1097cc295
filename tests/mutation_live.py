"""The second pass of `tests.mutation`, which runs survivors against live and long tests.

Those tests start other processes, so the mutant is written to a copy of the checkout. A first run, in which this module
is a pytest plugin, records which tests reach each mutant in any process.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
REACHED, RECORDING = "mutation-reached", "mutation-recording"
"""Files in the copy: one byte for each place, and one line of JSON for each test that has passed."""
PROBE = """
import builtins as _builtins, mmap as _mmap
with open({file!r}, "r+b") as _file:
    _reached, _places = _mmap.mmap(_file.fileno(), 0), {places!r}
_builtins.mutation_reached = lambda place: _reached.__setitem__(_places[place], 1)
"""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    reached, failures, began = ROOT / REACHED, item.session.testsfailed, time.monotonic()
    with reached.open("r+b") as file:
        file.write(bytes(reached.stat().st_size))
    result = yield
    if item.session.testsfailed == failures:
        indexes = [index for index, byte in enumerate(reached.read_bytes()) if byte]
        with (ROOT / RECORDING).open("a", encoding="utf-8") as file:
            print(json.dumps([item.nodeid, time.monotonic() - began, indexes]), file=file)
    return result


class TreeCopy:
    """A copy of the checkout in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.root = folder / "tree"
        ignored = shutil.ignore_patterns(".git", ".venv", ".*_cache", "build", "_trial_temp*")
        shutil.copytree(ROOT, self.root, ignore=ignored)

    @contextlib.contextmanager
    def replaced(self, sources: dict[Path, str]):
        """Replace the copies of these files of the checkout for a while."""
        copies = {self.root / path.relative_to(ROOT): source for path, source in sources.items()}
        originals = {path: path.read_text(encoding="utf-8") for path in copies}
        for path, source in copies.items():
            path.write_text(source, encoding="utf-8")
        yield
        for path, source in originals.items():
            path.write_text(source, encoding="utf-8")

    def run(self, arguments: list[str], timeout: float | None = None) -> list[str] | None:
        """Run pytest, and return the tests that have failed, or None after the timeout."""
        command = [sys.executable, "-m", "pytest", "-q", "-rfE", "--tb=no", *arguments]
        environment, log = os.environ | {"PYTHONPATH": str(self.root)}, self.root / "mutation-output"
        with log.open("wb") as output:
            child = subprocess.Popen(command, cwd=self.root, env=environment, stdout=output, stderr=output)
        try:
            child.wait(timeout)
        except subprocess.TimeoutExpired:
            child.send_signal(signal.SIGINT)  # lets the fixtures remove their processes and namespaces
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(15)
            child.kill()
            child.wait()
            return None
        text = log.read_text(encoding="utf-8", errors="replace")
        if child.returncode in (pytest.ExitCode.USAGE_ERROR, pytest.ExitCode.NO_TESTS_COLLECTED):
            sys.exit(f"pytest has run no test:\n{text}")
        failed = [line.split()[1] for line in text.splitlines() if line.startswith(("FAILED ", "ERROR "))]
        return None if child.returncode and not failed else failed

    def record(
        self, probed: dict[Path, str], places: list[str], tests: list[str]
    ) -> list[tuple[str, float, list[str]]]:
        """Run the tests on sources with probes. Return each passing test with its seconds and the places reached."""
        (self.root / REACHED).write_bytes(bytes(len(places)))
        (self.root / RECORDING).touch()
        package = ROOT / "twisted_p2p" / "__init__.py"
        probe = PROBE.format(file=str(self.root / REACHED), places={place: n for n, place in enumerate(places)})
        with self.replaced(probed | {package: package.read_text(encoding="utf-8") + probe}):
            for name in self.run(["-p", __name__, *tests]) or ():
                print(f"Fails without a mutation: {name}", flush=True)
        rows = map(json.loads, (self.root / RECORDING).read_text(encoding="utf-8").splitlines())
        return [(name, seconds, [places[index] for index in indexes]) for name, seconds, indexes in rows]
