"""Tests the application's view of the members and neighbours."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.net.directory import PeerDirectory

BOB = {"ip_addr": "192.0.2.7", "port": 5050, "peer": "b" * 64}


def change(kind: Kind) -> Changed:
    return Changed(kind, **BOB)


class DirectoryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = PeerDirectory()

    def test_peer_is_a_member_until_it_departs_and_a_neighbour_while_its_link_is_up(self) -> None:
        for departure in (Kind.LEFT, Kind.FAILED, Kind.FORGOTTEN):
            views = []
            for kind in (Kind.JOINED, Kind.LINK_UP, Kind.LINK_DOWN, departure):
                self.directory.update(change(kind))
                views.append((self.directory.nodes(), self.directory.neighbours()))
            self.assertEqual(views, [([BOB], []), ([BOB], [BOB]), ([BOB], []), ([], [])])
            self.assertEqual(self.directory.address_of(BOB["peer"]), ("", 0))

    def test_group_lists_its_members_with_their_addresses_in_the_main_network(self) -> None:
        group = PeerDirectory()
        group.main = self.directory
        group.set_own(BOB["peer"], ("placeholder", 1))
        self.directory.update(change(Kind.JOINED))
        self.assertEqual(group.nodes(), [BOB])
