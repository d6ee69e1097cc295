"""Posts over real sockets and disks, with the blocking and asyncio APIs."""

import asyncio

import pytest

from tests.live.patient import PATIENT
from twisted_p2p import AsyncNetwork, CannotPost, Network

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure


def test_post_and_receipt_pass_through_a_carrier_that_sees_neither(tmp_path):
    def start(name):
        return Network(data_dir=tmp_path / name, config=PATIENT)

    with start("carrier") as carrier:
        with start("device") as device:
            device.join_network(*carrier.address)
            recipient = device.id
        with start("server") as server:
            server.join_network(*carrier.address)
            sent = [server.post(recipient, value, "commands") for value in ({"threshold": 5}, b"\x00\xff")]
            assert server.who_has(server.broadcast("public"), WAIT_TIMEOUT).has == (carrier.id,)
            assert server.who_has(sent[0], timeout=0).waiting == (recipient,)
            with pytest.raises(CannotPost, match="itself"):
                server.post(server.id, 1)
        with start("device") as device, device.subscribe("commands", timeout=WAIT_TIMEOUT) as commands:
            device.join_network(*carrier.address)
            received = [next(commands), next(commands)]
            assert [(each.id, each.value, each.to) for each in received] == [
                (sent[0], {"threshold": 5}, recipient),
                (sent[1], b"\x00\xff", recipient),
            ]
            assert carrier.id in device.who_has(device.broadcast("after the receipts"), WAIT_TIMEOUT).has
        with start("server") as server:
            server.join_network(*carrier.address)
            assert [server.who_has(each, WAIT_TIMEOUT).has for each in sent] == [(recipient,)] * 2
        assert [each.value for each in carrier.messages(after=0, timeout=0)] == ["public", "after the receipts"]


def test_asyncio_callback_replies_to_a_post():
    async def main():
        async with AsyncNetwork(config=PATIENT) as server, AsyncNetwork(config=PATIENT) as device:

            async def run(command):
                await device.post(command.origin, command.value + 1, "results")

            device.subscribe("commands", run)
            results = server.subscribe("results", timeout=WAIT_TIMEOUT)
            await device.join_network(*server.address)
            sent = await server.post(device.id, 1, "commands")
            result = await anext(results)
            assert (result.value, result.to) == (2, server.id)
            assert (await server.who_has(sent, WAIT_TIMEOUT)).has == (device.id,)

    asyncio.run(main())
