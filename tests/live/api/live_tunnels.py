"""Tunnel connections as real sockets: each end of file, reset and limit reaches the program as it would in TCP."""

import asyncio
import contextvars
import errno
import hashlib
import os
import queue
import signal
import socket
import sys
import threading

import pytest
from twisted.internet import tcp

from tests.live.browser import PROGRAM, Browser
from tests.live.manual.live_examples import DOCS, page_block
from tests.live.processes import TIMEOUT, free_port, wait_until
from tests.live.web.live_page import page_of
from twisted_p2p import AsyncNetwork, CannotListen, Network, P2PError, TunnelRefused
from twisted_p2p.net.listen_address import pausable_sockets
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.system import loopback
from twisted_p2p.system.loopback import reset_on_close
from twisted_p2p.threaded.network import thread_of

DATA = os.urandom(12_000_000)
REMOTE = """
import sys
from twisted_p2p import Network
with Network() as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]), timeout=60)
    print(peer.id)
    exec(sys.argv[2])
"""
BROKEN_WORDS = r"""[...document.querySelectorAll("#tunnels td")].flatMap(({firstChild: text}) =>
    [...text.data.matchAll(/\S+/g)].filter(({0: word, index}) => {
        const range = new Range();
        range.setStart(text, index);
        range.setEnd(text, index + word.length);
        return range.getClientRects().length > 1;
    }).map(([word]) => word))"""


@pytest.fixture
def ann():
    with Network(genesis=True) as peer:
        yield peer


@pytest.fixture
def bob(ann):
    with Network() as peer:
        peer.join_network("127.0.0.1", ann.port, timeout=TIMEOUT)
        yield peer


@pytest.fixture
def pair(ann, bob):
    """Provide a function that returns both sockets of a new connection."""
    accepted, sockets = queue.Queue(), []
    ann.serve_tunnel("pair", lambda sock, peer: accepted.put(socket.socket(fileno=sock.detach())), allow=[bob.id])

    def connect():
        sockets.extend([bob.open_tunnel(ann.id, "pair"), accepted.get(timeout=TIMEOUT)])
        for sock in sockets[-2:]:
            sock.settimeout(TIMEOUT)
        return sockets[-2:]

    yield connect
    for sock in sockets:
        sock.close()


def read_all(sock):
    return b"".join(iter(lambda: sock.recv(2**20), b""))


def digest(sock, peer):
    sock.sendall(hashlib.sha256(read_all(sock)).digest() + peer.encode())


def manager(peer):
    return internals_of(thread_of(peer).node).tunnels


def wait_released(*peers):
    for each in map(manager, peers):
        wait_until(lambda each=each: not (each.table.channels or each.sockets.splices), "the release of all state")


def fill(sock):
    """Write until the connection has taken nothing for a moment, and return the number of bytes."""
    sock.settimeout(0.5)
    total = 0
    with pytest.raises(TimeoutError):
        while total < 200_000_000:
            total += sock.send(DATA)
    sock.settimeout(TIMEOUT)
    return total


@pytest.mark.parametrize("heading, output", [("## Twisted protocols", "{'n': 42}\n"), ("## Sockets", "b'Hello'\n")])
def test_program_of_the_guide_prints_what_its_comment_says(peers, heading, output):
    program = peers.process(sys.executable, "-c", page_block(DOCS / "guides/tunnels.md", heading))
    assert (program.wait_end(), program.stdout) == (0, output), program.output
    assert "Traceback" not in program.stderr


def test_forward_passes_a_half_close_on_both_loopback_addresses_and_frees_its_port(ann, bob):
    ann.serve_tunnel("digest", digest, allow=[bob.id])
    with bob.forward_tunnel(ann.id, "digest") as forward:
        for host in "127.0.0.1", "::1":
            with socket.create_connection((host, forward.port), TIMEOUT) as sock:
                sock.sendall(DATA)
                sock.shutdown(socket.SHUT_WR)
                assert read_all(sock) == hashlib.sha256(DATA).digest() + bob.id.encode()
        wait_released(ann, bob)
        assert not pausable_sockets
        waiting = socket.create_connection(("127.0.0.1", forward.port), TIMEOUT)
        wait_until(lambda: manager(bob).table.channels, "the connection")
        assert len(pausable_sockets) == 2
    with socket.create_server(("::1", forward.port), family=socket.AF_INET6), pytest.raises(CannotListen):
        bob.forward_tunnel(ann.id, "digest", forward.port)
    with bob.forward_tunnel(ann.id, "digest") as first, pytest.raises(CannotListen, match="already forwards"):
        bob.forward_tunnel(ann.id, "other", first.port)
    with waiting, pytest.raises(ConnectionResetError):
        waiting.recv(1)


