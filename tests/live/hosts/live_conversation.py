"""One conversation between two peers inside each host program."""

import contextlib
import importlib.util
import os
import re
import signal
import subprocess
import sys

import pytest

from tests.live.hosts.programs import HOSTS
from tests.live.processes import TIMEOUT

IN_EVERY_RUN = "plain_script", "asyncio_eager", "textual_run"


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in IN_EVERY_RUN else pytest.mark.nightly) for name in HOSTS]
)
def test_conversation_completes_and_leaves_no_thread_and_no_error(peers, monkeypatch, name):
    host = HOSTS[name]
    if missing := [module for module in host.modules if not importlib.util.find_spec(module)]:
        pytest.skip(f"{name} needs {' and '.join(missing)}")
    monkeypatch.setenv("QT_QPA_PLATFORM", "offscreen")
    monkeypatch.delenv("PYTEST_CURRENT_TEST")  # NiceGUI would switch to its test mode
    (report := peers.folder / "report").touch()
    program = peers.process(sys.executable, "-m", "tests.live.hosts.programs", name, stdin=subprocess.DEVNULL)
    try:
        code = program.wait_end(2 * TIMEOUT)  # a step times out first, and its name is in the report
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(program.popen.pid, signal.SIGKILL)  # some hosts have worker processes
    steps = report.read_text(encoding="utf-8").splitlines()
    errors = re.sub(f"(?m)^.*(?:{host.noise}).*$", "", program.stderr) if host.noise else program.stderr
    assert (code, steps[-2:], errors.strip()) == (0, ["talked", "stopped []"], ""), program.output
