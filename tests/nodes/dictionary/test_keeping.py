"""A dictionary outlives its writers on a server that has never opened it, or the server reports that it has not."""

from pathlib import Path

import attrs
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.cluster import SHORT
from tests.nodes.dictionary.test_durability import failing
from tests.nodes.log.test_reader import UnreadableLog
from twisted_p2p import DataDirError, Gap, LogDamaged
from twisted_p2p.core.actions import Bundle
from twisted_p2p.nodes.dictionary import keeper, log_follower, log_indexer, merge_rounds, passive_copies
from twisted_p2p.nodes.dictionary import records as record_table
from twisted_p2p.nodes.dictionary.log_indexer import LogIndexer
from twisted_p2p.nodes.dictionary.merge_rounds import WRITES_LOST
from twisted_p2p.nodes.dictionary.server import DictionaryServer
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.store.auxiliary_db import SideDatabase
from twisted_p2p.store.dictionary_db import DictionaryDatabase
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.overview import NodeOverview


class KeepingCase(SynchronousTestCase):
    """A server, and programs that join it one after the other."""

    config = SHORT

    def setUp(self):
        self.network = MemoryNetwork(config=self.config)
        self.server = self.network.node()
        self.lost = {self.server.peer: WRITES_LOST}

    def join(self):
        node = self.network.node(join=[self.server])
        self.network.result(node.when_ready())
        return node

    def write(self, name="d", /, **items):
        """Run a program that writes keys without reading, and leaves once the server has confirmed them."""
        node = self.join()
        node.dictionary(name).update(items)
        receipt = self.network.result(node.dictionary(name).who_has([*items][-1]))
        self.assertIn(self.server.peer, receipt.has)
        self.network.result(node.stopService())

    def complete(self, node, name="d"):
        copy = node.dictionary(name)
        self.network.result(copy.when_complete())
        return dict(copy), copy.skipped

    def read(self, name="d"):
        """Run a program that reads a dictionary, and return its copy and the skipped members."""
        node = self.join()
        found = self.complete(node, name)
        self.network.result(node.stopService())
        return found

    def ask(self, request, name="d"):
        return self.server.dictionaries.answer(Direct(request, "f" * 64, f"p2p.dictionary.{name}", 0.0, True))

    def expire(self):
        last = self.server.shell.core.log.last
        self.network.advance(200)
        self.assertGreater(self.server.shell.core.log.first, last)

    def restart(self):
        self.network.kill(self.server)
        self.server = self.network.restart(self.server)
        self.server.reopen_dictionaries()

    def stored(self):
        self.network.advance(1)
        return self.server.shell.dictionaries.names_with_entries()


