"""Tests which evidence makes a peer treat a group's name as private."""

from tests.logs import logged, texts
from tests.nodes.groups.test_namesakes import NamesakeCase
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.memberlist.admission_rules import Denial
from twisted_p2p.core.overlay.private_names import hash_of
from twisted_p2p.core.trunks.naming import address_of
from twisted_p2p.core.wire.frames import PRIVATE_NAMES_MAX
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


class RecordedNameTests(NamesakeCase):
    """The main network remembers a private name while all members of the group are off."""

    def found(self):
        self.leave(self.join(self.ann, private=True))
        self.network.kill(self.ann)

    def assert_not_created(self, node):
        group = self.open(node)
        self.assertIn("video:public", self.join_error(group))
        self.leave(group)

    def test_plain_name_creates_no_group_but_other_names_and_the_explicit_form_do(self):
        self.found()
        self.assert_not_created(self.bob)
        self.assertEqual(self.join(self.bob, "chat").info.state, "joined")
        self.assertFalse(self.join(self.bob, "video:public").info.private)
        self.assertEqual(self.join(self.cat).info.members, 2)

    def test_newcomer_knows_the_name_when_its_join_ends_after_all_were_off_for_weeks(self):
        self.found()
        for node in self.bob, self.cat:
            self.network.kill(node)
        self.network.advance(21 * 86_400)
        bob = self.network.restart(self.bob)
        self.network.advance(30)
        self.assert_not_created(self.network.node(join=[bob]))

    def test_peer_that_was_off_at_the_creation_waits_for_its_first_link(self):
        self.network.kill(self.bob)
        self.found()
        self.assert_not_created(self.network.restart(self.bob))

    def test_wait_for_silent_members_does_not_outlast_a_short_timeout(self):
        self.network.kill(self.ann)
        for node in self.bob, self.cat:
            self.network.freeze(node)
        ann = self.network.restart(self.ann)
        for timeout in 0.5, 3:
            self.network.result(self.open(ann, f"chat{int(timeout)}").join_network(timeout=timeout))

    def test_linked_peer_creates_a_public_group_at_once(self):
        joined = self.open(self.bob).join_network()
        self.network.advance(1.5)
        self.successResultOf(joined)

    def test_refused_peer_can_still_use_an_invitation(self):
        line = (founder := self.join(self.ann, private=True)).invite(name="bob")
        self.leave(founder)
        self.join_error(group := self.open(self.bob))
        self.join(self.ann)
        self.network.result(group.join_network(line))
        self.assertEqual((group.info.private, group.info.members), (True, 2))

    def test_founder_of_an_existing_public_group_resumes_it(self):
        self.leave(self.join(self.bob))
        self.found()
        self.assertFalse(self.join(self.restart(self.bob)).info.private)

    def test_flood_of_names_evicts_none_and_a_founder_is_warned_of_the_limit(self):
        self.found()
        for number in range(PRIVATE_NAMES_MAX + 10):
            self.cat.shell.run(lambda core, now, name=str(number): core.add_private_name(hash_of(name), now))
        self.network.advance(3)
        self.assertEqual(len(self.bob.shell.core.private_names.hashes), PRIVATE_NAMES_MAX)
        self.assert_not_created(self.bob)
        events = logged(self)
        self.join(self.bob, "late", private=True)
        self.assertEqual(sum("remembers only 1000 names" in line for line in texts(events)), 1)

    def test_explicitly_public_group_cannot_be_private(self):
        self.assertRaises(ValueError, self.ann.group, "video:public", private=True)
