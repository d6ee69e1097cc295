"""A table of deploys. Each version of a program runs in turn on one data directory, and loses no command."""

import attrs
from twisted.internet.defer import Deferred

from tests.nodes.test_resumption import ResumptionCase
from twisted_p2p import LAN
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.pubsub.resumption import MAX_ENDED
from twisted_p2p.nodes.pubsub.succession import KEPT_RUNS
from twisted_p2p.store import delivery_positions
from twisted_p2p.store.delivery_positions import MemoryPositions

TOPICS = "commands.pump", "commands.valve"


class Worker:
    """Handles the commands until its budget for the run is used, and then lags behind."""

    def __init__(self):
        self.calls, self.budget = [], 0

    def execute(self, message):
        if not self.budget:
            return Deferred()
        self.budget -= 1
        self.calls.append((message.value, message.repeated))
        return None

    def run_command(self, message):
        return self.execute(message)


def audit(message):
    """An equal consumer that never lags."""


def version(*consumers):
    """Return a program with these consumers: the pattern, the function, and optionally the name."""

    def start(peer, worker):
        for pattern, function, *name in consumers:
            callback = audit if function == "audit" else getattr(worker, function)
            peer.subscribe(pattern, callback, **({"name": name[0]} if name else {}))

    return start


WIDE, WIDER = ("commands.*", "execute"), (["commands.>", "alarms"], "execute")
PUMP, VALVE, BOTH = (TOPICS[0], "execute"), (TOPICS[1], "execute"), ([*TOPICS], "execute")
RENAMED, AUDIT, SETTINGS = ("commands.*", "run_command"), ("commands.*", "audit"), ("settings", "audit")
EXACT, MARKED = "no repeats", "repeats only with the mark"
DEPLOYS = {
    "unchanged": (EXACT, [WIDE], [WIDE]),
    "widened": (EXACT, [BOTH], [WIDE], [WIDER]),
    "narrowed": (EXACT, [WIDER], [WIDE], [BOTH]),
    "split": (EXACT, [WIDE], [PUMP, VALVE]),
    "merged": (MARKED, [PUMP, VALVE], [WIDE]),
    "merged from two functions": (MARKED, [PUMP, (TOPICS[1], "run_command")], [WIDE]),
    "widened and rolled back": (MARKED, [BOTH], [WIDE], [BOTH]),
    "rolled back and deployed again": (MARKED, [BOTH], [WIDE], [BOTH], [WIDE]),
    "split and rolled back": (MARKED, [WIDE], [PUMP, VALVE], [WIDE]),
    "renamed": (EXACT, [WIDE], [RENAMED]),
    "renamed above a wider consumer": (EXACT, [WIDE, (">", "audit")], [RENAMED, (">", "audit")]),
    "renamed and rolled back": (MARKED, [WIDE], [RENAMED], [WIDE], [RENAMED]),
    "renamed and then widened": (EXACT, [WIDE], [RENAMED], [("commands.>", "run_command")]),
    "equal one added above": (EXACT, [WIDE], [AUDIT, WIDE]),
    "equal one added below": (EXACT, [WIDE], [WIDE, AUDIT]),
    "equal one removed above": (EXACT, [AUDIT, WIDE], [WIDE]),
    "equal ones exchanged": (EXACT, [AUDIT, WIDE], [WIDE, AUDIT], [AUDIT, WIDE]),
    "start fails before a widened pattern": (EXACT, [SETTINGS, BOTH], [SETTINGS], [SETTINGS, WIDE]),
    "start fails between the parts of a split": (MARKED, [WIDE], [PUMP], [PUMP], [PUMP, VALVE]),
    "start fails after an added equal one": (EXACT, [WIDE], [AUDIT], [AUDIT, WIDE]),
    "start fails between an added and a changed one": (MARKED, [WIDE], [AUDIT], [AUDIT, WIDER]),
    "named": (EXACT, [WIDE], [(*WIDE, "commands")]),
    "named equal one added above": (EXACT, [WIDE], [(*AUDIT, "audit"), WIDE]),
    "name changed": (EXACT, [(*WIDE, "old")], [(*WIDE, "new")]),
    "name changed and rolled back": (MARKED, [(*WIDE, "old")], [(*WIDE, "new")], [(*WIDE, "old")], [(*WIDE, "new")]),
    "name added and removed": (EXACT, [WIDE], [(*WIDE, "old")], [(*WIDE, "new")], [WIDE]),
    "named one changes and is rolled back": (EXACT, [(*BOTH, "a")], [AUDIT, (*RENAMED, "a")], [(*BOTH, "a")]),
    "two names merged": (MARKED, [(*PUMP, "a"), (*VALVE, "b")], [(*BOTH, "a")]),
    "two names merged and rolled back": (
        MARKED,
        *[[(*PUMP, "a"), (*VALVE, "b")], [(*BOTH, "a")]] * 2,
        [(*PUMP, "a"), (*VALVE, "b")],
    ),
    "name split and rolled back": (MARKED, [(*BOTH, "a")], [(*PUMP, "a"), VALVE], [(*BOTH, "a")]),
    "name and function changed twice": (MARKED, *[[(*WIDE, "old")], [(*RENAMED, "new")]] * 2),
    "named one gives up a topic": (EXACT, [(*WIDE, "a")], [(*PUMP, "a"), VALVE]),
}