class DiskTests(KeepingCase):
    """The server has a data directory."""

    def test_counter_of_successive_programs_survives_expiry_and_restarts(self):
        for count, step in enumerate((bool, self.expire, self.restart, bool), 1):
            self.write(runs=self.read()[0].get("runs", 0) + 1)
            step()
            self.assertEqual(self.read(), ({"runs": count}, {}))

    def test_kept_dictionary_is_neither_listed_nor_held_in_memory(self):
        self.write(ann=1)
        self.restart()
        self.read()
        self.network.advance(200)
        registry = self.server.dictionaries
        self.assertEqual((registry.counts(), registry._opened, len(registry._passive)), ({}, {}, 0))
        self.assertEqual((self.server.shell.dictionaries.names(), self.stored()), ([], ["d"]))

    def test_older_write_does_not_replace_a_stored_one(self):
        self.write(ann="new")
        node = self.join()
        node.broadcast_prepared(
            [node.prepare(None, "p2p.dictionary.d", validates=False)._replace(value=b'["ann",1,"old"]')]
        )
        self.expire()
        self.assertEqual(self.read(), ({"ann": "new"}, {}))

    def test_log_of_an_earlier_release_is_indexed_at_the_start(self):
        """So is a write that a crash has left only in the log."""
        earlier = self.patch(LogIndexer, "on_bundles", lambda *_: None)
        self.write(ann=1)
        earlier.restore()
        self.restart()
        self.assertEqual(self.network.result(self.ask("who"))[0], False)
        self.read("other")  # a restarted peer expires nothing until another peer has confirmed the time
        self.expire()
        self.assertEqual(self.read(), ({"ann": 1}, {}))

    def test_request_does_not_wait_for_the_indexing_of_other_dictionaries(self):
        earlier = self.patch(LogIndexer, "on_bundles", lambda *_: None)
        for name in "eeeeeed":
            self.write(name, ann=1)
        earlier.restore()
        self.patch(log_indexer, "BATCH_BYTES", 1)
        self.restart()
        indexer, order = internals_of(self.server).indexer, []
        calls = [
            self.ask("who", name).addCallback(lambda reply: order.append((bool(reply), indexer._is_behind)))
            for name in ("d", "unknown")
        ]
        self.network.result(calls[0])
        self.assertEqual(order, [(False, True), (True, False)])

    def test_scan_takes_smaller_steps_among_writes(self):
        """Storing a full batch blocks the reactor for 0.2 s, which would slow down every handshake."""
        earlier = self.patch(LogIndexer, "on_bundles", lambda *_: None)
        for name in "abcdef":
            self.write(name, ann="x" * 1_000)
        earlier.restore()
        counts, find = [], log_indexer.bundles_with_writes
        self.patch(log_indexer, "BATCH_BYTES", 4_000)
        self.patch(log_indexer, "bundles_with_writes", lambda entries: counts.append(len(entries)) or find(entries))
        self.restart()
        self.assertEqual((self.stored(), counts[0] > 1, {*counts[1:]}), ([*"abcdef"], True, {1}))

    def test_indexed_part_of_the_log_is_not_read_again(self):
        self.write(ann=1)
        self.network.advance(1)
        self.patch(keeper.DictionaryKeeper, "_add", failing(AssertionError("read again")))
        self.restart()
        self.assertEqual(self.read(), ({"ann": 1}, {}))

    def test_closed_dictionary_keeps_later_writes(self):
        self.server.dictionary("d").close()
        self.write(ann=1)
        self.expire()
        self.assertEqual(self.read(), ({"ann": 1}, {}))

    def test_write_that_arrives_while_the_server_leaves_is_stored(self):
        self.server.dictionary("d")
        self.server.dictionaries.end()
        internals_of(self.server).indexer.end()
        self.write(ann=1)
        self.assertEqual([row[1] for rows in self.server.shell.dictionaries.read("d") for row in rows], ["ann"])

    def fill_disk(self):
        return self.patch(DictionaryDatabase, "keeping", failing(DataDirError("The disk is full.")))

    def test_server_that_cannot_store_serves_its_log_and_stores_it_later(self):
        self.write(ann=1)
        self.expire()
        full = self.fill_disk()
        with capturedLogs() as events:
            self.write(bob=2)
            self.write("e", cid=3)
            for _ in range(2):
                found = [self.read(name) for name in ("d", "e", "unknown")]
                self.assertEqual(found, [({"ann": 1, "bob": 2}, {}), ({"cid": 3}, {}), ({}, {})])
                self.network.advance(6)
        self.assertEqual("".join(map(formatEvent, events)).count("The disk is full."), 1)
        full.restore()
        self.expire()
        self.restart()
        self.assertEqual((self.read(), self.read("e")), (({"ann": 1, "bob": 2}, {}), ({"cid": 3}, {})))
        self.assertEqual([row[-1] for row in self.server.shell.dictionaries.kept_records()], [b"", b""])

    def test_write_that_expires_before_it_can_be_stored_is_reported(self):
        full = self.fill_disk()
        self.write(ann=1)
        self.expire()
        self.assertEqual(self.read(), ({}, self.lost))
        full.restore()
        self.network.advance(10)
        self.restart()
        self.assertEqual(self.read(), ({}, self.lost))

    def test_store_that_cannot_be_created_leaves_no_unreadable_file(self):
        database = self.server.shell.dictionaries = DictionaryDatabase(Path(self.mktemp()))
        self.patch(SideDatabase, "_upgrade", failing(OSError("No space left on device")))
        self.write(ann=1)
        self.assertEqual((self.read(), database.exists), (({"ann": 1}, {}), False))

    def test_log_damage_that_the_scan_finds_is_raised_once_to_a_reader_of_the_gap(self):
        self.write(ann=1)
        self.network.advance(1)
        core = self.server.shell.core
        log = core.log
        log.skip(("a" * 64, 7), 1, 1, self.network.world.now)  # what the repair leaves
        for position in (0, 0), self.server.shell.dictionaries.indexed_position():
            self.patch(DictionaryDatabase, "indexed_position", lambda _, position=position: position)
            core.log = damaged = UnreadableLog(log, LogDamaged())
            indexer = LogIndexer(internals_of(self.server).readers)
            if position[0]:  # only the read of the fingerprint fails
                damaged.entries = lambda after, size: UnreadableLog.entries(damaged, 0, 0) if size == 1 else []  # noqa: B023
            indexer.catch_up()
            core.log = log
            indexer.end()
            self.assertEqual(self.network.result(self.server.messages().next_batch(1)), [])
            reader = self.server.messages(after=0)
            self.assertRaises(LogDamaged, self.network.result, reader.next_batch())
            self.assertEqual([*map(type, self.network.result(reader.next_batch()))], [Gap])

    def test_open_dictionary_applies_the_log_before_it_answers(self):
        self.complete(self.server)
        self.patch(log_follower.LogFollower, "_on_wake", lambda *_: None)
        self.write(ann=1)
        self.assertEqual(self.read(), ({"ann": 1}, {}))

    def test_removed_dictionary_stays_removed_until_it_is_opened(self):
        self.write(ann=1)
        self.assertEqual([self.server.dictionaries.remove("d") for _ in range(2)], [True, False])
        self.write(bob=2)
        self.restart()
        self.assertEqual((self.read(), self.stored()), (({}, self.lost), []))
        self.server.dictionary("d").close()
        self.write(cid=3)
        self.expire()
        self.restart()
        self.assertEqual(self.read(), ({"ann": 1, "bob": 2, "cid": 3}, {}))

    def test_removal_is_not_reported_to_a_peer_that_has_the_writes(self):
        holder = self.join()
        holder.dictionary("d")
        self.write(ann=1)
        self.server.dictionary("d").remove()
        self.assertEqual((self.complete(holder), self.read()), (({"ann": 1}, {}),) * 2)

    def test_rows_of_a_damaged_file_return_from_the_log_and_removals_last(self):
        path = Path(self.mktemp())
        database = self.server.shell.dictionaries = DictionaryDatabase(path)
        self.addCleanup(database.close)
        for name in "def":
            self.write(name, ann=1, bob=2)
        self.server.dictionaries.remove("f")
        with database._database.use() as connection:
            connection.execute("UPDATE entries SET stamp = 0 WHERE name = 'd' AND key = 'ann'")
        self.assertEqual(self.read(), ({"ann": 1, "bob": 2}, {}))
        self.assertEqual((database.losses, database.names(), self.stored()), (1, [], ["d", "e"]))

    def test_loaded_copy_gets_the_writes_that_have_left_the_log_from_the_store(self):
        self.patch(passive_copies.PassiveCopies, "unload_idle", lambda _: None)
        self.write(ann=1)
        self.network.advance(1)
        before = self.network.result(self.ask("who"))
        self.write(bob=2)
        self.expire()
        self.assertEqual(len(self.server.dictionaries._passive), 1)
        updated = self.network.result(self.ask("who"))
        self.server.dictionaries._passive.unload("d")
        self.assertEqual(updated, self.network.result(self.ask("who")))
        self.assertNotEqual(updated, before)

    def test_loaded_copies_are_limited(self):
        self.patch(passive_copies, "LOADED_MAX", 2)
        for name in "abc":
            self.write(name, ann=1)
        self.assertEqual([self.read(name) for name in "abc"], [({"ann": 1}, {})] * 3)
        self.assertEqual(len(self.server.dictionaries._passive), 2)


