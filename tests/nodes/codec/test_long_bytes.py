"""Long bytes values take another decoder than short ones. Both must accept the same text."""

import itertools

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.codec.messages import UNREADABLE, decode_value


def ending(groups, tail):
    """Return the bytes that `tail` adds to a marked value, or None if the value is refused."""
    json = b'"\\u0051UJD' + msgspec.json.encode("QUJD" * groups + tail)[1:]
    try:
        return decode_value(json).removeprefix(b"ABC" * (groups + 1))
    except UNREADABLE:
        return None


class LongBytesTests(SynchronousTestCase):
    def test_long_and_short_values_agree_on_padding_and_invalid_characters(self):
        self.assertEqual((ending(300, "QQ=="), ending(300, "Q===")), (b"A", None))
        for size in range(5):
            for tail in map("".join, itertools.product("QR=\n-é", repeat=size)):
                self.assertEqual(ending(300, tail), ending(0, tail), repr(tail))
