"""The marks on a batch of which only a part may have been handled in an earlier run."""

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.fakenode import message
from twisted_p2p.nodes.pubsub.claims import PositionClaim
from twisted_p2p.store.delivery_positions import _DOUBT_TIME, DeliveryPosition


class BatchMarkTests(SynchronousTestCase):
    def setUp(self):
        self.position = DeliveryPosition.in_memory(0)

    def marks(self, *times):
        batch = [msgspec.structs.replace(message(0), cursor=cursor, time=time) for cursor, time in enumerate(times, 1)]
        return [each.repeated for each in PositionClaim(None, self.position, 0).begin_batch(batch)]

    def test_batch_of_new_messages_has_no_mark(self):
        self.assertEqual(self.marks(10, 20), [False, False])

    def test_only_the_unfinished_beginning_of_a_batch_is_marked(self):
        self.position.mark_until(1)
        self.assertEqual(self.marks(10, 20), [True, False])

    def test_message_from_before_a_power_failure_is_marked_anywhere_in_a_batch(self):
        self.position._header[_DOUBT_TIME] = 15
        self.assertEqual(self.marks(20, 10, 20), [False, True, False])
