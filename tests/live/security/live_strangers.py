"""Unauthenticated clients on a peer's port: idle connections, other protocols, junk and impersonation."""

import contextlib
import itertools
import json
import os
import random
import re
import select
import socket
import threading
import time
from pathlib import Path

import psutil
import pytest

from tests import scale
from tests.live.network import RawPeer
from tests.live.processes import TIMEOUT, Peers, TwistdPeer
from twisted_p2p import LAN, Network
from twisted_p2p.core import wire
from twisted_p2p.net.logs.log_limits import MAX_LINES

MEGABYTE = 1_000_000


def connect(peer: TwistdPeer) -> socket.socket:
    """Open a raw connection to the peer, with a timeout on every operation."""
    return socket.create_connection(("127.0.0.1", peer.port), TIMEOUT)


def read_to_end(client: socket.socket) -> bytes:
    """Read until the remote end closes, then close the socket and return the data."""
    data = b""
    with contextlib.suppress(ConnectionError):
        while more := client.recv(65536):
            data += more
    client.close()
    return data


def drip(client: socket.socket) -> bytes:
    """Send a byte every half second until the remote end responds or closes. Return the data received."""
    client.settimeout(0.5)
    while True:
        try:
            return client.recv(65536)
        except TimeoutError:
            client.sendall(b" ")


def is_silent(client: socket.socket) -> bool:
    """Return whether the connection is still open and has received nothing."""
    return not select.select([client], [], [], 0)[0]


def seconds_to_join(peer: Network, genesis: TwistdPeer) -> float:
    """Join the genesis, and return the duration in seconds."""
    begun = time.monotonic()
    peer.join_network(port=genesis.port, timeout=TIMEOUT)
    took = time.monotonic() - begun
    genesis.wait("joined", peer=peer.peer)
    return took


def open_sockets(peer: TwistdPeer) -> int:
    """Return the number of open sockets in the process, including the listening socket."""
    count = 0
    for descriptor in Path(f"/proc/{peer.popen.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += os.readlink(descriptor).startswith("socket:")
    return count


def memory(peer: TwistdPeer) -> int:
    """Return the peak resident memory of the process in bytes."""
    status = Path(f"/proc/{peer.popen.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+) kB", status)[0]) * 1024


PLAIN = "--plaintext"
"""Clients without TLS get furthest against a plaintext peer."""


def assert_still_serving(peer: TwistdPeer, is_plain: bool = True) -> None:
    """Assert that the peer is running and serves a new connection."""
    if is_plain:
        friend = RawPeer(peer.port)
        friend.shake_hands()
        friend.ping(1)
        friend.close()
    else:
        with Network() as newcomer:
            newcomer.join_network(port=peer.port, timeout=TIMEOUT)
    assert peer.popen.poll() is None
    assert "raceback" not in peer.output


needs_proc = pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs Linux's /proc")


@needs_proc
@pytest.mark.parametrize("is_plain", [True, False])
def test_500_silent_clients_do_not_block_a_join_or_leak_sockets(peers: Peers, is_plain: bool) -> None:
    """The oldest clients are evicted at once for newer ones. The rest are closed at the handshake timeout, even if they
    send an occasional byte. In plaintext mode each receives the reason.
    """
    genesis = peers.genesis(*[PLAIN] * is_plain)
    genesis.wait("ready")
    process = psutil.Process(genesis.popen.pid)
    genesis.wait_for(lambda: any(each.laddr for each in process.net_connections("unix")), "the control socket")
    sockets, bytes_before = open_sockets(genesis), memory(genesis)
    with Network(plaintext=is_plain) as peer:
        usual = seconds_to_join(peer, genesis)
    start = time.monotonic()
    clients = [connect(genesis) for _ in range(500)]
    crowded = time.monotonic()
    for client in clients[::2]:
        client.sendall(b"{" if is_plain else b"\x16")
    with Network(plaintext=is_plain) as peer:
        took = seconds_to_join(peer, genesis)
        # The joining peer may have evicted a few more clients.
        early, late = clients[: -LAN.max_handshakes], clients[8 - LAN.max_handshakes :]
        ends = [read_to_end(client) for client in early]
        # On a slow machine, the first clients may time out before the last ones connect.
        is_late = time.monotonic() - start > LAN.handshake_timeout - 1
        assert is_silent(late[-1]) or time.monotonic() - crowded > LAN.handshake_timeout - 1
        if is_plain:
            reasons = {json.loads(end)["reason"] for end in ends}
            assert "too-many-links" in reasons and reasons <= {"too-many-links", *["handshake-timeout"] * is_late}
        ends = [drip(late[0]) if is_plain else read_to_end(late[0])]
        assert LAN.handshake_timeout - 1 < time.monotonic() - start
        ends += [read_to_end(client) for client in late[1:]]
        if is_plain:
            assert {json.loads(end)["reason"] for end in ends} == {"handshake-timeout"}
        assert [entry["peer"] for entry in peer.connections] == [genesis.peer]
    if scale.is_full:
        assert took < 5 * usual + LAN.handshake_timeout / 2
        assert memory(genesis) - bytes_before < (32 if is_plain else 64) * MEGABYTE
    genesis.wait_for(lambda: open_sockets(genesis) <= sockets, "all of them are closed")
    assert_still_serving(genesis, is_plain)