@pytest.mark.parametrize("end", ["close", "stop"])
def test_end_of_a_forward_delivers_the_data_of_a_connection_that_is_still_opening(ann, bob, end):
    results, is_asked, has_ended = queue.Queue(), threading.Event(), threading.Event()

    def allow(peer):
        is_asked.set()
        return has_ended.wait(TIMEOUT)

    ann.serve_tunnel("in", lambda sock, peer: results.put(read_all(sock)), allow=allow)
    forward, tunnels = bob.forward_tunnel(ann.id, "in"), manager(bob)
    with socket.create_connection(("127.0.0.1", forward.port), TIMEOUT) as sock:
        sock.sendall(b"last words")
    assert is_asked.wait(TIMEOUT)
    (ending := threading.Thread(target=forward.close if end == "close" else bob.stop)).start()
    wait_until(lambda: tunnels._is_stopping or not tunnels.users, "the end of the forward")
    has_ended.set()
    assert results.get(timeout=TIMEOUT) == b"last words"
    ending.join()


def test_closed_tunnel_delivers_what_was_written_but_takes_no_more_input(ann, bob):
    accepted = queue.Queue()
    with ann.serve_tunnel("out", lambda sock, peer: accepted.put(sock.dup()), allow=[bob.id]):
        reader, writer = (bob.open_tunnel(ann.id, "out") for _ in range(2))
        with accepted.get(timeout=TIMEOUT) as server:
            size = fill(server)
    with writer, accepted.get(timeout=TIMEOUT) as server, pytest.raises(ConnectionResetError):
        writer.sendall(b"x")
        server.recv(1)
    with reader:
        assert len(read_all(reader)) == size
    wait_released(ann, bob)


def test_stalled_reader_stops_only_its_writer_and_gets_everything_after_the_close(ann, bob, pair):
    (client, server), (other, other_server) = pair(), pair()
    size = fill(client)
    client.close()
    other.sendall(b"x")
    assert other_server.recv(1) == b"x"
    assert len(read_all(server)) == size


def test_reset_arrives_after_the_last_words_and_is_never_an_end_of_file(ann, bob, pair):
    for is_uploading in False, True:
        client, server = pair()
        if is_uploading:
            fill(client)
        server.sendall(b"too large")
        assert client.recv(9) == b"too large"
        reset_on_close(server, True)
        server.close()
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    wait_released(ann, bob)


def test_writer_fails_when_its_reader_has_closed(ann, bob, pair):
    client, server = pair()
    server.close()
    assert client.recv(1) == b""
    with pytest.raises(ConnectionError):
        for _ in range(20):
            client.sendall(DATA)
    wait_released(ann, bob)


def test_failed_handler_resets_its_connection_and_a_wrong_one_is_refused(ann, bob):
    ann.serve_tunnel("broken", lambda sock, peer: (sock.recv(1), sys.exit()), allow=[bob.id])
    with bob.open_tunnel(ann.id, "broken") as sock, pytest.raises(ConnectionResetError):
        sock.sendall(b"x")
        read_all(sock)

    async def coroutine(sock, peer):
        pass

    for handler in coroutine, lambda sock: None:
        with pytest.raises(TypeError, match=r"handler\(sock, peer_id\)"):
            ann.serve_tunnel("wrong", handler, allow=[])


def test_port_means_both_loopback_addresses_and_a_missing_server_is_a_refusal(ann, bob):
    ann.serve_tunnel("db", port := free_port(), allow=[bob.id])
    with pytest.raises(TunnelRefused, match="cannot connect to the server behind its tunnel"):
        bob.open_tunnel(ann.id, "db")
    for host, family in ("::1", socket.AF_INET6), ("127.0.0.1", socket.AF_INET):
        with socket.create_server((host, port), family=family) as listener, bob.open_tunnel(ann.id, "db") as client:
            listener.accept()[0].close()
            assert client.recv(1) == b""