class LargeDictionaryTests(KeepingCase):
    """The server replies to "who" without loading the dictionary."""

    def setUp(self):
        super().setUp()
        self.patch(passive_copies, "SMALL_BYTES", 3_000)
        self.keys = dict.fromkeys((f"key {number}" for number in range(40)), 1)

    def test_outdated_holder_fetches_the_latest_write(self):
        holder = self.join()
        holder.dictionary("d").update(self.keys)
        for count in (1, 2):
            self.complete(holder)
            self.network.advance(1)
            self.network.result(holder.stopService())
            self.write(runs=count)
            self.expire()
            holder = self.network.restart(holder)
            self.assertEqual(self.complete(holder), (self.keys | {"runs": count}, {}))
            self.network.advance(200)

    def test_only_an_expired_write_is_reported(self):
        self.server.shell.dictionaries = None
        self.write(**self.keys, ann=1)
        self.assertEqual(self.read(), (self.keys | {"ann": 1}, {}))
        self.expire()
        self.write(**self.keys)
        self.assertEqual(self.read(), (self.keys, self.lost))


class LimitTests(KeepingCase):
    """The server has room for three small keys."""

    config = attrs.evolve(SHORT, kept_dictionary_bytes=1_000)

    def test_least_recently_written_is_dropped_and_reported(self):
        for name in "abca":
            self.write(name, ann=1)
        self.restart()
        monitor = NodeOverview(self.server, self.network.world.seconds).findings
        with capturedLogs() as events:
            self.write("d", ann=1)
            self.assertEqual(self.stored(), ["a", "c", "d"])
        self.assertIn("has dropped the dictionary 'b'", "".join(map(formatEvent, events)))
        monitor.check()
        self.assertIn("dictionary-dropped", monitor.codes())
        self.assertEqual(self.read("b"), ({"ann": 1}, {}))  # from the log
        self.expire()
        self.restart()
        self.assertEqual(self.read("b"), ({}, self.lost))

    def test_dictionary_that_was_ever_opened_is_not_dropped(self):
        self.write("a", ann=1)
        self.expire()
        self.server.dictionary("a").close()
        self.network.kill(self.server)
        self.server = self.network.restart(self.server)
        self.write("a", bob=1, cid=1, dan=1)
        for name in "bcde":
            self.write(name, ann=1)
        self.assertEqual(self.stored(), ["a", "c", "d", "e"])
        self.expire()
        self.assertEqual(len(self.read("a")[0]), 4)

    def test_number_of_names_is_limited(self):
        self.patch(keeper, "KEPT_MAX", 2)
        for name in "abcdef":
            self.write(name, ann=1)
        self.assertEqual(self.stored(), ["e", "f"])
        self.assertEqual(sorted(row[0] for row in self.server.shell.dictionaries.kept_records()), [*"cdef"])

    def test_server_that_opens_a_dropped_dictionary_does_not_call_it_complete(self):
        self.write(ann=1, bob=1, cid=1, dan=1)
        self.expire()
        self.assertEqual(self.complete(self.server), ({}, self.lost))
        self.assertIs(self.network.result(self.ask("who"))[0], False)
        self.assertEqual(self.read(), ({}, self.lost))
        self.write(ann=2, bob=2, cid=2, dan=2)
        self.assertEqual(self.complete(self.server)[1], {})
        self.assertIs(self.network.result(self.ask("who"))[0], True)


