"""Tests which evidence makes a peer treat a group's name as private."""

from tests.nodes.groups.test_namesakes import NamesakeCase
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.memberlist.admission_rules import Denial
from twisted_p2p.core.trunks.naming import address_of
from twisted_p2p.nodes.groups.namesakes import PrivateMarker


class RefusalTests(NamesakeCase):
    def test_refusal_by_a_private_namesake_does_not_lock_a_member_out_of_its_public_group(self):
        self.leave(*(self.join(node) for node in (self.bob, self.cat)))
        founder = self.join(self.ann, private=True)
        del self.disk_of(self.bob).log.saved.values["member"]  # as after a long absence
        group = self.open(self.bob)
        self.assertIn("admits only invited peers", self.join_error(group))
        self.assertFalse(group.info.private)
        self.leave(founder)
        self.join(self.cat)
        self.network.result(group.join_network())
        self.assertEqual(group.info.members, 2)

    def test_refusal_by_a_peer_that_is_no_longer_tried_does_not_make_the_name_private(self):
        group = self.open(self.bob)
        group.joiner.on_change(Changed(Kind.RETRY, "", *address_of(self.ann.id), met=Denial.NOT_A_MEMBER.value))
        self.assertFalse(group.info.private)


class MarkerTests(NamesakeCase):
    def test_marker_is_written_once_however_many_members_join(self):
        written, create = [], PrivateMarker.create
        self.patch(PrivateMarker, "create", lambda marker: (written.append(marker), create(marker)))
        founder = self.join(self.ann, private=True)
        self.join(self.bob, line=founder.invite(name="bob"))
        self.assertEqual(len(written), 2)  # one for each peer
