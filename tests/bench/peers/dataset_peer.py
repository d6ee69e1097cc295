"""One peer of `tests.bench.compressed`.

    python tests/bench/peers/dataset_peer.py ADDRESS GENESIS_ADDRESS DATA_DIR {off,default}

Each command is a JSON line whose `do` names a method of `DatasetPeer`; the other fields are its arguments.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

import attrs

from tests.bench.peers.workers import respond
from twisted_p2p import LAN, Message, Network
from twisted_p2p.run.options.option_values import parse_compression

PORT, TIMEOUT = 5050, 120.0


class DatasetPeer:
    """A `Network` that sends the loaded values, or checks that it receives them."""

    def __init__(self, address: str, genesis: str, folder: str, mode: str) -> None:
        self._address, self._genesis, self._folder = address, genesis, folder
        self._config = attrs.evolve(LAN, compression=parse_compression(mode))
        self._values, self._received, self._last_arrival = list[Any](), list[Any](), 0.0

    def start(self) -> None:
        """Start the peer, and join the network."""
        is_genesis = self._address == self._genesis
        self._network = Network(self._address, data_dir=self._folder, genesis=is_genesis, config=self._config)
        self._network.on_messages(self._on_messages)
        self._network.start(PORT)
        if not is_genesis:
            self._network.join_network(self._genesis, PORT, timeout=TIMEOUT)

    def stop(self) -> None:
        """Go offline."""
        self._network.stop()

    def _on_messages(self, messages: list[Message]) -> None:
        self._last_arrival = time.monotonic()
        self._received += [message.value for message in messages]

    def load(self, values: list[Any]) -> None:
        """Set the values of the next transfer. A string stands for bytes in hexadecimal."""
        self._values, self._received = [bytes.fromhex(each) if isinstance(each, str) else each for each in values], []

    def send_all(self) -> None:
        """Broadcast the values in bulk."""
        self._network.broadcast_all(self._values)

    def send_singly(self) -> None:
        """Broadcast each value in a bundle of its own, by waiting for its commit."""
        for value in self._values:
            self._network.who_has(self._network.broadcast(value), timeout=0)

    def collect(self) -> float | None:
        """Return the monotonic time at which the last value has arrived, or None if one is missing or wrong."""
        deadline = time.monotonic() + TIMEOUT
        while len(self._received) < len(self._values) and time.monotonic() < deadline:
            time.sleep(0.05)
        return self._last_arrival if self._received == self._values else None


if __name__ == "__main__":
    peer = DatasetPeer(*sys.argv[1:])
    for line in sys.stdin:
        arguments = json.loads(line)
        name = arguments.pop("do")
        respond(**{name: getattr(peer, name)(**arguments)})