class MemoryTests(KeepingCase):
    """The server has no data directory."""

    def setUp(self):
        super().setUp()
        self.server.shell.dictionaries = None

    def test_passive_copy_refuses_entries(self):
        self.write(ann=1)
        self.assertRaisesRegex(Exception, "is full", self.network.result, self.ask(["take", ""]))

    def test_writes_in_the_log_are_served(self):
        for count in (1, 2, 3):
            self.write(runs=self.read()[0].get("runs", 0) + 1)
            self.assertEqual(self.read(), ({"runs": count}, {}))

    def test_only_the_entries_of_the_requested_name_are_read(self):
        for name in "ada":
            self.write(name, ann=1)
        read = []
        self.patch(
            passive_copies, "read_batch", lambda *given: read.append(log_follower.read_batch(*given)) or read[-1]
        )
        self.assertEqual((self.read("unknown"), self.read()), (({}, {}), ({"ann": 1}, {})))
        self.assertEqual([batch.count for batch in read], [1])

    def test_size_of_the_marked_writes_is_estimated(self):
        """It decides whether a copy is loaded to reply to "who"."""
        self.write(**dict.fromkeys("abcd", "x" * 98))
        self.network.advance(1)
        self.assertEqual(internals_of(self.server).indexer.keeper.find("d").marked_size, 4 * (300 + 100))

    def test_unreadable_bundle_has_no_writes_while_a_dictionary_is_open(self):
        bundle = Bundle("a" * 64, 1, 1, b'["p2p.dictionary.d"]', 1, False)
        self.assertEqual(log_follower.writes_by_topic([bundle], lambda topic: False), {})

    def test_one_expired_write_among_many_is_reported(self):
        keys = dict.fromkeys((f"key {number}" for number in range(100)), 1)
        self.write(**keys, ann=1)
        self.expire()
        self.write(**keys)
        self.assertEqual(self.read(), (keys, self.lost))

    def test_expired_write_that_was_replaced_is_not_reported(self):
        self.write(ann=1)
        self.expire()
        self.write(ann=2)
        self.assertEqual(self.read(), ({"ann": 2}, {}))

    def test_closed_dictionary_is_served_from_the_log_and_then_reported(self):
        copy = self.server.dictionary("d")
        self.write(ann=1)
        copy.close()
        self.assertEqual(self.read(), ({"ann": 1}, {}))
        self.expire()
        self.assertEqual((self.read(), self.complete(self.server)), (({}, self.lost),) * 2)

    def test_removed_dictionary_is_not_served_from_the_log(self):
        self.write(ann=1)
        self.server.dictionary("d").remove()
        self.assertEqual(self.read(), ({}, self.lost))

    def test_marks_of_removed_dictionaries_are_limited(self):
        self.patch(record_table, "MARKS_MAX", 20)
        for name in "abcd":
            copy = self.server.dictionary(name)
            self.write(name, **dict.fromkeys("abcdefghij", 1))
            copy.remove()
        records = map(internals_of(self.server).indexer.keeper.find, "abcd")
        self.assertLessEqual(sum(len(record.marks) for record in records), 20)

    def test_index_is_limited_and_the_log_is_still_served(self):
        self.patch(record_table, "MARKS_MAX", 20)
        self.patch(record_table, "NUMBERS_MAX", 2)
        for run in range(5):
            self.write(**{f"{run}/{number}": 1 for number in range(10)})
        self.assertEqual(len(self.read()[0]), 50)
        record = internals_of(self.server).indexer.keeper.find("d")
        self.assertEqual((len(record.marks) <= 20, record.numbers), (True, None))


