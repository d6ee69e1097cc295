"""Member lists in networks with faulty members, network keys and sampled directories."""

import attrs

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.links.access import AccessRules, derive_key
from twisted_p2p.sim.peer import SimPeer

LIST_FRAMES = (b'{"title":"#MEMBER_', b'{"title":"#REDEMPTIONS"')


def has_reached(sender: SimPeer, receiver: SimPeer) -> bool:
    """Return whether the last message of `sender` was delivered to `receiver`."""
    return any(sender.sent[-1][1] in bytes(bundle.messages) for bundle in receiver.received)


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
