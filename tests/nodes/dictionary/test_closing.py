"""Closing and removing a dictionary, serving a stored one, and the cost of an idle one."""

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.cluster import SHORT
from tests.nodes.dictionary.test_durability import failing
from twisted_p2p import DataDirError, NotRunning
from twisted_p2p.store.dictionary_db import DictionaryDatabase
from twisted_p2p.testing import MemoryNetwork


class ClosingTests(SynchronousTestCase):
    """The only holder of a dictionary."""

    def setUp(self):
        self.network = MemoryNetwork(config=SHORT)
        self.node = self.network.node()
        self.copy = self.node.dictionary("d")
        self.copy["ann"] = 1

    def fetch(self):
        """Return what a newcomer gets."""
        newcomer = self.network.node(join=[self.node])
        copy = newcomer.dictionary("d")
        self.network.result(copy.when_complete())
        self.network.result(newcomer.stopService())
        return dict(copy)

    def test_closed_dictionary_refuses_writes_and_can_be_reopened(self):
        """The write just before the close is stored."""
        self.copy.close()
        self.copy.close()
        self.assertRaisesRegex(NotRunning, "was closed", self.copy.__setitem__, "bob", 2)
        self.network.advance(100)
        self.assertEqual(dict(self.node.dictionary("d")), {"ann": 1})

    def test_closed_dictionary_is_served_and_unloaded_again(self):
        """It takes memory only while other peers ask for it."""
        self.copy.close()
        self.network.advance(100)
        self.assertEqual(self.fetch(), {"ann": 1})
        self.network.advance(200)
        self.assertEqual(self.node.dictionaries._opened, {})

    def test_stored_dictionary_is_served_before_the_program_opens_it(self):
        """A restarting holder does not deny its dictionary."""
        self.network.advance(100)
        self.network.kill(self.node)
        self.node = self.network.restart(self.node)
        self.assertEqual(self.fetch(), {"ann": 1})

    def test_close_fails_while_changes_cannot_be_stored(self):
        """The dictionary stays open, so nothing is lost."""
        full = self.patch(DictionaryDatabase, "store", failing(DataDirError("The disk is full.")))
        self.assertRaises(DataDirError, self.copy.close)
        full.restore()
        self.assertIs(self.node.dictionary("d"), self.copy)

    def test_removed_dictionary_is_neither_stored_nor_served(self):
        """Other dictionaries stay."""
        self.node.dictionary("e")["bob"] = 2
        self.network.advance(100)
        self.copy.remove()
        self.network.advance(100)
        self.assertEqual((self.node.shell.dictionaries.names(), self.fetch()), (["e"], {}))

    def test_empty_dictionary_is_kept_over_a_restart(self):
        """A server that was prepared before the first write has that write for later peers."""
        self.node.dictionary("empty")
        self.network.kill(self.node)
        self.node = self.network.restart(self.node)
        self.node.reopen_dictionaries()
        self.assertEqual([each.replica.name for each in self.node.dictionaries.list_open()], ["d", "empty"])

    def test_logged_write_is_replayed_before_the_first_read(self):
        """The store could not be written before the crash."""
        full = self.patch(DictionaryDatabase, "store", failing(DataDirError("The disk is full.")))
        self.network.advance(1)
        self.network.kill(self.node)
        full.restore()
        self.assertEqual(dict(self.network.restart(self.node).dictionary("d")), {"ann": 1})

    def test_value_beyond_the_depth_limit_is_ignored(self):
        """Such a value could make a page unreadable for other peers."""
        other = self.network.node()
        self.network.settle()
        for depth in (200, 201):
            value = b'["%d",1,%b]' % (depth, b"[" * depth + b"]" * depth)
            other.broadcast_prepared([other.prepare(None, "p2p.dictionary.d", validates=False)._replace(value=value)])
        self.network.settle()
        self.assertEqual([*self.fetch()], ["200", "ann"])
