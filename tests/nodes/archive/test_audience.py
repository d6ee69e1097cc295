"""Tests that an archive uses a database only in the network or group whose history it holds."""

import contextlib
import sqlite3

from twisted.internet.defer import execute

from tests.logs import logged, texts
from tests.nodes.groups.test_namesakes import NamesakeCase
from twisted_p2p import Node
from twisted_p2p.core.actions import CURSOR_BITS
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.writer import IDLE_INTERVAL, ArchiveWriter
from twisted_p2p.testing import MemoryNetwork


class AudienceCase(NamesakeCase):
    def setUp(self) -> None:
        super().setUp()
        self.path, self.ends = self.mktemp(), list[str]()

    def archive(self, node: Node) -> ArchiveWriter:
        database = open_sqlite(self.path, node.network)
        self.addCleanup(database.close)
        writer = ArchiveWriter(node, database, self.network.world, execute, self.ends.append)
        writer.start()
        self.addCleanup(writer.stop)
        self.network.advance(1)
        return writer

    def fill(self, node: Node) -> None:
        writer = self.archive(node)
        node.broadcast("history")
        self.network.advance(1)
        writer.stop()

    def sql(self, statement: str) -> list[str]:
        with contextlib.closing(sqlite3.connect(self.path)) as database, database:
            return [row[0] for row in database.execute(statement)]

    def elsewhere(self, *keys: bytes, seed: int = 7) -> Node:
        """Return the genesis of another network of the same name."""
        self.network = MemoryNetwork(seed=seed)
        node = self.network.node()
        self.use_keys(node, *keys)
        return node

    def use_keys(self, node: Node, *keys: bytes) -> None:
        self.network._peers[node].admit(AccessRules(keys=keys))

    def assert_refused(self, writer: ArchiveWriter, history: str) -> None:
        self.network.advance(1)
        self.assertTrue(writer.is_withheld())
        self.assertIn(f"has the history of {history}", self.ends.pop())


class GroupTests(AudienceCase):
    def test_moved_archive_creates_no_public_group_and_serves_after_an_invitation(self) -> None:
        founder = self.join(self.ann, private=True)
        self.fill(founder)
        self.leave(founder)
        group = self.open(self.bob)
        writer = self.archive(group)
        self.assertIn("is private", self.join_error(group))
        self.assertTrue(writer.is_withheld())
        self.network.result(group.join_network(self.join(self.ann).invite(name="bob")))
        self.network.advance(2)
        self.assertEqual((writer.is_withheld(), self.ends), (False, []))

    def test_private_history_is_not_served_in_a_private_namesake(self) -> None:
        founder = self.join(self.ann, private=True)
        self.fill(founder)
        self.leave(founder)
        self.assert_refused(self.archive(self.join(self.bob, private=True)), "the private group")

    def test_public_history_is_not_served_in_a_private_group(self) -> None:
        public = self.join(self.ann)
        self.fill(public)
        self.leave(public)
        self.assert_refused(self.archive(self.join(self.bob, private=True)), "a public group")

    def test_database_follows_a_group_that_becomes_private(self) -> None:
        creator, _ = self.join(self.ann), self.join(self.bob)
        writer = self.archive(creator)
        for _ in range(2):
            creator.broadcast("history")
            self.network.advance(1)
            creator.invite(name="cat")
        self.assertEqual((writer.is_withheld(), self.ends), (False, []))
        self.assertRegex(self.sql("SELECT audience FROM p2p_archive")[0], "^founder:")

    def test_history_of_a_lone_public_group_is_not_served_once_the_group_is_private(self) -> None:
        public = self.join(self.bob)
        writer = self.archive(public)
        public.broadcast("history")
        self.network.advance(1)
        public.invite(name="cat")
        self.network.advance(IDLE_INTERVAL)
        self.assert_refused(writer, "a public group")

    def test_moved_database_without_an_audience_creates_no_group(self) -> None:
        founder = self.join(self.ann, private=True)
        self.fill(founder)
        self.leave(founder)
        self.sql("UPDATE p2p_archive SET audience = NULL")
        group = self.open(self.bob)
        writer = self.archive(group)
        self.assertIn("whether it is private", self.join_error(group))
        self.assertTrue(writer.is_withheld())


