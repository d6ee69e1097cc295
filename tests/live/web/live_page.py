"""The web page in a real Chromium, if one is installed."""

import http.client
import http.server
import json
import re
import shlex
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.processes import TIMEOUT, Peers, TwistdPeer, wait_until
from twisted_p2p import BadAddress, CannotListen, Network

NEEDS_BROWSER = pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")


NICK = "<u>ann</u>"


HARMLESS = r"""import("/static/words.js").then(({plain, line}) => [
  plain("a\nb\tc\x1b\x07\x9b\u202e\u2066\u200f"), line(" a\n b\x00"), plain("a\u202db\u2069c"),
])"""


def page_of(peer: TwistdPeer) -> str:
    """Return the URL of a peer's page."""
    found = peer.wait_for(lambda: re.search(r"The web page is at (\S+?)\.?\s", peer.stdout + peer.stderr), "its page")
    return str(found[1])


@NEEDS_BROWSER
def test_page_lists_peers_sends_messages_and_escapes_remote_text(peers: Peers, tmp_path: Path) -> None:
    genesis = peers.genesis("--web", "0", name="genesis")
    others = [peers.peer("--about", f"nick={NICK}", join=genesis, name=f"other{number}") for number in range(2)]
    for other in others:
        genesis.wait("joined", peer=other.peer)
    with Browser(tmp_path) as browser:
        page = browser.open(page_of(genesis))
        page.wait("document.getElementById('summary').textContent.startsWith('3 peers.')")
        page.wait("document.title.startsWith('No problems')")

        page.run("document.getElementById('text').focus()")
        page.type("hello <i>all</i>")
        for other in others:
            other.wait_messages("hello <i>all</i>")
        page.wait("document.getElementById('lines').textContent.includes('delivered to 2 peers')")

        markup = "<img src=x onerror=\"document.title='taken'\"> \u202eback"
        others[0].say(markup)
        page.wait("document.getElementById('lines').textContent.includes('onerror')")
        assert page.run("document.querySelectorAll('#lines img, #lines i, #lines u').length") == 0
        # Both peers have the same nick, so the page appends an id prefix.
        assert f"{NICK} {others[0].peer[:4]}" in page.text
        assert "\u202e" not in page.text
        assert page.run("document.title").startswith("No problems")

        assert page.run(HARMLESS) == ["a\nb\tc", "a b", "abc"]

        # A message from another day is shown with its date.
        clock = "import('/static/words.js').then(({clock}) => [clock(Date.now() / 1000), clock(1e9)])"
        today, earlier = page.run(clock)
        assert (len(today), len(earlier), earlier[:8]) == (8, 19, "2001-09-"), (today, earlier)

        page.run("document.getElementById('tab-people').click()")
        names = [genesis.peer[:8], *(f"{NICK} {other.peer[:4]}" for other in others)]
        assert all(name in page.text for name in names), page.text
        page.run("document.querySelectorAll('#people td button')[1].click()")
        page.run("[...document.querySelectorAll('#card button')].at(-1).click()")
        page.type("psst")
        heard = wait_until(
            lambda: [other for other in others if other.find("direct", message="psst")], "a direct message"
        )
        assert len(heard) == 1
        # The latency comes from the network map, which has each peer's distance along the broadcast tree.
        page.wait("document.getElementById('summary').textContent.includes('Broadcast latency:')")
        assert page.logged_errors == []


@NEEDS_BROWSER
def test_long_metadata_does_not_wrap_addresses_and_latency_does_not_move_tabs(tmp_path: Path) -> None:
    lines_of_address = """(() => {
        const range = document.createRange();
        range.selectNodeContents(document.querySelector("#people td:nth-child(2)"));
        const tops = [...range.getClientRects()].map(box => box.top);
        return 1 + Math.round((Math.max(...tops) - Math.min(...tops)) / 19);
    })()"""
    tops_of_tabs = """["2 peers.", "2 peers. Broadcast latency: under 1 ms."].map(text => {
        document.getElementById("summary").textContent = text;
        return document.querySelector("nav").getBoundingClientRect().top;
    })"""
    with Network(about={"notes": "word" * 80}) as peer, Browser(tmp_path) as browser:
        url = peer.open_page()
        for width in (1366, 390):
            page = browser.open(url, width=width)
            page.run("document.getElementById('tab-people').click()")
            page.wait("document.querySelector('#people .tag') !== null")
            assert page.run(lines_of_address) == 1
            assert len(set(page.run(tops_of_tabs))) == 1


