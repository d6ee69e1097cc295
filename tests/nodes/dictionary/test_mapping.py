"""Tests of the `dict`-like interface of a shared dictionary."""

import threading

from hypothesis import example, given
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.codec.test_plain_json import VALUES
from tests.nodes.dictionary.cluster import DictionaryCluster
from twisted_p2p import Change, MessageTooBig, NotJSON
from twisted_p2p.nodes.dictionary.lww_map import Entry, LwwMap
from twisted_p2p.nodes.dictionary.page_codec import canonical
from twisted_p2p.testing import MemoryNetwork


class MappingTests(SynchronousTestCase):
    """Reads, writes and change callbacks, with one or two peers."""

    def test_mapping_methods_behave_like_those_of_dict(self):
        x = DictionaryCluster(1)[0]
        x.update(ann=1, bob=[1, 2], cid={"a": None})
        self.assertEqual(dict(x), {"ann": 1, "bob": [1, 2], "cid": {"a": None}})
        self.assertEqual((x.pop("ann"), x.setdefault("ann", 7), x.setdefault("ann", 8), x.get("no")), (1, 7, 7, None))
        self.assertEqual((x.pop("no", 5), "no" in x, 5 in x, len(x)), (5, False, False, 3))
        x["bob"].append(3)
        self.assertEqual(x["bob"], [1, 2])
        for missing in (lambda: x["nobody"], lambda: x.pop("nobody"), lambda: x.pop(""), lambda: x[5]):
            self.assertRaises(KeyError, missing)
        with self.assertRaises(KeyError):
            del x["nobody"]
        self.assertEqual(x.popitem(), ("ann", 7))
        x.clear()
        self.assertEqual((len(x), list(x), bool(x)), (0, [], False))
        self.assertRaises(KeyError, x.popitem)

    def test_invalid_key_or_value_raises_and_changes_nothing(self):
        x = DictionaryCluster(1)[0]
        for key, value, error in (
            (1, 2, TypeError),
            ("a", object(), NotJSON),
            ("a", float("nan"), NotJSON),
            ("a", "x" * 70_000, MessageTooBig),
            ("a" * 2_000, 1, ValueError),
            ("", 1, ValueError),
            ("\ud800", 1, ValueError),
            ("a", "\ud800", NotJSON),
        ):
            with self.assertRaises(error):
                x[key] = value
        self.assertEqual(dict(x), {})

    def test_names_are_normalised_and_validated(self):
        """Each normalised name has one object and its own entries."""
        network = MemoryNetwork()
        node = network.node()
        self.assertIs(node.dictionary("caf\u00e9"), node.dictionary("cafe\u0301"))
        node.dictionary("a")["key"] = 1
        self.assertEqual(dict(node.dictionary("b")), {})
        for name in ("", "x" * 50, "a\nb", 5, None):
            self.assertRaises((TypeError, ValueError), node.dictionary, name)

    def test_on_change_reports_remote_writes_until_the_callback_is_removed(self):
        """Rapid changes of a key may be coalesced."""
        play, changes = DictionaryCluster(2), []
        play[1].on_change(changes.append)
        writer = play.nodes[0].peer
        play.write(0, "ann", 1)
        play.write(1, "bob", 1)
        play.network.settle()
        play.write(0, "ann", None)
        play.network.settle()
        self.assertEqual(changes, [Change("ann", 1, writer), Change("ann", None, writer, True)])
        for number in range(250):
            play[0][f"key {number}"] = number
        play[0]["key 0"] = "last"
        play.network.settle()
        self.assertEqual({each.key: each.value for each in changes[2:]} | {"bob": 1}, dict(play[0]))
        self.assertTrue(play[1].remove_callback(changes.append))
        play.write(0, "ann", 2)
        play.network.settle()
        self.assertNotEqual(changes[-1].value, 2)

    def test_local_writes_from_any_thread_are_reported_in_the_reactor_thread(self):
        play, due = DictionaryCluster(1), []
        play.copy(0).replica.listen(due.append, due.append, own=True)
        run(lambda: play[0].update(ann=1))
        self.assertEqual(due, [])
        play.network.advance(1)
        self.assertEqual(len(due), 1)
        due.pop()()
        self.assertEqual(due, [Change("ann", 1, play.nodes[0].peer)])

    def test_newcomer_is_notified_of_live_keys_but_not_of_tombstones(self):
        play, changes = DictionaryCluster(1), []
        play[0].update(ann=1, bob=2)
        play.write(0, "bob", None)
        late = play.add()
        play[late].on_change(changes.append)
        play.network.result(play[late].when_complete())
        play.network.settle()
        self.assertEqual(changes, [Change("ann", 1, play.nodes[0].peer)])
        self.assertEqual(len(play.entries(late)), 2)

    def test_failing_callback_is_logged_and_stays_registered(self):
        play, changes = DictionaryCluster(2), []
        play[1].on_change(lambda change: changes.append(change.key) or 1 / 0)
        play.write(0, "ann", 1)
        play.write(0, "bob", 1)
        play.network.settle()
        self.assertEqual(changes, ["ann", "bob"])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    @given(VALUES)
    @example({"b": {"\u00e9": 1.0, "a": [2**60]}, "a": 1e22})
    def test_value_encoding_is_canonical(self, value):
        """Peers need identical bytes to agree on an entry's hash."""
        play = DictionaryCluster(1)
        play[0]["key"] = value
        encoded = play.entry(0, "key").value
        self.assertEqual(canonical(play[0]["key"]), encoded)


