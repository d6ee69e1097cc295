"""The conversation among Nodes in virtual time. It lacks `late`, private groups and archives, which need files."""

from twisted.trial.unittest import SynchronousTestCase

from tests.readers.conversation import (
    CONFIG,
    EPHEMERAL_STEPS,
    STEPS,
    Conversation,
    answer_calls,
    ban,
    end,
    history,
    report,
)
from tests.readers.drivers import Memory
from tests.readers.table import EPHEMERAL_READERS, FIRST, JOINED, READERS, Listener
from twisted_p2p import History
from twisted_p2p.testing import MemoryNetwork


class ConversationTests(SynchronousTestCase):
    def begin(self, readers=READERS, **group):
        """Start the speakers, in the group with these options if there are any."""
        self.net, self.readers, self.group = MemoryNetwork(config=CONFIG), readers, group
        self.driver = Memory(self.net)
        self.talk = Conversation(self.driver, *[self.join(self.make_peer()) for _ in range(3)])

    def make_peer(self, **options):
        if not self.group:
            return self.net.node(start=False, **options)
        node = self.net.node()
        self.driver.run(node.when_ready)
        return node.group(**self.group, **options)

    def join(self, peer):
        peer.startService()
        self.driver.run(peer.join_network if self.group else peer.when_ready)
        self.net.settle()
        return peer

    def listen(self, name):
        resumes = "ephemeral" not in self.group
        listener = Listener(name, self.driver, self.make_peer(history=History()), self.readers, resumes)
        self.addCleanup(self.driver.run, listener.peer.stopService)  # That ends its readers.
        if name == "listener":
            answer_calls(listener)
        listener.create_readers(FIRST)
        listener.read_reference()
        self.join(listener.peer)
        listener.create_readers(JOINED)
        return listener

    def assert_no_cell_differs(self, steps, has_newcomer=False):
        self.talk.listeners.append(self.listen("listener"))
        self.talk.play([*steps, end])
        found = report(self.talk.judge([self.listen("newcomer")] if has_newcomer else []))
        self.assertFalse(found, found)

    def test_every_reader_of_a_listener_and_of_a_newcomer_shows_the_conversation(self):
        for group in {}, {"name": "room"}:
            self.begin(**group)
            history(self.talk)
            self.assert_no_cell_differs(STEPS, has_newcomer=True)

    def test_every_reader_shows_the_reply_to_a_banned_peer_and_its_gap(self):
        for group in {}, {"name": "room"}:
            self.begin(**group)
            self.assert_no_cell_differs([*STEPS, ban])

    def test_every_reader_of_an_ephemeral_group_shows_the_conversation(self):
        self.begin(EPHEMERAL_READERS, name="live", ephemeral=True)
        self.assert_no_cell_differs([*EPHEMERAL_STEPS, ban])
