"""Tests of the soak test's checker: each kind of violation is found, and each documented exception is accepted."""

import itertools

from twisted.trial.unittest import SynchronousTestCase

from tests.soak.checker import Checker, Snapshot
from tests.soak.history import NEMESIS
from tests.soak.options import NAMESAKE, SECRET

UNSYNCED = 45


class CheckerTestCase(SynchronousTestCase):
    """Builds the histories of ann, bob and cat, one record per second. Unless a test changes it, the rest is right."""

    def setUp(self):
        self.clock = itertools.count(1)
        self.histories = {name: [] for name in (NEMESIS, "ann", "bob", "cat")}
        self.archived, self.archive_gaps, self.folders, self.logs = [], [], {}, {}
        self.tables = {"ann": {}, "bob": {}, "cat": {}}
        self.record(NEMESIS, "ready")

    def record(self, history, op, **fields):
        self.histories[history].append({"t": next(self.clock), "op": op, **fields})

    def send(self, sender, *numbers, ack=True, archive=True):
        for number in numbers:
            self.record(sender, "try", kind="broadcast", n=number)
            if ack:
                self.record(sender, "ack", n=number)
            if archive:
                self.archived.append([sender, number])

    def read(self, readers, sender, *numbers, late=False, epoch=1):
        for reader, number in itertools.product(readers.split(), numbers):
            self.record(reader, "read", sender=sender, n=number, late=late, epoch=epoch)

    def cut_power(self, name):
        self.record(NEMESIS, "rollback", name=name, cause="power", unsynced=UNSYNCED)

    def restore(self, name):
        self.record(NEMESIS, "rollback", name=name, cause="restore")

    def wait_for_write_back(self):
        self.clock = itertools.count(next(self.clock) + UNSYNCED)

    def check(self):
        histories = {name: list(records) for name, records in self.histories.items()}
        for name, content in self.tables.items():
            histories[name].append({"t": next(self.clock), "op": "table", "content": content})
        snapshot = Snapshot(self.archived, self.archive_gaps, self.folders)
        return Checker(histories, snapshot, self.logs).check()

    def assert_violations(self, *expected):
        found = self.check().violations
        self.assertEqual([(finding.kind, finding.name, *finding.cases) for finding in found], list(expected))


class OrderTests(CheckerTestCase):
    def send_around(self, fault):
        """ann sends 1 and 2, has a fault, and sends 3 and 4 in a new stream. bob reads them in order."""
        self.send("ann", 1, 2)
        fault("ann")
        self.send("ann", 3, 4)
        self.read("bob", "ann", 1, 2)
        self.read("bob", "ann", 3, 4, epoch=2)

    def test_messages_in_order_across_streams_pass_and_are_counted(self):
        self.send_around(self.cut_power)
        self.read("cat", "ann", 1, 2)
        self.read("cat", "ann", 3, 4, epoch=2)
        self.assert_violations()
        counts = self.check().counts
        self.assertEqual([counts[op] for op in ("ack", "read", "archived", "late")], [4, 8, 4, 0])

    def test_swap_within_a_stream_is_out_of_order(self):
        self.send("ann", 1, 2)
        self.read("bob cat", "ann", 2, 1)
        self.assert_violations(("out of order", "bob", ("ann", 1)), ("out of order", "cat", ("ann", 1)))

    def test_new_stream_that_overtakes_the_old_one_is_out_of_order(self):
        self.send_around(self.cut_power)
        self.read("cat", "ann", 1)
        self.read("cat", "ann", 3, 4, epoch=2)
        self.read("cat", "ann", 2)
        self.assert_violations(("out of order", "cat", ("ann", 2)))

    def assert_late_messages_pass_after(self, fault):
        self.send_around(fault)
        self.read("cat", "ann", 3, epoch=2)
        self.read("cat", "ann", 1, 2, late=True)
        self.read("cat", "ann", 4, epoch=2)
        self.assert_violations()
        self.assertEqual(self.check().counts["late"], 2)

    def test_late_messages_pass_and_are_counted_after_a_power_failure_of_the_sender(self):
        self.assert_late_messages_pass_after(self.cut_power)

    def test_late_messages_pass_and_are_counted_after_a_restore_of_the_sender(self):
        self.assert_late_messages_pass_after(self.restore)

    def test_late_mark_needs_a_rollback_of_the_sender_between_the_two_messages(self):
        self.cut_power("ann")
        self.send_around(lambda name: self.cut_power("bob"))
        self.cut_power("ann")
        self.read("cat", "ann", 1)
        self.read("cat", "ann", 3, 4, epoch=2)
        self.read("cat", "ann", 2, late=True)
        self.assert_violations(("out of order", "cat", ("ann", 2)))

    def test_late_messages_must_be_in_order_among_themselves(self):
        self.send_around(self.cut_power)
        self.read("cat", "ann", 3, 4, epoch=2)
        self.read("cat", "ann", 2, 1, late=True)
        self.assert_violations(("out of order", "cat", ("ann", 1)))

    def test_late_mark_from_a_sender_that_lost_nothing_is_a_violation(self):
        self.send("ann", 1)
        self.read("bob", "ann", 1)
        self.read("cat", "ann", 1, late=True)
        self.assert_violations(("late without a rollback", "cat", ("ann", 1)))

    def test_reader_may_start_again_after_its_own_rollback_but_must_keep_the_order(self):
        self.send("ann", 1, 2, 3)
        self.read("bob cat", "ann", 1, 2, 3)
        self.cut_power("bob")
        self.restore("cat")
        self.read("bob", "ann", 2, 3)
        self.read("cat", "ann", 3, 2)
        self.assert_violations(("out of order", "cat", ("ann", 2)))


