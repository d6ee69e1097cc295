"""What the web page shows while peers are suspended, killed or restarted, in a real Chromium, if one is installed."""

import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.live.browser import PROGRAM, Browser, Page
from tests.live.patient import PATIENT
from tests.live.processes import Peers, TwistdPeer, free_port
from tests.live.web.live_page import page_of
from tests.live.web.live_page_messages import (
    address_other_peer,
    click,
    fill,
    texts,
    wait_for_newest,
    wait_for_stream,
    wait_for_values,
)
from twisted_p2p import Network

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed"), pytest.mark.xdist_group("page")]

SECRET = "0123456789abcdef0123"
P2P = sys.executable, "-m", "twisted_p2p"


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


def restartable(name: str) -> list[str]:
    """Return the options of a peer that keeps its data and its ports."""
    return ["--data-dir", name, "--port", str(free_port()), "--web", str(free_port())]


def wait_for_text(page: Page, element: str, text: str) -> None:
    page.wait(f"document.getElementById({element!r}).innerText.includes({text!r})")


def open_page(browser: Browser, peer: TwistdPeer, summary: str) -> Page:
    page = browser.open(page_of(peer))
    wait_for_text(page, "summary", summary)
    wait_for_stream(page)
    return page


def wait_for_receipts(page: Page, pattern: str, count: int) -> None:
    receipts = "[...document.querySelectorAll('.receipt')]"
    page.wait(f"{receipts}.filter(each => /^{pattern}$/.test(each.textContent)).length === {count}")


def test_page_resumes_after_a_restart_and_reports_what_it_omits(peers: Peers, browser: Browser) -> None:
    with Network(config=PATIENT, genesis=True) as sender:
        options = [*restartable("viewer"), "--join", f"127.0.0.1:{sender.port}"]
        viewer = peers.peer(*options)
        page = open_page(browser, viewer, "2 peers.")

        def send_during_restart(viewer: TwistdPeer, numbers: range) -> TwistdPeer:
            """Keep the page offline until its peer has caught up, so that the page gets no message live."""
            page.call("Network.enable")
            page.call("Network.setBlockedURLs", urls=["*/api/events*"])
            viewer.stop()
            for number in numbers:
                sender.who_has(sender.broadcast(number))
            viewer = peers.peer(*options)
            viewer.wait_messages(numbers[-1])
            page.call("Network.setBlockedURLs", urls=[])
            wait_for_newest(page, str(numbers[-1]))
            return viewer

        viewer = send_during_restart(viewer, range(1000, 1150))
        assert (texts(page, ".value"), texts(page, ".hole")) == ([*map(str, range(1000, 1150))], [])
        viewer = send_during_restart(viewer, range(2000, 2700))
        after_holes = "[...document.querySelectorAll('.hole + .row .value')].map(each => each.textContent)"
        assert page.run(after_holes)[-1] == "2450"

        viewer.stop()
        peers.peer(*options[2:])
        wait_for_text(page, "lines", "does not have the log")
        sender.broadcast("anew")
        wait_for_newest(page, "anew")


def test_page_reports_no_problems_after_a_crash_only_once_it_receives_again(peers: Peers, browser: Browser) -> None:
    with Network(config=PATIENT, genesis=True) as sender:
        options = [*restartable("viewer"), "--join", f"127.0.0.1:{sender.port}"]
        viewer = peers.peer(*options)
        page = open_page(browser, viewer, "2 peers.")
        page.call("Network.enable")
        for crash in range(2):
            wait_for_text(page, "headline", "No problems")
            page.call("Network.setBlockedURLs", urls=[] if crash else ["*/api/events*"])
            viewer.stop(signal.SIGKILL)
            wait_for_text(page, "headline", "not responding")
            viewer = peers.peer(*options)
            viewer.wait("link-up")
            if not crash:
                wait_for_text(page, "headline", "Reconnecting")
                page.call("Network.setBlockedURLs", urls=[])
            wait_for_text(page, "headline", "No problems")
            sender.send(viewer.peer, crash)
            wait_for_values(page, *map(str, range(crash + 1)))
        assert ["may have missed direct messages" in each for each in texts(page, "#lines > *")] == [True, False] * 2


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="Only root can run a browser as another user")
def test_other_user_reads_the_advice_of_a_peer_without_a_token() -> None:
    with Network() as peer, tempfile.TemporaryDirectory() as folder:
        shutil.chown(folder, "nobody")
        with Browser(Path(folder), user="nobody") as browser:
            page = browser.open(peer.open_page())
            wait_for_text(page, "summary", "add --web-token-file")
            assert texts(page, "#headline") == ["Access denied"]


