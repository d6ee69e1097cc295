"""A newcomer obtains a list of the maximum size, and the maximum number of pending redemptions."""

from tests.core.memberlist.founder import key_of, redemption
from tests.nodes.members.club import Club, ClubCase
from tests.nodes.members.crowd import add_absent_members
from twisted_p2p import Kind
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.memberlist.entry_kinds import MAX_MEMBERS, MULTI_USE
from twisted_p2p.core.memberlist.roster import MAX_PENDING

MEGABIT = 125_000.0
"""Bytes per second."""
FAULTS = (Reason.FLOODING, Reason.PING_TIMEOUT, Reason.STUCK, Reason.BAD_FRAME)


class ScaleCase(ClubCase):
    def assert_no_link_has_failed(self, club: Club) -> None:
        for name, peer in club.peers.items():
            self.assertEqual([each for each in FAULTS if peer.core.turn.counts[f"link_end_{each.value}"]], [], name)
            self.assertEqual(club.changes(name, Kind.EXPELLED), [])


class LongListTests(ScaleCase):
    def setUp(self) -> None:
        self.club = club = Club()
        club.add("bob", "carl", "dora", "eve")
        ann = club.peers["ann"]
        add_absent_members(ann, MAX_MEMBERS - len(club.peers) - 1)
        self.line, self.size = club.invite("newcomer"), len(ann.roster.lists[0].encoded_entries())
        for peer in club.world.peers[1:]:
            peer.publish_member_list(ann.roster.lists[0])
        club.run()

    def join(self, bandwidth: float, expulsions: int = 0) -> float:
        """Let the newcomer join, with an expulsion every 0.3 s. Return the seconds until it has a list."""
        club, began = self.club, self.club.world.now
        club.world.bandwidth = bandwidth
        club.start("newcomer", self.line)
        roster = club.peers["newcomer"].roster
        for number in range(expulsions):
            club.world.callLater(0.3 * number, club["ann"].expel, key_of(f"member {number}"))
        self.assertTrue(club.world.run_until(lambda: roster.lists, 600))
        seconds = club.world.now - began
        club.run(max(0, 0.3 * expulsions - seconds) + 10)
        self.assertEqual(roster.heads, club.peers["ann"].roster.heads)
        self.assertEqual(len(club["newcomer"].members()), MAX_MEMBERS - expulsions)
        self.assertEqual(club.receivers("newcomer"), {*club.nodes} - {"newcomer"})
        self.assert_no_link_has_failed(club)
        return seconds

    def test_newcomer_downloads_the_list_once_in_a_lan(self) -> None:
        self.assertLess(self.join(0), 3)
        self.assertLess(self.club.peers["newcomer"].traffic.bytes_in, 1.05 * self.size)

    def test_newcomer_downloads_the_list_once_at_one_megabit(self) -> None:
        self.assertLess(self.join(MEGABIT), 1.1 * self.size / MEGABIT)
        self.assertLess(self.club.peers["newcomer"].traffic.bytes_in, 1.1 * self.size)

    def test_download_completes_although_the_list_changes_faster_than_a_round_trip(self) -> None:
        self.club.world.latency = (0.2, 0.2)
        self.assertLess(self.join(10 * MEGABIT, expulsions=30), 100)

    def test_download_completes_on_links_that_take_seconds_for_a_page(self) -> None:
        self.assertLess(self.join(MEGABIT / 8), 1.1 * self.size / (MEGABIT / 8))


class PendingRedemptionTests(ScaleCase):
    def test_newcomer_receives_all_pending_redemptions_at_one_megabit(self) -> None:
        club = Club()
        club.add("bob")
        line = club.invite("fleet", multi_use=True)
        club.run(1)
        club.kill("ann")
        roster = club.peers["bob"].roster
        [key] = [entry.key for entry in roster.lists[0] if entry.kind == MULTI_USE]
        for number in range(MAX_PENDING - 1):
            roster.add_redemption(redemption(key, key_of(number), "p2p"))
        club.world.bandwidth = MEGABIT
        club.start("newcomer", line, through="bob")
        club.run(60)
        self.assertEqual(len(club.peers["newcomer"].roster.pending), MAX_PENDING)
        self.assert_no_link_has_failed(club)