@NEEDS_BROWSER
def test_direct_message_stays_on_the_page_of_a_program_despite_many_broadcasts(tmp_path: Path) -> None:
    with Network() as program, Network() as sender, Browser(tmp_path) as browser:
        sender.join_network("127.0.0.1", program.port)
        page = browser.open(program.open_page())
        sender.broadcast("first")
        page.wait("document.getElementById('lines').textContent.includes('first')")
        sender.send(program.peer, "psst")
        for value in [*range(400), "last"]:
            sender.broadcast(value)
        page.wait("document.getElementById('lines').textContent.includes('last')")
        lines = page.run("document.getElementById('lines').textContent")
        assert ("first" in lines, "psst" in lines) == (False, True)
        assert page.logged_errors == []


@NEEDS_BROWSER
def test_dictionary_tab_updates_live_and_escapes_remote_text(tmp_path: Path) -> None:
    with Network() as peer, Network() as other, Browser(tmp_path) as browser:
        other.join_network("127.0.0.1", peer.port)
        page = browser.open(peer.open_page())
        page.wait("document.getElementById('headline').textContent === 'No problems'")
        assert page.run("document.getElementById('tab-shared').hidden")
        peer.dictionary("scores").when_complete()
        theirs = other.dictionary("scores")
        theirs.update({"ann": 3, "<u>bob</u>": "<img src=x onerror=\"document.title='taken'\">"})
        page.wait("!document.getElementById('tab-shared').hidden")
        page.run("document.getElementById('tab-shared').click()")
        page.run("document.querySelector('#shared summary').click()")
        page.wait("document.querySelectorAll('#shared tr').length === 2")
        assert page.run("document.querySelectorAll('#shared u, #shared img').length") == 0
        theirs["ann"] = "forty"
        del theirs["<u>bob</u>"]
        page.wait("document.getElementById('shared').textContent.endsWith('ann\"forty\"')")
        theirs["ann"] = 2**63 + 1
        page.wait(f"document.getElementById('shared').textContent.endsWith('ann{2**63 + 1}')")
        assert page.run("document.title").startswith("No problems")
        assert page.logged_errors == []


