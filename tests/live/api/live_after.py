"""`after` with both threaded APIs, on real sockets."""

import asyncio

from tests.live.processes import TIMEOUT
from twisted_p2p import AsyncNetwork, Network
from twisted_p2p.core.actions import offset_after


def test_replies_of_blocking_and_asyncio_peers_wait_for_the_message_that_they_name() -> None:
    async def reply(address, after):
        async with AsyncNetwork() as peer:
            await peer.join_network(*address, timeout=TIMEOUT)
            await peer.broadcast("async", after=after)
            await peer.broadcast_all(["async 1", "async 2"], after=after)
            await peer.when_written()
            await asyncio.to_thread(asker.broadcast, "second")

    with Network() as listener, Network() as asker, Network() as replier:
        got, heard = listener.subscribe("", timeout=TIMEOUT), replier.subscribe("", timeout=TIMEOUT)
        for peer in asker, replier:
            peer.join_network(*listener.address, timeout=TIMEOUT)
        asker.broadcast("first")
        first = next(heard)
        unsent = {first.stream: offset_after(first.seq + 1)}
        replier.broadcast_all(["all 1", "all 2"], after=(each for each in [first]))
        assert [next(got).value for _ in range(3)] == ["first", "all 1", "all 2"]
        replier.broadcast("blocking", after=unsent)
        replier.when_written()
        asyncio.run(reply(listener.address, unsent))
        messages = [next(got) for _ in range(5)]
    assert messages[0].value == "second"
    assert sorted(each.value for each in messages[1:]) == ["async", "async 1", "async 2", "blocking"]
    assert not any(each.early for each in messages)
