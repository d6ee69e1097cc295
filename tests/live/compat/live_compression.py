"""Compressed broadcasts between distant hosts, beside a peer that has turned compression off."""

import pytest

from tests.live.netlab import Lab, available
from tests.live.network import received_among
from tests.live.processes import wait_until

TEXT = "a row of a table; " * 3_000


def test_only_the_peer_that_accepts_compression_receives_fewer_bytes(network, tmp_path):
    if why_not := available():
        pytest.skip(why_not)
    with Lab(3, delay=0.02) as lab:
        first, current, opted_out = lab.hosts
        sender = network.start("--genesis", host=first)
        for host, options in (current, ()), (opted_out, ("--compression", "off")):
            lab.shape(host, 2e6)
            receiver = network.start("--join", sender.address, *options, host=host)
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