def test_unacknowledged_direct_message_is_pending_and_then_not_confirmed(peers: Peers, browser: Browser) -> None:
    viewer = peers.genesis("--web", "0", "--profile", "wan")
    other = peers.peer("--profile", "wan", join=viewer)
    page = open_page(browser, viewer, "2 peers.")
    address_other_peer(page)
    other.send_signal(signal.SIGSTOP)
    page.type("once")
    wait_for_receipts(page, "sending …", 1)
    wait_for_receipts(page, "Not confirmed.*", 1)
    assert (texts(page, ".value"), page.run("document.getElementById('text').value")) == (['"once"'], "")
    other.send_signal(signal.SIGCONT)

    click(page, "#to")
    viewer.send_signal(signal.SIGSTOP)
    page.type("to all")
    wait_for_receipts(page, "sending …", 1)
    viewer.send_signal(signal.SIGCONT)
    wait_for_receipts(page, "delivered to 1 peer", 1)
    wait_for_values(page, '"once"', '"to all"')


def test_every_delivery_count_catches_up_with_a_suspended_peer(peers: Peers, browser: Browser) -> None:
    viewer = peers.genesis("--web", "0", "--profile", "wan")
    slow, _ = (peers.peer("--profile", "wan", join=viewer) for _ in range(2))
    page = open_page(browser, viewer, "3 peers.")
    slow.send_signal(signal.SIGSTOP)
    fill(page, "#text", "")
    for number in range(4):
        page.type(f"message {number}")
    wait_for_receipts(page, r"delivered to \d of 2 peers as of [\d:]+", 4)
    slow.send_signal(signal.SIGCONT)
    wait_for_receipts(page, "delivered to 2 peers", 4)


def test_page_spaces_its_receipt_queries(peers: Peers, browser: Browser) -> None:
    """They share a rate limit with `who_has` on all peers, and each join repeats those of incomplete receipts."""
    viewer = peers.genesis("--web", "0")
    peers.peer(join=viewer)
    page = open_page(browser, viewer, "2 peers.")
    page.run("""{
      const original = fetch, field = document.getElementById("text");
      window.times = [];
      window.fetch = (url, options) => {
        if (`${url}`.includes("receipts")) times.push(performance.now());
        return original(url, options);
      };
      for (let number = 0; number < 8; number++) {
        field.value = number;
        field.form.requestSubmit();
      }
    }""")
    wait_for_receipts(page, "delivered to 1 peer", 8)
    assert page.run("Math.min(...times.slice(1).map((time, index) => time - times[index]))") > 200


def test_wrong_token_is_explained_and_the_right_url_works(peers: Peers, browser: Browser, tmp_path: Path) -> None:
    (tmp_path / "token").touch(0o600)
    (tmp_path / "token").write_text(SECRET)
    url = page_of(peers.genesis("--web", "0", "--web-token-file", str(tmp_path / "token"))).partition("#")[0]
    for fragment, is_pasted in ("wrong", True), (f"{SECRET[:8]}…", False):
        page = browser.open(f"{url}#{fragment}")
        wait_for_text(page, "ask", "refused that token")
        if is_pasted:
            page.type(f"{url}#{SECRET}")
        else:
            page.call("Page.navigate", url=f"{url}#{SECRET}")
        wait_for_text(page, "headline", "No problems")
        assert not page.run("document.getElementById('ask').open")

    page.run("window.isOld = true; location.hash = 'wrong'")
    page.call("Page.reload")
    page.wait("!window.isOld && document.title.startsWith('No problems')")

    page = browser.open(url)
    page.wait("document.getElementById('ask').open")
    assert "refused" not in page.text
    page.type("wrong")
    wait_for_text(page, "ask", "refused that token")


def test_token_prompt_accepts_every_form_of_the_url(browser: Browser, tmp_path: Path) -> None:
    (tmp_path / "token").touch(0o600)
    (tmp_path / "token").write_text(token := f"a#b/{SECRET}")
    with Network(genesis=True) as peer:
        url, fragment = peer.open_page(token_file=tmp_path / "token").partition("#")[0], quote(token, safe="")
        whole = f"{url}#{fragment}"
        forms = whole.removeprefix("http://"), f"#{fragment}", f"page        {whole}", f"<{whole}>", f"{whole}.", token
        for form in forms:
            page = browser.open(url)
            page.wait("document.getElementById('ask').open")
            page.type(form)
            page.wait("document.title.startsWith('No problems') || document.getElementById('refused').textContent")
            assert page.run("document.title").startswith("No problems"), form
            page.call("Page.navigate", url="about:blank")


def test_refusal_whose_body_arrives_after_the_right_token_does_not_prompt_again(
    browser: Browser, tmp_path: Path
) -> None:
    (tmp_path / "token").touch(0o600)
    (tmp_path / "token").write_text(SECRET)
    delay_first_body = """{
      const read = Response.prototype.json;
      Response.prototype.json = async function () {
        if (window.deliver) return read.call(this);
        const body = await read.call(this);
        if (!window.deliver) await new Promise(resolve => (window.deliver = resolve));
        return body;
      };
    }"""
    with Network(genesis=True) as peer:
        page = browser.open(peer.open_page(token_file=tmp_path / "token").partition("#")[0])
        page.call("Page.enable")
        page.call("Page.addScriptToEvaluateOnNewDocument", source=delay_first_body)
        page.call("Page.reload")
        page.wait("window.deliver && document.getElementById('ask').open")
        page.type(SECRET)
        page.wait("sessionStorage.length")
        page.run("deliver()")
        page.wait("document.title.startsWith('No problems') || document.getElementById('ask').open")
        assert not page.run("document.getElementById('ask').open")


