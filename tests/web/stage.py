"""Serves the web page for a demo network: either simulated peers in real time, or a large crowd of faked peers.

python -m tests.web.stage --peers 50
python -m tests.web.stage --crowd 1000
"""

import argparse
import itertools
import random
import time
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import LoopingCall

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.broadcast.echo import short_id
from twisted_p2p.core.wire import bundle_line
from twisted_p2p.nodes.codec.messages import MessageEncoder
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.overview import JsonObject, NodeOverview
from twisted_p2p.web.monitor.topology_map import TopologyResponse
from twisted_p2p.web.page_server import WebPage
from twisted_p2p.web.routing_table import make_root

NAMES = """
ann bob carol dave eve frank grace heidi ivan judy kim leo mia nils olga paul quinn rosa sam tara uma vic wanda xeno
yara zoë abel bea cleo dora emil fay gus hana ida jan kai lena max nora otis pia ravi siri tom ulla vera will yuki zita
"""
SAMPLE_MESSAGES: list[tuple[str, Any]] = [
    ("", "who takes the late shift?"),
    ("", "restarting in five minutes"),
    ("doors.3", "open"),
    ("doors.3", "closed"),
    ("sensors.cellar", {"celsius": 11.5, "humidity": 71}),
    ("sensors.hall", {"celsius": 20.0, "humidity": 44}),
    ("stock.tea", 42),
    ("cam.front", b"\xff\xd8\xff\xe0" + bytes(48_000)),
    ("orders", {"order": 20418, "items": [{"sku": f"tea-{number}", "count": number} for number in range(1, 7)]}),
]
"""Pairs of a topic and a value."""
LINKS = 8


class Stage:
    """A simulated network that runs in real time.

    Args:
        pace: Messages per second.
        has_trouble: Make two peers fail, and give another a slow disk.
    """

    def __init__(self, peers: int, pace: float, has_trouble: bool) -> None:
        self.chance = random.Random(7)
        self.network = MemoryNetwork(1, latency=(0.002, 0.03))
        self.network.world.now = time.time()
        names = [*NAMES.split(), *(f"till-{place:04}" for place in range(peers))][:peers]
        self.nodes = [self.network.node(about={"nick": name}) for name in names]
        self.overview = NodeOverview(self.nodes[0], time.time)
        self.pace = pace
        self.samples = itertools.cycle(SAMPLE_MESSAGES)
        if has_trouble:
            self.nodes[17].outline.warnings = lambda: ["disk-slow"]
            self.network.settle(600)
            self.network.kill(self.nodes[9])
            self.network.kill(self.nodes[31])

    def step(self) -> None:
        """Advance the simulation to the current time."""
        passed = time.time() - self.network.world.now
        if self.chance.random() < passed * self.pace:
            self.say()
        self.network.advance(max(0.0, passed))

    def say(self) -> None:
        """Broadcast a message from a random peer."""
        speaker = self.chance.choice(self.nodes)
        if speaker.peer in {str(entry["peer"]) for entry in self.nodes[0].nodes_in_network}:
            topic, value = next(self.samples)
            speaker.broadcast(value, topic=topic)


class CrowdOverview(NodeOverview):
    """An overview that includes the faked peers of a `Crowd`."""

    crowd: Crowd

    def peers(self) -> list[JsonObject]:
        """Return the real peer followed by the faked peers."""
        return super().peers() + [
            {
                "peer": peer,
                "nick": f"till-{place:04}",
                "address": f"203.0.{113 + place // 250}.{place % 250}:5050",
                "state": "here",
                "self": False,
                "neighbour": False,
                "reachable": place % 6 > 0,
                "about": {},
            }
            for place, peer in enumerate(self.crowd.peers[1:], 1)
        ]