def test_slow_handlers_count_against_the_socket_limit_after_their_connections_have_ended(ann, bob):
    release = threading.Event()
    ann.serve_tunnel("slow", lambda sock, peer: release.wait(TIMEOUT), allow=[bob.id])
    manager(ann).sockets.limit = 3
    for _ in range(3):
        with bob.open_tunnel(ann.id, "slow") as sock:
            reset_on_close(sock, True)
        wait_released(ann)
    with pytest.raises(TunnelRefused, match="limit on tunnel connections"):
        bob.open_tunnel(ann.id, "slow")
    release.set()
    wait_until(lambda: all(each.fileno() < 0 for each in [*manager(ann).sockets._lent]), "the handlers' end")
    bob.open_tunnel(ann.id, "slow").close()


def test_process_without_free_descriptors_reports_the_limit_and_not_a_missing_server(ann, bob, monkeypatch):
    def fail(self):
        raise OSError(errno.EMFILE, "Too many open files")

    ann.serve_tunnel("db", free_port(), allow=[bob.id])
    with pytest.raises(TunnelRefused, match="behind its tunnel"):
        bob.open_tunnel(ann.id, "db")
    monkeypatch.setattr(tcp.Client, "createInternetSocket", fail)
    with pytest.raises(TunnelRefused, match="limit on tunnel connections"):
        bob.open_tunnel(ann.id, "db")


def test_asyncio_streams_work_in_both_roles(ann):
    async def shout(reader, writer, peer):
        writer.write((await reader.read()).upper() + peer.encode())

    async def main():
        async with AsyncNetwork() as bob, AsyncNetwork() as cat:
            for peer in bob, cat:
                await peer.join_network("127.0.0.1", ann.port, timeout=TIMEOUT)
            with await bob.serve_tunnel("shout", shout, allow=[cat.id]):
                reader, writer = await cat.open_tunnel(bob.id, "shout")
                writer.write(b"hello")
                writer.write_eof()
                assert await reader.read() == b"HELLO" + cat.id.encode()
                writer.close()
            with pytest.raises(TunnelRefused, match="offers no tunnel named shout"):
                await cat.open_tunnel(bob.id, "shout")

    asyncio.run(main())


def test_asyncio_handler_has_its_context_and_may_be_a_plain_function(ann):
    word = contextvars.ContextVar("word")

    def plain(reader, writer, peer):
        asyncio.get_running_loop().call_later(0.05, lambda: (writer.write(word.get()), writer.close()))

    async def coroutine(reader, writer, peer):
        writer.write(word.get())

    async def main():
        async with AsyncNetwork() as bob:
            await bob.join_network("127.0.0.1", ann.port, timeout=TIMEOUT)
            word.set(b"kept")
            for handler in plain, coroutine:
                await bob.serve_tunnel(handler.__name__, handler, allow=[ann.id])
                with await asyncio.to_thread(ann.open_tunnel, bob.id, handler.__name__) as sock:
                    sock.settimeout(TIMEOUT)
                    assert await asyncio.to_thread(read_all, sock) == b"kept"

    asyncio.run(main())


def test_another_local_program_cannot_take_the_socket_of_a_connection():
    with (
        loopback.listen() as listener,
        socket.create_connection(listener.getsockname(), TIMEOUT) as other,
        socket.create_connection(listener.getsockname(), TIMEOUT) as ours,
        loopback.accept_from(listener, ours.getsockname()[1]) as accepted,
    ):
        assert accepted.getpeername() == ours.getsockname()
        assert other.recv(1) == b""


def test_exit_delivers_what_was_written_and_a_kill_is_a_reset(ann, peers):
    results = queue.Queue()

    def receive(sock, peer):
        try:
            results.put(len(read_all(sock)))
        except ConnectionResetError:
            results.put("reset")

    ann.serve_tunnel("in", receive, allow=lambda peer: True)
    upload = f"sock = peer.open_tunnel({ann.id!r}, 'in'); sock.sendall(bytes(30_000_000)); "
    peers.process(sys.executable, "-c", REMOTE, str(ann.port), upload + "sock.close()")
    assert results.get(timeout=TIMEOUT) == 30_000_000
    peers.process(sys.executable, "-c", REMOTE, str(ann.port), upload + "import os; os.kill(os.getpid(), 9)")
    assert results.get(timeout=TIMEOUT) == "reset"


