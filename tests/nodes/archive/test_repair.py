"""Tests when an archive compares itself with another one, and when it gives up."""

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute

from tests.logs import logged, texts
from tests.nodes.archive.stage import CONFIG, ArchiveCase, dialect_of
from tests.nodes.archive.test_several import Archive
from twisted_p2p import Node
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.nodes.archive import backfill, client, database, writer
from twisted_p2p.nodes.archive.backfill import CHECK_INTERVAL, IDLE_FACTOR, ArchiveBackfill
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.waiters import pause

PERIOD, TIMEOUT = 40.0, 10.0
"""Shorter than the real ones, because virtual time is not free."""


class RepairTests(ArchiveCase):
    """The sender repairs an empty database from a mock archive with three bundles."""

    def setUp(self) -> None:
        self.patch(backfill, "PERIOD", PERIOD)
        self.patch(backfill, "TIMEOUT", TIMEOUT)
        self.begin(config=attrs.evolve(CONFIG, ping_interval=30.0))
        self.send(3)
        self.database, self.honest = open_sqlite(":memory:", "p2p"), dialect_of(self.history).honest
        self.addCleanup(self.database.close)
        self.repair, self.events = ArchiveBackfill(self.sender, self.database, execute), logged(self)
        self.addCleanup(self.repair.stop)
        self.comparisons = 0

    def start(self, reply: Callable[[Any], Any], seconds: float = 1) -> Node:
        def answer(request: Any) -> Any:
            self.comparisons += request.get("behind") == ["", 0, 0]
            return reply(request)

        node = self.mock(answer)
        self.repair.start(0)
        self.network.advance(seconds)
        return node

    def slowly(self, seconds: float) -> Callable[[Any], Any]:
        return lambda request: pause(self.network.world, seconds).addCallback(lambda _: self.honest(request))

    def assert_next_comparison_after(self, seconds: float) -> None:
        before = self.comparisons
        self.network.advance(seconds - CHECK_INTERVAL)
        self.assertEqual(self.comparisons, before)
        self.network.advance(2 * CHECK_INTERVAL)
        self.assertEqual(self.comparisons, before + 1)

    def test_missing_bundles_are_copied_and_the_comparison_is_repeated_after_the_period(self) -> None:
        self.start(self.honest)
        self.assertEqual(self.database.page(0, 2**20), self.history.page(0, 2**20))
        self.assertIn("Backfilled 3 missing bundles from another archive.", texts(self.events))
        self.assert_next_comparison_after(PERIOD)

    def test_known_loss_makes_the_comparison_due_even_if_one_is_running(self) -> None:
        self.start(self.slowly(1), seconds=0.5)
        self.repair.compare_again()
        self.network.advance(CHECK_INTERVAL)
        self.assertEqual(self.comparisons, 2)

    def start_writer(self) -> Archive:
        """Replace the sender's repair with that of a real archive, and let it finish its first comparison."""
        self.patch(writer, "START_DELAY", 0)
        self.start(self.honest)
        self.repair.stop()
        archive = self.archive()
        self.network.advance(2)
        self.comparisons = 0
        return archive

    def test_restored_backup_makes_the_comparison_due(self) -> None:
        archive = self.start_writer()
        archive.writer.database._execute("UPDATE p2p_cursors SET cursor = 0")
        self.send(1)
        self.network.advance(2 * CHECK_INTERVAL)
        self.assertEqual(self.comparisons, 1)

    def test_new_join_makes_the_comparison_due(self) -> None:
        node = self.start_writer().node
        node.directory.update(Changed(Kind.READY, node.peer))
        self.network.advance(2 * CHECK_INTERVAL)
        self.assertEqual(self.comparisons, 1)

    def test_status_forgets_the_failures_of_an_archive_that_has_left(self) -> None:
        node = self.start(lambda request: Deferred(), seconds=7 * TIMEOUT)
        self.assertEqual(len(self.sender.puller.health.problems()), 1)
        self.network.result(node.stopService())
        self.network.advance(CHECK_INTERVAL + 1)
        self.assertEqual(self.sender.puller.health.problems(), [])

    def test_slow_comparison_that_finds_nothing_is_followed_by_a_longer_pause(self) -> None:
        self.database.add(self.network.result(self.sender.lines(0).next_batch()))
        self.start(self.slowly(3), seconds=4)
        self.assert_next_comparison_after(3 * IDLE_FACTOR)

    def test_silent_archive_is_asked_again_sooner_than_the_period(self) -> None:
        replies = [lambda request: Deferred()]
        self.start(lambda request: replies[-1](request), seconds=TIMEOUT + 1)
        replies.append(self.honest)
        self.assert_next_comparison_after(TIMEOUT)
        self.assertEqual(self.database.page(0, 2**20).total, 3)

    def test_inventory_of_stored_bundles_may_take_longer_than_the_timeout(self) -> None:
        for module in (client, database):
            self.patch(module, "MAX_INVENTORY_BUNDLES", 1)
        self.database.add(self.network.result(self.sender.lines(0).next_batch()))
        self.send(1)
        self.start(self.slowly(0.35 * TIMEOUT), seconds=2 * TIMEOUT)
        self.assertEqual((self.comparisons, self.database.page(0, 2**20).total), (1, 4))

    def test_stop_ends_the_running_comparison_and_starts_no_other(self) -> None:
        self.start(self.slowly(2))
        self.repair.stop()
        self.network.advance(TIMEOUT + 2 * CHECK_INTERVAL)
        self.assertEqual((self.comparisons, self.database.page(0, 2**20).total), (1, 0))
