"""What the adapters wait for, when their peer stops, and what it logs."""

import asyncio
import contextlib
import logging
import sys
import threading

import pytest

pytest.importorskip("channels", reason="needs the dev extra")

from tests.live.contrib.helpers import in_loop, member, reader_of
from tests.live.processes import TIMEOUT, free_port, is_listening
from twisted_p2p import Network, NoAnswer
from twisted_p2p.contrib import process_peer, site_node
from twisted_p2p.contrib.channels import ChannelLayer
from twisted_p2p.contrib.process_peer import OUTBOX_BYTES, OUTBOX_MESSAGES, peer_for
from twisted_p2p.contrib.socketio import AsyncPeerManager, PeerManager
from twisted_p2p.core.directory.reachability_format import NO_ADDRESS


def site_of(adapter) -> site_node.SiteNode:
    return peer_for(adapter._options).start().result(TIMEOUT)


@contextlib.contextmanager
def stalled(adapter):
    """Block the reactor thread of an adapter's peer."""
    has_begun, may_end = threading.Event(), threading.Event()

    async def block() -> None:
        has_begun.set()
        may_end.wait(TIMEOUT)

    site_of(adapter).run(block)
    assert has_begun.wait(TIMEOUT)
    try:
        yield
    finally:
        may_end.set()


async def call(adapter, method: str, *arguments) -> None:
    function = getattr(adapter, method)
    await (asyncio.to_thread(function, *arguments) if isinstance(adapter, PeerManager) else function(*arguments))


async def is_waiting(task: asyncio.Task) -> bool:
    await asyncio.wait([task], timeout=0.1)
    return not task.done()


SENDS = pytest.mark.parametrize(
    ("kind", "method"),
    [(ChannelLayer, "group_send"), (ChannelLayer, "send"), (PeerManager, "emit"), (AsyncPeerManager, "emit")],
)


@SENDS
@in_loop
async def test_only_a_buffered_send_returns_before_the_write_and_close_stops_the_peer(process_options, kind, method):
    options, name = process_options(), "other!channel" if method == "send" else "room"
    plain, buffered = kind(**options), kind(buffered=True, **options)
    with stalled(plain):
        await call(buffered, method, name, {})
        sending = asyncio.create_task(call(plain, method, name, {}))
        assert await is_waiting(sending)
    await sending
    network = site_of(plain).network
    await call(plain, "close")
    assert network not in Network.running()


