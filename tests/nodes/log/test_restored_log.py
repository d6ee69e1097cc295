"""Stored cursors skip no message after the data directory was restored from a backup."""

import json
import shutil
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.net.memory import Net, NullDiscovery
from tests.systems import skip_fsync, write_secret
from tests.web.client import connect
from twisted_p2p import Gap, Message, Node
from twisted_p2p.core.actions import CURSOR_BITS, cursor_after
from twisted_p2p.net.service import PeerService
from twisted_p2p.nodes.reader import MessageReader
from twisted_p2p.store.log.numbering import jump_distance
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.routing_table import make_root

NEW = [f"new {number}" for number in range(6)]


class RestoredLogTests(SynchronousTestCase):
    """The backup contains "old". The original log then got three more messages, and the restored log gets six."""

    def setUp(self) -> None:
        skip_fsync(self)
        self.folder, self.backup = Path(self.mktemp()), Path(self.mktemp())
        self.net, self.events = Net(), logged(self)
        self.start()
        self.addCleanup(self.stop)
        [self.old] = self.broadcast("old")
        self.stop()
        shutil.copytree(self.folder, self.backup)
        self.start()
        *_, self.lost = self.broadcast("lost 0", "lost 1", "lost 2")

    def start(self, genesis: bool = True) -> None:
        def shell(reactor: Any, settings: Any) -> PeerService:
            return PeerService(reactor, settings, reactor.seconds, NullDiscovery())

        self.node = Node(
            self.net.reactor, port=5050, genesis=genesis, plaintext=True, data_dir=self.folder, shell=shell
        )
        self.node.startService()
        self.net.run(1)

    def stop(self) -> None:
        stopped = self.node.stopService()
        self.net.run(10)
        self.successResultOf(stopped)

    def restore(self, *, in_place: bool = False) -> None:
        self.stop()
        if in_place:
            for file in self.backup.glob("messages.sqlite*"):
                shutil.copy2(file, self.folder)
        else:
            shutil.rmtree(self.folder)
            # On Windows, a copied file has the access list of its new folder, so the key would not be private.
            shutil.copytree(self.backup, self.folder, ignore=shutil.ignore_patterns("key"))
            write_secret(self.folder / "key", (self.backup / "key").read_bytes())
        self.start()

    def broadcast(self, *values: str) -> list[int]:
        """Broadcast each value in a bundle of its own, and return the cursors."""
        reader = self.node.messages(own=True)
        for value in values:
            self.node.broadcast(value)
            self.net.run(0.1)
        return [item.cursor for item in self.read(reader)]

    def read(self, reader: MessageReader) -> list[Any]:
        reading = Deferred.fromCoroutine(reader.next_batch(0))
        self.net.run(0.1)
        items: list[Any] = self.successResultOf(reading)
        return items

    def values_after(self, cursor: int) -> list[Any]:
        items = self.read(self.node.messages(after=cursor, own=True))
        return [item.value if isinstance(item, Message) else item for item in items]

    def stream(self, query: str, **headers: str) -> tuple[list[Any], str]:
        """Return the messages of `GET /api/events`, and the last id."""
        connection = connect(make_root(NodeOverview(self.node, self.net.reactor.seconds)))
        connection.send("GET", f"/api/events?own=1&{query}", **headers)
        self.net.run(0.1)
        lines = connection.transport.value().decode().splitlines()
        connection.lose()
        events = [json.loads(line[6:]) for line in lines if line.startswith("data: ")]
        ids = [line[4:] for line in lines if line.startswith("id: ")]
        return [event.get("message", event) for event in events if event["event"] != "cursor"], ids[-1]

    def warnings(self) -> int:
        return sum(text.startswith("The cursor") for text in texts(self.events))

    def test_restored_peer_broadcasts_in_a_new_stream(self) -> None:
        """Its old stream has gone on since the backup, so continuing it would reuse sequence numbers."""
        self.restore()
        self.broadcast("new")
        old, new = self.read(self.node.messages(after=0, own=True))
        self.assertEqual((new.epoch > old.epoch, new.seq), (True, 1))

    def test_ordinary_restart_does_not_jump(self) -> None:
        """Entry numbers are limited, so only a copy uses them up."""
        self.assertEqual(self.lost >> CURSOR_BITS, (self.old >> CURSOR_BITS) + 3)

    def test_lost_cursor_gets_all_new_messages_also_after_another_restart(self) -> None:
        """Each such reader causes a warning."""
        self.restore()
        self.broadcast(*NEW)
        self.assertEqual((self.values_after(self.lost), self.warnings()), (NEW, 1))
        self.stop()
        self.start()
        self.assertEqual((self.values_after(self.lost), self.warnings()), (NEW, 2))
        self.assertEqual(len(self.read(self.node.lines(self.lost))), len(NEW))

    def test_valid_cursors_get_no_gap_and_no_warning(self) -> None:
        """Those are the cursors from before the backup, and those that the restored log returns before any message."""
        self.restore()
        fresh = self.node.messages().cursor
        self.assertEqual(self.node.messages(after=self.old).cursor, fresh)
        self.assertLess(max(self.broadcast(*NEW)), 2**53)
        self.assertEqual([self.values_after(cursor) for cursor in (0, self.old, fresh)], [["old", *NEW], NEW, NEW])
        self.assertEqual(self.warnings(), 0)

    def test_restoring_only_the_log_files_is_detected(self) -> None:
        """The marker stays, but it is not the one that the restored index knows."""
        self.restore(in_place=True)
        self.broadcast(*NEW)
        self.assertEqual(self.values_after(self.lost), NEW)

    def test_deleted_marker_makes_cursors_jump(self) -> None:
        """This is how an operator reports the rollback of a snapshot."""
        self.stop()
        (self.folder / "marker").unlink()
        self.start()
        [cursor] = self.broadcast("new")
        self.assertGreater((cursor - self.lost) >> CURSOR_BITS, 16_000_000)

    def test_missing_log_is_reported_and_stored_cursors_get_a_gap_and_skip_nothing(self) -> None:
        self.stop()
        for file in self.folder.glob("messages.sqlite*"):
            file.unlink()
        self.start()
        self.broadcast(*NEW)
        self.assert_gap_and_new_messages(self.lost)
        self.assertEqual(sum("joins as a new member" in text for text in texts(self.events)), 1)

    def assert_gap_and_new_messages(self, cursor: int) -> None:
        reader = self.node.messages(cursor, own=True)
        [gap] = self.read(reader)
        self.assertIsInstance(gap, Gap)
        self.assertEqual([item.value for item in self.read(reader)], NEW)
        self.assertEqual(self.values_after(gap.cursor), NEW)

    def test_cursor_of_a_replaced_data_directory_gets_a_gap_whether_it_is_lower_or_higher(self) -> None:
        self.stop()
        shutil.rmtree(self.folder)
        self.start()
        cursors = self.broadcast(*NEW)
        for cursor in self.lost, cursor_after(3), cursors[-1] + cursor_after(1000):
            self.assert_gap_and_new_messages(cursor)

    def test_cursors_stay_below_2_to_the_53_after_a_hundred_thousand_restores(self) -> None:
        last = 0
        for _ in range(100_000):
            last += 2 * jump_distance(last, 0)  # more than the longest jump
        self.assertLess(cursor_after(last), 2**53)

    def test_missing_key_is_reported(self) -> None:
        self.stop()
        (self.folder / "key").unlink()
        self.start()
        self.assertEqual(sum("new identity" in text for text in texts(self.events)), 1)

    def test_backup_of_an_unused_directory_makes_cursors_jump(self) -> None:
        self.stop()
        shutil.rmtree(self.folder)
        shutil.rmtree(self.backup)
        self.start()
        self.stop()
        shutil.copytree(self.folder, self.backup)
        self.start()
        *_, lost = self.broadcast("lost 0", "lost 1")
        self.restore()
        self.broadcast(*NEW)
        self.assertEqual(self.values_after(lost), NEW)

    def test_copy_of_an_unused_directory_stays_unused(self) -> None:
        """A prepared directory, as in a container image, can still accept an invitation to any network."""
        self.stop()
        shutil.rmtree(self.folder)
        self.start(genesis=False)
        self.assertTrue(self.node.shell.core.is_unused)
        self.stop()
        (self.folder / "marker").unlink()
        self.start(genesis=False)
        self.assertTrue(self.node.shell.core.is_unused)

    def test_event_stream_resumes_and_finds_the_newest_across_the_jump(self) -> None:
        """A browser that reconnects misses nothing, and a new page shows the messages of the backup."""
        _, last = self.stream("after=0")
        self.restore()
        self.broadcast(*NEW)
        self.assertEqual(self.stream("", Last_Event_ID=last)[0], NEW)
        self.assertEqual(self.stream("last=10")[0], ["old", *NEW])

    def test_reader_of_own_messages_gets_a_gap_for_entries_that_a_repair_has_lost(self) -> None:
        self.stop()
        segment = self.folder / "messages.sqlite-00000001"
        segment.write_bytes(segment.read_bytes().replace(b"lost 1", b"LOST 1"))
        (self.folder / "messages.sqlite").unlink()
        self.start()
        items = self.read(self.node.messages(self.old, own=True))
        self.assertEqual([getattr(item, "value", "gap") for item in items], ["lost 0", "gap", "lost 2"])
