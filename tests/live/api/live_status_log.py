"""What programs log about their peers: the lines at the level INFO, and the warning about gaps."""

import asyncio
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.manual.reader import finish
from tests.live.patient import DEFINE_PATIENT, PATIENT
from tests.live.processes import TIMEOUT, Peers, free_port
from twisted_p2p import AsyncNetwork, Gap, Network

STATUS = re.compile(r"Peer \w{8} (has started|is connected|has lost)")
INFO = "import logging; logging.basicConfig(level=logging.INFO)"
THREE_APIS = """
import asyncio
from twisted.internet import task
from twisted_p2p import AsyncNetwork, Network, Node

settings = {"network": "derived-from-a-secret", "network_key": "k" * 32, "config": PATIENT}

async def use_asyncio():
    async with AsyncNetwork(**settings) as peer:
        await peer.join_network(*seed.address)

async def use_twisted(reactor):
    node = Node(reactor, **settings)
    node.startService()
    await node.join_network(*seed.address)
    await node.stopService()

with Network(genesis=True, **settings) as seed:
    seed.group("room")
    asyncio.run(use_asyncio())
    task.react(use_twisted)
"""
SHORT_LIVED = """
from twisted_p2p import Network
for _ in range(15):
    with Network(genesis=True):
        pass
"""
WEB_WORKER = """
import asyncio
from twisted_p2p.contrib.channels import ChannelLayer
layer = ChannelLayer(key="a secret of this test", seeds="127.0.0.1:{port}-{port}", interface="127.0.0.1")
asyncio.run(layer.group_send("room", dict(type="done")))
"""


def log_of(peers: Peers, *parts: str) -> str:
    program = peers.process(sys.executable, "-c", "\n".join([DEFINE_PATIENT, *parts]))
    finish(program)
    return program.stderr


def test_each_api_logs_its_start_and_connection_at_info_but_no_group_and_no_secret(peers: Peers) -> None:
    log = log_of(peers, INFO, THREE_APIS)
    assert sorted(STATUS.findall(log)) == ["has started"] * 3 + ["is connected"] * 3, log
    assert not re.search("secret|kkk", log)


def test_nothing_is_printed_by_default(peers: Peers) -> None:
    assert log_of(peers, THREE_APIS) == ""


def test_lines_of_many_short_lived_peers_are_limited(peers: Peers) -> None:
    assert len(STATUS.findall(log_of(peers, INFO, SHORT_LIVED))) == 10


def test_web_worker_logs_no_status(peers: Peers) -> None:
    pytest.importorskip("channels")
    assert not STATUS.search(log_of(peers, INFO, WEB_WORKER.format(port=free_port())))


def test_standalone_peer_logs_only_its_own_lines(peers: Peers) -> None:
    peer = peers.genesis()
    peer.wait("ready")
    peer.stop()
    assert not STATUS.search(peer.output)


@pytest.fixture
def returning(tmp_path: Path) -> Iterator[dict]:
    """Provide the settings of a peer that has been offline while a running one has overrun its log."""
    with Network(genesis=True, config=attrs.evolve(PATIENT, retention_count=5)) as sender:
        settings = {"data_dir": tmp_path, "config": attrs.evolve(PATIENT, gap_patience=0.5), "join": [sender.address]}
        with Network(**settings) as receiver:
            receiver.join_network()
            sender.who_has(sender.broadcast("first"), timeout=TIMEOUT)
        for number in range(20):
            sender.broadcast(number)
            sender.when_written()
        yield settings


def count_gap_warnings(caplog: pytest.LogCaptureFixture) -> int:
    return caplog.text.count("has missed messages of")


@pytest.mark.parametrize(("methods", "expected"), [([], 0), (["on_message"], 1), (["on_message", "on_gap"], 0)])
def test_gap_before_the_first_callback_is_judged_at_the_end_of_the_setup(returning, caplog, methods, expected) -> None:
    with Network(**returning) as peer:
        assert any(isinstance(item, Gap) for item in peer.messages(after=0, timeout=TIMEOUT))
        for method in methods:
            getattr(peer, method)(repr)
        peer.join_network()
    assert count_gap_warnings(caplog) == expected


@pytest.mark.parametrize(("on_gap", "expected"), [(None, 1), (repr, 0)])
def test_asyncio_subscription_without_a_gap_callback_is_warned(returning, caplog, on_gap, expected) -> None:
    async def main() -> None:
        peer = AsyncNetwork(**returning)
        messages = peer.subscribe(">", on_gap=on_gap, timeout=TIMEOUT)
        async with peer:
            assert (await anext(messages)).value > 0

    asyncio.run(main())
    assert count_gap_warnings(caplog) == expected
