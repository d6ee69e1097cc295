"""Tests for the reachability and protocol level in a record."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.directory.reachability import (
    DOORS,
    LEVEL,
    OPEN,
    PROTOCOL_ROOM,
    hidden,
    level_of,
    more_of,
    standing_of,
)

A, B, C, D = (digits * 32 for digits in ("a1", "b2", "c3", "d4"))
LONGEST = "2001:0db8:1111:2222:3333:4444:5555:6666"

ids = st.text("0123456789abcdef", min_size=64, max_size=64)
hosts = st.sampled_from(["", "203.0.113.7", "2001:db8::1", LONGEST])


class ReachabilityTests(SynchronousTestCase):
    """Encoding and parsing the `more` field."""

    def test_record_without_a_relays_field_is_reachable(self) -> None:
        for more in ("", more_of(OPEN), "nick=ann", "p2p=2&nick=ann", "p2p-at=203.0.113.7"):
            self.assertEqual(standing_of(more), OPEN, more)

    def test_encoding_matches_the_protocol_specification(self) -> None:
        more = more_of(hidden([A, B], "203.0.113.7"))
        self.assertEqual(more, f"p2p=3&p2p-doors={A[:16]}.{B[:16]}&p2p-at=203.0.113.7")

    def test_missing_or_malformed_level_defaults_to_one(self) -> None:
        for standing in (OPEN, hidden([A])):
            self.assertEqual(level_of(more_of(standing) + "&nick=ann&p2p=7"), LEVEL)
        for more in ("", "nick=ann", "p2p=", "p2p=0", "p2p=-2", "p2p=2.0", "p2p=99999999", "p2p-new=2", "xp2p=2"):
            self.assertEqual(level_of(more), 1, more)
        self.assertEqual(level_of("p2p=3"), 3)

    @given(st.lists(ids, max_size=5, unique=True), hosts, st.sampled_from(["", "&nick=ann", "&p2p-new=1&p2p-doors="]))
    def test_reachability_round_trips_and_fits_the_reserved_length(
        self, doors: list[str], at: str, others: str
    ) -> None:
        standing = hidden(doors, at)
        more = more_of(standing)
        self.assertLessEqual(len(more), PROTOCOL_ROOM)
        self.assertEqual(standing_of(more + others), standing)
        self.assertEqual([standing.names(door) for door in doors], [n < DOORS for n in range(len(doors))])

    def test_peer_without_relays_is_still_hidden(self) -> None:
        self.assertTrue(standing_of(more_of(hidden())).is_hidden)

    def test_private_address_is_not_advertised_as_public(self) -> None:
        self.assertEqual(hidden([A], "192.168.7.1").at, "")
        self.assertEqual(standing_of(f"p2p-doors={A[:16]}&p2p-at=192.168.7.1").at, "")

    def test_malformed_duplicate_and_excess_relays_are_dropped(self) -> None:
        self.assertEqual(standing_of("p2p-doors=x.1.&p2p-at=%00"), hidden())
        doors = ".".join(door[:16] for door in (A, A, B, C, D))
        self.assertEqual(standing_of(f"p2p-doors={doors}"), hidden([A, B, C]))

    @given(st.text([chr(code) for code in range(32, 127) if chr(code) not in '"\\'], max_size=512))
    def test_any_valid_more_field_parses(self, more: str) -> None:
        standing = standing_of(f"p2p-doors={more}")
        self.assertTrue(standing.is_hidden)
        self.assertLessEqual(len(standing.doors or ()), DOORS)