class ForeignSiteHandler(http.server.BaseHTTPRequestHandler):
    """Serves a page from a different origin: another port on this machine."""

    def do_GET(self) -> None:
        """Send an empty page."""
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<title>another site</title>")

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@pytest.fixture
def stranger() -> Iterator[str]:
    """Yield the URL of a page with a different origin."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), ForeignSiteHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


ATTEMPTS = """(async () => {
  const send = (path, options) => fetch("%s" + path, options).then(answer => answer.type, () => "refused");
  const event = body => ({method: "POST", mode: "no-cors", body});
  return [
    await send("api/status"),
    await send("api/peers", {mode: "no-cors"}),
    await send("api/messages", {method: "POST", headers: {"Content-Type": "application/json"}, body: '{"value": 1}'}),
    await send("api/messages", event('{"value": 2}')),
    await send("api/messages", event(new Blob(['{"value": 3}'], {type: "text/plain"}))),
  ];
})()"""


TOKEN_ENTERED_DURING_A_REQUEST = """import("/static/api.js").then(({get, useToken}) => {
  useToken("wrong");
  const status = get("status", new AbortController().signal);
  useToken("%s");
  return status.then(({peer}) => peer, error => error.status);
})"""


@NEEDS_BROWSER
def test_cross_origin_page_cannot_read_or_send_and_token_is_prompted_for(
    peers: Peers, tmp_path: Path, stranger: str
) -> None:
    token, secret = tmp_path / "token", "0123456789abcdef0123"
    token.write_text(secret)
    token.chmod(0o600)
    open_peer = peers.genesis("--web", "0", name="open")
    closed_peer = peers.peer("--web", "0", "--web-token-file", str(token), join=open_peer, name="closed")
    closed_peer.wait("ready")
    with Browser(tmp_path) as browser:
        other = browser.open(stranger)
        results = other.run(ATTEMPTS % page_of(open_peer))
        assert set(results) <= {"refused", "opaque"} and results[0] == results[2] == "refused", results

        page = browser.open(page_of(closed_peer))
        page.wait("document.getElementById('ask').open")
        assert "2 peers" not in page.text
        page.run("document.getElementById('token').focus()")
        page.type(secret)
        page.wait("document.getElementById('summary').textContent.startsWith('2 peers.')")
        page.run("document.getElementById('text').focus()")
        page.type("the first that anybody says")
        open_peer.wait_messages("the first that anybody says")
        open_peer.say("the first that this one says")
        closed_peer.wait_messages("the first that this one says")
        # A late refusal of the earlier token must not open the prompt again.
        assert page.run(TOKEN_ENTERED_DURING_A_REQUEST % secret) == closed_peer.peer
    assert len(closed_peer.find("message")) == 1


@NEEDS_BROWSER
def test_custom_page_and_permitted_origin_can_send_but_other_origins_cannot(
    peers: Peers, tmp_path: Path, stranger: str
) -> None:
    folder = Path(__file__).parents[3] / "docs" / "examples" / "own-page"
    genesis = peers.genesis("--web", "0", "--web-folder", str(folder), "--web-origin", stranger, name="genesis")
    other = peers.peer("--about", "nick=bob", join=genesis, name="other")
    genesis.wait("joined", peer=other.peer)
    with Browser(tmp_path) as browser:
        page = browser.open(f"{page_of(genesis)}own/")
        page.run("document.querySelector('input').focus()")
        page.type("two apples")
        other.wait("message", message="two apples", topic="orders")
        page.wait("document.querySelector('li')?.textContent.endsWith(': two apples')")

        results = browser.open(stranger).run(ATTEMPTS % page_of(genesis))
        assert results[0] == results[2] == "cors", results
        other.wait_messages(1)
        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), ForeignSiteHandler) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            address = f"http://127.0.0.1:{server.server_port}/"
            assert browser.open(address).run(ATTEMPTS % page_of(genesis))[0] == "refused"
            server.shutdown()


def status_at(address: str) -> Any:
    """Return the JSON response of /api/status at `address`."""
    connection = http.client.HTTPConnection(urlsplit(address).netloc, timeout=TIMEOUT)
    connection.request("GET", "/api/status")
    return json.load(connection.getresponse())


def test_open_page_serves_until_the_peer_stops_and_validates_its_arguments() -> None:
    with Network() as peer:
        address = peer.open_page()
        assert status_at(address)["peer"] == peer.peer
        with pytest.raises(CannotListen, match="page"):
            peer.open_page(address.rpartition(":")[2].strip("/"))
        folder = Path(__file__).parents[3] / "docs" / "examples" / "own-page"
        own = peer.open_page(folder=folder, origins=["http://localhost:3000"])
        connection = http.client.HTTPConnection(urlsplit(own).netloc, timeout=TIMEOUT)
        for method, body in (("GET", (folder / "index.html").read_bytes()), ("HEAD", b"")) * 2:
            connection.request(method, "/own/index.html")
            assert connection.getresponse().read() == body
        # Browsers send range requests for videos.
        for wanted, size in (("bytes=1-9", 9), ("bytes=1-9,20-29", None)):
            connection.request("GET", "/own/index.html", headers={"Range": wanted})
            answer = connection.getresponse()
            assert (answer.status, len(answer.read())) == (206, size or int(answer.headers["Content-Length"]))
        with pytest.raises(ValueError, match="not an existing folder"):
            peer.open_page(folder=folder / "nothing")
        with pytest.raises(BadAddress, match="not a valid origin"):
            peer.open_page(origins="localhost:3000")
    with pytest.raises(ConnectionRefusedError):
        status_at(address)


@NEEDS_BROWSER
def test_lone_peer_shows_a_command_that_adds_a_peer_and_the_page_lists_services(peers: Peers, tmp_path: Path) -> None:
    with Network(network="-ann's", genesis=True, about={"nick": NICK}) as peer, Browser(tmp_path) as browser:
        page = browser.open(peer.open_page())
        command = page.wait("document.querySelector('#needs code')?.textContent")
        page.run("document.getElementById('tab-services').click()")
        page.wait("document.getElementById('services').textContent.includes('No peer answers requests')")
        peers.process(sys.executable, "-m", "twisted_p2p", *shlex.split(command)[1:])
        page.wait("document.getElementById('summary').textContent.startsWith('2 peers.')")
        assert page.run("document.getElementById('needs').textContent") == ""

        peer.on_direct(print, topic="<i>jobs</i>")
        page.run("document.getElementById('tab-services').click()")
        page.wait("document.querySelector('#services td') !== null")
        cells = page.run("[...document.querySelectorAll('#services td')].map(cell => cell.textContent)")
        assert cells == ["<i>jobs</i>", NICK]
        assert page.logged_errors == []
