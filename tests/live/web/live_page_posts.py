"""How the web page offers, sends and marks posts, in a real Chromium, if one is installed."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.processes import wait_until
from tests.live.web.live_page_messages import address_other_peer, click, texts, wait_for_values
from tests.live.web.live_page_outages import wait_for_receipts, wait_for_text
from twisted_p2p import Message, Network

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed"), pytest.mark.xdist_group("page")]


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


def test_page_offers_a_post_once_the_recipient_is_offline(browser: Browser, tmp_path: Path) -> None:
    bob, received = Network(data_dir=tmp_path / "bob", about={"nick": "bob"}), list[Message]()
    with Network(genesis=True) as viewer:
        with bob:
            bob.join_network("127.0.0.1", viewer.port)
            label = f"private post to {bob.peer[:16]} (bob)"
            page = browser.open(viewer.open_page())
            wait_for_text(page, "summary", "2 peers.")
            bob.broadcast("public")
            bob.post(viewer.peer, "incoming")
            wait_for_values(page, '"public"', '"incoming"')
            address_other_peer(page)
            assert page.run("document.getElementById('store').hidden")
        page.wait("!document.getElementById('store').hidden")
        assert texts(page, "#to") == ["direct to bob ×"]
        click(page, "#store")
        assert texts(page, "#to") == [f"{label} ×"]
        page.type("first")
        click(page, "#to")
        address_other_peer(page)
        assert texts(page, "#to") == [f"{label} ×"]
        page.type("second")
        wait_for_receipts(page, "waiting for the recipient.*no other peer has confirmed it", 2)

        with Network(data_dir=tmp_path / "bob", about={"nick": "bob"}) as bob:
            bob.on_message(received.append)
            bob.join_network("127.0.0.1", viewer.port)
            wait_for_receipts(page, "stored by the recipient", 2)
            wait_until(lambda: len(received) == 2, "the posts")
            assert [(each.value, each.to) for each in received] == [("first", bob.peer), ("second", bob.peer)]
            assert texts(page, ".direct") == ["private post to you", label, label]
            page = browser.open(viewer.open_page())
            wait_for_values(page, '"public"', '"incoming"', '"first"', '"second"')
            assert texts(page, ".direct") == ["private post to you", label, label]
        assert page.logged_errors == []


def test_members_tab_posts_to_an_offline_member_and_tells_carriers_from_it(browser: Browser, tmp_path: Path) -> None:
    name = "<u>pump</u>"
    with Network(genesis=True, data_dir=tmp_path / "ann") as viewer, Network(data_dir=tmp_path / "carrier") as carrier:
        carrier.join_network(viewer.invite(name="carrier"))
        with Network(data_dir=tmp_path / "pump", about={"nick": "carrier"}) as pump:
            pump.join_network(viewer.invite(name=name))
            label = f"private post to {pump.peer[:16]} ({name})"
        page = browser.open(viewer.open_page())
        page.wait("!document.getElementById('tab-members').hidden")
        click(page, "#tab-members")
        page.wait("document.querySelectorAll('#members button').length === 1")
        click(page, "#members button")
        page.type("open")
        wait_for_receipts(page, "waiting for the recipient.*carried by 1 other peer", 1)
        assert (texts(page, ".direct"), texts(page, "u")) == ([label], [])

        with Network(data_dir=tmp_path / "pump") as pump:
            pump.validate(lambda message: False)
            pump.join_network("127.0.0.1", viewer.port)
            wait_for_receipts(page, "not delivered: the recipient has rejected it.*", 1)
        assert page.logged_errors == []