def test_exit_waits_for_an_upload_beyond_the_timeouts_of_the_drain_and_the_stop(ann, peers):
    accepted = queue.Queue()
    ann.serve_tunnel("in", lambda sock, peer: accepted.put(sock.dup()), allow=lambda peer: True)
    code = (
        "from twisted_p2p.nodes.tunnels import drain; from twisted_p2p.threaded import node_thread; "
        "drain.WRITE_PERIOD, drain.STOP_TIMEOUT, node_thread.STOP_TIMEOUT = 2, 3, 1; "
        f"sock = peer.open_tunnel({ann.id!r}, 'in'); sock.setblocking(False); size = 0; import select\n"
        "while select.select([], [sock], [], 1)[1]: size += sock.send(bytes(65_536))\n"
        "print(size); sock.close()"
    )
    remote = peers.process(sys.executable, "-c", REMOTE, str(ann.port), code)
    with accepted.get(timeout=TIMEOUT) as server:
        remote.wait_output("Waiting until the data")
        assert len(read_all(server)) == int(remote.stdout.split()[-1])
    assert remote.wait_end() == 0
    assert "did not stop" not in remote.stderr


def test_killed_peer_resets_the_clients_of_its_forward(ann, peers):
    ann.serve_tunnel("hello", lambda sock, peer: (sock.sendall(b"hi"), sock.recv(1)), allow=lambda peer: True)
    code = f"peer.forward_tunnel({ann.id!r}, 'hello', {(port := free_port())}); print('ready'); input()"
    remote = peers.process(sys.executable, "-c", REMOTE, str(ann.port), code)
    remote.wait_output("ready")
    with socket.create_connection(("127.0.0.1", port), TIMEOUT) as sock, pytest.raises(ConnectionResetError):
        assert sock.recv(2) == b"hi"
        remote.stop(signal.SIGKILL)
        sock.recv(1)


def test_plaintext_peer_has_no_tunnels():
    with Network(genesis=True, plaintext=True) as peer, pytest.raises(P2PError, match="Tunnels need TLS"):
        peer.serve_tunnel("ssh", 22, allow=[])


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_web_ui_lists_the_connections_by_id_and_not_by_nickname(ann, bob, pair, tmp_path):
    bob.set_about({"nick": "<u>bob</u>"})
    pair()[0].sendall(bytes(2_500))
    ann.serve_tunnel("ssh", 22, allow=[])
    with Browser(tmp_path) as browser:
        page = browser.open(ann.open_page())
        page.wait("!document.getElementById('tab-tunnels').hidden")
        page.run("document.getElementById('tab-tunnels').click()")
        rows = f"pairfrom {bob.id[:8]}direct12.5 kB0 bytes" + "sshservedidle00 bytes0 bytes"
        page.wait(f"document.querySelector('#tunnels tbody').textContent === {rows!r}")
        assert page.logged_errors == []


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_web_ui_shows_a_forward_once_with_its_port_and_member_name_in_whole_words(peers, tmp_path):
    with Network(genesis=True, data_dir=tmp_path / "founder") as founder, Network(data_dir=tmp_path / "home") as home:
        home.join_network(founder.invite(name="Workstation"))
        home.serve_tunnel("ssh", lambda sock, _: sock.recv(1), allow=lambda _: True)
        port, entry = free_port(), '[[forward]]\npeer = "workstation"\nname = "ssh"\nlisten = '
        (file := tmp_path / "peer.toml").write_text(f'join = "{founder.invite(name="laptop")}"\n{entry}{port}', "utf-8")
        laptop = peers.peer("--config", str(file), "--web", "0", "--port", "0", "--data-dir", str(tmp_path / "laptop"))
        laptop.wait("ready")
        with Browser(tmp_path) as browser, socket.create_connection(("127.0.0.1", port)):
            page = browser.open(page_of(laptop), width=390)
            page.wait("!document.getElementById('tab-tunnels').hidden")
            page.run("document.getElementById('tab-tunnels').click()")
            row = f"ssh :{port}to Workstationdirect10 bytes0 bytes"
            page.wait(f"document.querySelector('#tunnels tbody').textContent === {row!r}")
            assert page.run(BROKEN_WORDS) == []
