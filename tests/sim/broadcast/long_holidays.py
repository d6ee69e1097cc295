"""A peer that was away for weeks gets every message, also of senders that have left, or else a gap."""

import random

import attrs
from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from tests.growth.visits import read
from tests.sim import backlog_fuzz
from tests.sim.time_lapse import DAY, HOUR, Inbox, add_senders, pass_time, run_script
from twisted_p2p import LAN, METERED, History, Message, NotRunning
from twisted_p2p.core.broadcast.grafts import GraftBatcher, Promises
from twisted_p2p.core.broadcast.idle_streams import MAX_GAPS, IdleStreamSync
from twisted_p2p.core.broadcast.sender import BundleSender
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.nodes.joining.caught_up import UNSUPPLIED, CatchingUp
from twisted_p2p.testing import MemoryNetwork


class HolidayCase(SynchronousTestCase):
    def begin(self, config=LAN, history=None):
        self.network, self.inbox = MemoryNetwork(config=config), Inbox()
        self.server = self.network.node()
        self.laptop = self.inbox.start(self.network.node(start=False, history=history))
        self.network.settle()
        self.network.advance(30)

    def stop_laptop(self):
        self.network.result(self.laptop.stopService())
        self.network.advance(10)

    def come_back(self, days, timeout=30):
        """Restart the laptop after `days`, and wait until it has caught up."""
        pass_time(self.network, [self.server], days * DAY)
        self.network.advance(61)
        self.laptop = self.inbox.start(self.network.restart(self.laptop, start=False))
        self.network.result(self.laptop.when_caught_up(timeout=timeout), timeout + 1)

    @property
    def warnings(self):
        return [*self.laptop.shell.core.turn.limits_reached]


class DepartedSenderTests(HolidayCase):
    def test_messages_have_arrived_when_the_peer_has_caught_up(self):
        for days in 0.7, 1.7, 9, 29:
            self.begin()
            self.stop_laptop()
            run_script(self.network, self.server, "one", "two")
            self.come_back(days)
            self.assertEqual((self.inbox.values, self.inbox.gaps), (["one", "two"], []), days)

    def test_gap_has_arrived_when_the_peer_has_caught_up_after_a_longer_absence(self):
        for days in 31, 45, 100:
            self.begin()
            self.stop_laptop()
            script = run_script(self.network, self.server, "one", "two")
            self.come_back(days)
            self.assertEqual([gap.origin for gap in self.inbox.gaps], [script.id], days)
            self.assertEqual((self.warnings, self.laptop.catch_up_skipped), ([], {}))

    def test_peers_that_return_together_wait_for_messages_that_no_neighbour_has_yet(self):
        self.begin()
        network, inboxes, counts = self.network, [Inbox() for _ in range(12)], []
        laptops = [each.start(network.node(start=False)) for each in inboxes]
        network.settle()
        for each in self.laptop, *laptops:
            network.result(each.stopService())
        network.advance(60)
        run_script(network, self.server, *[random.Random(number).randbytes(5_000).hex() for number in range(20)])
        pass_time(network, [self.server], 64 * HOUR)
        network.advance(61)
        network.world.shape(network.world.peers[0], 1_000_000)
        for inbox, laptop in zip(inboxes, laptops, strict=True):
            caught_up = inbox.start(network.restart(laptop, start=False)).when_caught_up()
            caught_up.addCallback(lambda _, inbox=inbox: counts.append(len(inbox.values)))
        network.advance(30)
        self.assertEqual(counts, [20] * 12)

    def test_metered_profile_loses_nothing(self):
        self.begin(METERED)
        self.stop_laptop()
        run_script(self.network, self.server, "one", "two")
        self.come_back(21)
        self.assertEqual((self.inbox.values, self.inbox.gaps), (["one", "two"], []))

    def test_partial_directories_lose_nothing(self):
        self.begin(attrs.evolve(LAN, max_known=20))
        self.stop_laptop()
        run_script(self.network, self.server, "one", "two")
        self.come_back(21)
        self.assertEqual((self.inbox.values, self.inbox.gaps), (["one", "two"], []))

    def test_peers_that_were_cut_off_together_get_the_messages(self):
        self.begin()
        inboxes = [Inbox() for _ in range(3)]
        cut_off = [self.laptop, *(each.start(self.network.node(start=False)) for each in inboxes)]
        script = self.network.node()
        self.network.settle()
        self.network.partition(cut_off, [self.server, script])
        self.network.advance(30)
        self.network.result(script.broadcast("one"))
        self.network.result(script.stopService())
        pass_time(self.network, [self.server, *cut_off], 7 * DAY)
        self.network.heal()
        self.network.advance(500)
        self.assertEqual([(each.values, each.gaps) for each in (self.inbox, *inboxes)], [(["one"], [])] * 4)

    def test_only_holder_is_found_among_newer_peers_even_if_it_has_restarted(self):
        for restarts in False, True:
            self.begin()
            self.stop_laptop()
            run_script(self.network, self.server, "one", "two")
            pass_time(self.network, [self.server], 9 * DAY)
            self.network.advance(61)
            for _ in range(20):
                self.network.node(join=[self.server])
            self.network.advance(90)
            if restarts:
                self.network.result(self.server.stopService())
                self.server = self.network.restart(self.server)
            self.come_back(0)
            self.assertEqual((self.inbox.values, self.inbox.gaps), (["one", "two"], []), restarts)

    def test_log_reader_gets_more_senders_than_a_neighbour_may_introduce_at_once(self):
        self.begin()
        self.stop_laptop()
        add_senders(self.server, count := 2 * LAN.introductions_burst + 500)
        self.come_back(9)
        self.assertEqual((sorted(self.inbox.values), self.inbox.gaps), ([*range(count)], []))
        read = []
        self.laptop.subscribe(">", read.append, after=0, on_gap=self.fail)
        self.network.advance(5)
        self.assertEqual(len(read), count)

    def test_neighbour_whose_rate_delays_senders_is_listed_as_skipped_until_they_have_arrived(self):
        self.begin(attrs.evolve(LAN, max_streams=100, introductions_burst=20))
        self.stop_laptop()
        add_senders(self.server, 90)
        self.come_back(9)
        self.assertEqual([*self.laptop.catch_up_skipped], [self.server.id])
        self.network.advance(310)
        self.network.result(self.laptop.when_caught_up())
        self.assertEqual((len(self.inbox.values), self.inbox.gaps, self.laptop.catch_up_skipped), (90, [], {}))


