"""Tests for the registry of the peers on this machine."""

import os
from pathlib import Path

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.forked import in_child
from tests.systems import posix_only
from twisted_p2p.net.discovery import PeerDiscovery
from twisted_p2p.store.local_discovery import MAX_ADDRESSES, LocalPeerRegistry


class LocalPeerRegistryTests(SynchronousTestCase):
    """Each registry object stands for one peer. All of them share a folder."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute() / "here"

    def enter(self, port: int, network: str = "p2p", mark: str = "m") -> LocalPeerRegistry:
        """Register a peer until the end of the test."""
        here = LocalPeerRegistry(self.folder)
        here.register(network, mark, ("127.0.0.1", port))
        self.addCleanup(here.unregister)
        return here

    def test_finds_other_registered_peers_with_same_network_and_mark(self) -> None:
        one, two = self.enter(1), self.enter(2)
        for port, (network, mark) in enumerate((("p2p-1", "m"), ("P2P", "m"), ("p2p", "n"), ("p", "m")), 3):
            self.enter(port, network, mark)
        self.assertEqual(one.find_peers("p2p", ["m"]), [("127.0.0.1", 2)])
        self.assertEqual(sorted(one.find_peers("p2p", ["n", "m"])), [("127.0.0.1", 2), ("127.0.0.1", 5)])
        self.assertEqual(two.find_peers("p2p-1", ["m"]), [("127.0.0.1", 3)])
        two.unregister()
        self.assertEqual(one.find_peers("p2p", ["m"]), [])

    def test_unlocked_file_of_killed_peer_is_removed(self) -> None:
        one = self.enter(1)
        left = self.folder / "p2p-7-00000000"
        left.write_text("127.0.0.1 7 m", encoding="utf-8")
        self.assertEqual(one.find_peers("p2p", ["m"]), [])
        self.assertFalse(left.exists())

    def test_empty_file_is_removed_only_once_its_peer_cannot_still_be_starting(self) -> None:
        one, old, new = self.enter(1), self.folder / "p2p-7-00000000", self.folder / "p2p-8-00000000"
        for file in old, new:
            file.touch()
        os.utime(old, (10**9, 10**9))
        self.assertEqual(one.find_peers("p2p", ["m"]), [])
        self.assertEqual((old.exists(), new.exists()), (False, True))

    def test_number_of_returned_peers_is_limited(self) -> None:
        for port in range(1, MAX_ADDRESSES + 3):
            self.enter(port)
        self.assertEqual(len(self.enter(99).find_peers("p2p", ["m"])), MAX_ADDRESSES)

    def test_unusable_folder_acts_as_empty_registry(self) -> None:
        self.folder.parent.mkdir(parents=True, exist_ok=True)
        self.folder.write_text("in the way", encoding="utf-8")
        self.assertEqual(self.enter(1).find_peers("p2p", ["m"]), [])

    @posix_only("Windows has no fork")
    def test_close_after_fork_leaves_parent_registered(self) -> None:
        one, two = self.enter(1), self.enter(2)
        self.assertEqual(in_child(two.close_after_fork, lambda: len(os.listdir(self.folder))), [None, 2])
        self.assertEqual(one.find_peers("p2p", ["m"]), [("127.0.0.1", 2)])

    def test_file_that_is_not_locked_yet_is_left_alone(self) -> None:
        one, new = self.enter(1), self.folder / "p2p-7-00000000"
        new.touch()
        self.assertEqual((one.find_peers("p2p", ["m"]), new.exists()), ([], True))


class UnwritableRegistryTests(SynchronousTestCase):
    """The state directory cannot be created, because a file has the name of its parent."""

    def setUp(self) -> None:
        self.home, self.temporary = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        self.home.touch()
        self.temporary.mkdir()

    def enter(self, port: int, state: str = "state") -> LocalPeerRegistry:
        registry = LocalPeerRegistry(self.home / state, lambda: str(self.temporary))
        registry.register("p2p", "m", ("127.0.0.1", port))
        self.addCleanup(registry.unregister)
        return registry

    def test_peers_with_the_same_state_directory_meet_in_a_temporary_folder(self) -> None:
        one, _, _ = self.enter(1), self.enter(2), self.enter(3, "another")
        self.assertEqual((one.find_peers("p2p", ["m"]), one.failure), ([("127.0.0.1", 2)], ""))

    def test_lookup_creates_no_folder(self) -> None:
        LocalPeerRegistry(self.home / "state", lambda: str(self.temporary)).find_peers("p2p", ["m"])
        self.assertEqual([*self.temporary.iterdir()], [])

    @posix_only("Windows needs a privilege for links")
    def test_link_in_place_of_the_temporary_folder_is_not_followed(self) -> None:
        self.enter(1)
        [folder] = self.temporary.iterdir()
        folder.symlink_to(folder.rename(self.temporary / "target"))
        two = self.enter(2)
        self.assertEqual((two.find_peers("p2p", ["m"]), len([*folder.iterdir()])), ([], 1))

    @posix_only("Windows has no file modes")
    def test_temporary_folder_that_others_can_write_to_is_not_used(self) -> None:
        self.enter(1)
        [folder] = self.temporary.iterdir()
        folder.chmod(0o777)
        two = self.enter(2)
        self.assertEqual(two.find_peers("p2p", ["m"]), [])
        self.assertIn("is not a private folder", two.failure)

    def test_discovery_warns_once_with_the_cause_if_no_folder_is_writable(self) -> None:
        self.temporary = self.home
        discovery = PeerDiscovery(self.enter(1))
        with capturedLogs() as events:
            discovery.discover()
            discovery.discover()
        [event] = events
        self.assertIn("cannot discover this peer", formatEvent(event))
        self.assertIn(self.home.name, formatEvent(event))
