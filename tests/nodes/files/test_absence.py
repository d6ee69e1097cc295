"""A failed fetch distinguishes a confirmed absence from an unknown state."""

from typing import Any

from twisted.internet.defer import Deferred, fail

from tests.nodes.files.peers import files_of, intercept
from tests.nodes.files.test_file_manager import FileTestCase
from twisted_p2p import AskError, FileAbsent, NoAnswer
from twisted_p2p.core.direct.request_server import BUSY
from twisted_p2p.nodes.files import fetching

MISSING = "0" * 64


class AbsenceTests(FileTestCase):
    """The last of four nodes fetches the file."""

    def error_of(self, file: Any) -> NoAnswer:
        began = self.network.world.now
        error = self.assertRaises(NoAnswer, self.network.result, self.others[-1].fetch(file, timeout=5))
        self.assertAlmostEqual(self.network.world.now - began, 5, delta=0.3)
        assert isinstance(error, NoAnswer)
        return error

    def assert_unknown(self, file: Any, text: str) -> None:
        error = self.error_of(file)
        self.assertNotIsInstance(error, FileAbsent)
        self.assertIn(text, str(error))

    def test_denial_by_all_is_absent(self) -> None:
        """The error is FileAbsent, and leaves no warning in the status."""
        self.assertIsInstance(self.error_of(MISSING), FileAbsent)
        self.assertEqual(files_of(self.others[-1]).puller.health.problems(), [])

    def test_silent_or_busy_member_is_unknown(self) -> None:
        """The error names the member that has not denied having the file."""
        for reply in (lambda _: Deferred(), lambda _: fail(AskError(BUSY))):
            intercept(self.alice, reply)
            self.assert_unknown(MISSING, self.alice.peer)

    def test_frozen_holder_is_unknown(self) -> None:
        """A holder that is still listed as alive may have the file."""
        file = self.share()
        self.network.freeze(self.alice)
        self.assert_unknown(file, self.alice.peer)

    def test_holder_with_stuck_disk_is_unknown(self) -> None:
        """A disk that does not respond is no denial."""
        file = self.share()
        self.patch(type(self.alice.serving.disks), "is_stuck", lambda disks, place: True)
        self.assert_unknown(file, "does not respond")

    def test_wrong_size_is_reported(self) -> None:
        """The error shows the size that the holder reports."""
        self.assert_unknown(self.share() | {"size": 5}, f"size of {len(self.data):,} bytes instead of 5")

    def test_peer_without_members_is_unknown(self) -> None:
        """Without another peer, no peer has denied anything."""
        for node in (self.alice, *self.others[:-1]):
            self.network.result(node.stopService())
        self.network.advance(1)
        self.assert_unknown(MISSING, "no other peer")

    def test_member_that_joins_after_the_denials_is_unknown(self) -> None:
        """A member that was never asked prevents FileAbsent."""
        self.network.world.callLater(3.0, self.network.node)
        self.assert_unknown(MISSING, "not asked")

    def test_large_network_is_unknown(self) -> None:
        """A missing file does not make a peer connect to every member of a large network."""
        self.patch(fetching, "DIRECT_MAX", 2)
        self.assert_unknown(MISSING, "too large")

    def test_holder_that_misses_polls_is_found_before_timeout(self) -> None:
        """The direct requests that would confirm the absence find the file instead."""
        file = self.share()
        intercept(self.alice, lambda request: None if {"index", "part"} & {*request} else fail(AskError("no poll")))
        self.assertEqual(self.network.result(self.others[-1].fetch(file, timeout=5)), self.data)