@pytest.mark.parametrize(("count", "size"), [(OUTBOX_MESSAGES, 1), (2, OUTBOX_BYTES // 2)])
def test_buffered_sends_wait_once_the_queue_is_full(process_options, count, size):
    peer = peer_for((layer := ChannelLayer(**process_options()))._options)
    for _ in range(2):
        with stalled(layer):
            waits = [peer.publish("topic", bytes(size), buffered=True) for _ in range(count)]
            assert [each.done() for each in waits] == [True] * (count - 1) + [False]
        waits[-1].result(TIMEOUT)


@pytest.mark.parametrize("is_receiving", [False, True])
@in_loop
async def test_close_waits_for_the_other_process_and_the_layer_stays_usable(process_options, is_receiving):
    job, web = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    channel, network = await member(web), site_of(job).network
    if is_receiving:
        await job.new_channel()
    with stalled(web):
        await job.send(channel, {"n": 1})
        closing = asyncio.create_task(job.close())
        assert await is_waiting(closing)
    await closing
    assert (network in Network.running()) == is_receiving
    await job.send(channel, {"n": 2})
    assert [await web.receive(channel), await web.receive(channel)] == [{"n": 1}, {"n": 2}]


@in_loop
async def test_close_starts_no_peer_and_stops_none_that_a_call_or_a_server_needs(process_options):
    options, before = process_options(), Network.running()
    await (layer := ChannelLayer(**options)).close()
    assert Network.running() == before
    network = site_of(layer).network
    with peer_for(layer._options).keep_running():
        await layer.close()
    await AsyncPeerManager(**options)._start()
    await layer.close()
    assert network in Network.running()


@in_loop
async def test_flush_times_out_if_a_live_process_does_not_confirm(process_options, monkeypatch):
    monkeypatch.setattr(site_node, "CONFIRM_TIMEOUT", 0.1)
    admin, web = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    for layer in web, admin:
        await layer.new_channel()
    with stalled(web), pytest.raises(TimeoutError, match="1 processes"):
        await admin.flush()


@in_loop
async def test_single_message_does_not_overtake_a_burst_in_the_callback_thread(process_options):
    sender, web = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    channel, may_continue = await member(web), threading.Event()
    peer_for(web._options).listeners["slow"] = [lambda _: may_continue.wait(TIMEOUT)]
    with stalled(sender):
        for _ in range(site_node.MAX_INLINE_MESSAGES + 1):
            written = peer_for(sender._options).publish("slow", b"", buffered=False)
    written.result(TIMEOUT)
    await asyncio.sleep(0.05)
    await sender.send(channel, {})
    receiving = asyncio.create_task(web.receive(channel))
    assert await is_waiting(receiving)
    may_continue.set()
    await receiving


@in_loop
async def test_unresponsive_reader_fails_the_queued_sends_together_but_not_later_ones(process_options, monkeypatch):
    sender, reader = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    reading, attempts = await reader_of(reader, "jobs"), []
    has_begun, are_queued = threading.Event(), threading.Event()

    def time_out(*arguments, **options):
        has_begun.set()
        attempts.append(are_queued.wait(TIMEOUT))
        raise NoAnswer

    with monkeypatch.context() as patches:
        patches.setattr(site_of(sender), "ask_any", time_out)
        first = asyncio.ensure_future(sender.send("jobs", {}))
        await asyncio.to_thread(has_begun.wait, TIMEOUT)
        sends = asyncio.gather(first, *(sender.send("jobs", {}) for _ in range(3)), return_exceptions=True)
        await asyncio.sleep(0)
        are_queued.set()
        assert ([type(each) for each in await sends], attempts) == ([sender.ChannelFull] * 4, [True, True])
    await sender.send("jobs", {"n": 1})
    assert await reading == {"n": 1}


@pytest.mark.parametrize("is_receiving", [False, True])
@in_loop
async def test_lone_process_warns_of_discarded_messages_unless_it_has_consumers(process_options, caplog, is_receiving):
    layer = ChannelLayer(**process_options())
    if is_receiving:
        await member(layer, "room")
    await layer.group_send("room", {})
    site_of(layer).network.stop()
    assert ("discarded 1 message" in caplog.text) != is_receiving


@in_loop
async def test_sender_opens_its_port_only_to_receive_and_keeps_its_order(process_options):
    port = free_port()
    web, job = ChannelLayer(**process_options()), ChannelLayer(port=port, buffered=True, **process_options())
    channel = await member(web)
    await job.send(channel, {"n": 0})
    assert not is_listening(port)
    assert [(each.host, each.port) for each in site_of(web).network.peers] in ([], [NO_ADDRESS])
    receiving = asyncio.create_task(member(job, "room"))
    for number in range(1, 200):
        await job.send(channel, {"n": number})
    own = await receiving
    assert [(await web.receive(channel))["n"] for _ in range(200)] == [*range(200)]
    await asyncio.to_thread(site_of(web).network.stop)
    await ChannelLayer(**process_options()).group_send("room", {"n": 200})
    assert await job.receive(own) == {"n": 200}


def test_default_port_is_not_dialled(process_options, caplog):
    caplog.set_level(logging.DEBUG, "twisted_p2p")
    first = peer_for(ChannelLayer(**process_options())._options).start_receiving().result(TIMEOUT).network
    second = site_of(ChannelLayer(**process_options())).network
    second.stop()
    assert f"to 127.0.0.1:{first.port}." in caplog.text
    assert ":5050." not in caplog.text


@pytest.mark.parametrize("seeds", ["", "192.0.2.1:5051"])
@pytest.mark.parametrize("prefix", ["", "django-insecure-"])
def test_development_key_on_all_interfaces_causes_a_warning(caplog, monkeypatch, prefix, seeds):
    monkeypatch.setattr(process_peer, "_last_warnings", {})
    ChannelLayer(key=prefix + "x" * 50, seeds=seeds)  # the peer does not start
    assert ("development key" in caplog.text) == bool(prefix and seeds)


LOGGING_PROGRAM = """
import logging
from twisted.logger import STDLibLogObserver, globalLogBeginner
from twisted_p2p.contrib.socketio import PeerManager
logging.basicConfig()
globalLogBeginner.beginLoggingTo([{}], redirectStandardIO=False)
PeerManager(key="the key of the test site", write_only=True).emit("news", 0)
"""


@pytest.mark.parametrize("observer", ["lambda _: None", pytest.param("STDLibLogObserver()", marks=pytest.mark.nightly)])
def test_warning_reaches_logging_once_with_the_observers_of_daphne(peers, observer):
    process = peers.process(sys.executable, "-c", LOGGING_PROGRAM.format(observer))
    assert (process.wait_end(), process.stderr.count("No other peer was found")) == (0, 1)
