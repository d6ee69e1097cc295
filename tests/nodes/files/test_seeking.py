"""Finding the holders of many small files, in virtual time."""

from __future__ import annotations

import random
from collections.abc import Collection
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import AskError, NoAnswer
from twisted_p2p.nodes.files.seeking import HOLDERS_MAX, RECENT, Seeking
from twisted_p2p.testing import MemoryNetwork


class FakePeers:
    """Each peer holds the file that has the peer's name. Records the requests."""

    def __init__(self, silent: Collection[str] = ()) -> None:
        self.silent = silent
        self.requests: list[str] = []
        self.polls = 0

    def ask(self, peer: str, value: Any, topic: str, answer: bool, timeout: float | None) -> Deferred[Any]:
        self.requests.append(peer)
        if peer in self.silent:
            return fail(NoAnswer())
        return succeed({"size": 1}) if value["file"] == peer else fail(AskError())

    def ask_all(self, value: bytes, topic: str, timeout: float) -> Deferred[dict[str, Any]]:
        self.polls += 1
        return succeed({})


class SeekingTests(SynchronousTestCase):
    """Requests to all peers are rate limited, so known holders are asked directly."""

    def seeking(self, peers: Any) -> Seeking:
        return Seeking(peers.ask, peers, random.Random(0))

    def test_holders_that_take_turns_are_found_without_rate_limit(self) -> None:
        """Sixty files from six peers in turn take seconds, not a second each."""
        network = MemoryNetwork()
        holders, fetcher = [network.node() for _ in range(6)], network.node()
        network.settle()
        files = [network.result(holders[number % 6].share(b"%d" % number)) for number in range(60)]
        began = network.world.now
        for number, file in enumerate(files):
            self.assertEqual(network.result(fetcher.fetch(file)), b"%d" % number)
        self.assertLess(network.world.now - began, 10)

    def test_more_holders_than_remembered_degrade_gradually(self) -> None:
        """With one holder too many, few searches need a request to all peers, and each search stays bounded."""
        peers = FakePeers()
        seeking, names = self.seeking(peers), [str(number) for number in range(HOLDERS_MAX + 1)]
        for name in names:
            seeking.remember(name)
        for name in names * 3:
            peers.requests.clear()
            self.successResultOf(seeking.find(name, is_first=True))
            seeking.remember(name)
            self.assertLessEqual(len(peers.requests), HOLDERS_MAX)
        self.assertLess(peers.polls, len(names) // 2)

    def test_silent_holder_is_asked_once(self) -> None:
        """A holder that has timed out does not delay later searches."""
        peers = FakePeers(silent=["0"])
        seeking = self.seeking(peers)
        for number in range(2 * RECENT):
            seeking.remember(str(number))
        for _ in range(3):
            self.assertEqual(self.successResultOf(seeking.find("unknown", is_first=True)), {})
        self.assertEqual((peers.requests.count("0"), peers.requests.count("1")), (1, 3))
