"""Fixtures and network sizes for the live tests."""

import signal
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live import loopback
from tests.live.network import LiveNetwork
from tests.live.processes import Peers


@attrs.frozen
class Size:
    """The size of a test network and the duration of its faults.

    Attributes:
        peers: The number of peers on loopback.
        hosts: The number of hosts, with one peer each, in tests that use network namespaces.
        pause: Seconds for which a peer is suspended or the network is partitioned.
    """

    peers: int
    hosts: int
    pause: float


SMALL = Size(peers=10, hosts=6, pause=10.0)
"""The pause is long enough for the links of a suspended or partitioned peer to time out."""
FULL = Size(peers=50, hosts=20, pause=60.0)
"""The pause is long enough for a suspended or partitioned peer to be declared failed."""


def pytest_configure() -> None:
    """Isolate this worker's network, and stop child processes from inheriting ignored signals.

    Shells start background jobs with SIGINT and SIGQUIT ignored, and `nohup` ignores SIGHUP. The tests stop peers with
    these signals. Under `nohup`, SIGHUP still has no effect on pytest itself.
    """
    loopback.isolate()
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGQUIT) is signal.SIG_IGN:
        signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda number, frame: None)


@pytest.fixture
def size(request: pytest.FixtureRequest) -> Size:
    """Return the network size: `FULL` with --full, otherwise `SMALL`."""
    return FULL if request.config.getoption("full") else SMALL


@pytest.fixture
def forks(request: pytest.FixtureRequest) -> bool:
    """Return whether peers start from the fork server, which is faster. The mark `real_start` disables this."""
    return request.node.get_closest_marker("real_start") is None


@pytest.fixture
def peers(tmp_path: Path, forks: bool) -> Iterator[Peers]:
    """Provide a process launcher, and kill its remaining processes after the test."""
    running = Peers(tmp_path, forks)
    yield running
    running.destroy()


@pytest.fixture
def network(tmp_path: Path, forks: bool) -> Iterator[LiveNetwork]:
    """Provide an empty network of twistd peers."""
    network = LiveNetwork(tmp_path, forks)
    yield network
    network.destroy()
