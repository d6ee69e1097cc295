"""Expanded dictionaries in Chromium, whose tabs share six connections to a peer."""

import json
import signal

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.patient import PATIENT
from twisted_p2p import Network

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")

NAMES = "prices", "rooms", "settings", "stock", "users"
DICTIONARIES = "[...document.querySelectorAll('#shared > details')]"
EXPANDED = f"{DICTIONARIES}.filter(each => each.open).map(each => each.querySelector('b').textContent)"
TEXT = "document.getElementById('shared').textContent"
COUNT_STREAMS = """{
  window.streams = [];
  const original = fetch;
  window.fetch = (url, options) => {
    if (/receipts|watch=1/.test(url)) streams.push(options.signal);
    return original(url, options);
  };
}"""
STREAMS = "streams.filter(signal => !signal.aborted).length"


@pytest.fixture
def peer():
    with Network(config=PATIENT, genesis=True) as peer:  # a peer without a network soon shows a warning
        for name in NAMES:
            peer.dictionary(name)["key"] = f"first {name}"
        yield peer


@pytest.fixture
def browser(tmp_path):
    with Browser(tmp_path) as browser:
        yield browser


def open_tab(browser, peer, *names):
    """Open the page in a new tab, and expand the named dictionaries."""
    page = browser.open(peer.open_page())
    page.wait(f"{DICTIONARIES}.length === {len(NAMES)} && !document.getElementById('send').disabled")
    page.run(COUNT_STREAMS)
    page.run("document.getElementById('tab-shared').click()")
    for name in names:
        page.run(f"{DICTIONARIES}[{NAMES.index(name)}].firstChild.click()")
        page.wait(f"{TEXT}.includes('first {name}')")
    return page


def show(page):
    page.call("Page.bringToFront")
    page.wait("!document.hidden")


def send(page, text):
    page.run(f"document.getElementById('text').value = {json.dumps(text)}; document.getElementById('send').click()")


def test_fourth_dictionary_collapses_the_oldest_and_the_rest_stay_live_in_several_tabs(browser, peer):
    tabs = [open_tab(browser, peer, *NAMES) for _ in range(3)]
    for number, page in enumerate(tabs):
        show(page)
        assert page.run(EXPANDED) == [*NAMES[2:]]
        for name in NAMES[2:]:
            peer.dictionary(name)["key"] = f"{name} {number}"
            page.wait(f"{TEXT}.includes('{name} {number}')")
        assert page.run("document.title").startswith("No problems")
        assert page.logged_errors == []


def test_return_to_a_tab_keeps_expanded_values_and_the_place_and_shows_the_changes(browser, peer):
    settings = peer.dictionary("settings")
    settings.update({"long": {f"option {n}": n for n in range(60)}, "gone": 1} | {f"user {n}": n for n in range(300)})
    page = open_tab(browser, peer, "settings")
    page.wait("document.querySelectorAll('#shared tr').length === 303")
    page.run("document.querySelector('#shared details.value > summary').click()")
    page.wait("!!document.querySelector('#shared pre')")
    page.run("window.row = document.querySelectorAll('#shared tr')[200]; row.scrollIntoView()")
    place = page.run("row.getBoundingClientRect().top")
    browser.open(peer.open_page())
    page.wait(f"document.hidden && {STREAMS} === 0")
    settings["key"] = "second"
    del settings["gone"]
    show(page)
    page.wait(f"{TEXT}.includes('second') && !{TEXT}.includes('gone')")
    assert page.run("row.isConnected && !!document.querySelector('#shared pre')")
    assert abs(page.run("row.getBoundingClientRect().top") - place) < 100


def test_receipts_of_a_suspended_peer_leave_a_connection_free_and_arrive_later(browser, peer, peers):
    other = peers.peer("--profile", "wan", "--join", f"127.0.0.1:{peer.port}")
    other.wait("joined", peer=peer.id)
    page = open_tab(browser, peer, *NAMES[:3])
    page.wait("document.getElementById('summary').textContent.startsWith('2 peers.')")
    other.send_signal(signal.SIGSTOP)
    for number in 1, 2:
        send(page, f"message {number}")
        page.wait(f"streams.length === {3 + number}")
    assert page.run(STREAMS) == 4
    browser.open(peer.open_page())
    page.wait("document.hidden")
    assert page.run(STREAMS) == 0
    other.send_signal(signal.SIGCONT)
    show(page)
    page.wait("document.getElementById('talk').textContent.split('delivered to 1 peer').length === 3")
