"""Callbacks, log readers, events and archive readers see a sender's streams in order, or see that a message is late."""

from typing import Any

from tests.nodes.archive.stage import ArchiveCase
from twisted_p2p import Gap, Message, Node
from twisted_p2p.core.wire import bundle_bytes, bundle_line, predecessors_batch, read_bundle
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.event_json import events_of
from twisted_p2p.nodes.event_text import TerminalColours, event_line


def summary(items: list[Any]) -> list[Any]:
    """Return the value of each message, as a string if it is late, and the seqs of each gap."""
    return [
        (item.first, item.last) if isinstance(item, Gap) else f"late {item.value}" if item.late else item.value
        for item in items
    ]


class SenderCase(ArchiveCase):
    def reboot(self) -> None:
        """Cut the sender's power, and start it again."""
        self.network.kill(self.sender)
        self.network._peers[self.sender].lose_power()
        self.sender = self.network.restart(self.sender)
        self._lines = self.sender.lines(None)

    def drain(self, reader: Any) -> list[Any]:
        """Return all that a reader has now."""
        items = []
        while batch := self.network.result(reader.next_batch(1), 600):
            items += batch
        return items


class LateMessageTests(SenderCase):
    def test_message_that_the_sender_lost_is_marked_on_every_path(self) -> None:
        self.begin()
        holder, reader = self.network.node(), self.network.node()
        self.network.settle()
        self.network.kill(reader)
        self.network._peers[self.sender].write_back()
        self.send(1)
        self.network.kill(holder)
        self.reboot()
        reader, called = self.network.restart(reader), list[Message]()
        reader.on_message(called.append)
        self.send(1)
        self.network.advance(30)
        self.network.restart(holder)
        self.network.settle()
        self.assertEqual(summary(called), [1, "late 0"])
        self.network.kill(reader)
        self.assertEqual(summary(self.drain(self.network.restart(reader).messages(after=0))), [1, "late 0"])
        events = events_of(0.0, called)
        self.assertEqual([event.get("late") for event in events], [None, True])
        self.assertIn("(late) 0", event_line(events[1], TerminalColours(False)))


class ArchiveOrderTests(SenderCase):
    """The sender has broadcast 0 to 9 in one stream, and 10 to 19 in the next. The logs keep five bundles."""

    def setUp(self) -> None:
        self.begin()
        self.send(10)
        self.reboot()
        self.send(10)
        lines, _, _ = self.history.page(0, 1_000_000, None)
        self.lines = [
            Message(line, 0.0, bundle.origin, bundle.epoch, bundle.seq, "")
            for line in lines
            for bundle in [read_bundle(line)]
        ]

    def serve(self, *numbers: int) -> None:
        """Add an archive that has received these messages, in this order."""
        self.history = open_sqlite(":memory:", "p2p")
        self.addCleanup(self.history.close)
        self.history.add([self.lines[number] for number in numbers])
        self.mock()

    def history_at(self, node: Node | None = None) -> list[Any]:
        return summary(self.drain((node or self.network.node()).all_messages(own=True)))

    def test_end_of_the_old_stream_that_was_backfilled_comes_first(self) -> None:
        self.serve(*range(4), *range(10, 20), *range(4, 10))
        self.assertEqual(self.history_at(), [*range(20)])

    def test_end_of_the_old_stream_comes_from_another_archive(self) -> None:
        self.serve(*range(4), *range(10, 20))
        self.serve(*range(4, 10))
        self.assertEqual(self.history_at(), [*range(20)])

    def test_order_holds_if_the_first_bundle_of_the_new_stream_is_lost(self) -> None:
        self.serve(*range(11, 20), *range(10))
        self.assertEqual(self.history_at(), [*range(10), (1, 1), *range(11, 20)])

    def test_fork_notice_does_not_make_the_messages_of_an_unknown_stream_late(self) -> None:
        push, origin = self.sender.shell.core.eager_push, self.sender.peer
        notice = b"[%b]" % predecessors_batch({1: 1}, 0.0, is_forked=True)
        lost = bytes(read_bundle(self.lines[5].value).messages)
        for epoch, body in ((push.epoch + 2, notice), (push.epoch + 1, lost)):
            sig = push.signer.sign(bundle_bytes(push.network, origin, epoch, 1, body))
            self.lines.append(Message(bundle_line(origin, epoch, 1, sig, body), 0.0, origin, epoch, 1, ""))
        self.serve(*range(22))
        self.assertEqual(self.history_at(), [*range(20), 5])

    def test_end_that_no_archive_has_is_a_gap_before_the_new_stream(self) -> None:
        self.serve(*range(4), *range(10, 20))
        self.assertEqual(self.history_at(), [0, 1, 2, 3, (5, 10), *range(10, 20)])

    def test_end_that_only_the_local_log_has_comes_before_the_new_stream(self) -> None:
        """The log spares the newest bundle of each stream."""
        self.serve(*range(9), *range(10, 20))
        self.assertEqual(self.history_at(self.sender), [*range(20)])
