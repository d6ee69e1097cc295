"""With a data directory, a call that has returned survives a signal that ends the process at once."""

import signal
import sys

import pytest

from twisted_p2p import Network

COUNT = 1_500
"""This exceeds the queue, so that calls block, and assignments in asyncio wait behind them."""
END = """
import asyncio, os, sys, twisted_p2p
COUNT = int(sys.argv[1])
def end():
    os.kill(os.getpid(), int(sys.argv[2]))
"""
BLOCKING = """
with twisted_p2p.Network(data_dir="data") as peer:
    peer.join_network()
    if sys.argv[3] == "group":
        peer = peer.group("room")
        peer.join_network()
    table = peer.dictionary("table")
    for number in range(COUNT):
        table[str(number)] = number
    for number in range(COUNT - 3):
        peer.broadcast(number)
    peer.broadcast_all([COUNT - 3, COUNT - 2])
    peer.broadcast(COUNT - 1)
    end()
"""
ASYNCIO = """
async def main():
    async with twisted_p2p.AsyncNetwork(data_dir="data") as peer:
        await peer.join_network()
        table = await peer.dictionary("table")
        await asyncio.gather(*map(peer.broadcast, range(COUNT - 2)))
        await peer.broadcast_all([COUNT - 2, COUNT - 1])
        for number in range(COUNT):
            table[str(number)] = number
        end()
asyncio.run(main())
"""
TWISTED = """
from twisted.internet import reactor
def main():
    node = twisted_p2p.Node(reactor, data_dir="data")
    node.startService()
    table = node.dictionary("table")
    for number in range(COUNT - 2):
        node.broadcast(number)
    node.broadcast_all([COUNT - 2, COUNT - 1])
    for number in range(COUNT):
        table[str(number)] = number
    end()
reactor.callWhenRunning(main)
reactor.run(installSignalHandlers=False)
"""
PROGRAMS = {"Network": BLOCKING, "group": BLOCKING, "AsyncNetwork": ASYNCIO, "Node": TWISTED}


@pytest.mark.parametrize("api", PROGRAMS)
def test_broadcasts_and_dictionary_writes_survive_once_and_in_order(peers, tmp_path, api):
    number = signal.SIGTERM if api == "Network" else getattr(signal, "SIGKILL", signal.SIGTERM)
    program = f"import os; os.chdir({str(tmp_path)!r})\n{END}{PROGRAMS[api]}"
    sender = peers.process(sys.executable, "-c", program, str(COUNT), str(int(number)), api)
    assert abs(sender.wait_end()) == number, sender.output
    for _ in range(2):
        with Network(data_dir=tmp_path / "data") as main:
            peer = main.group("room") if api == "group" else main
            assert [each.value for each in peer.messages(after=0, own=True, timeout=0)] == [*range(COUNT)]
            assert dict(peer.dictionary("table")) == {str(each): each for each in range(COUNT)}
