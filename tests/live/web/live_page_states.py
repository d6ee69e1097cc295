"""What the web page, `p2p status` and `p2p doctor` report of members, files, disks and tunnels, in a real Chromium."""

import itertools
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.live.browser import PROGRAM, Browser, Page
from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, Peers, free_port
from tests.live.web.live_page_messages import click, texts
from tests.live.web.live_page_outages import P2P, open_page, wait_for_text
from twisted_p2p import Network
from twisted_p2p.web.monitor import vitals

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed"), pytest.mark.xdist_group("page")]


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


def open_tab(browser: Browser, peer: Network, tab: str) -> Page:
    page = browser.open(peer.open_page())
    page.wait(f"!document.getElementById('tab-{tab}').hidden")
    click(page, f"#tab-{tab}")
    return page


def output_of(peers: Peers, *words: str) -> str:
    (command := peers.process(*P2P, *words)).wait_end()
    return command.stdout


def test_expelled_member_is_no_problem_and_gets_one_warning_in_a_group(browser: Browser, tmp_path: Path) -> None:
    with (
        Network(config=PATIENT, genesis=True, data_dir=tmp_path / "ann") as ann,
        Network(config=PATIENT, data_dir=tmp_path / "dan", about={"nick": "dan"}) as dan,
    ):
        dan.join_network(ann.invite(name="dan"))
        (staff := ann.group("staff", private=True)).join_network()
        dan.group("staff", private=True).join_network(staff.invite(name="dan"))
        url = dan.open_page()
        staff.expel("dan")
        for query, text in ("?group=staff", "no longer a member of the group staff"), ("", "Group staff: "):
            page = browser.open(url + query)
            wait_for_text(page, "needs", text)
            assert len(texts(page, "#needs .bad")) == 1

        page = open_tab(browser, ann, "people")
        wait_for_text(page, "summary", "2 peers.")
        mapped = "fetch('api/map').then(each => each.json())"
        answers = page.wait(mapped + ".then(({peers}) => peers.filter(it => it.answered).length === 2 && peers)")
        assert [each["warnings"] for each in answers] == [[], []]
        wait_for_text(page, "headline", "No problems")
        ann.expel("dan")
        wait_for_text(page, "needs", "dan was expelled")
        wait_for_text(page, "headline", "No problems")
        assert "offline" not in page.text and "expelled" in texts(page, "#people tbody")[0]


def test_both_kinds_of_follower_show_the_same_state(peers: Peers, browser: Browser, tmp_path: Path) -> None:
    (source := tmp_path / "site").mkdir()
    (source / "page").write_text("text")

    def wait_for_both(text: str, other: str) -> None:
        for section in "followed", "fetches":
            wait_for_text(page, section, text)
        assert other not in page.text
        assert output_of(peers, "status", "--data-dir", "follower").count(text) == 2

    with Network(config=PATIENT, genesis=True) as publisher:
        publisher.share(source)
        (tmp_path / "peer.toml").write_text(f'[[follow]]\nfolder = "site@{publisher.id}"\ntarget = "first"\n')
        options = "--config", "peer.toml", "--data-dir", "follower", "--port", "0", "--web", "0"
        page = open_page(browser, peers.peer(*options, "--join", f"127.0.0.1:{publisher.port}"), "2 peers.")
        peers.process(*P2P, "fetch", "--data-dir", "follower", "--follow", "site/", "second")
        click(page, "#tab-files")
        wait_for_text(page, "followed", "confirmed")
        wait_for_text(page, "fetches", "waiting for a new version")
        publisher.unshare(source)
        wait_for_both("The publisher is online, but shares no folder", "offline")
    wait_for_both("the publisher is offline", "is online")


def test_deleted_or_edited_file_is_not_listed_as_shared(browser: Browser, tmp_path: Path) -> None:
    with Network() as peer:
        for name in "deleted", "edited", "kept":
            (tmp_path / name).write_text(name)
            peer.share(tmp_path / name)
        page = open_tab(browser, peer, "files")
        wait_for_text(page, "offers", "edited")
        (tmp_path / "deleted").unlink()
        (tmp_path / "edited").write_text("other content")
        wait_for_text(page, "offers", "The file is missing")
        page.wait("document.querySelectorAll('#offers li').length === 2")
        assert texts(page, "#offers li b") == ["deleted", "kept"]