class IntegrityTests(CheckerTestCase):
    def test_second_read_without_a_rollback_of_the_reader_is_a_duplicate(self):
        self.send("ann", 1, 2)
        self.read("bob cat", "ann", 1, 2)
        self.cut_power("ann")
        self.read("cat", "ann", 1)
        self.assert_violations(("duplicate", "cat", ("ann", 1)))

    def test_message_without_an_attempt_was_never_sent(self):
        self.read("cat", "ann", 7)
        self.assert_violations(("never sent", "cat", ("ann", 7)))

    def send_across_expulsion(self, outcome):
        self.send("cat", 1)
        self.record(NEMESIS, "expelled", name="cat")
        self.send("cat", 2)
        self.record(NEMESIS, outcome, name="cat")
        self.read("ann bob", "cat", 1, 2)

    def test_message_sent_after_a_final_expulsion_must_not_be_read(self):
        self.send_across_expulsion("replaced")
        self.assert_violations(*(("sent after expulsion", name, ("cat", 2)) for name in ("ann", "bob")))

    def test_messages_of_a_readmitted_peer_may_be_read(self):
        self.send_across_expulsion("readmitted")
        self.assert_violations()

    def test_only_a_fork_of_the_own_stream_after_a_rollback_passes(self):
        self.record("ann", "fork", origin="a", seq=1, own=True)
        self.restore("ann")
        self.record("ann", "fork", origin="a", seq=2, own=True)
        self.record("ann", "fork", origin="b", seq=3, own=False)
        self.assert_violations(("fork", "ann", ("a", 1), ("b", 3)))


class CompletenessTests(CheckerTestCase):
    def assert_lost_everywhere(self):
        self.assert_violations(*(("lost", name, ("ann", 1)) for name in ("bob", "cat", "arc")))

    def test_acknowledged_message_is_due_even_after_a_restore_of_its_sender(self):
        self.send("ann", 1, archive=False)
        self.restore("ann")
        self.assert_lost_everywhere()

    def test_unacknowledged_message_is_due_only_once_a_peer_has_read_it(self):
        self.send("ann", 1, 2, ack=False)
        self.read("bob", "ann", 2)
        self.assert_violations(("lost", "cat", ("ann", 2)))

    def test_power_failure_excuses_only_the_senders_unsynced_messages(self):
        self.send("ann", 1, archive=False)
        self.cut_power("bob")
        self.wait_for_write_back()
        self.send("ann", 2, archive=False)
        self.cut_power("ann")
        self.assert_lost_everywhere()

    def test_read_message_is_not_due_if_all_its_holders_lose_power_before_the_next_healing(self):
        self.send("ann", 1)
        self.read("bob", "ann", 1)
        self.record(NEMESIS, "healed")
        self.send("ann", 2, archive=False)
        self.read("bob", "ann", 2)
        self.cut_power("ann")
        self.cut_power("bob")
        self.assert_violations(("lost", "cat", ("ann", 1)))

    def test_power_failure_does_not_excuse_later_messages(self):
        self.cut_power("ann")
        self.send("ann", 1, archive=False)
        self.assert_lost_everywhere()

    def test_messages_are_due_from_the_first_join(self):
        self.send("ann", 1)
        self.record("cat", "joined")
        self.send("ann", 2)
        self.record("cat", "joined")
        self.read("bob", "ann", 1, 2)
        self.assert_violations(("lost", "cat", ("ann", 2)))

    def test_replaced_peer_need_not_read_or_spread_anything(self):
        self.record(NEMESIS, "expelled", name="cat")
        self.send("cat", 1, archive=False)
        self.send("ann", 1)
        self.read("bob", "ann", 1)
        self.record(NEMESIS, "replaced", name="cat")
        del self.tables["cat"]
        self.assert_violations()

    def test_gap_is_a_violation(self):
        self.record("cat", "gap", origin="a", epoch=1, first=2, last=3)
        self.assert_violations(("gap", "cat", ("a", 1, 2, 3)))

    def test_each_long_absence_excuses_one_later_gap_without_an_origin(self):
        def gap(origin, first):
            self.record("cat", "gap", origin=origin, epoch=99_000 if origin else 0, first=first, last=first)

        gap("", 1)
        for first in 2, 5:
            self.record(NEMESIS, "rollback", name="cat", cause="absence")
            gap("a", first)
            gap("", first + 1)
            gap("", first + 2)
        self.assert_violations(
            ("gap", "cat", ("", 0, 1, 1), ("", 0, 4, 4), ("", 0, 7, 7), ("a", 99_000, 2, 2), ("a", 99_000, 5, 5))
        )

    def test_gap_in_the_history_before_an_absence_excuses_no_loss(self):
        self.send("ann", 1)
        self.read("bob", "ann", 1)
        self.record("cat", "gap", origin="a", epoch=1, first=2, last=2)
        self.record(NEMESIS, "rollback", name="ann", cause="absence")
        for reader in "bob", "cat":
            self.record(reader, "gap", origin="a", epoch=1, first=1, last=1)
        self.assert_violations(("gap", "cat", ("a", 1, 2, 2)), ("lost", "cat", ("ann", 1)))

    def test_archive_has_no_duplicates_or_gaps(self):
        self.send("ann", 1)
        self.read("bob cat", "ann", 1)
        self.archived.append(["ann", 1])
        self.archive_gaps.append(["a", 1, 2, 3])
        self.assert_violations(("duplicate", "arc", ("ann", 1)), ("gap", "arc", ["a", 1, 2, 3]))


