"""A loss that the archives have recorded reaches a reader as a gap, also if no peer remembers the stream."""

from typing import Any

from twisted.logger import LogLevel

from tests.logs import logged, texts
from tests.nodes.archive.stage import dialect_of
from tests.nodes.archive.test_offsets import OffsetCase, values
from twisted_p2p import Gap, Message
from twisted_p2p.core.wire import bundle_bytes, bundle_line
from twisted_p2p.nodes.archive import client, database, history_reader, losses
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.sim.fake_signatures import CheapSigner

JOB = "f" * 64


def gaps(items: list[Any]) -> list[tuple[Any, ...]]:
    return [(each.origin, each.epoch, each.first, each.last, each.reason) for each in items if isinstance(each, Gap)]


class LostEndTests(OffsetCase):
    def setUp(self) -> None:
        super().setUp()
        self.send(2)
        self.history.add([Gap(JOB, 7, 1, 3)])

    def replica(self, *lost: Gap | Message) -> Any:
        copy = open_sqlite(":memory:", "p2p")
        self.addCleanup(copy.close)
        copy.add([*self.stored_lines(), *lost])
        return self.mock(dialect_of(copy).honest)

    def test_each_kind_of_reader_gets_the_gap_and_stored_offsets_pass_it(self) -> None:
        self.mock()
        self.assertEqual(gaps(self.drain(self.network.node().all_messages())), [(JOB, 7, 1, 3, "")])
        items = self.rest([])
        self.assertEqual(gaps(items), [(JOB, 7, 1, 3, "lost")])
        self.assertEqual(self.rest(items), [])

    def test_reader_that_returns_after_a_long_pause_gets_the_new_gap_but_not_the_old_one_again(self) -> None:
        self.patch(history_reader, "ABSENCE", 15.0)
        self.mock()
        reader = self.network.node().all_messages(after={})
        self.assertEqual(gaps(self.drain(reader)), [(JOB, 7, 1, 3, "lost")])
        self.history.add([Gap(JOB, 8, 1, 2)])
        self.network.advance(20)
        self.assertEqual(gaps(self.drain(reader)), [(JOB, 8, 1, 2, "lost")])

    def test_bundle_that_is_stored_after_the_last_page_precedes_the_gap_of_its_lost_end(self) -> None:
        signer, body = CheapSigner("e" * 64), b'[{"id":"%064x","time":1.5,"values":["late"]}]' % 1
        node, honest = self.network.node(), dialect_of(self.history).honest
        signature = signer.sign(bundle_bytes(node.shell.core.network, signer.peer, 7, 1, body))
        late = Message(bundle_line(signer.peer, 7, 1, signature, body), 0.0, signer.peer, 7, 1, "")

        def reply(request: Any) -> Any:
            if "lost_behind" in request:
                self.history.add([late, Gap(signer.peer, 7, 2, 3)])
            return honest(request)

        self.mock(reply)
        items = self.rest([], node)
        self.assertEqual(values(items), [0, 1, "late", (2, 3), (1, 3)])

    def test_new_archive_records_the_loss_too(self) -> None:
        self.mock()
        archive = self.archive()
        self.network.advance(10)
        self.assertEqual(archive.writer.database.lost_ends(("", 0)), [(JOB, 7, 3)])

    def test_gap_ends_where_all_archives_agree(self) -> None:
        self.mock()
        self.replica(Gap(JOB, 7, 1, 2))
        self.assertEqual(gaps(self.rest([])), [(JOB, 7, 1, 2, "lost")])

    def test_archive_that_has_neither_the_bundles_nor_the_record_does_not_hide_the_gap(self) -> None:
        self.mock()
        self.replica()
        self.assertEqual(gaps(self.rest([])), [(JOB, 7, 1, 3, "lost")])

    def test_claim_does_not_hide_the_bundles_of_another_archive(self) -> None:
        signer, body = CheapSigner("e" * 64), b'[{"id":"%064x","time":1.5,"values":["kept"]}]' % 1
        signature = signer.sign(bundle_bytes(self.network.node().shell.core.network, signer.peer, 7, 1, body))
        self.replica(Message(bundle_line(signer.peer, 7, 1, signature, body), 0.0, signer.peer, 7, 1, ""))
        self.history.add([Gap(signer.peer, 7, 1, 3)])
        self.mock()
        self.assertEqual(values(self.rest([])), [0, 1, "kept", (2, 3), (1, 3)])

    def test_archive_that_does_not_offer_its_losses_is_not_asked_for_them(self) -> None:
        requests, honest = list[Any](), dialect_of(self.history).honest
        self.mock(lambda asked: requests.append(asked) or honest(asked).addCallback(lambda to: to | {"losses": False}))
        self.assertEqual(values(self.rest([])), [0, 1])
        self.assertEqual([each for each in requests if "lost_behind" in each], [])

    def test_reader_with_offsets_needs_a_departed_archive_too(self) -> None:
        self.mock()
        replica, node = self.replica(Gap(JOB, 7, 1, 3)), self.network.node()
        self.network.settle()
        self.network.result(replica.stopService())
        self.network.advance(1)
        events = logged(self)
        self.assertEqual(gaps(self.rest([], node)), [])
        warnings = [event for event in events if event["log_level"] is LogLevel.warn]
        self.assertIn(f"until the archive {replica.peer[:8]} responds", " ".join(texts(warnings)))
        self.assertEqual(gaps(self.drain(node.all_messages())), [(JOB, 7, 1, 3, "")])

    def test_claim_about_a_live_stream_suppresses_nothing(self) -> None:
        [(origin, epoch, _, _)] = self.history.inventory(("", 0, 0))
        self.history.add([Gap(origin, epoch, 3, 1_000)])
        self.mock()
        reader = self.network.node().all_messages(after={})
        self.assertEqual(gaps(self.drain(reader)), [(JOB, 7, 1, 3, "lost")])
        self.send(1)
        self.assertEqual(values(self.drain(reader)), [2])

    def test_only_gaps_that_no_bundle_follows_are_listed(self) -> None:
        first, second = self.stored_lines()
        self.replace_history([second])
        self.assertEqual(self.history.lost_ends(("", 0)), [])
        self.history.add([Gap(first.origin, first.epoch, 3, 4), Gap(first.origin, first.epoch, 5, 6)])
        self.assertEqual(self.history.lost_ends(("", 0)), [(first.origin, first.epoch, 6)])
        self.assertEqual(self.history.lost_ends((first.origin, first.epoch)), [])

    def test_long_list_is_read_in_batches_and_over_several_starts(self) -> None:
        for module in client, database:
            self.patch(module, "MAX_INVENTORY_RANGES", 2)
        self.patch(losses, "LOST_ENDS_MAX", 4)
        self.history.add([Gap(JOB, epoch, 1, 1) for epoch in range(1, 6)])
        self.mock()
        items = self.rest([])
        self.assertEqual([each[1] for each in gaps(items)], [1, 2, 3, 4])
        self.assertEqual([each[1] for each in gaps(self.rest(items))], [5, 7])

    def test_archive_whose_list_is_endless_or_out_of_order_is_skipped(self) -> None:
        self.patch(client, "MAX_INVENTORY_RANGES", 2)
        self.patch(losses, "LISTED_ENDS_MAX", 10)
        for steps, reason in ((1, 2), "more than 10 lost streams"), ((2, 1), "out of order"):
            self.setUp()
            honest = dialect_of(self.history).honest

            def reply(request: Any, steps: Any = steps, honest: Any = honest) -> Any:
                if "lost_behind" not in request:
                    return honest(request)
                return {"lost": [[JOB, request["lost_behind"][1] + step, 0] for step in steps]}

            archive, reader = self.mock(reply), self.network.node().all_messages(after={})
            self.assertEqual(values(self.drain(reader)), [0, 1])
            self.assertIn(reason, reader.skipped[archive.peer])
