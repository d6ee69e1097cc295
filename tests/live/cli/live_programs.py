"""The command `p2p` controlling a `Network` that a Python program runs with a data directory."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, free_port
from twisted_p2p import AsyncNetwork, Network, NotRunning
from twisted_p2p.cli.client import PeerUnavailable, find_peer
from twisted_p2p.web.running_peers import make_entry, running_folder


@pytest.fixture
def peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    """Yield an in-process peer with its own state directory."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with Network(data_dir=tmp_path / "data", about={"nick": "ann"}, config=PATIENT) as peer:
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


def test_page_of_a_program_receives_the_direct_messages_that_have_no_handler(peer: Network) -> None:
    peer.on_direct(lambda direct: None, topic="handled")
    address = peer.open_page() + "api/events"
    with Network(config=PATIENT) as sender, urlopen(address, timeout=TIMEOUT) as stream:  # noqa: S310  # the peer's own URL
        sender.join_network(*peer.address, timeout=TIMEOUT)
        events = (json.loads(line[6:]) for line in stream if line.startswith(b"data: "))
        next(events)
        sender.send(peer.id, "for the program", topic="handled")
        sender.send(peer.id, "for the page")
        assert next(each["message"] for each in events if each.get("event") == "direct") == "for the page"


def test_program_on_a_fixed_port_lists_its_peers_and_broadcasts_a_batch(peer: Network, tmp_path: Path) -> None:
    port, inbox = free_port(), peer.messages(timeout=TIMEOUT)

    async def main() -> None:
        async with AsyncNetwork(port=port, config=PATIENT) as other:
            await other.join_network(host="127.0.0.1", port=peer.port, timeout=TIMEOUT)
            assert (other.address, other.network, other.data_dir) == (("127.0.0.1", port), "p2p", None)
            assert [(each.id, each.nick, each.port) for each in other.peers] == [(peer.id, "ann", peer.port)]
            assert repr(other) == f"<AsyncNetwork {other.id[:8]} at 127.0.0.1:{port}, network 'p2p', 1 other peer>"
            first, rest, last = await asyncio.gather(
                other.broadcast(1), other.broadcast_all([2, 3]), other.broadcast(4)
            )
            received = [await asyncio.to_thread(next, inbox) for _ in range(4)]
            assert [each.value for each in received] == [1, 2, 3, 4]
            assert [each.id for each in received] == [first, *rest, last]
        assert (other.peers, repr(other)) == ([], "<AsyncNetwork, not running>")

    asyncio.run(main())
    assert peer.data_dir == str(tmp_path / "data")


def test_command_prefers_a_p2p_run_peer_over_a_programs_peer(peer: Network, tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "other", config=PATIENT) as other:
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