def test_capped_count_gives_the_total(browser: Browser) -> None:
    with Network() as peer, Network() as holder:
        holder.join_network("127.0.0.1", peer.port)
        for number in range(32):
            peer.fetch(holder.share(b"%d" % number, "small"))
        wait_for_text(open_tab(browser, peer, "files"), "fetches", "30 of 32 completed")


def test_main_page_shows_a_folder_that_is_followed_in_a_group_and_links_to_its_traffic(
    peers: Peers, browser: Browser, tmp_path: Path
) -> None:
    (source := tmp_path / "site").mkdir()
    (source / "film").write_bytes(os.urandom(2**24))
    with Network(config=PATIENT, genesis=True) as publisher:
        publisher.set_upload_rate("200K")
        (crew := publisher.group("crew")).join_network()
        crew.share(source)
        entry = f'[[follow]]\nfolder = "site@{publisher.id}"\ntarget = "copy"\ngroup = "crew"\n'
        (tmp_path / "peer.toml").write_text(entry)
        options = "--config", "peer.toml", "--group", "crew", "--port", "0", "--web", "0"
        page = open_page(browser, peers.peer(*options, "--join", f"127.0.0.1:{publisher.port}"), "2 peers.")
        click(page, "#tab-files")
        wait_for_text(page, "totals", "Down ")
        wait_for_text(page, "in-groups", "1 fetch running")
        publisher.set_upload_rate(None)
        page.wait(r"/group crew · published .+ ago · confirmed/.test(document.getElementById('followed').innerText)")
        assert (tmp_path / "copy" / "film").read_bytes() == (source / "film").read_bytes()
        click(page, "#in-groups a")
        page.wait(
            "location.search.includes('crew') && document.getElementById('fetches')?.innerText.includes('1 comp')"
        )


def test_filling_disk_is_reported_with_its_figures_only_if_it_is_nearly_full(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written, free = itertools.count(step=10**8), 730 * 10**9
    monkeypatch.setattr(vitals, "_MIN_DISK_OBSERVATION", 0.0)
    monkeypatch.setattr(vitals, "shutil", SimpleNamespace(disk_usage=lambda _: (10**12, 0, free - next(written))))
    disk_check = "fetch('api/doctor').then(each => each.json()).then(all => all.find(({check}) => check === 'disk').ok)"
    with Network(genesis=True, data_dir=tmp_path / "peer") as peer:
        page = open_tab(browser, peer, "talk")
        assert [page.run(disk_check) for _ in range(20)] == [True] * 20  # Each check measures the disk.
        wait_for_text(page, "headline", "No problems")
        free = 150 * 10**9
        assert not page.run(disk_check)
        page.wait(r"/The disk has 1\d\d.* GB of .+ free, and will be full in/.test(document.body.innerText)")


def test_tunnel_shows_its_total_bytes_and_an_unreachable_peer(peers: Peers, browser: Browser, tmp_path: Path) -> None:
    def send_file(sock: socket.socket, _: str) -> None:
        with sock:
            sock.sendall(bytes(50_000))

    with Network(config=PATIENT, genesis=True) as server:
        port = free_port()
        (tmp_path / "peer.toml").write_text(f'[[forward]]\npeer = "{server.id}"\nname = "files"\nlisten = {port}\n')
        options = "--config", "peer.toml", "--data-dir", "client", "--port", "0", "--web", "0"
        client = peers.peer(*options, "--join", f"127.0.0.1:{server.port}")
        server.serve_tunnel("files", send_file, allow=[client.peer])
        page = open_page(browser, client, "2 peers.")
        with socket.create_connection(("localhost", port), TIMEOUT) as sock, sock.makefile("rb") as stream:
            assert len(stream.read()) == 50_000
        click(page, "#tab-tunnels")
        page.wait("document.querySelector('#tunnels tbody').textContent.includes('idle050.0 kB')")
    page.wait("document.querySelector('#tunnels tbody').textContent.includes('unreachable050.0 kB')")
    assert ": unreachable, 50" in output_of(peers, "status", "--data-dir", "client")
