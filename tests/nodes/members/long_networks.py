"""Member lists in networks with older releases, faulty members, network keys and sampled directories."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import attrs

from tests.nodes.members.club import Club, ClubCase
from tests.released import RELEASES
from tests.released.peers import add_released, released
from twisted_p2p import Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.links.access import AccessRules, derive_key
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from

LIST_FRAMES = (b'{"title":"#MEMBER_', b'{"title":"#REDEMPTIONS"')


def has_reached(sender: SimPeer, receiver: SimPeer) -> bool:
    """Return whether the last message of `sender` was delivered to `receiver`."""
    return any(sender.sent[-1][1] in bytes(bundle.messages) for bundle in receiver.received)


class OlderReleaseTests(ClubCase):
    """Four peers run this version. Peers of an older release have joined before the list was created."""

    def networks(self, count: int = 2) -> Iterator[tuple[str, Club, list[SimPeer]]]:
        for release in RELEASES:
            if not hasattr(released(release, "core.wire"), "MemberLists"):
                yield release.name, *self.network_with(release, count)

    def network_with(self, release: Path, count: int) -> tuple[Club, list[SimPeer]]:
        club = Club()
        old = [add_released(club.world, release) for _ in range(count)]
        for number, peer in enumerate(old):
            club.peers[f"old{number}"] = peer
            peer.start()
            peer.join([club.peers["ann"].address])
        club.run()
        club.add("bob", "carl", "eve")
        club.run(30)
        return club, old

    def test_old_peers_stay_in_receive_no_unknown_frame_and_are_named_as_not_enforcing(self) -> None:
        for name, club, old in self.networks():
            named = {member.peer for member in club["ann"].expel("eve", not_enforcing="keep").not_enforcing}
            listed = {member.peer for member in club["bob"].members() if not member.enforces}
            self.assertEqual([named, listed], [{peer.peer for peer in old}] * 2, name)
            club.kill("bob")
            club.restart("bob")
            club.run(30)
            members = [*old, club.peers["ann"], club.peers["bob"]]
            broadcast_from(members)
            club.run()
            self.assertTrue(all(has_reached(a, b) for a in members for b in members if a is not b), name)
            for peer in old:
                counts = next(each.counts for each in vars(peer.core).values() if hasattr(each, "counts"))
                self.assertEqual((counts["unknown_title"], counts["link_end_bad-frame"]), (0, 0), name)
            self.assertLessEqual(club.linked("eve"), {"old0", "old1"}, name)

    def test_old_peers_are_cut_off_by_expelling_them(self) -> None:
        for name, club, old in self.networks():
            result = club["ann"].expel("eve", not_enforcing="cut-off")
            self.assertEqual({each.peer for each in result.peers}, {club["eve"].peer, *(each.peer for each in old)})
            club.run(30)
            self.assertEqual((club.linked("ann"), result.cut_off), ({"bob", "carl"}, ()), name)

    def test_list_reaches_a_member_whose_only_neighbours_are_old_peers(self) -> None:
        for name, club, _ in self.networks(count=8):
            club.partition("bob", "ann carl eve")
            club.run(20)
            club["ann"].expel("eve", not_enforcing="keep")
            club.run(20)
            self.assertGreaterEqual(len(club.linked("bob")), LAN.active_target, name)  # so it seeks no neighbour
            self.assertTrue(club.peers["bob"].roster.admits(club["eve"].peer))
            club.network.heal()
            club.run(120)
            self.assertEqual(club.peers["bob"].roster.heads, club.peers["ann"].roster.heads, name)

    def test_expelled_old_peer_does_not_get_members_declared_failed(self) -> None:
        """It takes each refusal for a failure, and the other old peer forwards its claims."""
        for name, club, (expelled, lenient) in self.networks():
            members = [club.peers[each] for each in ("ann", "bob", "carl", "eve")]
            club["ann"].expel(expelled.peer, not_enforcing="keep")
            club.run(300)
            self.assertLessEqual(club.linked("old0"), {"old1"}, name)
            self.assertEqual(self.departures(members, [*members, lenient]), Counter(), name)
            club["ann"].expel(lenient.peer)
            club.run(120)
            self.assertEqual(self.departures(members, members), Counter(), name)
            self.assertEqual(len(club["bob"].nodes_in_network), len(members), name)

    def departures(self, observers: list[SimPeer], observed: list[SimPeer]) -> Counter[str]:
        names = {peer.peer: peer.name for peer in observed}
        changes = (change for peer in observers for change in peer.changes if change.peer in names)
        return Counter(names[change.peer] for change in changes if change.kind in (Kind.FAILED, Kind.LEFT))


class Withholding:
    """A traffic filter that sends no member list frames."""

    def out(self, link: int, lines: list[bytes]) -> list[bytes]:
        return [line for line in lines if not line.startswith(LIST_FRAMES)]

    def into(self, link: int, lines: list[bytes]) -> list[bytes]:
        return lines


class WithholdingTests(ClubCase):
    def test_member_whose_neighbours_all_withhold_the_list_gets_it_by_a_probe(self) -> None:
        for seed in range(3):
            club = Club(seed)
            line = club.invite("fleet", multi_use=True)
            for number in range(20):
                club.start(str(number), line)
            club.run(20)
            victim = next(peer for peer in club.world.peers[1:] if club["ann"].peer not in peer.core.overlay.active)
            withholding = {*victim.core.overlay.active}
            for peer in club.world.peers:
                if peer.peer in withholding:
                    peer.mask = Withholding()
            expelled = next(peer for peer in club.world.honest[1:] if peer is not victim)
            club["ann"].expel(expelled.peer, not_enforcing="keep")
            club.run(0.1)
            has_probed = not withholding.issuperset(victim.core.overlay.active)
            self.assertTrue(victim.roster.admits(expelled.peer) or has_probed)
            club.run(60)
            self.assertFalse(victim.roster.admits(expelled.peer))


class NetworkKeyTests(ClubCase):
    """The simulator has no TLS, so with a key these tests use the handshake that waits for the dialler's PROOF."""

    def setUp(self) -> None:
        self.club = Club()
        self.club.peers["ann"].admit(AccessRules(keys=(derive_key(b"a network key", "p2p"),)))

    def test_key_without_an_invitation_does_not_admit_and_expulsion_needs_no_new_key(self) -> None:
        club = self.club
        club.add("bob", "eve")
        club.start("mallory", club["bob"].invite())
        self.assert_refused(club, "mallory", "not-a-member")
        club["ann"].expel("eve")
        club.run(30)
        self.assert_shut_out(club, "eve")
        self.assertEqual([change.reason for change in club.changes("eve", Kind.EXPELLED)], ["expelled"])

    def test_ticket_without_the_key_neither_admits_nor_uses_the_invitation(self) -> None:
        club = self.club
        line = club.invite("bob")
        for name, key in (("keyless", b""), ("wrong key", bytes(32))):
            club.start(name, attrs.evolve(read_invitation(line), key=key).line())
        club.run(10)
        club.start("bob", line)
        club.run()
        self.assertEqual((club.linked("ann"), club.member_names("ann")), ({"bob"}, ["ann", "bob"]))


class SampledDirectoryTests(ClubCase):
    def test_list_names_all_members_and_an_expelled_peer_leaves_every_sample(self) -> None:
        club = Club(config=attrs.evolve(LAN, max_known=12))
        line = club.invite("fleet", multi_use=True)
        club.add("bob", "eve")
        for number in range(30):
            club.start(str(number), line)
            club.run(0.3)
        club.run(30)
        self.assertEqual({len(node.members()) for node in club.nodes.values()}, {34})
        club["ann"].expel("eve")
        club.run(1)
        self.assertEqual(club.linked("eve"), set())
        club.run(180)
        members = [peer for name, peer in club.peers.items() if name != "eve"]
        self.assertEqual([peer for peer in members if peer.core.membership.is_alive(club["eve"].peer)], [])
        self.assertEqual(club.receivers("bob"), {*club.nodes} - {"bob", "eve"})
