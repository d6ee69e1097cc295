"""Tests for the canonical encoding of bundles."""

import json

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet
from twisted_p2p.core import wire
from twisted_p2p.sim.fake_signatures import CheapVerifier

NETWORK = "test"


class CanonicalTests(SynchronousTestCase):
    """A bundle has exactly one valid encoding, so any modification is detected."""

    def setUp(self) -> None:
        """Create a signed bundle."""
        self.origin = Puppet(0xAB, NETWORK)
        self.line = self.origin.bundle(3, "h\u00e9llo \U0001f600".encode().decode("latin-1"))

    def is_good(self, line: bytes) -> bool:
        """Return whether a peer would accept this line as an authentic bundle."""
        try:
            frame = wire.decode(line)
        except wire.BadFrame:
            return False
        if not isinstance(frame, wire.Broadcast) or isinstance(frame, wire.Unreadable):
            return False
        data = wire.bundle_bytes(NETWORK, *frame.stream, frame.seq, bytes(frame.messages))
        return CheapVerifier().verify(frame.origin, data, frame.sig)

    def test_unmodified_bundle_is_accepted(self) -> None:
        self.assertTrue(self.is_good(self.line))

    def test_any_flipped_bit_or_inserted_or_deleted_byte_is_rejected(self) -> None:
        line = self.line
        for place in range(len(line)):
            for bit in range(8):
                changed = line[:place] + bytes([line[place] ^ (1 << bit)]) + line[place + 1 :]
                self.assertFalse(self.is_good(changed), changed)
            self.assertFalse(self.is_good(line[:place] + line[place + 1 :]))
            self.assertFalse(self.is_good(line[:place] + b" " + line[place:]))
        self.assertFalse(self.is_good(line + b" "))

    @given(st.integers(0, 500), st.integers(0, 500), st.binary(max_size=10))
    @example(-7, 1, b"other")
    def test_any_replaced_byte_range_is_rejected(self, begin: int, length: int, replacement: bytes) -> None:
        line = Puppet(0xAB, NETWORK).bundle(3)
        begin %= len(line) + 1
        changed = line[:begin] + replacement + line[begin + length :]
        if changed != line:
            self.assertFalse(self.is_good(changed))

    def test_equivalent_json_in_a_non_canonical_encoding_is_rejected(self) -> None:
        fields = json.loads(self.line)
        self.assertFalse(self.is_good(json.dumps(fields).encode()))
        self.assertFalse(self.is_good(self.line[:-1] + b',"more":1}'))
        self.assertFalse(self.is_good(self.line.replace(b'"seq":3', b'"seq":3,"seq":3')))
        self.assertFalse(self.is_good(self.line.replace(b"#BROADCAST", b"#BROADCAS\\u0054", 1)))
        self.assertFalse(self.is_good(self.line.replace(b'"messages":', b'"messages":[],"messages":')))
        self.assertFalse(self.is_good(self.line + b"\r"))
