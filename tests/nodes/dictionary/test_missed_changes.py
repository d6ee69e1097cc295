"""A dictionary's first `on_change` callback gets the changes since the peer's start."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.dictionary import missed_changes
from twisted_p2p.nodes.dictionary.missed_changes import MissedChanges
from twisted_p2p.testing import MemoryNetwork


class FirstCallbackTests(SynchronousTestCase):
    """The laptop has restarted. While it was off, the server has changed one key, added one and deleted one."""

    def setUp(self):
        self.network = network = MemoryNetwork()
        self.server, laptop = network.node(), network.node()
        network.settle()
        self.server.dictionary("d").update(same=1, deleted=1)
        laptop.dictionary("d")["edited"] = "laptop"
        network.advance(1)
        network.result(laptop.stopService())
        self.server.dictionary("d").update(edited="server", new=2)
        del self.server.dictionary("d")["deleted"]
        network.advance(1)
        self.laptop = network.restart(laptop)

    def listen(self):
        changes = []
        self.laptop.dictionary("d").on_change(lambda change: changes.append((change.key, change.value)))
        self.network.advance(1)
        return changes

    def test_changes_before_the_dictionary_was_opened_are_reported(self):
        self.network.advance(10)
        self.assertCountEqual(self.listen(), [("deleted", None), ("edited", "server"), ("new", 2)])

    def test_changes_between_the_opening_and_the_registration_are_reported_but_own_writes_are_not(self):
        self.laptop.dictionary("d")["own"] = 1
        self.network.advance(10)
        self.assertCountEqual(self.listen(), [("deleted", None), ("edited", "server"), ("new", 2)])

    def test_key_that_was_deleted_before_is_not_reported_for_a_higher_tombstone(self):
        self.network.advance(10)
        changes = self.listen()
        changes.clear()
        replica = self.laptop.dictionary("d")._replica
        old = replica.entries.get("deleted")
        replica.merge([("deleted", old._replace(stamp=old.stamp + 1))])
        self.network.advance(1)
        self.assertEqual((replica.entries.get("deleted").stamp, changes), (old.stamp + 1, []))

    def test_second_callback_gets_only_later_changes(self):
        self.network.advance(10)
        first, second = self.listen(), self.listen()
        self.server.dictionary("d")["later"] = 3
        self.network.advance(1)
        self.assertEqual((first[3:], second), ([("later", 3)], [("later", 3)]))

    def test_reopened_dictionary_reports_the_changes_since_it_was_closed(self):
        self.network.advance(10)
        self.listen()
        self.laptop.dictionary("d").close()
        self.server.dictionary("d")["later"] = 3
        self.network.advance(1)
        self.assertEqual(self.listen(), [("later", 3)])

    def test_restart_without_changes_reports_nothing(self):
        self.network.advance(10)
        self.network.result(self.laptop.stopService())
        self.laptop = self.network.restart(self.laptop)
        self.network.advance(10)
        self.assertEqual(self.listen(), [])

    def test_listener_of_an_http_client_leaves_the_changes_to_the_application(self):
        self.network.advance(10)
        self.laptop.dictionaries.open("d").replica.listen(self.fail, self.fail, own=True)
        self.assertEqual(len(self.listen()), 3)

    def test_too_many_changes_report_every_key(self):
        self.patch(missed_changes, "MAX_KEYS", 2)
        self.network.advance(10)
        self.assertCountEqual(self.listen(), [("deleted", None), ("edited", "server"), ("new", 2), ("same", 1)])


class LimitTests(SynchronousTestCase):
    def setUp(self):
        self.patch(missed_changes, "MAX_KEYS", 4)
        self.patch(missed_changes, "MAX_NAMES", 2)
        self.missed = MissedChanges()

    def test_largest_dictionary_gives_up_its_keys_for_good(self):
        for name, keys in ("large", "abc"), ("large", "abc"), ("small", "x"), ("small", "y"), ("large", "d"):
            self.missed.add(name, [*keys])
        self.assertEqual((self.missed.take("large"), [*self.missed.take("small")]), (None, ["x", "y"]))

    def test_taken_keys_free_their_space_and_are_no_longer_recorded(self):
        self.missed.add("one", [*"abcd"])
        self.assertEqual([*self.missed.take("one")], [*"abcd"])
        self.missed.add("one", [*"ef"])
        self.missed.add("two", [*"wxyz"])
        self.assertEqual(([*self.missed.take("one")], [*self.missed.take("two")]), ([], [*"wxyz"]))

    def test_dictionary_beyond_the_limit_of_names_counts_as_changed_even_if_there_is_room_later(self):
        for name in "one", "two", "three":
            self.missed.add(name, ["a"])
        self.assertEqual([*self.missed.take("two")], ["a"])
        self.missed.add("three", ["b"])
        self.assertIsNone(self.missed.take("three"))
