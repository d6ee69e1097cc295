"""Every tab of the web page on small and large screens, in a real Chromium. The screenshots stay in `tmp_path`."""

import signal
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.processes import Peers, free_port
from tests.live.web.live_page import page_of
from tests.live.web.live_page_messages import click, fill, size_of
from tests.live.web.live_page_outages import P2P, wait_for_text
from twisted_p2p import Network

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
BROKEN_WORDS = """(() => {
  const texts = document.createTreeWalker(document.getElementById("screen"), NodeFilter.SHOW_TEXT), found = [];
  while (texts.nextNode()) {
    for (const {0: word, index} of texts.currentNode.data.matchAll(/(?<![a-z\\d])[a-z]{2,24}(?![a-z\\d])/gi)) {
      const range = new Range();
      range.setStart(texts.currentNode, index);
      range.setEnd(texts.currentNode, index + word.length);
      if (new Set([...range.getClientRects()].map(box => box.top)).size > 1) found.push(word);
    }
  }
  return found;
})()"""
SMALL_CONTROLS = """[...document.querySelectorAll("button, a, summary")].filter(each => each.checkVisibility())
  .filter(each => Math.min(each.offsetWidth, each.offsetHeight) < (each.closest(".body") ? 32 : 44))
  .map(each => each.textContent)"""
FILL = """(async () => {
  const send = (method, path, value) =>
    fetch(path, {method, headers: {"Content-Type": "application/json"}, body: JSON.stringify(value)});
  await send("PUT", "api/dictionaries/%s/kitchen_thermometer", {celsius: 21.5, history: Array(40).fill(20.25)});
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
        for command in (
            ["group", "join", "chess_championship"],
            ["share", "notes.txt"],
            ["invite", "bob_from_accounting"],
        ):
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
                if width == 320:
                    assert (page.run(BROKEN_WORDS), page.run(SMALL_CONTROLS)) == ([], []), panel


def test_long_lists_show_that_they_scroll_and_scroll_by_keyboard(tmp_path: Path) -> None:
    with Network(genesis=True) as peer, Browser(tmp_path) as browser:
        for number in range(40):
            peer.share(b"%d" % number, f"file {number}")
        page = browser.open(peer.open_page(), width=320, height=400)
        wait_for_text(page, "needs", "This peer is alone")
        hint = "getComputedStyle(document.getElementById('needs'), '::after').content.includes('Scroll for more')"
        page.wait(hint)
        page.run("document.getElementById('needs').focus()")
        page.press("End", 35)
        page.wait(f"!{hint}")

        page.run("document.getElementById('tab-files').focus(); document.activeElement.click()")
        wait_for_text(page, "offers", "file 39")
        page.press("Tab", 9)
        page.press("End", 35)
        page.wait("document.getElementById('files').scrollTop > 1000")
