"""One peer of `groups.py`. It is a member of the main network, and of the groups and second networks that it is told.

    python tests/bench/peers/group_peer.py ADDRESS DATA_DIR [GENESIS_ADDRESS]

Each command is a JSON line whose `do` names a method of `BenchPeer`; the other fields are its arguments.
"""

import json
import sys
import threading
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from tests.bench.peers.profiles import uncompressed
from tests.bench.peers.workers import respond
from twisted_p2p import Message, Network

PORT, TIMEOUT = 5050, 120.0


class BenchPeer:
    """A *network* is "main", or the name of a group or of a second network."""

    def __init__(self, address: str, folder: str, genesis: str = "") -> None:
        self._address, self._folder, self._genesis = address, folder, genesis
        self._networks: dict[str, Network] = {}
        self._delays: defaultdict[str, list[float]] = defaultdict(list)
        self.separate("main", PORT)

    def separate(self, network: str, port: int) -> float:
        """Join a network of its own, and return the seconds that this took."""
        began = time.monotonic()
        folder, is_genesis = Path(self._folder, network), not self._genesis
        peer = Network(
            self._address, data_dir=folder, network=network, genesis=is_genesis, open=True, config=uncompressed()
        )
        peer.start(port)
        if self._genesis:
            peer.join_network(self._genesis, port, timeout=TIMEOUT)
        self._networks[network] = peer
        return time.monotonic() - began

    def group(self, network: str) -> float:
        """Join a group, and return the seconds that this took."""
        began = time.monotonic()
        self._networks[network] = self._networks["main"].group(network)
        self._networks[network].join_network(timeout=TIMEOUT)
        return time.monotonic() - began

    def wait_members(self, network: str, count: int) -> bool:
        """Return whether a network has reached `count` members in time."""
        deadline = time.monotonic() + TIMEOUT
        while len(self._networks[network].peers) + 1 < count and time.monotonic() < deadline:
            time.sleep(0.02)
        return len(self._networks[network].peers) + 1 >= count

    def listen(self, network: str, topic: str) -> None:
        """Record the latency of each message on a topic."""

        def on_message(message: Message) -> None:
            self._delays[topic].append(time.monotonic() - float(message.value[:20]))

        self._networks[network].on_message(on_message, topic=topic)

    def publish(self, network: str, topic: str, count: int, size: int, rate: float) -> None:
        """Start broadcasting `count` messages of `size` bytes, at `rate` per second."""

        def run() -> None:
            began = time.monotonic()
            for number in range(count):
                time.sleep(max(0.0, began + number / rate - time.monotonic()))
                self._networks[network].broadcast((b"%20.6f" % time.monotonic()).ljust(size), topic)

        threading.Thread(target=run, daemon=True).start()

    def serve(self, network: str) -> str:
        """Answer requests, and return this peer's id."""
        self._networks[network].on_direct(lambda request: None, topic="echo")
        return self._networks[network].id

    def request(self, network: str, peer: str, topic: str, count: int, rate: float) -> None:
        """Start making `count` requests, at most `rate` per second, and record their round-trip times under `topic`."""

        def run() -> None:
            for _ in range(count):
                began = time.monotonic()
                self._networks[network].ask(peer, None, topic="echo", timeout=TIMEOUT)
                self._delays[topic].append(time.monotonic() - began)
                time.sleep(max(0.0, began + 1 / rate - time.monotonic()))

        threading.Thread(target=run, daemon=True).start()

    def collect(self, topic: str, count: int) -> list[float]:
        """Wait for `count` messages, and return the latencies of those that have arrived."""
        deadline = time.monotonic() + TIMEOUT
        while len(self._delays[topic]) < count and time.monotonic() < deadline:
            time.sleep(0.1)
        return self._delays.pop(topic)


if __name__ == "__main__":
    bench_peer = BenchPeer(*sys.argv[1:])
    respond(ready=True)
    for line in sys.stdin:
        arguments = json.loads(line)
        name = arguments.pop("do")
        respond(**{name: getattr(bench_peer, name)(**arguments)})