FOREIGN_GREETINGS = {
    "HTTP, not p2p": b"GET /\x1b[2J HTTP/1.1\r\nHost: x\r\n\r\n",
    "TLS, not p2p": bytes.fromhex("160301002f0100002b0303") + bytes(32) + bytes.fromhex("0000021301010000"),
    "SSH, not p2p": b"SSH-2.0-OpenSSH_9.6\x07\r\n",
    "the first version of p2p": b'0000000046{"title": "#ASK_RANDOM_NODE", "sender_ip": ""}',
}


@pytest.mark.parametrize("is_plain", [True, False])
def test_client_with_another_protocol_is_disconnected_at_once_and_logged(peers: Peers, is_plain: bool) -> None:
    """This applies even in the middle of a line. One log line names the client and its protocol, without quoting its
    data.
    """
    genesis = peers.genesis(*[PLAIN] * is_plain)
    genesis.wait("ready")
    for spoke, greeting in FOREIGN_GREETINGS.items():
        if not is_plain and spoke.startswith("TLS"):
            continue
        client = connect(genesis)
        host, port = client.getsockname()
        client.sendall(greeting)
        assert not is_plain or json.loads(read_to_end(client))["reason"] == "bad-frame"
        assert is_plain or read_to_end(client) == b""
        shown = genesis.wait_output(f"Closed the connection from {host} port {port}: the client used {spoke}")
        [line] = [line for line in shown.splitlines() if f"port {port}" in line]
        assert line.endswith((f"{spoke}.", f"{spoke}, which is no longer supported.")) and line.isprintable()
    assert set(genesis.stdout) & {chr(code) for code in range(32)} <= {"\n"}
    assert_still_serving(genesis, is_plain)


def test_repeated_wrong_protocol_client_does_not_flood_the_log(peers: Peers) -> None:
    genesis = peers.genesis(PLAIN)
    genesis.wait("ready")
    for _ in range(10 * MAX_LINES):
        client = connect(genesis)
        client.sendall(FOREIGN_GREETINGS["HTTP, not p2p"])
        read_to_end(client)
    assert_still_serving(genesis)
    # A client that keeps returning, such as a health check, is logged once an hour.
    assert genesis.stdout.count("Closed the connection") == 1


JUNK = [
    b"x" * 4 * MEGABYTE,  # one unterminated line
    b"[" * 4 * MEGABYTE,  # the same, but a valid JSON prefix
    b"".join(
        b'{"title":"#NEW","junk":"%b"}\n' % (b"x" * MEGABYTE) for _ in range(4)
    ),  # unknown frames, which are ignored
    random.Random(14).randbytes(4 * MEGABYTE),
]


def send_junk(port: int, sent: list[int]) -> None:
    """Send 4 MB twenty times, alternately before and after a handshake."""
    for number in range(20):
        sender = RawPeer(port)
        with contextlib.suppress(ConnectionError):
            if number % 2:
                sender.shake_hands()
            sender.socket.sendall(JUNK[number // 2 % len(JUNK)])
        sender.close()
        sent.append(number)


def test_neighbour_stays_connected_and_gets_pongs_during_a_junk_flood(peers: Peers) -> None:
    """Four concurrent connections send 80 × 4 MB."""
    genesis = peers.genesis(PLAIN)
    friend = RawPeer(genesis.port)
    friend.become_neighbour()
    sent: list[int] = []
    for _ in range(4):
        threading.Thread(target=send_junk, args=[genesis.port, sent], daemon=True).start()
    numbers = itertools.count(1)

    def has_sent(count: int) -> bool:
        friend.ping(next(numbers))  # this also answers the peer's pings, however long the flood takes
        if len(sent) < count:
            time.sleep(0.1)  # stay below the rate limit
        return len(sent) >= count

    for count in range(4, 81, 4):
        genesis.wait_for(lambda count=count: has_sent(count), f"{count} times 4 MB")
    friend.ping(next(numbers))
    assert genesis.find("link-down") == []
    assert_still_serving(genesis)


def test_impersonator_is_refused_without_affecting_the_real_peers_link(peers: Peers) -> None:
    genesis = peers.genesis(PLAIN)
    other = peers.peer(PLAIN, join=genesis)
    genesis.wait("link-up", peer=other.peer)
    genesis.wait("joined", peer=other.peer)  # The link opens before the peer enters the directory.
    asking = RawPeer(genesis.port)
    asking.shake_hands()
    asking.send(wire.AskNodesToConnect())
    [record] = [node for node in asking.wait(wire.ConnectableNodes).nodes if node.peer == other.peer]
    for proofs in (1, 0):
        attacker = RawPeer(genesis.port)
        hello = attacker.say_hello(record)
        proof = attacker.proof(hello, record.peer)
        frames = [wire.NodeConnAddr(urgent=True), wire.Ping(1)]
        attacker.send(*[proof] * proofs, *frames)
        assert attacker.wait_end() == ("bad-signature" if proofs else "bad-frame")
    other.say("still here")
    genesis.wait_messages("still here")
    genesis.say("you too")
    other.wait_messages("you too")
    for peer in (genesis, other):
        assert len(peer.find("link-up")) == 1 and peer.find("link-down") == []