class CallAndProcessTests(CheckerTestCase):
    def test_call_that_exceeds_its_timeout_is_a_hang(self):
        self.record("bob", "hang", what="ask")
        self.assert_violations(("hang", "bob", (2, "ask")))

    def test_wrong_reply_and_wrong_stream_are_found(self):
        self.record("bob", "ask", correct=True)
        self.record("bob", "ask", correct=False)
        self.record("bob", "stream", correct=False)
        self.assert_violations(("wrong reply", "bob", (3, "ask"), (4, "stream")))

    def test_request_is_handled_at_most_once(self):
        for token in "aba":
            self.record("bob", "served", token=token)
        self.assert_violations(("request handled twice", "bob", "a"))

    def test_violations_recorded_during_the_run_are_reported(self):
        self.record(NEMESIS, "violation", kind="exit", name="bob", text="exited with 1")
        self.record(NEMESIS, "violation", kind="no recovery", name="cat", text="no ask")
        self.assert_violations(("exit", "bob", "exited with 1"), ("no recovery", "cat", "no ask"))

    def test_traceback_in_a_log_is_a_violation(self):
        self.logs = {"ann-1.stderr": "started\n", "bob-2.stderr": "started\nTraceback (most recent call last):\n"}
        self.assert_violations(("traceback", "bob-2.stderr", "Traceback (most recent call last):"))


class DictionaryTests(CheckerTestCase):
    def write(self, name, number, key, ack=True):
        self.record(name, "try", kind="set", n=number, key=key)
        if ack:
            self.record(name, "ack", n=number)

    def assert_possible(self, key, possible, impossible):
        for value in (*possible, *impossible):
            self.tables = {name: {} if value is None else {key: value} for name in self.tables}
            losers = () if value in possible else self.tables
            self.assert_violations(*(("dictionary write lost", name, key) for name in losers))

    def test_own_key_has_its_last_acknowledged_value_or_a_later_attempt(self):
        self.write("ann", 1, "ann/1")
        self.write("ann", 2, "ann/1")
        self.write("ann", 3, "ann/1", ack=False)
        self.assert_possible("ann/1", [["ann", 2], ["ann", 3]], impossible=[["ann", 1], None])

    def test_deleted_key_may_be_absent(self):
        self.write("ann", 1, "ann/1")
        self.record("ann", "try", kind="delete", n=2, key="ann/1")
        self.assert_possible("ann/1", [["ann", 1], None], impossible=[["ann", 2]])

    def test_power_failure_may_undo_only_an_unsynced_write(self):
        self.write("ann", 1, "ann/1")
        self.wait_for_write_back()
        self.write("ann", 2, "ann/1")
        self.cut_power("ann")
        self.assert_possible("ann/1", [["ann", 1], ["ann", 2]], impossible=[None])

    def test_shared_key_has_the_value_of_any_writer(self):
        self.write("ann", 1, "shared/1")
        self.write("bob", 1, "shared/1")
        self.assert_possible("shared/1", [["ann", 1], ["bob", 1]], impossible=[["cat", 1]])

    def test_all_peers_end_with_the_same_dictionary(self):
        self.write("ann", 1, "shared/1")
        self.write("bob", 1, "shared/1")
        self.tables = {name: {"shared/1": ["bob" if name == "cat" else "ann", 1]} for name in self.tables}
        self.assert_violations(("dictionary differs", "cat", "shared/1"))

    def test_peer_without_a_final_dictionary_is_still_writing(self):
        del self.tables["cat"]
        self.assert_violations(("still writing", "cat", "no final dictionary was recorded"))