def test_failure_of_a_peer_is_still_shown_after_a_restart(peers: Peers, browser: Browser) -> None:
    options = ["--genesis", *restartable("viewer")]
    viewer = peers.peer(*options)
    victim, other = peers.peer("--about", "nick=victim", join=viewer), peers.peer(join=viewer)
    viewer.wait("joined", peer=victim.peer)
    viewer.wait("joined", peer=other.peer)
    victim.stop(signal.SIGKILL)
    viewer.wait("failed", peer=victim.peer)
    viewer.stop()
    page = open_page(browser, peers.peer(*options), "2 peers.")
    wait_for_text(page, "needs", "victim is offline")


def test_failed_peer_is_offline_for_a_send_and_counts_once_it_has_caught_up(peers: Peers, browser: Browser) -> None:
    viewer, options = peers.genesis("--web", "0"), ["--about", "nick=bob", *restartable("bob")]
    victim = peers.peer(*options, join=viewer)
    page = open_page(browser, viewer, "2 peers.")
    address_other_peer(page)
    peers.peer(join=viewer)
    wait_for_text(page, "summary", "3 peers.")
    viewer.say("stored")
    victim.wait_messages("stored")
    victim.stop(signal.SIGKILL)
    wait_for_text(page, "needs", "is offline")
    page.type("psst")
    wait_for_newest(page, "Not sent: bob is offline.")
    click(page, "#to")
    fill(page, "#text", "")
    page.type("hello")
    wait_for_receipts(page, "delivered to 1 peer; 1 more was offline", 1)
    peers.peer(*options, join=viewer).wait_messages("hello")
    wait_for_receipts(page, "delivered to 2 peers", 1)


def test_stopped_peer_shows_no_running_upload(peers: Peers, browser: Browser, tmp_path: Path) -> None:
    with Network(config=PATIENT, genesis=True) as holder:
        holder.set_upload_rate("100K")
        file = holder.share(os.urandom(2**24), "film")
        peers.peer("--data-dir", "fetcher", "--join", f"127.0.0.1:{holder.port}").wait("joined", peer=holder.id)
        peers.process(*P2P, "fetch", "--data-dir", "fetcher", file["file"], "copy")
        page = browser.open(holder.open_page())
        click(page, "#tab-files")
        wait_for_text(page, "files", "MB sent")
    wait_for_text(page, "headline", "not responding")
    assert "MB sent" not in page.text and "no current data" in page.text
    assert page.run("document.getElementById('send').disabled")


def test_following_fetch_shows_the_age_of_its_content_and_a_dead_publisher(
    peers: Peers, browser: Browser, tmp_path: Path
) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "page").write_text("text")
    options = ["--genesis", *restartable("publisher")]
    publisher = peers.peer(*options)
    follower = peers.peer("--data-dir", "follower", "--web", "0", join=publisher)
    page = open_page(browser, follower, "2 peers.")
    share = *P2P, "share", "--data-dir", "publisher", tmp_path / "site"
    assert peers.process(*share).wait_end() == 0
    fetch = peers.process(*P2P, "fetch", "--data-dir", "follower", "--follow", "site/", "copy")
    click(page, "#tab-files")
    age = r"Number(document.getElementById('fetches').innerText.match(/published (\d+) s ago/)?.[1] ?? 0)"
    page.wait(f"{age} > 1")
    publisher.stop()
    wait_for_text(page, "fetches", "the publisher is offline")

    peers.peer(*options).wait("joined", peer=follower.peer)
    ages = "fetch('api/transfers').then(each => each.json()).then(({fetches}) => fetches[0].published_ago)"
    before, lines = page.run(ages), len(fetch.stdout.splitlines())
    assert peers.process(*share).wait_end() == 0
    fetch.wait_for(lambda: len(fetch.stdout.splitlines()) > lines, "the version that was signed again")
    assert page.wait(ages) >= before
    page.wait("/ago$/m.test(document.getElementById('fetches').innerText)")


def test_leaving_a_group_keeps_the_tabs_reachable_and_disables_its_page(peers: Peers, browser: Browser) -> None:
    peer = peers.genesis("--data-dir", "peer", "--web", "0")
    page = open_page(browser, peer, "1 peer.")
    assert peers.process(*P2P, "group", "join", "--data-dir", "peer", "chess").wait_end() == 0
    group = browser.open(f"{page_of(peer)}?group=chess", is_window=True)
    group.wait("!document.getElementById('send').disabled")
    page.wait("!document.getElementById('tab-groups').hidden")
    page.run("document.getElementById('tab-groups').focus(); document.activeElement.click()")
    assert peers.process(*P2P, "group", "leave", "--data-dir", "peer", "chess").wait_end() == 0
    page.wait("document.getElementById('tab-groups').hidden")
    assert page.run("[document.activeElement.id, document.activeElement.tabIndex]") == ["tab-talk", 0]
    wait_for_text(group, "headline", "This group is unavailable")
    assert group.run("document.getElementById('send').disabled")
