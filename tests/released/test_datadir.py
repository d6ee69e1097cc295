"""The current code resumes from the data directory that a killed peer of a release left behind."""

import contextlib
import json
import shutil
import sqlite3
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net
from tests.released import RELEASES, unpack
from tests.systems import skip_fsync
from twisted_p2p.core.actions import Gap
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.node import Node
from twisted_p2p.run.events_resume import last_cursor
from twisted_p2p.store.log import numbering
from twisted_p2p.store.log.index import read_values

Item = Message | Gap


class ReleasedDataDirTests(SynchronousTestCase):
    """The clock is set to the time of the kill, because the messages would otherwise have expired."""

    is_in_place = False
    """Whether the unpacked directory passes for the original, as in an upgrade, and not for a restored copy."""

    def setUp(self) -> None:
        skip_fsync(self)

    def open(self, release: Path) -> None:
        """Unpack a copy of the data directory, and load the events that the peer had reported."""
        self.folder = unpack(release / "left.tar.xz", Path(self.mktemp()))
        self.events = [json.loads(line) for line in (self.folder / "events").read_text(encoding="utf-8").splitlines()]
        self.net = Net()
        self.net.reactor.rightNow = self.events[-1]["at"] + 1.0

    def start(self, is_same_boot: bool) -> Node:
        """Restart the peer, with or without a simulated reboot of the machine."""
        # Open the file as immutable, because a normal connection would checkpoint it.
        database = sqlite3.connect(f"file:{self.folder}/data/messages.sqlite?immutable=1", uri=True)
        [boot] = database.execute("SELECT boot FROM state").fetchone()
        marker = self.is_in_place and self.stored_marker()
        database.close()
        if marker:
            self.patch(numbering, "_fingerprint", lambda _: marker)
        node = Node(self.net.reactor, genesis=True, plaintext=True, data_dir=self.folder / "data")
        node.shell.message_log.boot_id = lambda: boot if is_same_boot else "another"
        node.startService()
        self.net.run(1)
        return node

    def stored_marker(self) -> int | None:
        """Return the fingerprint of the marker that the log expects. A copy is read, to leave the WAL as it is."""
        copy = shutil.copytree(self.folder / "data", Path(self.mktemp()))
        with contextlib.closing(sqlite3.connect(copy / "messages.sqlite")) as database:
            return read_values(database).get("marker")

    def stop(self, node: Node) -> None:
        """Stop the node, and wait until it has left."""
        left = node.stopService()
        self.net.run(10)
        self.successResultOf(left)

    def read(self, node: Node, after: int = 0, own: bool = False) -> list[Item]:
        """Return the items in the node's log after a cursor."""
        batch: Any = Deferred.fromCoroutine(node.messages(after=after, own=own).next_batch())
        self.net.run(1)
        found: list[Item] = self.successResultOf(batch)
        return found

    def test_identity_messages_cursors_bans_and_peers_are_preserved(self) -> None:
        for release in RELEASES:
            self.open(release)
            node = self.start(is_same_boot=True)
            [ready] = [event for event in self.events if event["event"] == "ready"]
            self.assertEqual(node.peer, ready["peer"])
            delivered = [event for event in self.events if event["event"] == "message"]
            fields = ("id", "title", "message", "time", "epoch", "seq", "cursor")
            expected = [(event["peer"], *(event[field] for field in fields)) for event in delivered]
            found = [(item.origin, *(getattr(item, field) for field in fields)) for item in self.read(node)]
            self.assertEqual((len(found), found), (3, expected))
            self.assertEqual([ban.reason for ban in node.bans], ["bad-frame"])
            self.assertIn(delivered[0]["peer"], node.shell.core.membership.entries)
            self.stop(node)

    def test_next_broadcast_continues_stream_and_events_file_cursor(self) -> None:
        self.is_in_place = True
        for release in RELEASES:
            self.open(release)
            node = self.start(is_same_boot=True)
            before = [item for item in self.read(node, own=True) if item.origin == node.peer]
            self.assertEqual([item.message for item in before], [f"{number} from the peer" for number in range(3)])
            with (self.folder / "events").open("rb") as events:
                cursor = last_cursor(events.fileno(), events.seek(0, 2))
            assert cursor is not None
            node.broadcast("next")
            self.net.run(1)
            [*_, new] = self.read(node, cursor, own=True)
            self.assertEqual((new.message, new.epoch, new.seq), ("next", before[-1].epoch, before[-1].seq + 1))
            self.assertGreater(new.cursor, before[-1].cursor)
            self.stop(node)

    def test_after_power_failure_messages_remain_and_new_epoch_starts(self) -> None:
        for release in RELEASES:
            self.open(release)
            node = self.start(is_same_boot=False)
            before = self.read(node, own=True)
            self.assertEqual(len(before), 6)
            node.broadcast("next")
            self.net.run(1)
            [new] = self.read(node, before[-1].cursor, own=True)
            self.assertGreater(new.epoch, max(item.epoch for item in before if item.origin == node.peer))
            self.assertEqual((new.message, new.seq), ("next", 1))
            self.stop(node)