class MainNetworkOfGroupTests(AudienceCase):
    def test_history_is_served_only_with_the_key_of_the_main_network(self) -> None:
        self.fill(self.join(self.elsewhere(b"a" * 32, seed=1)))
        for keys in ((), (b"b" * 32,)):
            self.assert_refused(self.archive(self.join(self.elsewhere(*keys))), "a public group in a network with the")
        group = self.join(self.elsewhere(b"a" * 32))
        self.assertEqual((self.archive(group).is_withheld(), group.info.private), (False, False))

    def test_audience_is_not_recorded_until_the_main_network_has_joined(self) -> None:
        group = self.join(self.ann)
        unjoined = self.patch(self.ann.shell.core.join_state, "member_since", None)
        writer = self.archive(group)
        self.assertEqual((writer.is_withheld(), self.sql("SELECT audience FROM p2p_archive")), (True, [None]))
        unjoined.restore()
        self.network.advance(10)
        self.assertEqual(self.sql("SELECT audience FROM p2p_archive"), ["main:public"])

    def test_history_is_served_only_under_the_founder_of_the_main_network(self) -> None:
        line = self.ann.invite(name="dan")
        self.fill(self.join(self.ann))
        self.assertIn(read_invitation(line).founder.hex(), self.sql("SELECT audience FROM p2p_archive")[0])
        group = self.join(self.elsewhere())
        self.assert_refused(self.archive(group), "a public group in the private network")
        self.assertFalse(group.info.private)

    def test_database_follows_a_main_network_that_gets_a_key_and_rotates_it_but_not_its_removal(self) -> None:
        node = self.elsewhere()
        group = self.join(node)
        writer = self.archive(group)
        group.broadcast("history")
        for key in (b"a" * 32, b"b" * 32):
            self.use_keys(node, key)
            self.network.advance(IDLE_INTERVAL + 1)
            self.assertEqual((writer.is_withheld(), self.ends), (False, []))
        self.use_keys(node)
        self.assertTrue(writer.is_withheld())
        self.network.advance(IDLE_INTERVAL)
        self.assert_refused(writer, "a public group in a network with the key")

    def test_history_is_not_served_in_a_private_namesake_in_the_same_main_network(self) -> None:
        self.fill(self.join(self.elsewhere(b"a" * 32, seed=1)))
        self.assert_refused(self.archive(self.join(self.elsewhere(b"a" * 32), private=True)), "a public group")

    def test_moved_database_of_release_1_4_needs_a_peer_of_its_history_or_the_operator(self) -> None:
        self.fill(self.join(self.ann))
        self.sql("UPDATE p2p_archive SET audience = 'public'")
        self.fill(self.join(self.bob))
        self.assertEqual(self.sql("SELECT audience FROM p2p_archive"), ["main:public"])
        self.sql("UPDATE p2p_archive SET audience = 'public'")
        writer = self.archive(self.join(self.elsewhere()))
        self.assertTrue(writer.is_withheld())
        self.sql(writer.audience.wait_reason[1].rpartition(": ")[2])
        self.network.advance(10)
        self.assertEqual((writer.is_withheld(), self.ends), (False, []))

    def test_moved_database_of_release_1_4_is_not_served_in_another_private_network(self) -> None:
        self.fill(self.join(self.elsewhere(b"a" * 32, seed=1)))
        self.sql("UPDATE p2p_archive SET audience = 'public'")
        self.assertTrue(self.archive(self.join(self.elsewhere(b"b" * 32))).is_withheld())
        self.assertEqual(self.sql("SELECT audience FROM p2p_archive"), ["public"])

    def test_database_of_an_earlier_release_waits_while_the_network_key_is_missing(self) -> None:
        node = self.elsewhere(b"a" * 32)
        group = self.join(node)
        self.fill(group)
        self.use_keys(node)
        for audience in ("'public'", "NULL"):
            self.sql(f"UPDATE p2p_archive SET audience = {audience}")
            writer = self.archive(group)
            self.assertTrue(writer.is_withheld())
            self.assertIn("--network-key-file", writer.audience.wait_reason[1])
            writer.stop()


class NetworkTests(AudienceCase):
    def test_history_of_a_network_with_a_member_list_is_served_only_there(self) -> None:
        self.ann.invite(name="spare")
        self.fill(self.ann)
        self.assert_refused(self.archive(self.elsewhere()), "the private network")

    def test_history_of_a_network_with_a_key_is_served_only_with_that_key(self) -> None:
        self.use_keys(self.ann, b"a" * 32)
        self.fill(self.ann)
        for keys in ((), (b"b" * 32,)):
            self.assert_refused(self.archive(self.elsewhere(*keys)), "a network with the key")
        self.assertFalse(self.archive(self.elsewhere(b"a" * 32)).is_withheld())

    def test_restart_does_not_release_the_history_to_an_archive_that_has_kept_only_its_peer_key(self) -> None:
        self.use_keys(self.ann, b"a" * 32)
        self.fill(self.ann)
        for audience in ("audience", "NULL"):
            node = self.elsewhere(b"b" * 32)
            self.sql(f"UPDATE p2p_archive SET audience = {audience}")
            self.sql(f"UPDATE p2p_cursors SET peer = '{node.id}', cursor = {1 << CURSOR_BITS}")
            self.fill(node)
            writer = self.archive(node)
            self.assertTrue(writer.is_withheld())
            writer.stop()

    def test_database_follows_a_key_rotation(self) -> None:
        self.use_keys(self.ann, b"a" * 32)
        self.fill(self.ann)
        self.use_keys(self.ann, b"b" * 32)
        writer = self.archive(self.ann)
        self.assertFalse(writer.is_withheld())
        self.use_keys(self.ann, b"c" * 32)
        self.network.advance(IDLE_INTERVAL)
        self.assertEqual((writer.is_withheld(), self.ends), (False, []))

    def test_history_of_a_network_with_a_key_is_not_served_after_the_key_is_removed(self) -> None:
        self.use_keys(self.ann, b"a" * 32)
        running = self.archive(self.ann)
        self.ann.broadcast("history")
        self.network.advance(1)
        self.use_keys(self.ann)
        self.network.advance(IDLE_INTERVAL)
        self.assert_refused(running, "a network with the key")
        self.assert_refused(self.archive(self.ann), "a network with the key")

    def test_database_without_an_audience_needs_a_peer_of_its_history_or_the_operator(self) -> None:
        self.fill(self.ann)
        for node in (self.ann, self.bob):
            self.sql("UPDATE p2p_archive SET audience = NULL")
            self.fill(node)
            self.assertEqual(self.sql("SELECT audience FROM p2p_archive"), ["public"])
        self.sql("UPDATE p2p_archive SET audience = NULL")
        events, writer = logged(self), self.archive(self.elsewhere())
        self.assertTrue(writer.is_withheld())
        self.assertEqual(texts(events).count(" ".join(writer.audience.wait_reason)), 1)
        self.sql(writer.audience.wait_reason[1].rpartition(": ")[2])
        self.network.advance(10)
        self.assertEqual((writer.is_withheld(), writer.audience.wait_reason), (False, None))
