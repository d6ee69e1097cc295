"""What a record says of how its peer is reached, and which frames it knows."""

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


class StandingTests(SynchronousTestCase):
    """From `more`, and to it."""

    def test_open(self) -> None:
        """A peer that can be dialled says nothing of that, and so do old ones."""
        for more in ("", more_of(OPEN), "nick=ann", "p2p=2&nick=ann", "p2p-at=203.0.113.7"):
            self.assertEqual(standing_of(more), OPEN, more)

    def test_example(self) -> None:
        """The spelling is that of the protocol page."""
        more = more_of(hidden([A, B], "203.0.113.7"))
        self.assertEqual(more, f"p2p=3&p2p-doors={A[:16]}.{B[:16]}&p2p-at=203.0.113.7")

    def test_level(self) -> None:
        """A peer says which frames it knows; of one that does not, or says nonsense, none is expected but the first."""
        for standing in (OPEN, hidden([A])):
            self.assertEqual(level_of(more_of(standing) + "&nick=ann&p2p=7"), LEVEL)
        for more in ("", "nick=ann", "p2p=", "p2p=0", "p2p=-2", "p2p=2.0", "p2p=99999999", "p2p-new=2", "xp2p=2"):
            self.assertEqual(level_of(more), 1, more)
        self.assertEqual(level_of("p2p=3"), 3)

    @given(st.lists(ids, max_size=5, unique=True), hosts, st.sampled_from(["", "&nick=ann", "&p2p-new=1&p2p-doors="]))
    def test_there_and_back(self, doors: list[str], at: str, others: str) -> None:
        """What was said is read again, whatever stands behind it, and leaves the application its part."""
        standing = hidden(doors, at)
        more = more_of(standing)
        self.assertLessEqual(len(more), PROTOCOL_ROOM)
        self.assertEqual(standing_of(more + others), standing)
        self.assertEqual([standing.names(door) for door in doors], [n < DOORS for n in range(len(doors))])

    def test_without_doors(self) -> None:
        """A hidden peer may have no door at the moment."""
        self.assertTrue(standing_of(more_of(hidden())).is_hidden)

    def test_private(self) -> None:
        """An address at home says nothing to others."""
        self.assertEqual(hidden([A], "192.168.7.1").at, "")
        self.assertEqual(standing_of(f"p2p-doors={A[:16]}&p2p-at=192.168.7.1").at, "")

    def test_nonsense(self) -> None:
        """What is no door is none, and more than three are too many."""
        self.assertEqual(standing_of("p2p-doors=x.1.&p2p-at=%00"), hidden())
        doors = ".".join(door[:16] for door in (A, A, B, C, D))
        self.assertEqual(standing_of(f"p2p-doors={doors}"), hidden([A, B, C]))

    @given(st.text([chr(code) for code in range(32, 127) if chr(code) not in '"\\'], max_size=512))
    def test_any(self, more: str) -> None:
        """Nothing that a record may hold breaks the reader."""
        standing = standing_of(f"p2p-doors={more}")
        self.assertTrue(standing.is_hidden)
        self.assertLessEqual(len(standing.doors or ()), DOORS)
