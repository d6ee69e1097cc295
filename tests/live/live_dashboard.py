"""The dashboard of docs/guides/dashboard.md: its programs as the page shows them, and its web page in a real Chromium."""

from __future__ import annotations

import re
import signal
import sys
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.live_examples import DOCS, EXAMPLES, page_block
from tests.live.processes import Peers, Process

PAGE = DOCS / "guides/dashboard.md"
SILENT = "[...document.querySelectorAll('.silent')].some(row => row.cells[0].textContent === 'cellar')"
"""Whether the web page says that the cellar is silent."""


@pytest.mark.skipif(PROGRAM is None, reason="there is no Chromium here")
def test_dashboard(peers: Peers, tmp_path: Path) -> None:
    """Page and alarm know what sensors said before they were started, and show when one is silent, and back."""
    options = re.findall(
        r"^    p2p run --lan --web 8080 (--web-folder \S+) --data-dir \S+ (.*)$", PAGE.read_text(), re.M
    )
    assert options == [(f"--web-folder {EXAMPLES.relative_to(DOCS.parent)}/dashboard", "--history 1h")]
    genesis = peers.genesis(name="genesis")

    def start(before: str, *arguments: str) -> Process:
        """Start a program of the page in the network of this test."""
        program = page_block(PAGE, before).replace("lan=True, ", "")
        program = program.replace("join_network()", f'join_network("127.0.0.1", {genesis.port})')
        name = arguments[0] if arguments else "alarm"
        return peers.process("env", "-C", tmp_path, sys.executable, "-u", "-c", program, *arguments, name=name)

    _, cellar = (start("**Each sensor**", name) for name in ("kitchen", "cellar"))
    genesis.wait_for(lambda: len(genesis.find("message")) >= 3, "three readings")
    alarm = start("**The alarm**")
    hour = alarm.wait_for(lambda: re.match(r"(\d+) readings in the last hour\n", alarm.stdout), "the last hour")
    assert int(hour[1]) >= 3
    server = peers.peer(
        "--web", "0", "--web-folder", EXAMPLES / "dashboard", "--history", "1h", join=genesis, name="page"
    )
    address = server.wait_for(lambda: re.search(r"Your own pages are at (\S+/own/)", server.output), "the page")[1]
    with Browser(tmp_path) as browser:
        page = browser.open(address)
        page.wait("document.querySelectorAll('tr').length === 2")
        assert re.search(r"kitchen\s+-?\d+\.\d °C", page.text), page.text
        points = "Math.max(...[...document.querySelectorAll('polyline')].map(line => line.points.length))"
        assert page.run(points) >= 2, "it has no earlier readings"
        cellar.stop(signal.SIGKILL)
        alarm.wait_output("cellar is silent\n")
        page.wait(SILENT)
        start("**Each sensor**", "cellar")
        alarm.wait_output("cellar is back\n")
        page.wait(f"!{SILENT}")
        assert page.run("document.querySelectorAll('tr').length") == 2
