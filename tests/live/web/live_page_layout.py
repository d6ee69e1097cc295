"""Every tab of the web page on small and large screens, in a real Chromium. The screenshots stay in `tmp_path`."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.processes import Peers, free_port
from tests.live.web.live_page import page_of
from tests.live.web.live_page_messages import click, fill, size_of
from tests.live.web.live_page_outages import P2P, wait_for_text

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed"), pytest.mark.xdist_group("page")]

LONG_NAME = "temperatures_of_all_rooms_in_the_warehouse_north"
TABS = {
    "talk": "hello",
    "people": "victim",
    "services": "requests",
    "files": "notes.txt",
    "members": "bob",
    "shared": "kitchen",
    "groups": "chess",
    "tunnels": "intranet",
    "consumers": "<b>readings</b> (sensors.*)",
}
"""A text that each panel shows once it has loaded."""
CUT_OFF = """[...document.querySelectorAll("html, header, #needs, nav, [role=tabpanel], #scroller, .lost #summary")]
  .filter(box => box.scrollWidth > box.clientWidth + 1).map(box => box.id || box.tagName)"""
FILL = """(async () => {
  const send = (method, path, value) =>
    fetch(path, {method, headers: {"Content-Type": "application/json"}, body: JSON.stringify(value)});
  await send("PUT", "api/dictionaries/%s/kitchen", {celsius: 21.5, history: Array(40).fill(20.25)});
  await send("POST", "api/messages", {topic: "sensors.hall", value: {celsius: 20.5, humidity: 44}});
})()"""


def test_no_tab_overlaps_or_cuts_off_text_at_any_size(peers: Peers, tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("notes")
    (tmp_path / "peer.toml").write_text(
        f'[[forward]]\npeer = "{"ab" * 32}"\nname = "intranet-dashboard"\nlisten = {free_port()}\n'
    )
    (tmp_path / "app.py").write_text("def setup(node): node.subscribe('sensors.*', id, name='<b>readings</b>')")
    options = "--config", "peer.toml", "--app", "app.py:setup", "--data-dir", "ann"
    peer = peers.genesis(*options, "--web", "0", "--about", "nick=ann")
    victim = peers.peer("--about", "nick=victim", join=peer)
    peer.wait("joined", peer=victim.peer)
    with Browser(tmp_path) as browser:
        page = browser.open(page_of(peer))
        page.run(FILL % LONG_NAME)
        victim.stop(signal.SIGKILL)
        for command in ["group", "join", "chess"], ["share", "notes.txt"], ["invite", "bob"]:
            assert (done := peers.process(*P2P, *command, "--data-dir", "ann")).wait_end() == 0, done.output
        page.wait("!document.querySelector('[role=tab][hidden]') && !!document.querySelector('#needs .bad')")
        fill(page, "#text", "")
        page.type("hello")
        click(page, "#shared summary")
        unknown = browser.open(f"{page_of(peer)}?group={LONG_NAME}", is_window=True)
        wait_for_text(unknown, "summary", "p2p group join")
        for width, height in (320, 640), (390, 844), (844, 390), (1440, 900):
            for each in page, unknown:
                each.call(
                    "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
                )
            unknown.save_screenshot(tmp_path / f"{width}-unknown-group.png")
            assert unknown.run(CUT_OFF) == [], width
            for panel, text in TABS.items():
                click(page, f"#tab-{panel}")
                wait_for_text(page, panel, text)
                page.save_screenshot(tmp_path / f"{width}-{panel}.png")
                assert page.run(CUT_OFF) == [], (width, panel)
                assert size_of(page, f"#{panel}")["height"] > 250, (width, panel)