class DeployTests(ResumptionCase):
    def deploy(self, worker, start, budget, count=2):
        """Run one version, and send it commands on both topics."""
        worker.budget = budget
        start(self.restart(), worker)
        self.results()
        for _ in range(count):
            for topic in TOPICS:
                self.sent += 1
                self.publish(self.sent, topic=topic)
        self.network.advance(2)
        for consumer in internals_of(self.bob).subscriptions.consumers:
            consumer.claim.position.pardon()  # the worker has not begun the command at which it waits

    def check(self, expected, *versions):
        worker, self.sent = Worker(), 0
        for consumers in versions:
            self.deploy(worker, version(*consumers), budget=3)
        self.deploy(worker, version(*versions[-1]), budget=1_000, count=0)
        values = [value for value, _ in worker.calls]
        self.assertEqual((sorted({*values}), self.gaps), ([*range(1, self.sent + 1)], []))
        repeats = [(value, is_marked) for at, (value, is_marked) in enumerate(worker.calls) if value in values[:at]]
        self.assertEqual([each for each in repeats if expected == EXACT or not each[1]], [])


for title, row in DEPLOYS.items():
    name = f"test_consumer_{title.replace(' ', '_')}_loses_nothing"
    setattr(DeployTests, name, lambda self, row=row: self.check(*row))


