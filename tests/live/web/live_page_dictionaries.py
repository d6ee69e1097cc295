"""Expanded dictionaries in Chromium, whose tabs share six connections to a peer."""

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.patient import PATIENT
from twisted_p2p import Network

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")

NAMES = "prices", "rooms", "settings", "stock", "users"
DICTIONARIES = "[...document.querySelectorAll('#shared > details')]"
TEXT = "document.getElementById('shared').textContent"
JSON = {"Content-Type": "application/json"}
KEYS = "[...document.querySelectorAll('#shared td:first-child')].map(cell => cell.textContent)"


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


def open_tab(browser, url, *names, is_window=False):
    """Open the page in a new tab, and expand the named dictionaries."""
    page = browser.open(url, is_window=is_window)
    page.wait(f"{DICTIONARIES}.length === {len(NAMES)} && !document.getElementById('send').disabled")
    page.run("document.getElementById('tab-shared').click()")
    for name in names:
        page.run(f"{DICTIONARIES}[{NAMES.index(name)}].firstChild.click()")
        page.wait(f"{TEXT}.includes('first {name}')")
    return page


def show(page):
    page.call("Page.bringToFront")
    page.wait("!document.hidden")


def test_two_visible_windows_keep_all_their_dictionaries_up_to_date(browser, peer):
    url = peer.open_page()
    windows = [open_tab(browser, url, *NAMES[:3], is_window=True), open_tab(browser, url, *NAMES, is_window=True)]
    for name in NAMES[:3]:
        peer.dictionary(name)["key"] = f"second {name}"
    for page in windows:
        page.wait(f"{TEXT}.split('second').length === 4")
        assert page.run("[document.hidden, document.title.startsWith('No problems')]") == [False, True]
        assert page.logged_errors == []


def test_forgotten_dictionary_loses_its_row_and_is_not_recreated(browser, peer):
    page = open_tab(browser, peer.open_page(), "prices")
    page.run(f"window.stale = {DICTIONARIES}[1]")
    for name in NAMES[:2]:
        assert page.run(f"fetch('api/replicas/{name}', {{method: 'DELETE', headers: {JSON}}}).then(r => r.ok)")
    page.run("stale.open = true")
    page.wait(f"{DICTIONARIES}.length === 3")
    for name in NAMES[:2]:
        assert (
            page.run(f"fetch('api/replicas/{name}', {{method: 'DELETE', headers: {JSON}}}).then(r => r.status)") == 404
        )


def test_long_keys_are_whole_and_every_key_can_be_reached(browser, peer):
    long = ["a" * 80 + end for end in ("1", "1\u202e", "2")]
    peer.dictionary("users").update(dict.fromkeys([*long, *(f"user {number:04}" for number in range(1_100))], 0))
    page = open_tab(browser, peer.open_page(), "users")
    page.wait(f"{KEYS}.length >= 500")
    assert page.run(KEYS)[:3] == [key.replace("\u202e", "\\u202e") for key in long]
    press = "[...document.querySelectorAll('[open] .pager button')].find(each => each.textContent === '%s').click()"
    for button, first in ("Next", "user 0496"), ("Next", "user 0996"), ("Previous", "user 0496"):
        page.run(press % button)
        page.wait(f"{KEYS}[0] === '{first}'")
    page.run("document.querySelector('[open] .pager input').focus()")
    page.type("user 1099")
    page.wait(f"{KEYS}.join() === 'user 1099'")


def test_expanded_value_keeps_its_focus_and_position_when_it_changes(browser, peer):
    peer.dictionary("rooms")["long"] = [*range(200)]
    page = open_tab(browser, peer.open_page(), "rooms")
    page.run("document.querySelector('#shared details.value > summary').click()")
    page.wait("!!document.querySelector('#shared pre')")
    page.run("document.querySelector('#shared pre').focus(); document.activeElement.scrollTop = 300")
    peer.dictionary("rooms")["long"] = ["changed", *range(200)]
    page.wait(f"{TEXT}.includes('changed')")
    state = "(({tagName, scrollTop, textContent}) => [tagName, scrollTop, textContent.includes('changed')])"
    assert page.run(f"{state}(document.activeElement)") == ["PRE", 300, True]


def test_return_to_a_tab_keeps_expanded_values_and_the_place_and_shows_the_changes(browser, peer):
    settings = peer.dictionary("settings")
    settings.update({"long": {f"option {n}": n for n in range(60)}, "gone": 1} | {f"user {n}": n for n in range(300)})
    page = open_tab(browser, peer.open_page(), "settings")
    page.wait("document.querySelectorAll('#shared tr').length === 303")
    page.run("document.querySelector('#shared details.value > summary').click()")
    page.wait("!!document.querySelector('#shared pre')")
    page.run("window.row = document.querySelectorAll('#shared tr')[200]; row.scrollIntoView()")
    place = page.run("row.getBoundingClientRect().top")
    browser.open(peer.open_page())
    page.wait("document.hidden")
    settings["key"] = "second"
    del settings["gone"]
    show(page)
    page.wait(f"{TEXT}.includes('second') && !{TEXT}.includes('gone')")
    assert page.run("row.isConnected && !!document.querySelector('#shared pre')")
    assert abs(page.run("row.getBoundingClientRect().top") - place) < 100
