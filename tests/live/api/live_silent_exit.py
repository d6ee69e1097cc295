"""A program that still holds handles when the interpreter exits prints nothing."""

import gc
import sys

import pytest

from twisted_p2p import Network

HANDLES = """
import itertools
from twisted_p2p import Network

def count(request):  # a function keeps the module's globals alive until late in the exit
    yield from itertools.count()

peer, other = Network(), Network()
peer.start()
other.start()
other.on_direct(count, topic="count")
peer.join_network(*other.address)
orders, messages, numbers = peer.subscribe("orders.*"), peer.messages(), peer.ask_stream(other.id, 0, topic="count")
next(numbers)
with other.subscribe("closed") as closed:
    pass
"""
ASYNC_HANDLES = """
import asyncio, itertools
from twisted_p2p import AsyncNetwork

async def count(request):
    for number in itertools.count():
        yield number

async def main():
    async with AsyncNetwork() as peer, AsyncNetwork() as other:
        other.on_direct(count, topic="count")
        await peer.join_network(*other.address)
        numbers = peer.ask_stream(other.id, 0, topic="count")
        await anext(numbers)
        return peer.subscribe("orders.*"), peer.messages(), numbers

handles = asyncio.run(main())
"""
EXCEPTION_HOOK = """
import sys, twisted_p2p

sys.excepthook = lambda *error: print(error)  # the handle now outlives even the globals of the library's modules
with twisted_p2p.Network() as peer, peer.subscribe("orders") as orders:
    pass
"""
PROGRAMS = {
    "running": HANDLES,
    "stopped": f"{HANDLES}peer.stop()\nother.stop()\n",
    "asyncio": ASYNC_HANDLES,
    "hook": EXCEPTION_HOOK,
}


@pytest.mark.parametrize("program", PROGRAMS)
def test_open_subscriptions_readers_and_reply_streams_print_nothing(peers, program):
    (peers.folder / "program.py").write_text(PROGRAMS[program], encoding="utf-8")
    process = peers.process(sys.executable, "program.py")
    assert (process.wait_end(), process.stdout, process.stderr) == (0, "", "")


def test_subscription_that_a_running_program_drops_is_still_closed():
    with Network() as peer:
        consumer = peer.subscribe("orders")._consumer
        gc.collect()
        assert consumer.is_closed
