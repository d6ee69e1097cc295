"""The command `p2p` controlling a `Network` that a Python program runs with a data directory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from twisted_p2p import TEST, Network, NotRunning
from twisted_p2p.cli.controlsocketclient import PeerUnavailable, find_peer
from twisted_p2p.web.runningpeers import make_entry, running_folder


@pytest.fixture
def peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    """Yield an in-process peer with its own state directory."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with Network(data_dir=tmp_path / "data", about={"nick": "ann"}, config=TEST) as peer:
        yield peer


def test_command_finds_the_peer_by_default_by_port_and_by_folder(peer: Network, tmp_path: Path) -> None:
    for found in (find_peer(None, None), find_peer(None, peer.port), find_peer(str(tmp_path / "data"), None)):
        status = found.request("GET", "/api/status")
        assert (status["peer"], status["nick"]) == (peer.peer, "ann")
    assert [each["peer"] for each in find_peer(None, None).request("GET", "/api/peers")] == [peer.peer]
    assert {check["check"] for check in find_peer(None, None).request("GET", "/api/doctor")} >= {"joined", "disk"}


def test_status_shows_the_url_of_the_page_that_the_program_opened(peer: Network) -> None:
    assert find_peer(None, None).request("GET", "/api/status")["page"] == ""
    address = peer.open_page()
    assert find_peer(None, None).request("GET", "/api/status")["page"] == address


def test_command_prefers_a_p2p_run_peer_over_a_programs_peer(peer: Network, tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "other", config=TEST) as other:
        with pytest.raises(PeerUnavailable, match="2 peers are running on this machine"):
            find_peer(None, None)
        running_folder().mkdir(parents=True, exist_ok=True)
        make_entry(running_folder() / f"p2p-{other.port}", tmp_path / "other")
        assert find_peer(None, None).request("GET", "/api/status")["peer"] == other.peer
        assert find_peer(None, peer.port).request("GET", "/api/status")["peer"] == peer.peer


def test_leave_stops_the_peer_with_a_reason_and_the_program_can_restart_it(peer: Network) -> None:
    first = peer.peer
    for _ in range(2):
        assert find_peer(None, None).request("POST", "/api/leave", {})["peer"] == first
        with pytest.raises(NotRunning, match="stopped by the command `p2p leave`"):
            peer.broadcast("too late")
        peer.stop()  # waits for the shutdown that `p2p leave` started
        with pytest.raises(PeerUnavailable, match="No peer is running on this machine"):
            find_peer(None, None)
        peer.start()
        assert peer.peer == first
