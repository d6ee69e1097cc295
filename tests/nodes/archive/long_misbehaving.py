"""Runs the table of misbehaving peers against the history reader, the backfill and the repair."""

from collections.abc import Callable
from functools import partial

import attrs
from twisted.internet.defer import Deferred

from tests.nodes.archive.stage import ArchiveCase, dialect_of, gaps_of
from tests.nodes.archive.test_misbehaving import ALL, COUNT, ReaderCase
from tests.nodes.pull.misbehaviours import CASES, Misbehaviour
from twisted_p2p import LAN
from twisted_p2p.nodes.archive.backfill import PERIOD, START_DELAY
from twisted_p2p.nodes.archive.selection import GRACE, TIMEOUT
from twisted_p2p.nodes.archive.writer import HEAD_START
from twisted_p2p.nodes.waiters import pause


class TableTests(ArchiveCase):
    """Each job gets all bundles from the healthy archive, whatever the other one does."""

    def run_table(self, check: Callable[[Callable[[], None]], None]) -> None:
        for behaviour, is_first in CASES:
            try:
                self.begin()
                self.send(COUNT)
                check(partial(self.add_sources, behaviour, is_first))
                self.assertTrue(self.faulty.requests or not is_first, "the faulty archive was not asked")
            except self.failureException as error:
                self.fail(f"{behaviour.name}, {'first' if is_first else 'last'}: {error}")

    def add_sources(self, behaviour: Misbehaviour, is_first: bool) -> None:
        faulty = self.archive_node()
        self.faulty = behaviour.install(self.network, faulty, dialect_of(self.history))
        healthy = self.mock()
        # The order of the directory depends on the ids, so a short penalty sets the order instead.
        self.last = healthy.peer if is_first else faulty.peer

    def test_history_reader_completes_beside_a_faulty_archive(self) -> None:
        """The messages arrive within seconds, and the reader goes live after one timeout at most."""

        def check(add_sources: Callable[[], None]) -> None:
            add_sources()
            node = self.network.node()
            node.puller.sources.penalise("archive", self.last, 5)
            reading = self.read(node)
            self.wait_for(lambda: reading.numbers == ALL, 10)
            self.wait_for(lambda: reading.reader.is_live, 2 * TIMEOUT)
            self.assertEqual((reading.order, reading.lost, reading.errors), (ALL, [], []))

        self.run_table(check)

    def test_backfill_completes_beside_a_faulty_archive(self) -> None:
        """A new archive gets the old messages, and records a new one."""

        def check(add_sources: Callable[[], None]) -> None:
            add_sources()
            archive = self.archive()
            archive.node.puller.sources.penalise("archive", self.last, 5)
            self.wait_for(lambda: archive.numbers() == ALL, 10)
            self.send(1)
            self.wait_for(lambda: archive.numbers() == [*ALL, COUNT], HEAD_START + 1)
            self.assertEqual(gaps_of(archive), [])

        self.run_table(check)

    def test_repair_completes_beside_a_faulty_archive(self) -> None:
        """A running archive gets what it lacks at its first comparison."""

        def check(add_sources: Callable[[], None]) -> None:
            archive = self.archive()
            self.network.advance(5)
            self.assertEqual(sorted(archive.numbers() + gaps_of(archive)), ALL)
            self.assertNotEqual(gaps_of(archive), [])
            add_sources()
            archive.node.puller.sources.penalise("archive", self.last, START_DELAY)
            self.wait_for(lambda: archive.numbers() == ALL, START_DELAY + 5)
            self.assertEqual(gaps_of(archive), [])

        self.run_table(check)


class ReaderTests(ReaderCase):
    def test_gap_is_reported_only_after_the_grace_period_of_a_silent_archive(self) -> None:
        """The caller can see which archive was skipped."""
        silent, _ = self.mock(lambda request: Deferred()), self.mock(self.dialect.nothing)
        reading = self.read()
        self.network.advance(GRACE - 1)
        self.assertEqual(reading.order, [])
        self.wait_for(lambda: reading.reader.is_live, TIMEOUT)
        self.assertEqual((reading.lost, [*reading.reader.skipped]), (ALL, [silent.peer]))


class WriterTests(ArchiveCase):
    def test_archive_that_rejoins_as_a_newcomer_lists_its_gaps_and_repairs_them(self) -> None:
        """Its log reports no gap in that case."""
        self.begin(config=attrs.evolve(LAN, retention_age=200.0, departed_keep=400.0, keep_unsent=0))
        archive = self.archive()
        self.network.advance(5)
        self.send(1)
        archive.kill()
        self.send(COUNT - 1, interval=80)
        archive.restart()
        self.network.advance(100)
        self.assertNotEqual(gaps_of(archive), [])
        self.assertEqual(sorted(archive.numbers() + gaps_of(archive)), ALL)
        self.mock()
        self.wait_for(lambda: archive.numbers() == ALL, 10)
        self.assertEqual(gaps_of(archive), [])

    def test_comparison_is_repeated_without_any_event(self) -> None:
        """The other archive gets the missing bundles only after the first comparison."""
        self.begin()
        self.send(COUNT)
        dialect = dialect_of(self.history)
        replies = [dialect.nothing]
        self.mock(lambda request: replies[-1](request))
        archive = self.archive()
        self.network.advance(2 * START_DELAY)
        self.assertNotEqual(archive.numbers(), ALL)
        replies.append(dialect.honest)
        self.wait_for(lambda: archive.numbers() == ALL, PERIOD)


class LongWriterTests(ArchiveCase):
    def test_new_messages_are_recorded_during_a_long_backfill(self) -> None:
        """The only other archive is very slow."""
        self.begin()
        self.send(COUNT)
        honest = dialect_of(self.history).honest
        self.mock(lambda request: pause(self.network.world, 20).addCallback(lambda _: honest(request)))
        archive = self.archive()
        self.wait_for(lambda: archive.writer.audience.is_confirmed, 5)
        self.network.advance(HEAD_START + 1)
        self.send(1)
        self.assertEqual((archive.writer.is_filling, archive.numbers()[-1]), (True, COUNT))
        self.wait_for(lambda: not archive.writer.is_filling, 300)
        self.assertEqual((archive.numbers(), gaps_of(archive)), ([*ALL, COUNT], []))
