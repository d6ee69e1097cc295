"""The list of the peers on this machine."""

from __future__ import annotations

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.forked import in_child
from tests.systems import posix_only
from twisted_p2p.store.localpeers import MOST, Here


class HereTests(SynchronousTestCase):
    """Each `Here` stands for another peer, with the same folder."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute() / "here"

    def enter(self, port: int, network: str = "p2p", mark: str = "m") -> Here:
        """A peer that is on the list until the end of the test."""
        here = Here(self.folder)
        here.enter(network, mark, ("127.0.0.1", port))
        self.addCleanup(here.leave)
        return here

    def test_others(self) -> None:
        """A peer finds the others of its own network with a key in common, and not itself, until they leave."""
        one, two = self.enter(1), self.enter(2)
        for port, (network, mark) in enumerate((("p2p-1", "m"), ("P2P", "m"), ("p2p", "n"), ("p", "m")), 3):
            self.enter(port, network, mark)
        self.assertEqual(one.others("p2p", ["m"]), [("127.0.0.1", 2)])
        self.assertEqual(sorted(one.others("p2p", ["n", "m"])), [("127.0.0.1", 2), ("127.0.0.1", 5)])
        self.assertEqual(two.others("p2p-1", ["m"]), [("127.0.0.1", 3)])
        two.leave()
        self.assertEqual(one.others("p2p", ["m"]), [])

    def test_killed(self) -> None:
        """What a killed peer has left is removed; a file of anything else is no peer."""
        one = self.enter(1)
        left = self.folder / "p2p-7-00000000"
        left.write_text("127.0.0.1 7 m")
        self.assertEqual(one.others("p2p", ["m"]), [])
        self.assertFalse(left.exists())

    def test_many(self) -> None:
        """Of many peers some are enough."""
        for port in range(1, MOST + 3):
            self.enter(port)
        self.assertEqual(len(self.enter(99).others("p2p", ["m"])), MOST)

    def test_no_folder(self) -> None:
        """Where the folder can't be made, a peer starts without the list."""
        self.folder.parent.mkdir(parents=True, exist_ok=True)
        self.folder.write_text("in the way")
        self.assertEqual(self.enter(1).others("p2p", ["m"]), [])

    @posix_only("nothing is forked on Windows")
    def test_forked(self) -> None:
        """A process that was forked from that of a peer does not keep the peer on the list."""
        one, two = self.enter(1), self.enter(2)
        self.assertEqual(in_child(two.forsake, lambda: len(os.listdir(self.folder))), [None, 2])
        self.assertEqual(one.others("p2p", ["m"]), [("127.0.0.1", 2)])
