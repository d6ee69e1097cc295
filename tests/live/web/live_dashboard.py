"""Runs the dashboard example of docs/recipes/dashboard.md, and opens its web page in Chromium."""

import re
import signal
import sys
import time
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.manual.live_examples import DOCS, EXAMPLES, page_block
from tests.live.processes import Peers, Process

PAGE = DOCS / "recipes/dashboard.md"
SILENT = "[...document.querySelectorAll('.silent')].some(row => row.cells[0].textContent === 'cellar')"
"""A JavaScript expression: whether the web page shows the cellar sensor as silent."""


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_dashboard_and_alarm_show_history_and_track_a_silent_sensor(peers: Peers, tmp_path: Path) -> None:
    options = re.findall(
        r"^    p2p run --lan --web 8080 (--web-folder \S+) --data-dir \S+ (.*)$", PAGE.read_text(), re.M
    )
    assert options == [(f"--web-folder {EXAMPLES.relative_to(DOCS.parent)}/dashboard", "--history 1h")]
    genesis = peers.genesis(name="genesis")

    def start(before: str, *arguments: str) -> Process:
        """Start a program from the page, modified to join this test's network."""
        program = page_block(PAGE, before).replace("lan=True, ", "")
        program = program.replace("join_network()", f'join_network("127.0.0.1", {genesis.port})')
        name = arguments[0] if arguments else "alarm"
        return peers.process("env", "-C", tmp_path, sys.executable, "-u", "-c", program, *arguments, name=name)

    _, cellar = (start("**Each sensor**", name) for name in ("kitchen", "cellar"))
    genesis.wait_for(lambda: len(genesis.find("message")) >= 3, "three readings")
    alarm = start("**The alarm**")
    hour = alarm.wait_for(lambda: re.match(r"(\d+) readings in the last hour\n", alarm.stdout), "the last hour")
    assert int(hour[1]) >= 3
    started = time.time()
    server = peers.peer(
        "--web", "0", "--web-folder", EXAMPLES / "dashboard", "--history", "1h", join=genesis, name="page"
    )
    address = server.wait_for(lambda: re.search(r"Your own pages are at (\S+/own/)", server.output), "the page")[1]
    with Browser(tmp_path) as browser:
        page = browser.open(address)
        page.wait("document.querySelectorAll('tr').length === 2")
        assert re.search(r"kitchen\s+-?\d+\.\d °C", page.text), page.text
        points = "Math.max(...[...document.querySelectorAll('polyline')].map(line => line.points.length))"
        # The history may still be arriving. New readings would add points too, so count the earlier ones.
        readings = "[...sensors.values()].flatMap(sensor => sensor.readings)"
        page.wait(f"{readings}.filter(reading => reading.time < {started}).length >= 3 && {points} >= 2")
        cellar.stop(signal.SIGKILL)
        alarm.wait_output("cellar is silent\n")
        page.wait(SILENT)
        start("**Each sensor**", "cellar")
        alarm.wait_output("cellar is back\n")
        page.wait(f"!{SILENT}")
        assert page.run("document.querySelectorAll('tr').length") == 2
