"""The queue of `Network` with a real spool, on a fake node: what a kill at some moment would leave."""

import errno
import itertools
import json
import shutil
from pathlib import Path

from tests.fakenode import THREAD_TIMEOUT, FakeNode, NetworkCase
from tests.threaded.test_signal_stop import interrupt
from twisted_p2p.errors import LogError
from twisted_p2p.store.log import spool
from twisted_p2p.threaded import broadcast_queue


class SpooledQueueTests(NetworkCase):
    def setUp(self):
        super().setUp()
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.spool = self.open_spool(self.folder, [])
        self.patch(FakeNode, "spool", self.spool)
        self.patch(broadcast_queue, "UNACCEPTED_MAX", 2)
        self.peer.start()
        self.node.accepts, self.queue, self.serials = False, self.node_thread.publishing, {}
        passed = self.node.broadcast_prepared

        def record(messages):
            self.serials[int(messages[-1].value[:9])] = getattr(messages, "serial", None)
            return passed(messages)

        self.node.broadcast_prepared = record

    def open_spool(self, folder, batches):
        opened = spool.Spool(folder / "messages.spool")
        opened.open((1, 0), 1_000, batches.extend)
        self.addCleanup(opened.close)
        return opened

    def replayed(self):
        batches = []
        self.open_spool(Path(shutil.copytree(self.folder, self.mktemp())), batches)
        return [value for batch in batches for value in json.loads(batch)["values"]]

    def accept_until(self, value):
        """Accept batches, and return their values."""
        values = []
        while value not in values:
            messages, accepted = self.node.batches.get(timeout=THREAD_TIMEOUT)
            values += [int(each[:9]) for each in messages]
            self.in_reactor(lambda accepted=accepted: accepted.callback(None))
        return values

    def test_blocked_call_is_spooled_only_if_it_has_returned_and_keeps_its_place(self):
        self.peer.broadcast_all(["1", "2"])
        waiting, _ = self.queue.begin(self.node.prepare("3"))
        self.queue.post(self.node.prepare("4"))
        self.assertEqual(self.replayed(), [1, 2, 4])
        self.assertEqual(self.accept_until(4), [1, 2, 3, 4])
        waiting.result(THREAD_TIMEOUT)
        self.assertEqual(self.serials, {2: 2, 3: None, 4: 3})

    def test_serial_of_a_batch_omits_the_posted_messages_that_still_wait(self):
        for number in range(1, 8):
            self.queue.post(self.node.prepare(f"{number}"))
        self.accept_until(7)
        self.assertEqual([*self.serials], [*self.serials.values()])

    def test_without_room_for_the_spool_a_call_waits_for_its_commit_or_raises(self):
        def fail(*_):
            raise OSError(errno.ENOSPC, "No space left on device")

        self.patch(spool._MappedBlock, "open", fail)
        large = self.node.prepare("1" + " " * spool.FIRST_BLOCK_BYTES)
        self.assertRaises(LogError, self.queue.post, large)
        waiting, _ = self.queue.begin(large)
        self.in_reactor(bool)
        self.assertFalse(waiting.done())
        self.accept_until(1)
        waiting.result(THREAD_TIMEOUT)

    def test_broadcast_of_a_signal_handler_overwrites_no_other(self):
        """A trace function can also run between the stores, which a handler cannot. So the loop ends before them."""
        self.patch(broadcast_queue, "UNACCEPTED_MAX", 1_000)
        numbers = itertools.count(1)

        def broadcast():
            self.peer.broadcast(f"{next(numbers)}")

        for line in range(8):
            self.assertTrue(interrupt(broadcast, ("add",), line, broadcast))
        broadcast()
        self.assertEqual(self.replayed(), self.accept_until(17))
        self.assertEqual(sorted(self.replayed()), [*range(1, 18)])
