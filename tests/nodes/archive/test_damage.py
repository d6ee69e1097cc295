"""The reader's error and the archive's log name a damaged row, and the logged statements repair it."""

import re

from tests.logs import logged, texts
from tests.nodes.archive.indexer import Indexer, LaggingArchive
from tests.nodes.archive.test_offsets import OffsetCase, values
from twisted_p2p import History
from twisted_p2p.core.actions import offset_after
from twisted_p2p.nodes.archive import database, pager
from twisted_p2p.nodes.archive.bundle_ranges import BundleRange
from twisted_p2p.nodes.archive.page_server import TOPIC
from twisted_p2p.nodes.archive.selection import BadArchive


class DamageTests(OffsetCase):
    def setUp(self) -> None:
        super().setUp()
        self.stored = LaggingArchive(self.network, self.network.node(about={"roles": "archive"}, history=History()))
        self.addCleanup(self.stored.close)
        self.network.advance(2)
        self.send(12)
        [self.range] = self.stored.database.inventory(("", 0, 0))
        self.events = logged(self)

    def reports(self) -> list[str]:
        return [text for text in texts(self.events) if "row of the archive is damaged" in text]

    def repair(self) -> None:
        for statement in re.findall("(?:INSERT|DELETE)[^;]*", self.reports()[0]):
            self.stored.sql(statement)

    def damage_and_read(self, seq: int) -> None:
        self.stored.sql(f"UPDATE p2p_bundles SET line = x'00' WHERE seq = {seq}")
        Indexer(self.network).start(self.network.node())
        self.network.advance(5)

    def check_repair(self, edit: str, named: str) -> None:
        self.stored.sql(f"UPDATE p2p_bundles SET line = {edit} WHERE seq = 4")
        indexer = Indexer(self.network).start(self.network.node())
        self.network.advance(20)
        stream = f"origin {self.sender.peer[:8]}, epoch {self.range.epoch}"
        self.assertIn(named.format(stream), str(indexer.errors[0]))
        self.assertGreater(len(indexer.errors), 1)
        [report] = self.reports()
        self.assertIn(f"({stream}, seq 4)", report)
        self.repair()
        self.network.advance(10)
        self.assertEqual(indexer.values, [0, 1, 2, (4, 4, "lost"), *range(4, 12)])

    def test_edited_value(self) -> None:
        self.check_repair("replace(line, '3]', '9]')", "invalid signature ({}, seq 4)")

    def test_unreadable_line(self) -> None:
        self.check_repair("x'00ff0a00'", "(the bundle after {}, seq 3)")

    def test_repair_of_a_last_bundle_records_the_loss_once(self) -> None:
        """No later bundle proves this gap, so it would be silent once the peers have forgotten the sender."""
        self.damage_and_read(12)
        self.repair()
        self.repair()
        self.assertEqual(self.stored.database.lost_ends(("", 0)), [(*self.range[:2], 12)])

    def test_report_names_the_database(self) -> None:
        """In the database of another group, the same statements would delete an intact row."""
        self.damage_and_read(4)
        self.assertIn(f"in {self.stored.database.name}:", self.reports()[0])

    def test_report_about_an_intact_or_absent_row_is_not_logged(self) -> None:
        node = self.network.node()
        self.network.settle()
        for request in {"after": 0}, {"ranges": [[*self.range]]}:
            for index in 0, 12:
                asked = node.directs.ask_raw(self.stored.node.peer, request | {"suspect": index}, TOPIC, 5)
                self.assertEqual(self.network.result(asked), b"{}")
        self.assertEqual(self.reports(), [])

    def test_row_is_found_by_its_index_in_a_page_of_ranges(self) -> None:
        ranges = [BundleRange(*self.range[:2], first, first + 1) for first in (2, 7)]
        rows = [self.stored.database.row_in_part(ranges, index) for index in range(5)]
        self.assertEqual([row and row.seq for row in rows], [2, 3, 7, 8, None])
        self.assertEqual(self.stored.database.row_in_page(5, 2).seq, 8)


class StreamLimitTests(OffsetCase):
    def test_own_offsets_do_not_count_against_the_limit_for_an_archive(self) -> None:
        self.patch(pager, "STREAMS_MAX", 2)
        self.send(3)
        self.mock()
        offsets = {f"{'a' * 64}-{epoch}": offset_after(1) for epoch in range(1, 6)}
        self.assertEqual(values(self.drain(self.network.node().all_messages(after=offsets))), [0, 1, 2])

    def test_next_page_is_refused_only_beyond_the_limit(self) -> None:
        self.patch(database, "_MAX_PAGE_BUNDLES", 1)
        self.send(3)
        self.mock()
        for after in None, {f"{'a' * 64}-1": offset_after(1)}:
            self.patch(pager, "STREAMS_MAX", 1)
            self.assertEqual(values(self.drain(self.network.node().all_messages(after=after))), [0, 1, 2])
            self.patch(pager, "STREAMS_MAX", 0)
            with self.assertRaisesRegex(BadArchive, "more than 0 streams"):
                self.drain(self.network.node().all_messages(after=after))
