"""`when_written` on real sockets: the process ends abruptly as soon as the call has returned."""

import sys

import pytest

from tests.live.processes import wait_until
from twisted_p2p import Network

PROGRAM = """
import asyncio, inspect, os, sys, twisted_p2p
api, link, port = sys.argv[1:]
async def done(result):
    return await result if inspect.isawaitable(result) else result
async def main():
    peer = getattr(twisted_p2p, api)(plaintext=link == "plaintext")
    await done(peer.start())
    await done(peer.join_network("127.0.0.1", port))
    if link == "group":
        peer = peer.group("room")
        peer.join_network()
    for number in range(20):
        await done(peer.broadcast(number))
        await done(peer.when_written())
    os._exit(0)
asyncio.run(main())
"""


@pytest.mark.parametrize(("api", "link"), [("Network", "group"), ("AsyncNetwork", "plaintext")])
def test_written_broadcasts_survive_an_abrupt_exit(peers, api, link):
    with Network(genesis=True, plaintext=link == "plaintext") as host:
        receiver, values = host.group("room") if link == "group" else host, []
        receiver.on_message(lambda message: values.append(message.value))
        if link == "group":
            receiver.join_network()
        sender = peers.process(sys.executable, "-c", PROGRAM, api, link, str(host.port))
        assert sender.wait_end() == 0, sender.output
        wait_until(lambda: values == [*range(20)], "all messages")
        host.stop(timeout=0)
