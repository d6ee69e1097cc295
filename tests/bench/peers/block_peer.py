"""One twisted_p2p host of `tests.bench.blocks`. `gossipsub_peer.mjs` has the same commands.

    python tests/bench/peers/block_peer.py ADDRESS TREE

TREE is the checkout from which twisted_p2p is imported. Each command is a JSON line that names a method in `do`, with
its arguments (see `workers.py`).
"""

import json
import os
import sys
import threading
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from tests.bench.peers.profiles import uncompressed

PORT, INDEX_DIGITS = 5050, 8


class BlockPeer:
    """A `Network` without compression, and with a validator that accepts everything."""

    def __init__(self, address: str) -> None:
        self._address, self._arrivals = address, list[tuple[int, float]]()

    def open(self, earlier: list[str]) -> str:
        """Join through the first of the earlier hosts, and return our address."""
        from twisted_p2p import Network

        role: Any = {"join": earlier[:1]} if earlier else {"genesis": True}
        self._network = Network(self._address, port=PORT, config=uncompressed(), **role)
        self._network.validate(lambda message: True)
        self._network.on_message(lambda got: self._arrivals.append((int(got.value[:INDEX_DIGITS]), time.monotonic())))
        self._network.start()
        return f"{self._address}:{PORT}"

    def play(self, sends: list[tuple[int, float, int]]) -> None:
        """Schedule broadcasts, each with its index, its monotonic time and its bytes."""

        def send_all() -> None:
            for index, at, size in sends:
                time.sleep(max(0.0, at - time.monotonic()))
                self._network.broadcast(str(index).zfill(INDEX_DIGITS).ljust(size, "."))

        threading.Thread(target=send_all, daemon=True).start()

    def arrivals(self) -> list[tuple[int, float]]:
        """Return the index and the monotonic time of each delivery."""
        return self._arrivals


if __name__ == "__main__":
    sys.path.insert(0, sys.argv[2])
    peer = BlockPeer(sys.argv[1])
    for line in sys.stdin:
        arguments = json.loads(line)
        name = arguments.pop("do")
        print(json.dumps({name: getattr(peer, name)(**arguments)}), flush=True)
    os._exit(0)
