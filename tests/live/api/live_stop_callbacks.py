"""The callbacks for which a stop waits: what they can call, and what happens to their messages."""

import asyncio
import inspect
import queue
import signal
import threading
import time

import pytest

from tests.fakenode import threaded
from tests.live.processes import TIMEOUT
from twisted_p2p import AsyncNetwork, Network, NotRunning
from twisted_p2p.nodes.stop_wait import StopRequest
from twisted_p2p.threaded import node_thread

OTHER = "ab" * 32
WORKING = {
    **dict.fromkeys(("address", "bans", "catch_up_skipped", "connections", "data_dir", "groups", "id", "knows_all")),
    **dict.fromkeys(("network", "nodes_in_network", "peer", "peers", "port", "shared_folders")),
    **dict.fromkeys(("consumers", "members", "offline_peers"), ()),
    **dict.fromkeys(("on_change", "on_direct", "on_fork", "on_gap", "on_message", "on_messages"), (repr,)),
    **dict.fromkeys(("on_send_failure", "validate", "remove_callback"), (repr,)),
    **dict.fromkeys(("dictionary", "sign", "subscribe"), ("x",)),
    "about": (OTHER,),
    "set_about": ({},),
}
"""The arguments of each member that works during a stop; None for a property."""
REFUSED = {
    "shared": None,
    **dict.fromkeys(("accept_member_list", "all_messages", "invite", "join_network", "messages", "open_page"), ()),
    **dict.fromkeys(("reload", "unsent", "when_caught_up", "when_idle", "when_port_mapped", "when_written"), ()),
    **dict.fromkeys(("ask_all", "ask_any", "ask_any_stream", "broadcast", "expel", "group"), ("x",)),
    **dict.fromkeys(("ask", "ask_stream", "send", "post"), (OTHER, 1)),
    **dict.fromkeys(("ban", "fetch", "lift", "unshare"), (OTHER,)),
    "delete_consumer": ("x",),
    "broadcast_all": ([1],),
    "set_upload_rate": (None,),
    **dict.fromkeys(("forward_tunnel", "open_tunnel"), (OTHER, "x")),
    "serve_tunnel": ("x", 22),
    "share": (b"x",),
    "who_has": (OTHER,),
}
WAYS = {
    "subscribe": lambda peer, callback: peer.subscribe("t", callback, own=True),
    "on_message": lambda peer, callback: peer.on_message(callback, "t", own=True),
}
each_way = pytest.mark.parametrize("register", WAYS.values(), ids=WAYS)
each_class = pytest.mark.parametrize("kind", [Network, AsyncNetwork])


@pytest.fixture(autouse=True)
def leave_at_once(monkeypatch):
    """Omit the wait before the peer leaves. These callbacks outlast it, and `live_shapes.py` tests it."""
    drain = node_thread.drain_callbacks
    monkeypatch.setattr(node_thread, "drain_callbacks", lambda drains, _: drain(drains, 0))


async def resolve(result):
    return await result if inspect.isawaitable(result) else result


async def queue_calls(peer, register, work, count):
    """Queue `count` messages whose callback awaits `work` once the node has stopped."""
    hub = threaded(peer).callbacks.subscriptions

    async def callback(message):
        while threaded(peer)._last if isinstance(peer, AsyncNetwork) else not hub.has_ended:
            await asyncio.sleep(0.01)
        await work(message)

    register(peer, callback if isinstance(peer, AsyncNetwork) else lambda message: asyncio.run(callback(message)))
    await resolve(peer.broadcast_all(range(count), "t"))


def test_tables_list_every_public_member():
    public = {name for name in (*dir(Network), *dir(AsyncNetwork)) if not name.startswith("_")}
    assert public == {*WORKING, *REFUSED, "encrypt", "decrypt", "start", "stop", "running", "log"}


@each_class
@each_way
def test_only_calls_that_need_the_network_or_the_disk_fail_during_a_stop(kind, register):
    peer, refused, values = kind(genesis=True), set(), []

    async def call_all(_):
        for name, arguments in (WORKING | REFUSED).items():
            try:
                member = getattr(peer, name)
                if arguments is not None:
                    await resolve(member(*arguments, **({"allow": []} if name == "serve_tunnel" else {})))
            except NotRunning:
                refused.add(name)
        await resolve(peer.stop())
        values.append(peer.decrypt(peer.id, peer.encrypt(peer.id, "secret")))
        values.append((await resolve(peer.dictionary("x")))["key"])

    async def main():
        await resolve(peer.start())
        (await resolve(peer.dictionary("x")))["key"] = 7
        await queue_calls(peer, register, call_all, 1)
        await resolve(peer.stop())

    asyncio.run(main())
    assert (refused, values) == ({*REFUSED}, [b"secret", 7])
    with pytest.raises(NotRunning):
        peer.sign("x")


@each_class
@each_way
def test_messages_whose_callback_raises_not_running_are_logged_and_become_a_gap(kind, register, caplog):
    peer, gaps = kind(genesis=True), queue.Queue()
    peer.on_gap(gaps.put)

    async def reply(_):
        await resolve(peer.broadcast("reply"))

    async def main():
        await resolve(peer.start())
        origin = peer.id
        await queue_calls(peer, register, reply, 30)
        await resolve(peer.stop())
        assert "30 received messages were not delivered" in caplog.text
        await resolve(peer.start())
        assert (await asyncio.to_thread(gaps.get, timeout=TIMEOUT)).origin == origin
        await resolve(peer.stop())

    asyncio.run(main())


@each_way
@pytest.mark.parametrize("is_copy", [True, False])
def test_only_a_second_signal_ends_the_wait_and_the_rest_is_reported(register, is_copy, monkeypatch, caplog):
    monkeypatch.setattr(StopRequest, "covers", lambda *_: is_copy)
    peer, handled, has_stopped = Network(genesis=True), [], threading.Event()

    async def handle(message):
        if message.value == 0:
            time.sleep(0.1)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            has_stopped.wait(0.3 if is_copy else TIMEOUT)
        handled.append(message.value)

    peer.start()
    asyncio.run(queue_calls(peer, register, handle, 3))
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            peer.stop()
        assert handled == ([0, 1, 2] if is_copy else [])
        assert ("2 received messages were not delivered" in caplog.text) is not is_copy
    finally:
        signal.signal(signal.SIGUSR1, previous)
        has_stopped.set()
        peer.stop()


@each_way
@pytest.mark.parametrize("is_copy", [True, False])
def test_cancelled_stop_waits_after_a_forwarded_signal_and_otherwise_warns(register, is_copy, monkeypatch, caplog):
    monkeypatch.setattr(StopRequest, "covers", lambda *_: is_copy)
    handled = []

    async def main():
        task = asyncio.current_task()

        async def handle(message):
            if message.value == 0:
                task.cancel()
            await asyncio.sleep(0.01 if is_copy else TIMEOUT)
            handled.append(message.value)

        async with AsyncNetwork(genesis=True) as peer:
            await queue_calls(peer, register, handle, 3)
            raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert handled == ([0, 1, 2] if is_copy else [])
    assert ("2 received messages are lost" in caplog.text) is not is_copy
