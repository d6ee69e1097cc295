"""Compressed broadcasts between distant hosts, beside a released peer that cannot read them."""

import attrs
import pytest

from tests.live.netlab import Lab, available
from tests.live.network import received_among
from tests.live.processes import wait_until
from tests.released import HERE, unpack

TEXT = "a row of a table; " * 3_000


def test_only_the_peer_that_accepts_compression_receives_fewer_bytes(network, tmp_path):
    if why_not := available():
        pytest.skip(why_not)
    code = unpack(HERE / "1.7.0" / "code.tar.xz", tmp_path / "code")
    with Lab(4, delay=0.02) as lab:
        first, current, opted_out, old = lab.hosts
        sender = network.start("--genesis", host=first)
        released = attrs.evolve(old, command=(*old.command, "env", f"PYTHONPATH={code}"))
        for host, options in (current, ()), (opted_out, ("--compression", "off")), (old, ()):
            lab.shape(host, 2e6)
            receiver = network.start("--join", sender.address, *options, host=released if host is old else host)
            network.wait_settled()
            downlink = lab.downlinks[host]
            before, texts = downlink.carried, [f"{receiver.name} {number} {TEXT}." for number in range(4)]
            for text in texts:
                sender.say(text)
            wait_until(lambda: received_among(receiver, texts) == texts, "the messages")  # noqa: B023  # called at once
            share = (downlink.carried - before) / sum(map(len, texts))
            assert share < 0.5 if host is current else share > 1
        network.exchange_messages(TEXT)
        network.destroy()