class SuccessionTests(ResumptionCase):
    """Which messages a new consumer does not get, and which it gets without the mark."""

    def other(self, message):
        self.record(message)

    def positions(self):
        return len(internals_of(self.bob).resumptions._table.keys())

    def test_renamed_or_widened_consumer_gets_its_backlog_without_the_mark(self):
        for number, (pattern, callback) in enumerate([("a", self.record), ("a", self.other), ("*", self.other)]):
            self.restart([number]).subscribe(pattern, callback)
            self.assertEqual(self.results(), [number])

    def test_renamed_consumer_does_not_inherit_the_backlog_of_a_wider_one(self):
        self.restart().subscribe("a", audit)
        self.bob.subscribe("*", self.hang_at("old"))
        self.publish("old")
        self.network.advance(2)
        self.restart(["new"]).subscribe("a", self.record)
        self.assertEqual(self.results(), ["new"])

    def test_newly_named_consumer_starts_at_the_oldest_position_with_its_topics(self):
        self.restart().subscribe("a", self.record)
        self.bob.subscribe("a", self.hang_at(1))
        self.publish(0, 1, 2)
        self.results()
        self.restart(["new"]).subscribe("a", self.record, name="fast")
        self.assertEqual(self.results(), ["1 again", "2 again", "new"])

    def test_replaced_position_is_no_predecessor_in_later_runs(self):
        self.restart().subscribe("a", audit)
        for run in range(2):
            self.restart([run]).subscribe("*", audit)
            self.results()
        self.restart(["new"]).subscribe("*", audit)
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), ["new"])

    def test_consumer_beside_an_open_successor_gets_what_that_has_handled_with_the_mark(self):
        self.restart().subscribe("*", audit)
        self.restart(["handled"]).subscribe("a", audit)
        self.results()
        self.restart(["new"]).subscribe("a", audit)
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), ["handled again", "new"])

    def test_name_that_gains_the_topic_of_a_lagging_consumer_gets_its_backlog(self):
        self.restart().subscribe("b", audit, name="x"), self.bob.subscribe("a", self.hang_at(0), name="y")
        self.publish(0, 1)
        self.publish("handled", topic="b")
        self.results()
        self.restart().subscribe(["a", "b"], self.record, name="x")
        self.assertEqual(self.results(), ["0 again", "1 again", "handled again"])

    def test_consumer_of_more_topics_than_a_closed_one_gets_their_missed_messages(self):
        self.restart(["missed"])
        self.publish("setting", topic="config")
        with self.bob.subscribe("config") as settings:
            self.next_of(settings)
        self.publish("later", topic="b")
        self.bob.subscribe(["a", "b"], self.record), self.bob.subscribe(">", self.other)
        self.assertEqual([each for each in self.results() if each != "setting again"].count("later"), 2)
        self.assertEqual(sum(each.startswith("missed") for each in self.got), 2)

    def test_wider_consumer_of_one_run_repeats_nothing_if_its_further_topics_are_quiet(self):
        first = self.restart([0]).subscribe("a", self.record)
        self.results()
        first.close()
        self.bob.subscribe("*", self.record)
        self.publish(1)
        self.assertEqual(self.got, [0, 1])

    def test_further_equal_consumer_starts_where_its_open_twin_is(self):
        self.restart(["old"]).subscribe("a", self.record, own=True)
        self.results()
        self.bob.subscribe("a", self.record, own=True)
        self.publish("new")
        self.assertEqual(self.got, ["old", "new", "new"])

    def test_subscription_that_replaces_its_open_twin_takes_over_its_position(self):
        self.restart(range(6))
        jobs = None
        for _ in range(4):
            previous, jobs = jobs, self.subscribe()
            if previous is not None:
                previous.close()
            self.next_of(jobs)
            self.next_of(jobs)
        self.assertEqual(self.got, [0, 1, "1 again", 2, "2 again", 3, "3 again", 4])
        self.network.result(self.bob.stopService())
        self.bob, self.got = self.network.restart(self.bob), []
        self.next_of(self.subscribe())
        self.assertEqual((self.got, self.positions()), ([5], 1))

    def subscribe(self):
        return self.bob.subscribe("a")

    def test_equal_consumers_that_end_in_turn_both_keep_their_positions(self):
        self.restart()
        for each in [self.subscribe(), self.subscribe()]:
            each.close()
        self.restart([0], kill=False)
        first = self.subscribe()
        self.next_of(first)
        self.publish(1)
        self.next_of(first)
        self.next_of(self.subscribe())
        self.assertEqual(self.got, [0, 1, 0])

    def test_program_that_reopens_all_of_its_many_subscriptions_keeps_their_positions(self):
        self.restart()
        for _ in range(2):
            for each in [self.bob.subscribe(f"device.{number}") for number in range(150)]:
                each.close()
        self.assertEqual((self.positions(), [each for each in self.warnings() if "over" in each]), (150, []))

    def leftovers(self):
        """Return the sizes of the tables that must not outgrow the positions."""
        resumptions = internals_of(self.bob).resumptions
        directory = resumptions._directory
        tables = resumptions._claims, resumptions._new, resumptions._replaced, directory._equal, directory._next_numbers
        opened = [each for equal in directory._equal.values() for each in equal.open]
        return max(map(len, [*tables, directory._known, directory._records.by_key, opened]))

    def test_deleted_positions_leave_no_state(self):
        self.restart()
        for number in range(3 * MAX_ENDED):
            self.bob.subscribe(f"reply.{number}").close()
            self.bob.subscribe(f"reply.{number}", lambda _: None).close()
            self.bob.subscribe(f"named.{number}", name="x").close()
            self.bob.delete_consumer("x")
        self.assertLessEqual(self.leftovers(), self.positions())
        self.assertLessEqual(self.positions(), MAX_ENDED + 2)

    def test_reopened_position_is_not_deleted_among_the_positions_of_requests(self):
        self.restart()
        for number in range(3 * MAX_ENDED):
            self.bob.subscribe(f"reply.{number}").close()
            if number == MAX_ENDED - 10:
                self.subscribe().close()
                jobs = self.subscribe()
        self.publish(0)
        self.next_of(jobs)
        self.restart()
        self.next_of(self.subscribe())
        self.assertEqual(self.got, ["0 again"])

    def test_closed_consumer_is_no_twin_of_the_next(self):
        self.restart()
        self.subscribe().close()
        self.bob.subscribe("b")
        self.assertEqual(
            [len(each.open) for each in internals_of(self.bob).resumptions._directory._equal.values()], [0, 1]
        )

    def test_name_leaves_no_entry_for_its_former_topics(self):
        self.restart()
        for pattern in "a", "*":
            self.bob.subscribe(pattern, name="x").close()
        self.bob.delete_consumer("x")
        self.assertEqual(internals_of(self.bob).resumptions._directory._index.overlapping(">"), set())

    def test_replaced_twins_leave_no_state(self):
        self.restart(range(40))
        jobs = self.subscribe()
        for _ in range(20):
            previous, jobs = jobs, self.subscribe()
            previous.close()
            self.next_of(jobs)
            self.next_of(jobs)
            self.publish("other", topic="b")
            self.network.advance(2)
        self.assertEqual((self.positions(), self.leftovers()), (1, 1))
        self.bob.consumers()
        self.assertFalse(internals_of(self.bob).resumptions._lock._is_owned(), "Another thread could not subscribe.")

    def test_position_that_is_declared_later_outlasts_the_positions_of_requests(self):
        def subscribe(resume):
            return self.bob.subscribe("a", self.record, resume=resume)

        self.restart()
        for number in range(3 * MAX_ENDED):
            self.bob.subscribe(f"reply.{number}").close()
            if number == MAX_ENDED - 10:
                subscribe(None).close()
                subscribe(True).close()
        self.restart(["missed"])
        self.results()
        self.restart()
        subscribe(True)
        self.assertEqual(self.results(), ["missed"])

    def test_full_file_reuses_only_the_long_unused_positions_without_a_name(self):
        self.patch(delivery_positions, "_CHUNK_BYTES", 4 * 64)
        self.restart().subscribe("old", audit), self.bob.subscribe("a", audit, name="kept")
        internals_of(self.bob).resumptions._table._header[1] += KEPT_RUNS
        bob = self.restart([0])
        bob.subscribe("b", audit), bob.subscribe("c", audit)
        self.assertEqual((self.positions(), len(internals_of(bob).resumptions._table._slots)), (3, 4))
        self.results()
        self.restart().subscribe("a", self.record, name="kept")
        self.assertEqual(self.results(), [0])


