"""The web page on a public host and behind NAT, in network namespaces and a real Chromium."""

import re
import sys
from pathlib import Path

import pytest

from tests.live.browser import PROGRAM, Browser
from tests.live.natlab import NatLab, available
from tests.live.processes import Peers
from tests.live.web.live_page_messages import click, fill, wait_for_values
from tests.live.web.live_page_outages import wait_for_receipts, wait_for_text

pytestmark = [pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed"), pytest.mark.xdist_group("page")]


def test_generated_token_opens_the_page_from_behind_nat_where_a_peer_has_its_own(peers: Peers, tmp_path: Path) -> None:
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=1, machines=[1]) as lab:
        public, home = lab.public[0], lab.lans[0][0]
        options = "--genesis", "--open", "--data-dir", "server", "--web", "0.0.0.0:8080"
        server = peers.peer(*options, host=public)
        peers.peer("--web", "8080", "--about", "nick=home", join=server, host=home).wait("hidden")

        def current_url() -> str:
            status = peers.process(
                *public.command, sys.executable, "-m", "twisted_p2p", "status", "--data-dir", "server"
            )
            assert status.wait_end() == 0, status.output
            [url] = re.findall(rf"http://{public.address}:8080/#\S+", status.stdout)
            return str(url)

        with Browser(tmp_path, prefix=home.command) as browser:
            own = browser.open("http://127.0.0.1:8080/", is_window=True)
            remote = browser.open(current_url(), is_window=True)
            for page in own, remote:
                wait_for_text(page, "headline", "No problems")
            fill(own, "#text", "")
            own.type("from home")
            wait_for_receipts(own, "delivered to 1 peer", 1)
            wait_for_values(remote, '"from home"')
            click(remote, "#tab-people")
            wait_for_text(remote, "people", "online, behind NAT")

            server.stop()
            peers.peer(*options, host=public).wait("ready")
            wait_for_text(remote, "ask", "refused that token")
            remote.type(current_url())
            wait_for_text(remote, "headline", "No problems")
        peers.destroy()
