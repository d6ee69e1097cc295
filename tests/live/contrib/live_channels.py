"""The channel layer against Channels' layer specification, with real peers in one process."""

import asyncio

import pytest

pytest.importorskip("channels", reason="needs the dev extra")

from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from django.utils.safestring import mark_safe

from tests.live.contrib.helpers import in_loop, member, reader_of
from tests.live.processes import TIMEOUT
from twisted_p2p import Network
from twisted_p2p.contrib.channels import ChannelLayer
from twisted_p2p.contrib.process_peer import peer_for


@in_loop
async def test_messages_keep_their_types_and_the_order_of_concurrent_calls(process_options):
    here, there = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    channel = await member(there, "room")
    values = [b"\0\xff", "é", -(2**63), 1.5, [1, [2]], {"a": None}, True, mark_safe("<b>"), "x" * 1_100_000]
    values += range(2_000)
    await asyncio.gather(
        *(
            here.send(channel, {"value": value}) if number % 2 else here.group_send("room", {"value": value})
            for number, value in enumerate(values)
        )
    )
    assert [(await there.receive(channel))["value"] for _ in values] == values
    for send, name in (here.group_send, "room"), (here.send, channel), (there.send, channel), (here.send, "named"):
        with pytest.raises(here.MessageTooLarge):
            await send(name, {"value": b"x" * 5_000_000})
    with pytest.raises(ValueError, match="this process"):
        await here.receive(channel)


@in_loop
async def test_changes_of_a_remote_channel_and_a_flush_are_applied_before_they_return(process_options):
    admin, owner = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    channel = await member(owner)
    for change, expected in (admin.group_add, "group"), (admin.group_discard, "direct"):
        await change("room", channel)
        await owner.group_send("room", {"via": "group"})
        if expected == "direct":
            await owner.send(channel, {"via": "direct"})
        assert await owner.receive(channel) == {"via": expected}
    await owner.group_add("room", channel)
    await owner.send(channel, {"via": "old"})
    await admin.flush()
    await owner.group_send("room", {"via": "group"})
    await owner.send(channel, {"via": "new"})
    assert await owner.receive(channel) == {"via": "new"}
    await admin.group_discard("room", "specific.0123456789abcdef!gone")
    assert peer_for(admin._options).start().result()._barriers == {}


@in_loop
async def test_channel_that_its_own_process_has_discarded_gets_no_group_messages(process_options):
    layer = ChannelLayer(**process_options())
    channel = await member(layer, "room")
    await layer.group_discard("room", channel)
    await layer.group_send("room", {"via": "group"})
    await layer.send(channel, {"via": "direct"})
    assert await layer.receive(channel) == {"via": "direct"}


def test_caller_cannot_cancel_the_start_that_other_callers_await(process_options):
    started = peer_for(ChannelLayer(**process_options())._options).start()
    assert not started.cancel()
    assert isinstance(started.result(TIMEOUT).network, Network)


@in_loop
async def test_named_channel_gives_each_message_to_one_reader_that_is_still_reading(process_options):
    sender, one, two = (ChannelLayer(**process_options()) for _ in range(3))
    cancelled = await reader_of(one, "jobs")
    first = await reader_of(two, "jobs")
    cancelled.cancel()
    await asyncio.wait([cancelled])
    await sender.group_add("all", "jobs")
    await sender.group_add("all", "jobs")
    await sender.group_send("all", {"n": -1})
    assert await first == {"n": -1}
    await asyncio.gather(*(sender.send("jobs", {"n": n}) for n in range(10)))
    assert [(await two.receive("jobs"))["n"] for _ in range(10)] == [*range(10)]
    await two.close()
    again = await reader_of(two, "jobs")
    await sender.group_discard("all", "jobs")
    await two.group_send("all", {"n": -2})
    await sender.send("jobs", {"n": 10})
    assert await again == {"n": 10}


@in_loop
async def test_named_channel_holds_messages_for_its_first_reader(process_options):
    sender, reader = ChannelLayer(**process_options()), ChannelLayer(**process_options())
    for n in range(3):
        await sender.send("jobs", {"n": n})
    assert [(await reader.receive("jobs"))["n"] for _ in range(3)] == [0, 1, 2]


@in_loop
async def test_full_channel_refuses_a_send_but_not_a_group_send(process_options, caplog):
    layer = ChannelLayer(
        capacity="1", channel_capacity={"big*": "2"}, expiry="600", group_expiry="", **process_options()
    )
    channel, other = await member(layer, "room"), ChannelLayer(**process_options())
    await layer.send(channel, {"n": 1})
    with pytest.raises(layer.ChannelFull):
        await layer.send(channel, {"n": 2})
    await layer.group_send("room", {"n": 3})
    assert "over capacity" in caplog.text
    reading = await reader_of(layer, "big")
    await other.send("big", {"n": 0})
    await reading
    for n in 1, 2:
        await other.send("big", {"n": n})
    with pytest.raises(layer.ChannelFull, match="full"):
        await other.send("big", {"n": 3})


def test_layers_of_a_process_share_one_peer_across_event_loops_and_prefixes_separate_them(process_options):
    options, before = process_options(), len(Network.running())
    async_to_sync(ChannelLayer(prefix="other", **options).send)("test_channel", {"type": "other"})
    async_to_sync(ChannelLayer(**options).send)("test_channel", {"type": "hello"})
    assert async_to_sync(ChannelLayer(**options).receive)("test_channel") == {"type": "hello"}
    assert len(Network.running()) == before + 1


def test_key_and_name_come_from_the_secret_key_and_do_not_reveal_it(process_options):
    found = []
    for secret in "a" * 50, "b" * 50:
        with override_settings(SECRET_KEY=secret):
            layer = ChannelLayer(hosts=[("127.0.0.1", 6379)])
        async_to_sync(layer.new_channel)()
        found.append(peer := Network.running()[-1])
        assert (peer.peers, peer.address[0]) == ([], "127.0.0.1")
        for hidden in secret, layer._options.key:
            assert not any(hidden[start : start + 6] in peer.network for start in range(len(hidden) - 5))
    assert found[0].network != found[1].network
    with Network(network=found[0].network) as keyless, pytest.raises(Exception, match="key"):
        keyless.join_network(*found[0].address, timeout=1)


@pytest.mark.parametrize(
    "config",
    [
        {"hosts": [("redis.example", 6379)]},
        {"hosts": ["redis://redis.example"]},
        {"seeds": [("10.0.0.1", 6379)]},
        {"seeds": ["10.0.0.1:5051-5066"]},
        {"capacity": "many"},
        {"channel_capacity": "100"},
        {"prefix": None},
        {"key": ""},
        {"key": "short"},
        {"symmetric_encryption_keys": []},
    ],
)
def test_unsafe_or_unknown_configuration_is_refused(config):
    with override_settings(SECRET_KEY="dev"), pytest.raises(ImproperlyConfigured):  # noqa: S106
        ChannelLayer(**config)