class FolderTests(CheckerTestCase):
    def test_wrong_copy_and_conflict_copy_are_violations_even_after_rollbacks(self):
        self.restore("bob")
        self.cut_power("cat")
        self.record("cat", "folder", conflicts=["a"])
        self.folders = {"cat": ["b"]}
        self.assert_violations(("folder differs", "cat", "b"), ("conflict copy", "cat", "a"))


class SecrecyTests(CheckerTestCase):
    """bob is outside the private group."""

    def test_private_value_is_allowed_only_in_the_histories_and_logs_of_members(self):
        for name in ("ann", "bob"):
            self.record(name, "error", text=SECRET)
            self.logs[f"{name}-1.stderr"] = f"a line with {SECRET}"
        self.assertEqual(
            [(each.kind, each.name) for each in self.check().violations], [("leak", "bob"), ("leak", "bob-1.stderr")]
        )

    def test_only_the_creator_of_a_namesake_stores_its_values(self):
        report = Checker(self.histories, Snapshot([], [], {}, {NAMESAKE: ["cat", "dan"]}), {}).check()
        self.assertEqual([each.name for each in report.violations if each.kind == "stored by a non-member"], ["cat"])


class GroupTests(CheckerTestCase):
    """ann and cat are the members of the group staff."""

    def setUp(self):
        super().setUp()
        del self.histories["bob"]
        self.holders = ["ann", "cat"]
        self.send("ann", 1)
        self.read("cat", "ann", 1)

    def check(self):
        return Checker(self.histories, Snapshot([], [], {}, {"staff": self.holders}), {}).check_group("staff")

    def test_messages_of_a_group_are_checked(self):
        self.assert_violations()
        self.send("ann", 2)
        self.read("cat", "ann", 1)
        self.assert_violations(("duplicate", "cat", ("ann", 1)), ("lost", "cat", ("ann", 2)))

    def test_exactly_the_members_store_its_messages(self):
        self.holders = ["ann", "bob"]
        self.assert_violations(("stored by a non-member", "bob", "staff"), ("nothing stored", "cat", "staff"))

    def test_expelled_member_reads_later_messages_only_once_it_is_readmitted(self):
        self.record(NEMESIS, "expelled", name="cat")
        self.send("ann", 2, 3)
        self.read("cat", "ann", 2)
        self.record(NEMESIS, "readmitted", name="cat")
        self.read("cat", "ann", 3)
        self.assert_violations(("read while expelled", "cat", ("ann", 2)))


class ReturnedCallTests(CheckerTestCase):
    def assert_lost(self):
        self.assertEqual({finding.kind for finding in self.check().violations}, {"lost"})

    def test_message_whose_call_has_returned_is_due_unless_a_full_disk_has_rejected_it(self):
        self.record(NEMESIS, "fault", kind="full", host="ann")
        self.send("ann", 1, archive=False)
        self.assert_lost()
        self.record(NEMESIS, "healed")
        self.record("ann", "rejected", n=1)
        self.assert_violations()

    def test_rejection_is_a_loss_if_the_senders_disk_was_not_full(self):
        self.record(NEMESIS, "fault", kind="full", host="ann")
        self.record(NEMESIS, "healed")
        self.record(NEMESIS, "fault", kind="full", host="bob")
        self.record(NEMESIS, "fault", kind="partition", host="ann")
        self.send("ann", 1, archive=False)
        self.record("ann", "rejected", n=1)
        self.assert_lost()


class PostTests(CheckerTestCase):
    def post(self, ack=True):
        self.record("ann", "try", kind="post", n=1, to="bob")
        if ack:
            self.record("ann", "ack", n=1)

    def read_post(self, name, private=True):
        self.record(name, "read", sender="ann", n=1, late=False, epoch=1, private=private)

    def test_post_is_due_only_at_its_recipient(self):
        self.post()
        self.assert_violations(("lost", "bob", ("ann", 1)))
        self.read_post("bob")
        self.assert_violations()

    def test_confirmed_post_is_due(self):
        self.post(ack=False)
        self.record("ann", "receipt", n=1, correct=True)
        self.assert_violations(("lost", "bob", ("ann", 1)))

    def test_post_must_have_its_mark_and_reach_no_other_peer(self):
        self.post()
        self.read_post("bob", private=False)
        self.read_post("cat")
        self.archived.append(["ann", 1])
        self.assert_violations(*(("post misdelivered", name, ("ann", 1)) for name in ("bob", "cat", "arc")))
