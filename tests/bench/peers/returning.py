"""A peer that returns to a network and reports how its catch-up went, for `versions.py`.

    python tests/bench/peers/returning.py TREE FOLDER PORT COUNT SIZE

It imports `twisted_p2p` from the checkout TREE, joins through PORT, and leaves once it has COUNT messages of SIZE
bytes. Messages of other sizes are fresh ones.
"""

import importlib
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))
if __name__ == "__main__":
    sys.path.insert(0, sys.argv[1])
    importlib.import_module("twisted_p2p")
    del sys.path[0]  # import `tests` from this checkout

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater, react

from tests.bench.peers.workers import respond
from tests.bench.results.ledger import sent_at
from twisted_p2p import Message, Node

LINGER = 1.0
"""Seconds for which fresh messages are still timed after the last missed one has arrived, or until the first."""
TIMEOUT = 300.0


async def catch_up(reactor: Any, folder: str, port: int, count: int, size: int) -> None:
    """Join, wait for the missed messages, and print the measurements."""
    arrivals: list[float] = []
    fresh: list[tuple[float, float]] = []
    complete: Deferred[None] = Deferred()

    def on_messages(messages: list[Message]) -> None:
        now = time.monotonic()
        for text in (message.message for message in messages):
            if len(text) == size:
                arrivals.append(now)
            else:
                fresh.append((sent_at(text), now))
        if len(arrivals) >= count and not complete.called:
            complete.callback(None)

    node = Node(reactor, data_dir=folder, join=[("127.0.0.1", port)])
    node.on_messages(on_messages)
    node.startService()
    await node.when_ready()
    ready = time.monotonic()
    if count:
        await complete.addTimeout(TIMEOUT, reactor)
        await deferLater(reactor, LINGER, lambda: None)
        while not any(sent > ready for sent, _ in fresh) and time.monotonic() < ready + TIMEOUT:
            await deferLater(reactor, LINGER, lambda: None)
        respond(
            first_ms=max(0.0, arrivals[0] - ready) * 1e3,
            a_second=count / (arrivals[-1] - ready),
            fresh_ms=max(arrived - sent for sent, arrived in fresh if sent > ready) * 1e3,
        )
    await node.stopService()


if __name__ == "__main__":
    react(catch_up, [sys.argv[2], *map(int, sys.argv[3:])])