class UndescribedPositionTests(ResumptionCase):
    """The file `delivered` without `consumers`, as release 2.0.0 leaves it."""

    def setUp(self):
        super().setUp()
        self.restart(range(3))
        self.bob.subscribe("a", self.hang_at(1)), self.bob.subscribe("a", self.hang_at(2))
        self.results()
        self.network.kill(self.bob)
        peer = self.network._peers[self.bob]
        peer.delivered = MemoryPositions(b"".join(peer.delivered._chunks))
        self.bob, self.got = self.network.restart(self.bob), []

    def test_equal_consumers_take_the_positions_in_their_order(self):
        self.bob.subscribe("a", audit), self.bob.subscribe("a", self.record)
        self.assertEqual(self.results(), ["2 again"])

    def test_new_name_starts_at_the_position(self):
        self.bob.subscribe("a", self.record, name="worker")
        self.assertEqual(self.results(), ["1 again", 2])

    def test_changed_or_displaced_consumer_starts_at_the_oldest_position(self):
        for _ in range(2):
            self.bob.subscribe("a", audit)
        self.bob.subscribe("a", self.record), self.bob.subscribe("*", self.record)
        self.assertEqual(sorted(self.results()), ["1 again", "1 again", "2 again", "2 again"])

    def test_consumer_that_only_resembles_a_position_gets_earlier_messages_with_the_mark(self):
        self.results()
        self.publish("handled", topic="a.other")
        self.restart().subscribe("a.other", self.record)
        self.assertEqual(self.results(), ["handled again"])


class DowngradeTests(ResumptionCase):
    def test_positions_that_an_older_release_has_used_belong_to_their_ranks_again(self):
        self.restart(range(3))
        self.bob.subscribe("a", self.hang_at(1), name="x")
        self.bob.subscribe("a", self.hang_at(2)), self.bob.subscribe("a", audit)
        self.results()
        internals_of(self.bob).resumptions._table._header[delivery_positions._LAST_RUN] += 1
        self.restart().subscribe("a", self.record, name="x")
        self.assertEqual(self.results(), ["1 again", "2 again"])
        self.bob.subscribe("a", self.record)
        self.assertEqual(self.results()[2:], ["2 again"])


class ExpiredPredecessorTests(ResumptionCase):
    config = attrs.evolve(LAN, retention_count=20)

    def test_position_that_was_continued_in_part_ends_with_its_messages(self):
        self.restart().subscribe(">", audit)
        self.restart().subscribe("a", audit)
        self.results()
        self.publish(*range(60))
        self.network.advance(120)
        self.restart().subscribe("b", self.record)
        self.assertEqual((self.results(), self.gaps), ([], []))

    def test_position_without_a_successor_reports_its_expired_messages(self):
        self.restart().subscribe(">", audit)
        self.restart()
        self.results()
        self.publish(*range(60))
        self.network.advance(120)
        self.restart().subscribe("a", self.record)
        self.assertEqual((self.results()[-1], len(self.gaps)), (59, 1))
