"""The tests of `test_reader.py` that take too long for the unit suite."""

import attrs

from tests.nodes.log.test_reader import CrashCase, MissingMessageCase, values
from twisted_p2p import LAN


class MissingMessageTests(MissingMessageCase):
    """Messages that cannot be read are reported."""

    def test_gap_is_reported_even_if_no_message_follows(self) -> None:
        self.begin(attrs.evolve(LAN, retention_age=100))
        reader = self.two.messages()
        self.broadcast(*range(3))
        self.world.run(1000)
        self.assertEqual(values(self.drain(reader)), [(1, 3)])


class CrashTests(CrashCase):
    """An application that stores its cursor with its state processes each message exactly once."""

    def test_resuming_after_each_item_returns_exactly_the_rest(self) -> None:
        self.begin(attrs.evolve(LAN, retention_count=8))
        self.one.broadcast_all(range(5))
        self.broadcast(*range(5, 9))
        whole = self.collect(0).items
        for number, item in enumerate(whole):
            self.assertEqual(self.collect(item.cursor).items, whole[number + 1 :])