class SlowLineTests(HolidayCase):
    """The laptop returns on 128 kbit/s to the messages of 200 departed senders, which take half a minute."""

    def setUp(self):
        self.begin()
        self.stop_laptop()
        add_senders(self.server, 200, padding=2_000)
        self.network.world.shape(self.network.world.peers[-1], 16_000)

    def test_backlog_arrives_whole_in_one_attempt(self):
        self.patch(IdleStreamSync, "_repeat_fetches", lambda *_: self.fail("The server has cancelled an upload."))
        self.come_back(3, timeout=60)
        self.assertEqual((sorted(self.inbox.values), self.laptop.catch_up_skipped), ([*range(200)], {}))

    def test_backlog_arrives_whole_from_a_holder_that_cancels_uploads_at_each_comparison(self):
        """Release 2.0.0 does that."""
        self.patch(BundleSender, "_idle_uploads", lambda sender, flow: {})
        self.come_back(3, timeout=200)
        self.assertEqual((sorted(self.inbox.values), self.laptop.catch_up_skipped), ([*range(200)], {}))

    def test_neighbour_that_supplies_nothing_is_listed_as_skipped_until_it_does(self):
        self.patch(CatchingUp, "_count_missing", lambda *_: {})  # The round asks only for the newest senders.
        fault = self.patch(GraftBatcher, "request", lambda *_, **__: None)
        self.patch(Promises, "expect", lambda *_: None)
        self.come_back(3)
        self.assertEqual((self.inbox.values, self.laptop.catch_up_skipped), ([], {self.server.id: UNSUPPLIED}))
        fault.restore()
        self.network.advance(360)
        self.network.result(self.laptop.when_caught_up())
        self.assertEqual((len(self.inbox.values), self.laptop.catch_up_skipped), (200, {}))

    def test_fuzzer_finds_a_holder_that_cancels_uploads_and_a_requester_that_gives_up(self):
        """About half of all plans find these faults. Which ones do depends on the sizes of the frames."""
        faults = [
            self.patch(BundleSender, "_idle_uploads", lambda sender, flow: {}),
            self.patch(IdleStreamSync, "_is_interrupted", lambda *_: False),
        ]
        plans = map(backlog_fuzz.generate_plan, range(1, 9))
        plan = next(each for each in plans if backlog_fuzz.play(each).violations)
        for each in faults:
            each.restore()
        self.assertEqual(backlog_fuzz.play(plan).violations, [])


