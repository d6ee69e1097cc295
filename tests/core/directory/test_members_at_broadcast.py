"""Tests for tracking which peers were members at each of our broadcasts."""

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.directory.members_at_broadcast import PresenceHistory

PEERS = "abc"


class PresenceTests(SynchronousTestCase):
    """Peers join and leave between broadcasts."""

    @given(st.lists(st.sampled_from([*PEERS, "say"]), max_size=30))
    @example(["a", "say", "a", "b", "say", "a", "c", "c", "say"])
    def test_members_at_each_broadcast_are_known_for_any_order_of_events(self, steps: list[str]) -> None:
        presence, there, then = PresenceHistory(), set[str](), list[set[str]]()
        for step in steps:
            if step == "say":
                then.append(set(there))
                presence.bundle_count += 1
            elif step in there:
                there.remove(step)
                presence.record_departure(step)
            else:
                there.add(step)
                presence.record_arrival(step)
        self.assertEqual([set(presence.at(moment)) for moment in range(len(then))], then)
        self.assertEqual(set(presence.at(len(then))), there)

    def test_redundant_arrival_or_departure_changes_nothing(self) -> None:
        presence = PresenceHistory()
        presence.record_departure("a")
        presence.record_arrival("a")
        presence.bundle_count = 1
        presence.record_arrival("a")
        self.assertEqual((presence.at(0), presence.at(1)), (["a"], ["a"]))

    def test_history_of_a_flapping_peer_is_bounded(self) -> None:
        presence = PresenceHistory()
        for _ in range(1_000):
            presence.record_arrival("a")
            presence.bundle_count += 1
            presence.record_departure("a")
            presence.bundle_count += 1
        self.assertEqual((presence.at(1_998), presence.at(1_999), presence.at(0)), (["a"], [], []))
        self.assertLess(len(presence._changes["a"]), 20)

    def test_expire_drops_peers_departed_before_the_cutoff_and_the_oldest_excess(self) -> None:
        presence = PresenceHistory()
        for peer in "abcd":
            presence.record_arrival(peer)
        for peer in "abc":
            presence.bundle_count += 1
            presence.record_departure(peer)
        presence.expire(1, 10)
        self.assertEqual(presence.at(0), ["b", "c", "d"])
        presence.expire(1, 1)
        self.assertEqual(presence.at(0), ["c", "d"])