class Crowd(Stage):
    """One real peer, with faked records, topology responses and messages for many other peers."""

    def __init__(self, peers: int, pace: float) -> None:
        super().__init__(1, pace, has_trouble=False)
        node = self.nodes[0]
        self.peers = [node.peer, *(f"{self.chance.getrandbits(256):064x}" for _ in range(peers - 1))]
        self.answers = self.make_answers()
        for peer in self.peers[1:]:
            node.directory.update(Changed(Kind.JOINED, peer, "203.0.113.1", 5050))
        node.puller.poll = self.poll  # type: ignore[method-assign]
        node.outline = SimpleNamespace(  # type: ignore[assignment]
            answer=lambda: self.answers[node.peer], set_warning_source=lambda _: None
        )
        self.overview = known = CrowdOverview(node, time.time)
        known.crowd = self
        self.encoder, self.seq = MessageEncoder(100_000, 100_000), 0

    def make_answers(self) -> dict[str, dict[str, Any]]:
        """Build the topology responses for random links, with a breadth-first spanning tree."""
        near: dict[str, dict[str, int]] = {peer: {} for peer in self.peers}
        for place, peer in enumerate(self.peers):
            for _ in range(LINKS // 2):
                other = (
                    self.peers[self.chance.randrange(max(1, place))]
                    if not near[peer]
                    else self.chance.choice(self.peers)
                )
                if other != peer:
                    near[peer][other] = near[other][peer] = self.chance.randrange(2, 60)
        tree: dict[str, set[str]] = {peer: set() for peer in self.peers}
        reached = {self.peers[-1]: None}
        for peer in [*reached]:
            queue = [peer]
            for one in queue:
                for other in near[one]:
                    # Limit the fan-out, because a real tree is deeper than a shortest-path tree.
                    if other not in reached and len(tree[one]) < 4:
                        reached[other] = None
                        tree[one].add(other)
                        tree[other].add(one)
                        queue.append(other)
        return {peer: self.answer(near[peer], tree[peer]) for peer in self.peers}

    def answer(self, near: dict[str, int], tree: set[str]) -> dict[str, Any]:
        links = sorted(near, key=lambda other: other not in tree)
        names = [short_id(other) for other in links]
        trips = [near[other] for other in links]
        split = len(tree)
        return {
            "tree": "".join(names[:split]),
            "other": "".join(names[split:]),
            "trips": trips,
            "behind": 0,
            "warn": [],
        }

    def poll(self, *_: Any, **__: Any) -> Deferred[Any]:
        """Return every peer's response immediately."""
        return succeed(
            SimpleNamespace(replies={peer: TopologyResponse(**self.answers[peer]) for peer in self.peers[1:]})
        )

    def say(self) -> None:
        """Append a message from a random faked peer to the log."""
        self.seq += 1
        node, speaker = self.nodes[0], self.chance.choice(self.peers[1:])
        message = self.encoder.prepare(next(self.samples)[1], time.time())
        line = bundle_line(speaker, self.seq, 1, "0" * 128, b"[%b]" % b",".join(self.encoder.groups([message])))
        node.shell.core.log.append((speaker, self.seq), 1, line, self.network.world.now)
        node._Node__parts.readers.wake()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, default=50, help="number of simulated peers")
    parser.add_argument("--crowd", type=int, default=0, help="number of faked peers to use instead")
    parser.add_argument("--port", type=int, default=8080, help="local port of the web page")
    parser.add_argument("--pace", type=float, default=0.7, help="messages per second")
    parser.add_argument("--trouble", action="store_true", help="make two peers fail, and give another a slow disk")
    options = parser.parse_args()
    from twisted.internet import reactor

    running: Any = reactor
    stage = Crowd(options.crowd, options.pace) if options.crowd else Stage(options.peers, options.pace, options.trouble)
    page = WebPage(running, make_root(stage.overview), port=options.port)
    page.start()
    LoopingCall(stage.step).start(0.01)
    print(page.address, flush=True)
    running.run()


if __name__ == "__main__":
    main()