class DrainTests(SynchronousTestCase):
    """`popitem` returns the keys in sorted order, without listing them each time."""

    def test_popitem_follows_additions_deletions_and_rollbacks(self):
        play = DictionaryCluster(1)
        x = play[0]
        x.update(bob=1, cid=2, dan=3, eve=4)
        self.assertEqual(x.popitem(), ("bob", 1))
        x.update(ann=5, bob=6)
        del x["cid"]
        replica = play.copy(0).replica
        refused, _ = replica.write("ann", None, is_deleted=True)
        self.assertEqual(x.popitem(), ("bob", 6))
        replica.roll_back(refused)
        self.assertEqual([x.popitem() for _ in range(3)], [("ann", 5), ("dan", 3), ("eve", 4)])
        self.assertRaises(KeyError, x.popitem)

    def test_work_per_popitem_does_not_grow_with_the_dictionary(self):
        class Key(str):
            uses = 0

            def __hash__(self):
                Key.uses += 1
                return super().__hash__()

            def __lt__(self, other):
                Key.uses += 1
                return super().__lt__(other)

        def uses_per_key(count):
            play = DictionaryCluster(1)
            for number in range(count):
                play.copy(0).replica.entries.merge(Key(number), Entry(1, "a" * 64, b"1"))
            Key.uses = 0
            for number in range(count // 2):
                play[0].popitem()
                play[0][f"new {number}"] = 1
            return Key.uses / count

        self.assertLess(uses_per_key(400), 2 * uses_per_key(50))

    def test_keys_that_come_and_go_do_not_accumulate_after_a_popitem(self):
        entries = LwwMap()
        self.assertIsNone(entries.first_key())
        for stamp in range(1_001):
            entries.merge("ann", Entry(stamp, "a" * 64, b"" if stamp % 2 else b"1"))
        self.assertLess(len(entries._heap or ()), 200)
        self.assertEqual(entries.first_key(), "ann")

    def test_listing_the_keys_after_a_few_changes_does_not_examine_every_key(self):
        """The web UI lists them every second."""
        hashed = set()

        class Key(str):
            def __hash__(self):
                hashed.add(str(self))
                return super().__hash__()

        entries, live = LwwMap(), {f"{number:04}" for number in range(1_000)}
        for key in live:
            entries.merge(Key(key), Entry(1, "a" * 64, b"1"))
        before = entries.keys()
        changes = [("", b"1"), ("0000", b""), ("0500", b""), ("0500", b"2"), ("0500a", b"1"), ("0501", b"")]
        changes += [("0700a", b"1"), ("0700a", b""), ("0999", b""), ("z", b"1")]
        for stamp, (key, value) in enumerate(changes, 2):
            entries.merge(key, Entry(stamp, "a" * 64, value))
            (live.add if value else live.discard)(key)
        hashed.clear()
        after = entries.keys()
        self.assertLess(len(hashed), 10)
        self.assertEqual((after, len(before), before[0]), (sorted(live), 1_000, "0000"))


class InternalTopicTests(SynchronousTestCase):
    """The broadcasts that replicate dictionaries."""

    def test_dictionary_writes_are_delivered_only_if_their_topic_is_requested(self):
        network = MemoryNetwork()
        node, other = network.node(), network.node()
        each, lists, chosen = [], [], other.messages(topic="p2p.dictionary.d")
        other.on_message(each.append)
        other.on_messages(lists.extend)
        network.settle()
        node.dictionary("d")["ann"] = 1
        node.broadcast("hello", topic="p2p.mine")  # applications may use such topics
        network.settle()
        self.assertEqual([message.message for message in each], ["hello"])
        self.assertEqual([message.message for message in lists], ["hello"])
        self.assertEqual([message.message[0] for message in network.result(chosen.next_batch())], ["ann"])
        read = network.result(other.messages(after=0).next_batch())
        self.assertEqual([message.message for message in read], ["hello"])
        read = network.result(other.messages(after=0, topic="p2p.dictionary.d").next_batch())
        self.assertEqual([message.message[0] for message in read], ["ann"])


class ThreadTests(SynchronousTestCase):
    """Several threads use one replica."""

    def test_concurrent_pops_return_each_value_once(self):
        x, got = DictionaryCluster(1)[0], []
        x.update({str(number): number for number in range(300)})

        def work():
            for number in range(300):
                value = x.pop(str(number), None)
                if value is not None:
                    got.append(value)

        run(work, work, work)
        self.assertEqual(sorted(got), [*range(300)])

    def test_key_deleted_by_another_thread_during_a_copy_is_readable_once(self):
        """`dict(...)` lists the keys before it reads their values."""
        x = DictionaryCluster(1)[0]
        x.update(ann=1, bob=2)
        keys = list(x)
        run(lambda: x.pop("bob"))
        self.assertEqual({key: x[key] for key in keys}, {"ann": 1, "bob": 2})
        self.assertRaises(KeyError, lambda: x["bob"])
        self.assertEqual(dict(x), {"ann": 1})
        del x["ann"]  # a thread sees its own deletion immediately
        self.assertRaises(KeyError, lambda: x["ann"])

    def test_popitem_takes_the_next_key_if_another_thread_has_taken_the_first(self):
        x = DictionaryCluster(1)[0]
        x.update(ann=1, bob=2)

        def write_late(*args, **named):
            del x._write
            run(lambda: x.pop("ann"))
            return x._write(*args, **named)

        x._write = write_late
        self.assertEqual(x.popitem(), ("bob", 2))

    def test_setdefault_returns_its_value_although_another_thread_has_taken_it(self):
        x = DictionaryCluster(1)[0]
        publish = x._publish

        def publish_and_lose(message):
            x._publish = publish
            publish(message)
            run(lambda: x.pop("ann"))

        x._publish = publish_and_lose
        self.assertEqual((x.setdefault("ann", (1, 2)), dict(x)), ([1, 2], {}))

    def test_items_and_values_skip_a_key_that_was_deleted_during_the_iteration(self):
        x = DictionaryCluster(1)[0]
        for view, expected in (x.items(), [("ann", 1), ("cid", None)]), (x.values(), [1, None]):
            x.update(ann=1, bob=2, cid=None)
            iterator = iter(view)
            first = next(iterator)
            run(lambda: x.pop("bob"))
            self.assertEqual(list(x), ["ann", "cid"])  # a second iteration discards the retained value
            self.assertEqual(([first, *iterator], len(view)), (expected, 2))
            self.assertEqual((first in view, ("bob", 2) in view), (True, False))

    def test_interrupted_update_leaves_counts_and_hashes_correct(self):
        """A KeyboardInterrupt can occur in the middle of an update."""
        entries, right = LwwMap(), LwwMap()
        for number in range(10):
            entry = Entry(number, "a" * 64, b"1")
            right.merge(str(number), entry)
            if number == 5:
                entries._sums, sums = None, entries._sums
                self.assertRaises(TypeError, entries.merge, str(number), entry)
                entries._sums = sums
            else:
                entries.merge(str(number), entry)
        self.assertEqual((len(entries), entries.root(), entries.keys()), (10, right.root(), right.keys()))


def run(*functions):
    """Run functions in threads, and wait for them."""
    threads = [threading.Thread(target=function) for function in functions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
