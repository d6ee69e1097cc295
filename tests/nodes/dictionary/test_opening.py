"""Opening a dictionary reads only the part of the log that the store may lack, and still has every write."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.test_durability import failing
from tests.nodes.dictionary.test_keeping import KeepingCase
from twisted_p2p import LAN, DataDirError
from twisted_p2p.core.actions import Bundle
from twisted_p2p.nodes.dictionary import keeper, log_follower
from twisted_p2p.nodes.dictionary.log_follower import LogFollower
from twisted_p2p.nodes.dictionary.log_indexer import LogIndexer
from twisted_p2p.nodes.dictionary.lww_map import part_of
from twisted_p2p.store.dictionary_db import DictionaryDatabase


def ignore(*_):
    """Do nothing."""


class OpeningCase(KeepingCase):
    """The writers have left, so the server has only its own store and log."""

    config = LAN

    def open(self, name="d"):
        """Return what a dictionary has as soon as it is open, and the number of log entries that this has read."""
        batches, read_batch = [], log_follower.read_batch
        patch = self.patch(log_follower, "read_batch", lambda *given: batches.append(read_batch(*given)) or batches[-1])
        content = dict(self.server.dictionary(name))
        patch.restore()
        return content, sum(batch.count for batch in batches)

    def restart(self, is_killed=False):
        if is_killed:
            self.network.kill(self.server)
        else:
            self.network.result(self.server.stopService())
        self.server = self.network.restart(self.server)

    def fail_to_store(self, method):
        self.addCleanup(self.flushLoggedErrors)
        return self.patch(DictionaryDatabase, method, failing(DataDirError("The disk is full.")))


class StoredTests(OpeningCase):
    def test_new_and_never_opened_dictionaries_read_no_log(self):
        self.write(ann=1)
        self.write("other", bob=2)
        self.assertEqual([self.open("new"), self.open()], [({}, 0), ({"ann": 1}, 0)])

    def test_dictionary_that_is_opened_right_after_the_start_reads_no_log(self):
        self.write(ann=1)
        self.restart()
        self.assertEqual(self.open(), ({"ann": 1}, 0))

    def test_closed_dictionary_reads_no_log_in_this_run_or_a_later_one(self):
        self.write(ann=1)
        self.server.dictionary("d").close()
        self.write(bob=2)
        self.assertEqual(self.open(), ({"ann": 1, "bob": 2}, 0))
        self.restart()
        self.network.advance(1)
        self.write(eve=3)
        self.restart()
        self.assertEqual(self.open(), ({"ann": 1, "bob": 2, "eve": 3}, 0))

    def test_writes_that_an_open_dictionary_had_not_stored_at_a_crash_are_replayed(self):
        self.write(ann=1)
        self.server.dictionary("d").close()
        self.server.dictionary("d")
        lagging = self.patch(LogFollower, "_read", lambda follower: setattr(follower, "_is_failing", True))
        self.write(bob=2)
        self.write("other", eve=3)
        self.network.advance(1)
        self.network.kill(self.server)
        lagging.restore()
        self.server = self.network.restart(self.server)
        self.assertEqual(self.open()[0], {"ann": 1, "bob": 2})

    def test_dictionary_that_is_closed_while_it_lags_is_replayed(self):
        self.write(ann=1)
        shared = self.server.dictionary("d")
        lagging = self.patch(LogFollower, "_read", lambda follower: setattr(follower, "_is_failing", True))
        self.write(bob=2)
        shared.close()
        lagging.restore()
        self.assertEqual(self.open()[0], {"ann": 1, "bob": 2})

    def test_writes_that_a_full_disk_has_refused_are_replayed(self):
        self.write(ann=1)
        self.network.advance(1)
        self.fail_to_store("keeping")
        self.write(bob=2)
        self.assertEqual(self.open()[0], {"ann": 1, "bob": 2})

    def check_opening_on_a_full_disk(self):
        """The keeper stores its position as soon as there is room, but the replica retries only after seconds."""
        full = self.fail_to_store("store")
        self.server.dictionary("d")["own"] = 4
        self.write(bob=2)
        self.write("other", eve=3)
        self.network.advance(1)
        self.network.kill(self.server)
        full.restore()
        self.server = self.network.restart(self.server)
        self.assertEqual(self.open()[0], {"ann": 1, "bob": 2, "own": 4})

    def test_closed_dictionary_that_is_opened_on_a_full_disk_loses_no_write_in_a_crash(self):
        self.write(ann=1)
        self.server.dictionary("d").close()
        self.check_opening_on_a_full_disk()

    def test_dictionary_that_is_first_opened_on_a_full_disk_loses_no_write_in_a_crash(self):
        self.write(ann=1)
        self.check_opening_on_a_full_disk()

    def restore_before_own_writes(self):
        """Let the server write to a closed and to a new dictionary, return to a backup, and fetch the writes back."""
        self.write(ann=1)
        self.server.dictionary("d").close()
        other = self.join()
        self.network.result(self.server.stopService())
        peer = self.network._peers[self.server]
        backup = peer.snapshot()
        # The snapshot lacks the store, which is therefore frozen.
        frozen = [self.patch(DictionaryDatabase, "store", ignore), self.patch(LogIndexer, "_save_checkpoint", ignore)]
        self.server = self.network.restart(self.server)
        for name in "de":
            self.server.dictionary(name)["own"] = 2
        self.network.advance(5)
        self.network.result(self.server.stopService())
        peer.restore(backup)
        for patch in frozen:
            patch.restore()
        self.server = self.network.restart(self.server)
        self.network.advance(2)
        self.network.kill(other)

    def test_own_writes_that_are_fetched_back_after_a_restore_are_replayed(self):
        self.restore_before_own_writes()
        self.assertEqual([self.open(name)[0] for name in "de"], [{"ann": 1, "own": 2}, {"own": 2}])

    def test_own_writes_that_are_fetched_back_survive_a_further_restart(self):
        self.restore_before_own_writes()
        self.restart()
        self.assertEqual([self.open(name)[0] for name in "de"], [{"ann": 1, "own": 2}, {"own": 2}])

    def test_dropped_copy_is_replayed_even_if_all_its_sampled_keys_are_written_again(self):
        self.patch(keeper, "KEPT_MAX", 4)
        self.patch(keeper, "STORED_MARKS", 4)
        for number in range(10):
            self.write(**{f"k{number}": 1})
        for name in "wxyz":
            self.write(name, ann=1)
        self.restart()
        self.write(k0=2, k1=2, k8=2, k9=2)
        self.assertEqual(len(self.open()[0]), 10)

    def test_unreadable_store_is_replaced_by_the_log(self):
        self.write(ann=1)
        self.fail_to_store("read")
        self.assertEqual(self.open()[0], {"ann": 1})

    def test_removed_dictionary_is_replayed(self):
        self.write(ann=1)
        self.server.dictionary("d").remove()
        self.assertEqual(self.open()[0], {"ann": 1})

    def test_dropped_and_forgotten_dictionaries_are_replayed(self):
        self.patch(keeper, "KEPT_MAX", 1)
        for name in "abc":
            self.write(name, ann=1)
        self.write("b", bob=2)
        self.restart()
        self.assertEqual([self.open(name)[0] for name in "ab"], [{"ann": 1}, {"ann": 1, "bob": 2}])

    def test_clear_deletes_in_the_order_of_the_store(self):
        deleted, node = [], self.join()
        node.dictionary("d").update(dict.fromkeys("abcdefgh", 1))
        self.complete(self.server)
        self.server.dictionary("d").on_change(lambda change: change.is_deleted and deleted.append(change.key))
        node.dictionary("d").clear()
        self.network.advance(1)
        self.assertEqual(deleted, sorted("abcdefgh", key=part_of))


class UnstoredTests(OpeningCase):
    config = attrs.evolve(LAN, kept_dictionary_bytes=0)

    def test_replay_begins_at_the_first_write_of_the_dictionary(self):
        for _ in range(3):
            self.write("other", bob=2)
        self.write(ann=1)
        self.assertEqual([self.open(), self.open("new")], [({"ann": 1}, 1), ({}, 0)])


class TopicFilterTests(SynchronousTestCase):
    def test_write_is_found_beside_a_batch_whose_topic_is_unreadable(self):
        batch = b'{"id":"%064x","time":1,"topic":%b,"values":[7]}'
        messages = b"[%b,%b]" % (batch % (1, b"5"), batch % (2, b'"p2p.dictionary.d"'))
        found = log_follower.writes_by_topic([Bundle("a" * 64, 1, 1, messages)], lambda topic: True)
        self.assertEqual([write.value for write in found["p2p.dictionary.d"]], [7])