class BystanderTests(KeepingCase):
    """Members that have joined at different times, and so have different parts of a dictionary."""

    def setUp(self):
        super().setUp()
        self.holder, self.others = self.join(), []
        for run in range(4):
            self.holder.dictionary("d").update({f"{run}/{number}": 1 for number in range(20)})
            self.network.advance(1)
            self.others.append(self.join())
        self.network.settle()

    def record_requests(self):
        """Return the set of the nodes that are asked for hashes or entries from now on."""
        served, answer = set(), DictionaryServer._answer

        def record(server, request):
            served.add(server.replica.node)
            return answer(server, request)

        self.patch(DictionaryServer, "_answer", record)
        return served

    def test_nothing_is_fetched_from_them_if_a_complete_holder_has_their_samples(self):
        served = self.record_requests()
        copy, skipped = self.read()
        self.assertEqual((len(copy), skipped, served), (80, {}, {self.holder}))

    def test_large_dictionary_is_not_loaded_only_to_describe_it(self):
        self.patch(passive_copies, "SMALL_BYTES", 3_000)
        self.network.advance(200)
        copy, skipped = self.read()
        loaded = [len(node.dictionaries._passive) for node in (self.server, *self.others)]
        self.assertEqual((len(copy), skipped, loaded), (80, {}, [0] * 5))

    def test_sole_holder_fetches_only_a_few_after_its_restart(self):
        self.patch(merge_rounds, "FRUITLESS_MAX", 1)
        self.network.result(self.holder.stopService())
        served = self.record_requests()
        copy, skipped = self.complete(self.network.restart(self.holder))
        self.assertEqual((len(copy), skipped, len(served)), (80, {}, 1))

    def test_unreachable_one_is_skipped_if_its_sample_has_nothing_new(self):
        self.network.result(self.holder.stopService())
        reader, far = self.join(), self.others[0]
        self.network.partition([reader], [far])
        self.network.advance(5)
        self.patch(merge_rounds, "FRUITLESS_MAX", 10)
        copy, skipped = self.complete(reader)
        self.assertEqual((len(copy), [*skipped]), (80, [far.peer]))

    def test_their_parts_are_merged_without_a_holder(self):
        self.network.result(self.holder.stopService())
        self.network.result(self.server.stopService())
        self.server = self.others[-1]
        self.network.settle()
        copy, skipped = self.read()
        self.assertEqual((len(copy), skipped), (60, {}))
