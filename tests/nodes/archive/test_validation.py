"""Tests for validators on the paths from archives."""

from tests.nodes.archive.stage import ArchiveCase
from tests.nodes.archive.test_several import Archive
from twisted_p2p import Message
from twisted_p2p.nodes.archive.backfill import PERIOD


def is_not_seven(message: Message) -> bool:
    return bool(message.value != 7)


class ArchiveValidationTests(ArchiveCase):
    """An archive without validators holds the invalid number 7, which the logs have dropped."""

    def setUp(self) -> None:
        self.begin()
        self.send(20)

    def test_reader_gets_a_gap_for_the_invalid_message_and_bans_no_peer(self) -> None:
        self.mock()
        node = self.network.node()
        node.validate(is_not_seven)
        reading = self.read(node)
        self.wait_for(lambda: len(reading.order) == 20, 30)
        self.assertEqual((reading.order, reading.lost, node.bans), ([*range(20)], [7], []))

    def test_reader_gets_the_archived_messages_of_a_banned_sender(self) -> None:
        self.mock()
        node = self.network.node()
        node.ban(self.sender.peer, seconds=3600)
        reading = self.read(node)
        self.wait_for(lambda: len(reading.order) == 20, 30)
        self.assertEqual((reading.order, reading.lost, len(node.bans)), ([*range(20)], [], 1))

    def test_validating_archive_copies_and_backfills_only_valid_messages(self) -> None:
        self.mock()
        node = self.archive_node()
        node.validate(is_not_seven)
        archive = Archive(self.network, node, self.mktemp(), self.addCleanup)
        self.network.advance(100)
        self.assertEqual(archive.numbers(), [*range(7), *range(8, 20)])
        self.assertGreater(node.shell.core.validation.rejected, 1)

    def test_rejected_bundle_is_not_requested_again_in_later_comparisons(self) -> None:
        self.mock()
        node = self.archive_node()
        node.validate(is_not_seven)
        Archive(self.network, node, self.mktemp(), self.addCleanup)
        self.network.advance(100)
        rejected = node.shell.core.validation.rejected
        self.network.advance(PERIOD + 10)
        self.assertEqual(node.shell.core.validation.rejected, rejected)
