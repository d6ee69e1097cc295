"""Behaviour at resource limits: file descriptors, message size and network capacity."""

import json
import os
import socket
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests import scale
from tests.bench.meters import memory
from tests.live.conftest import Size
from tests.live.network import LiveNetwork, Proxy
from tests.live.processes import Peers, Process, TwistdPeer, wait_until
from tests.live.talk import BackgroundTraffic, numbers, spread
from twisted_p2p import LAN

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc and prlimit")

MIB = 2**20


# --- file descriptors


class SilentClients:
    """Silent clients that reconnect whenever they are disconnected, and so use up every free descriptor."""

    COUNT = 20
    PAUSE = 0.1

    def __init__(self, peer: TwistdPeer) -> None:
        self.hung_up = 0
        """The connections that the peer closed before the handshake timeout, for lack of descriptors."""
        self._address = ("127.0.0.1", peer.port)
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._reconnect_loop, daemon=True) for _ in range(self.COUNT)]
        for thread in self._threads:
            thread.start()

    def _reconnect_loop(self) -> None:
        while not self._ended.is_set():
            began = time.monotonic()
            with socket.create_connection(self._address) as client:
                client.settimeout(self.PAUSE)
                while not self._ended.is_set():
                    try:
                        client.recv(1)
                        break
                    except TimeoutError:
                        continue
                    except ConnectionError:
                        break
            if not self._ended.is_set() and time.monotonic() - began < LAN.handshake_timeout:
                self.hung_up += 1
            self._ended.wait(self.PAUSE)

    def disconnect(self) -> None:
        """Disconnect all clients."""
        self._ended.set()
        for thread in self._threads:
            thread.join()


def allow_descriptors(peer: TwistdPeer, count: int) -> int:
    """Limit the peer to `count` open descriptors, and return the previous limit."""
    import resource

    before, hard = resource.prlimit(peer.popen.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(peer.popen.pid, resource.RLIMIT_NOFILE, (count, hard))
    return before


@needs_linux
def test_peer_without_free_descriptors_keeps_its_links_and_recovers(network: LiveNetwork, size: Size) -> None:
    """The peer does not busy-loop, no other peer is declared failed, and newcomers can join through it afterwards."""
    genesis = network.start("--genesis", "--port", "0")
    network.start_many(size.peers - 1, genesis)
    network.wait_settled()
    starved = network.alive[-1]
    descriptors = len(os.listdir(f"/proc/{starved.popen.pid}/fd"))
    before = allow_descriptors(starved, 1 + max(map(int, os.listdir(f"/proc/{starved.popen.pid}/fd"))))
    crowd = SilentClients(starved)
    try:
        with BackgroundTraffic(network, spread(network.alive)) as talk:
            talk.go_on()
            begin = time.monotonic()
            while time.monotonic() < begin + size.pause:
                talk.go_on()
            wait_until(lambda: crowd.hung_up > 2 * SilentClients.COUNT, "clients refused for lack of descriptors")
            starved.wait_idle()
            crowd.disconnect()
            allow_descriptors(starved, before)
            restored = time.monotonic()
            talk.joined(network.start("--join", starved.address))
    finally:
        crowd.disconnect()
    talk.wait_converged(
        f"no descriptor left for {restored - begin:.0f} s, {crowd.hung_up} clients disconnected", restored
    )
    few = "its descriptors are free again"
    wait_until(lambda: len(os.listdir(f"/proc/{starved.popen.pid}/fd")) < descriptors + LAN.active_max, few)
    # Probes cannot connect, so the peer may be declared failed. It refutes that over its existing links.
    assert {event["peer"] for peer in network.alive for event in peer.find("failed")} <= {starved.peer}


# --- message size


def test_oversized_line_is_rejected_with_the_limit_and_not_sent(peers: Peers) -> None:
    genesis = peers.genesis()
    other = peers.peer(join=genesis)
    other.wait("ready")
    genesis.say("x" * LAN.message_max, "next")
    assert "Not broadcast: " in genesis.wait_output(f"the limit is {LAN.message_max}")
    other.wait_messages("next")
    assert [(event["message"], event["seq"]) for event in other.find("message")] == [("next", 1)]


# --- network capacity


PUBLISHER = """
import json, sys, time
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from attrs import evolve
from twisted_p2p import LAN, Node

port, rate, size, seconds = map(int, sys.argv[1:])
node = Node(reactor, genesis=True, advertise=("127.0.0.1", port), config=evolve(LAN, compression=0))
said, longest = 0, 0.0

async def publish():
    global said, longest
    begin = time.monotonic()
    while (now := time.monotonic() - begin) < seconds or longest < 0.05:
        if said * size > rate * now:
            await deferLater(reactor, 0.01)
            continue
        await node.broadcast(f"{said} ".ljust(size, "x"))
        longest = max(longest, time.monotonic() - begin - now)
        said += 1
    tell(said=said, longest=longest, seconds=now)

def tell(**fields):
    print(json.dumps(fields), flush=True)

node.startService()
deferToThread(sys.stdin.readline).addCallback(lambda _: Deferred.fromCoroutine(publish()))
tell(port=node.port)
reactor.run()
"""


@pytest.fixture
def narrow() -> Iterator[Proxy]:
    """Yield a proxy limited to 1 MiB/s."""
    proxy = Proxy(0, rate=MIB)
    yield proxy
    proxy.close()


@needs_linux
def test_backpressure_slows_a_publisher_at_ten_times_the_link_capacity(peers: Peers, narrow: Proxy) -> None:
    """The publisher continues until a Deferred has fired late. Everything arrives once and in order."""
    size, seconds, rate = 8192, 6, 10 * MIB
    publisher = peers.process(sys.executable, "-c", PUBLISHER, *map(str, (narrow.port, rate, size, seconds)))
    narrow.target = read_json_line(publisher, 0)["port"]
    before = memory(publisher.popen.pid)
    reader = peers.peer("--join", f"127.0.0.1:{narrow.port}", "--no-console")
    reader.wait("ready")
    publisher.say("go")
    done = read_json_line(publisher, 1)
    grown = memory(publisher.popen.pid) - before
    said, seconds = done["said"], done["seconds"]
    reader.wait_for(lambda: len(reader.find("message")) >= said, f"all {said} messages")
    (origin,) = reader.directory()
    published = said * size / MIB
    print(
        f"\n{published:.1f} of {rate * seconds / MIB:g} MiB published, memory grew by {grown:.1f} MiB;"
        f" the longest wait of a broadcast: {done['longest']:.2f} s"
    )
    assert numbers(reader, origin) == list(range(said))
    assert reader.find("gap") == []
    assert published < 0.5 * rate * seconds / MIB
    if scale.is_full:
        assert grown < 2 * published + 8


def read_json_line(process: Process, number: int) -> dict[str, Any]:
    """Wait for line `number` of the process's output, and parse it as a JSON object."""

    def line() -> str:
        lines = process.stdout.split("\n")[:-1]
        return lines[number] if len(lines) > number else ""

    return dict(json.loads(process.wait_for(line, f"answer {number}")))
