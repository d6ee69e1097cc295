"""Checks a relay's `ReceiveWindow` against the running kernel, on a loopback connection and in virtual time."""

import socket
import sys
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from twisted_p2p.net.relay_circuits import ReceiveWindow

SO_BUF_LOCK, RCVBUF_LOCK = 72, 2
WINDOW = 2**20

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


class SmallRmemSocket(socket.socket):
    """Emulates a small `rmem_max`, which a network namespace cannot set."""

    def setsockopt(self, level: int, option: int, value: int) -> None:
        is_buffer = (level, option) == (socket.SOL_SOCKET, socket.SO_RCVBUF)
        super().setsockopt(level, option, min(value, 100_000) if is_buffer else value)


class Relay:
    """A relay's end of a connection, whose window the kernel has grown to `WINDOW`."""

    def __init__(self, sock: socket.socket) -> None:
        self.socket, self.clock = sock, Clock()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, WINDOW)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        self.window = ReceiveWindow(SimpleNamespace(socket=sock), self.clock)

    def get(self, option: int) -> int:
        return self.socket.getsockopt(socket.SOL_SOCKET, option)

    def run(self, rate: int, is_paused: bool) -> None:
        """Report `rate` bytes per second for three seconds."""
        for _ in range(12):
            self.window.set_paused(is_paused)
            self.clock.advance(0.25)
            self.window.set_paused(False)
            self.window.on_read(rate // 4)


@pytest.fixture
def relay() -> Iterator[Relay]:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()),
        SmallRmemSocket(fileno=server.accept()[0].detach()) as sock,
    ):
        try:
            sock.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK)
        except OSError:
            pytest.skip("needs Linux 5.15")
        yield Relay(sock)


def test_buffer_and_window_are_restored_after_congestion(relay: Relay) -> None:
    before = relay.get(socket.SO_RCVBUF)
    relay.run(100_000, is_paused=True)
    assert relay.get(socket.SO_RCVBUF) < before / 4
    relay.run(100_000, is_paused=False)
    assert relay.get(socket.SO_RCVBUF) >= before
    assert relay.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) >= WINDOW
    assert (relay.get(SO_BUF_LOCK), relay.get(socket.SO_RCVLOWAT)) == (0, 1)


def test_limit_grows_beyond_rmem_max(relay: Relay) -> None:
    relay.run(100_000, is_paused=True)
    relay.run(25_000_000, is_paused=True)
    assert relay.get(socket.SO_RCVBUF) >= 500_000
    assert relay.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) >= 500_000
    assert (relay.get(SO_BUF_LOCK), relay.get(socket.SO_RCVLOWAT)) == (RCVBUF_LOCK, 1)
