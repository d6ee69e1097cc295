"""The Socket.IO managers, with real peers in one process. The servers record what they would send to clients."""

import asyncio
import logging
import math
import queue
import tempfile
import time

import pytest

pytest.importorskip("socketio", reason="needs the dev extra")

import socketio

from tests.live.processes import TIMEOUT, wait_until
from twisted_p2p import Network
from twisted_p2p.contrib.socketio import AsyncPeerManager, PeerManager


class Server(socketio.Server):
    def __init__(self, manager: PeerManager) -> None:
        super().__init__(client_manager=manager, async_mode="threading")
        self.sent = queue.Queue()

    def _send_eio_packet(self, eio_sid, packet):
        self.sent.put(packet.data)


def test_first_client_gets_later_events_in_order_and_no_earlier_ones(process_options):
    emitter, server = PeerManager(write_only=True, **process_options()), Server(PeerManager(**process_options()))
    emitter.emit("old", 0)
    time.sleep(1)  # A new receiver may get the events of the last half second.
    server.manager.initialize()
    server.manager.connect("client", "/")
    for data in {1: math.nan}, b"\x80binary", "x" * 1_000_000:
        emitter.emit("new", data)
    sent = [server.sent.get(timeout=TIMEOUT) for _ in range(4)]
    assert (sent[0], sent[2], len(sent[3])) == ('2["new",{"1":NaN}]', b"\x80binary", 1_000_011)


def test_asyncio_server_receives_and_emits(process_options):
    other = Server(PeerManager(**process_options()))
    other.manager.initialize()
    other.manager.connect("client", "/")

    async def run():
        server, sent = socketio.AsyncServer(client_manager=AsyncPeerManager(**process_options())), asyncio.Queue()
        server._send_eio_packet = lambda eio_sid, packet: sent.put(packet.data)
        server.manager.initialize()
        await server.manager.connect("client", "/")
        await server.emit("one", 1)
        assert await asyncio.to_thread(other.sent.get, timeout=TIMEOUT) == '2["one",1]'
        other.emit("two", 2)
        assert [await sent.get(), await sent.get()] == ['2["one",1]', '2["two",2]']

    asyncio.run(asyncio.wait_for(run(), TIMEOUT))


@pytest.mark.parametrize("is_async", [False, True])
def test_client_is_accepted_only_after_the_peer_has_joined(process_options, is_async):
    options, before, accepted = process_options(), Network.running(), []
    if is_async:
        server = socketio.AsyncServer(client_manager=AsyncPeerManager(**options))
        server._send_packet = lambda *_: asyncio.sleep(0, accepted.append(len(Network.running()) - len(before)))
    else:
        server = Server(PeerManager(**options))
        server._send_packet = lambda *_: accepted.append(len(Network.running()) - len(before))
    server.environ["client"] = {}
    handling = server._handle_connect("client", "/", None)
    if is_async:
        asyncio.run(handling)
    assert accepted == [1]


def test_start_needs_no_writable_folder(process_options, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    before = Network.running()
    PeerManager(write_only=True, **process_options()).emit("news", 0)
    assert len(Network.running()) == len(before) + 1


def test_failed_start_is_logged_and_retried_after_a_pause(process_options, tmp_path, caplog):
    options = {"key_file": tmp_path / "key", "network": "site", "logger": logging.getLogger("site")}
    PeerManager(write_only=True, **options).emit("lost", 0)
    assert "Cannot send a Socket.IO event" in caplog.text
    server = Server(PeerManager(**options))
    server.manager.initialize()
    wait_until(lambda: "Trying again in 1 s" in caplog.text, "the first failure")
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text("0123456789abcdef" * 4, "ascii")
    server.manager.connect("client", "/")
    PeerManager(write_only=True, **options).emit("found", 1)
    assert server.sent.get(timeout=TIMEOUT) == '2["found",1]'
    assert caplog.text.count("Trying again") < 8


@pytest.mark.parametrize("manager", [PeerManager, AsyncPeerManager])
@pytest.mark.parametrize("options", [{}, {"network": "site"}, {"key": "short"}, {"key_file": "key"}])
def test_managers_require_a_key_and_a_name(manager, options):
    with pytest.raises(ValueError, match="key"):
        manager(**options)