class IndexerTests(HolidayCase):
    def start_archive(self, node, database):
        writer = ArchiveWriter(node, database, self.network.world, execute, self.fail)
        server = PageServer(database, execute, writer.is_withheld, progress_of=writer.progress_of)
        node.directs.set_internal_handler(TOPIC, server.answer)
        writer.start()

    def test_indexer_applies_each_message_of_many_departed_senders_once(self):
        """It stops twice: before the senders run, and before more of them do. The second time, it loses its log."""
        self.begin()
        self.addCleanup((database := open_sqlite(":memory:", "p2p")).close)
        genesis, self.server = self.server, self.network.node(about={"roles": "archive"}, history=History())
        self.start_archive(self.server, database)
        self.network.advance(40)
        self.network.result(genesis.stopService())
        values, offsets = [], {}
        for first, keeps_log in (0, True), (1_500, False):
            self.stop_laptop()
            add_senders(self.server, 1_500, first)
            self.server.broadcast("wakes the archive", topic="other")
            self.network.advance(5)
            self.come_back(9)
            if not keeps_log:
                self.laptop = self.network.node(join=[self.server])
                self.network.result(self.laptop.when_ready())
            read(self.laptop.all_messages(topic="", after=offsets), items := []).addErrback(
                lambda f: f.trap(NotRunning)
            )
            self.network.advance(60)
            values += [each.value for each in items if isinstance(each, Message)]
            offsets = offsets | {each.stream: each.offset for each in items}
        self.assertEqual(sorted(values), [*range(3_000)])


class ForgottenStreamTests(HolidayCase):
    def test_senders_that_were_evicted_at_max_streams_get_gaps(self):
        for days in 0.1, 3:
            self.begin(attrs.evolve(LAN, max_streams=8))
            self.stop_laptop()
            scripts = {run_script(self.network, self.server, number).id for number in range(12)}
            self.come_back(days)
            self.assertEqual({each.origin for each in self.inbox.messages + self.inbox.gaps}, scripts, days)
            self.assertEqual(len(self.inbox.messages + self.inbox.gaps), len(scripts))

    def test_peer_is_warned_once_if_it_has_missed_more_senders_than_get_a_gap(self):
        for count, warnings in (MAX_GAPS, []), (MAX_GAPS + 1, ["retention_age"]):
            self.begin()
            self.stop_laptop()
            add_senders(self.server, count)
            self.come_back(33)
            self.assertEqual((len(self.inbox.gaps), self.warnings), (MAX_GAPS, warnings))
            self.stop_laptop()
            self.come_back(0.1)
            self.assertEqual((len(self.inbox.gaps), self.warnings), (MAX_GAPS, []))

    def test_missed_sender_gets_a_gap_although_many_others_were_forgotten_after_it(self):
        self.begin()
        sensor = self.network.node()
        add_senders(self.server, 150)
        self.network.result(self.laptop.when_caught_up())
        self.stop_laptop()
        self.network.result(sensor.broadcast("missed"))
        self.network.result(sensor.stopService())
        pass_time(self.network, [self.server], 33 * DAY)
        self.network.advance(61)
        self.network.result(self.server.stopService())
        self.server = self.network.restart(self.server)  # It now orders its tombstones by epoch.
        self.come_back(0.1)
        self.assertEqual((len(self.inbox.values), [gap.origin for gap in self.inbox.gaps]), (150, [sensor.id]))


class OldMessageTests(HolidayCase):
    def test_newcomer_gets_no_old_commands_when_their_sender_returns(self):
        self.begin()
        for value in "old", "older":
            self.network.result(self.laptop.broadcast(value))
        self.stop_laptop()
        pass_time(self.network, [self.server], 7 * DAY)
        worker = Inbox()
        worker.start(self.network.node(start=False))
        self.network.advance(70)
        self.laptop = self.network.restart(self.laptop)
        self.network.advance(70)
        self.laptop.broadcast("new")
        self.network.advance(70)
        self.assertEqual((worker.values, worker.gaps), (["new"], []))

    def test_history_of_a_newcomer_covers_departed_senders(self):
        self.begin()
        run_script(self.network, self.server, "one")
        pass_time(self.network, [self.server, self.laptop], 7 * DAY)
        newcomer = Inbox()
        self.network.result(newcomer.start(self.network.node(start=False, history=History())).when_caught_up())
        self.assertEqual([(each.value, each.replayed) for each in newcomer.messages], [("one", True)])

    def test_history_does_not_repeat_messages_after_an_absence(self):
        for days in 64 * HOUR / DAY, 33:
            self.begin(history=History())
            self.network.result(self.server.broadcast("Friday"))
            self.network.advance(5)
            self.stop_laptop()
            self.come_back(days)
            self.assertEqual((self.inbox.values, self.inbox.gaps), (["Friday"], []))

    def test_returning_peer_does_not_revive_peers_that_have_gone(self):
        self.begin()
        gone = self.network.node()
        self.network.settle()
        self.stop_laptop()
        self.network.result(gone.stopService())
        self.come_back(21)
        self.assertEqual([each.id for each in self.server.peers], [self.laptop.id])
