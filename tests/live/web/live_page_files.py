"""The Files tab in a real Chromium, if one is installed."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.processes import TIMEOUT
from tests.live.web.live_page import page_of
from twisted_p2p import FileError, Network

MARKUP = "<img src=x onerror=alert(1)>"
FITS = "(box => box.scrollWidth <= box.clientWidth)(document.getElementById('files'))"
PROBLEMS = """import("/static/reasons.js").then(({findProblems}) => {
    const fetches = ["receiving", "stalled", "following"].map(activity => ({activity}));
    return findProblems({peers: new Map()}, {warnings: [], fetches}, 0).map(({title}) => title);
})"""


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_files_tab_follows_a_limited_transfer_and_shows_names_as_text(tmp_path: Path) -> None:
    secret = tmp_path / "private-place"
    secret.mkdir()
    (secret / "taken").write_bytes(b"mine")
    with (
        ThreadPoolExecutor() as pool,
        Network() as peer,
        Network(about={"nick": "<u>ann</u>"}) as holder,
        Browser(tmp_path) as browser,
    ):
        holder.join_network("127.0.0.1", peer.port)
        holder.set_upload_rate("200K")
        file = holder.share(os.urandom(2**25), f"{MARKUP}\u202e{'long' * 20}")
        peer.share(secret, "photos")
        with pytest.raises(FileError):
            peer.fetch(file, secret / "taken")
        fetching, url = pool.submit(peer.fetch, file, tmp_path / "copy"), peer.open_page()
        for width in (1366, 390):
            page = browser.open(url, width=width)
            page.run("document.getElementById('tab-files').click()")
            page.wait("[...document.querySelectorAll('.pieces.running i')].some(cell => cell.style.opacity > 0)")
            page.wait(r"/<u>ann<\/u>[\d.]+ kB\/s/.test(document.querySelector('#rates tbody').textContent)")
            assert all(text in page.text for text in (MARKUP, "photos/", "could not be stored")), page.text
            assert not any(text in page.text for text in ("private-place", "\u202e"))
            assert page.run("document.querySelectorAll('#files img, #files u').length") == 0
            assert page.run(FITS)
            page.wait(r"/kB\/s from 1 peer · \d+ \w+ left/.test(document.getElementById('fetches').textContent)")
            assert "file download" in page.text and "broadcast latency" not in page.text
        assert page.run(PROBLEMS) == ["A fetch has stalled"]
        sender = browser.open(holder.open_page())
        sender.run("document.getElementById('tab-files').click()")
        sender.wait("document.getElementById('uploads').textContent.includes('of 33.6 MB sent')")
        assert (MARKUP in sender.text, sender.logged_errors) == (True, [])
        page.call("Page.bringToFront")
        holder.set_upload_rate(None)
        fetching.result(TIMEOUT)
        page.wait("document.getElementById('fetches').textContent.includes('done, 33.6 MB')")
        page.run("document.querySelector('#offers input').focus()")
        page.type("PHOT")
        page.wait("document.querySelector('#offers ul').textContent === 'photos/1 file, 4 bytes'")
        assert page.logged_errors == []


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_files_tab_shows_each_followed_folder_without_its_path(peers, tmp_path: Path) -> None:
    (source := tmp_path / "source").mkdir()
    (source / "file").write_bytes(b"content")
    with Network(genesis=True) as publisher, Browser(tmp_path) as browser:
        publisher.share(source, MARKUP)
        (file := tmp_path / "peer.toml").write_text(
            f'''join = "127.0.0.1:{publisher.port}"
            follow = [
                {{folder = "{MARKUP}@{publisher.id}", target = "private-place"}},
                {{folder = "unplugged@{publisher.id}", target = "private-disk/copy"}},
            ]''',
            encoding="utf-8",
        )
        page = browser.open(page_of(peers.peer("--config", str(file), "--web", "0", "--port", "0")), width=390)
        page.run("document.getElementById('tab-files').click()")
        page.wait(r"/published .+ ago · confirmed \d+ s ago/.test(document.getElementById('followed').textContent)")
        assert all(text in page.text for text in (MARKUP, "no version yet", "its disk is not available")), page.text
        assert ("private-" in page.text, page.run(FITS), page.logged_errors) == (False, True, [])
