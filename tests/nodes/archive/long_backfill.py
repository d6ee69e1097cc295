"""The tests of `test_backfill.py` that take too long for the unit suite."""

import sqlite3

from tests.nodes.archive.test_backfill import FillingCase
from tests.nodes.archive.test_history_reader import HistoryCollector


class FillingTests(FillingCase):
    """Ann has broadcast fifty numbers. The logs retain five, and the first archive has all of them."""

    def test_new_archive_copies_the_history_and_serves_it_alone(self) -> None:
        second = self.archive()
        self.send(50, 60)
        self.network.advance(10)
        self.send(60, 70)
        self.assertEqual(second.texts(), [f"{number}" for number in range(70)])
        self.network.kill(self.first.node)
        collector = HistoryCollector(self.network.node().all_messages())
        self.network.advance(120)
        self.assertEqual((collector.items, collector.errors), ([*range(70)], []))

    def test_readers_get_the_whole_history_while_a_new_archive_is_incomplete(self) -> None:
        second = self.archive()
        second.writer.stop()
        collectors = [HistoryCollector(self.network.node().all_messages()) for _ in range(3)]
        self.network.advance(20)
        self.assertTrue(second.writer.is_filling)
        self.assertEqual([collector.items for collector in collectors], [[*range(50)]] * 3)

    def test_interrupted_backfill_restarts_without_duplicates(self) -> None:
        connection = sqlite3.connect(self.first.path)
        connection.executescript(
            "DELETE FROM p2p_messages WHERE value = '2'; DELETE FROM p2p_bundles WHERE number = 3;"
        )
        connection.close()
        second = self.archive()
        self.network.world.run_until(lambda: second.writer.database.page(0, 1).total > 5, 10)
        self.assertTrue(second.writer.is_filling)
        second.writer.stop()
        self.network.kill(second.node)
        again = self.archive(second.path)
        # The new archive may ask the killed peer for the bundle that the first archive lacks.
        self.network.advance(60)
        self.assertEqual(again.texts(), [f"{number}" for number in range(50) if number != 2])
        self.assertEqual(again.gaps(), [(3, 3)])

    def test_new_archive_continues_from_the_log_if_its_source_is_lost(self) -> None:
        second = self.archive()
        self.network.world.run_until(lambda: second.writer.database.page(0, 1).total > 5, 10)
        self.network.kill(self.first.node)
        self.network.advance(200)
        self.send(50, 52)
        self.assertFalse(second.writer.is_filling)
        texts = second.texts()
        self.assertEqual(texts[-2:], ["50", "51"])
        self.assertEqual(texts, sorted(texts, key=int))
