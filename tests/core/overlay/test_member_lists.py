"""Tests how one core spreads and enforces member lists, and checks its own list after a restore."""

import attrs
from msgspec.structs import replace

from tests.core.memberlist.founder import Founder, key_of, redemption
from tests.core.memberlist.test_bad_input import FLEET, MemberCase, announcement, page_for
from tests.core.natpuppet import NATPuppet
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import AdmissionRefused, Kind, Reason, RefusalReason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.core.invitation import GROUP_NETWORK_PREFIX
from twisted_p2p.core.memberlist.signed_list import MemberList
from twisted_p2p.core.overlay.list_enforcement import BATCH_DELAY
from twisted_p2p.core.overlay.restore_check import REPORT_DELAY, quorum_of
from twisted_p2p.core.wire import LIST_PAGE_MAX, Credentials, GiveMembers, MemberPage
from twisted_p2p.store.log.memory_log import MemoryLog


class ListCase(MemberCase):
    def greet(self, puppet: Puppet, signed: MemberList, restored: bool = False) -> tuple[Line, wire.Hello]:
        """Connect a puppet that proves its membership on a list. Return the link and the core's HELLO."""
        line = self.stage.connect(puppet)
        credentials = Credentials(signed.prove(puppet.peer), restored=restored)
        line.send(replace(line.hello(baseline=False), credentials=credentials))
        [hello] = line.take_kind(wire.Hello)
        line.send(puppet.proof(OWN, hello.nonce, line.nonce))
        return line, hello

    def offer(self, puppet: Puppet, signed: MemberList) -> Line:
        """Add a neighbour that announces a list, and sends nothing of it."""
        line, _ = self.greet(puppet, signed)
        self.assertTrue(line.become_neighbour())
        line.send(wire.JoinedInNetwork(puppet.record()), announcement(signed.head))
        return line

    def push(self, line: Line, signed: MemberList) -> None:
        line.send(MemberPage(signed.head, 0, [*signed], pushed=True))

    def dialled(self) -> list[tuple[str, int]]:
        return [(dial.host, dial.port) for dial in self.stage.take_dials()]

    def sign_two_pages(self) -> MemberList:
        return self.founder.add(map(key_of, range(LIST_PAGE_MAX)))


class GossipTests(ListCase):
    def test_new_list_is_pushed_only_to_the_neighbours_that_have_not_announced_it(self) -> None:
        source, other = self.stage.befriend(self.honest), self.stage.befriend(self.faulty)
        source.send(announcement(self.new.head))
        self.push(source, self.new)
        self.assertEqual([len(line.take_kind(MemberPage)) for line in (source, other)], [0, 1])

    def test_pushed_older_list_is_ignored_without_verification(self) -> None:
        self.start(self.founder.roster_with(self.new))
        self.push(self.stage.befriend(self.faulty), self.old)
        self.assertEqual((self.roster.lists, self.verified_heads), ((self.new,), 0))

    def test_list_is_served_to_the_end_although_a_newer_one_arrives(self) -> None:
        large = self.sign_two_pages()
        self.start(self.founder.roster_with(large))
        line = self.stage.befriend(self.honest)
        line.send(GiveMembers(large.head.sig, 0))
        [first] = line.take_kind(MemberPage)
        self.roster.add_list(self.founder.remove(FLEET))
        line.send(GiveMembers(large.head.sig, 0, first.entries[-1].key))
        self.assertEqual([(page.head, page.more) for page in line.take_kind(MemberPage)], [(large.head, False)])

    def test_download_of_a_whole_list_continues_as_a_difference_once_a_first_list_has_arrived(self) -> None:
        large = self.sign_two_pages()
        roster = self.founder.roster_with(min_version=1)
        roster.enrol(attrs.evolve(roster.enrolment, redemption=redemption(FLEET, OWN)))
        self.start(roster)
        line = self.offer(self.honest, large)
        [whole] = line.take_kind(GiveMembers)
        self.push(line, self.new)
        line.send(page_for(whole, large))
        self.assertEqual([request.since for request in line.take_kind(GiveMembers)], [self.new.head.version])


class MissedListTests(ListCase):
    """A new neighbour shows the list `new`, which the core has missed."""

    def test_only_the_links_that_the_missed_list_does_not_prove_are_closed(self) -> None:
        eve, honest = self.stage.befriend(self.eve), self.offer(self.honest, self.new)
        self.assertEqual((eve.ended.reason, honest.ended), (Reason.NOT_ADMITTED, None))

    def test_invited_newcomer_keeps_its_links_while_it_downloads_its_first_list(self) -> None:
        roster = self.founder.roster_with(min_version=1)
        roster.enrol(attrs.evolve(roster.enrolment, redemption=redemption(FLEET, OWN)))
        self.start(roster)
        lines = [self.offer(self.faulty, self.old), self.offer(self.honest, self.new)]
        self.assertEqual([line.ended for line in lines], [None, None])

    def test_download_counts_as_a_wait_only_once_it_is_overdue(self) -> None:
        self.offer(self.honest, self.new)
        self.assertFalse(self.stage.core.restore_check.is_waiting)
        self.stage.pass_time(2 * REPORT_DELAY)
        self.assertTrue(self.stage.core.restore_check.is_waiting)

    def test_search_for_the_list_does_not_dial_neighbours(self) -> None:
        self.offer(self.honest, self.new)
        self.stage.pass_time(REPORT_DELAY)
        self.assertEqual(self.dialled(), [])

    def test_founder_that_has_missed_a_list_does_not_attest_its_own(self) -> None:
        self.roster.stored_key = self.founder.key
        self.assertIsNotNone(self.greet(self.faulty, self.old)[1].credentials.attestation)
        self.offer(self.honest, self.new)
        self.assertIsNone(self.greet(self.faulty, self.new)[1].credentials.attestation)


class RestoreTests(ListCase):
    def restore(self, signed: MemberList) -> None:
        """Start a core from a backup with this list."""
        log, self.roster = MemoryLog(LAN), self.founder.roster_with(signed)
        log.saved.values |= {"epoch": 0, COPIED_KEY: 1}
        self.stage = Stage(log=log, roster=self.roster)

    def test_restored_peer_dials_members_and_reports_its_wait_once_it_is_overdue(self) -> None:
        self.restore(self.old)
        self.greet(self.honest, self.old)
        self.stage.pass_time(REPORT_DELAY - 1)
        report = AdmissionRefused("", "", RefusalReason.LIST_UNCHECKED)
        self.assertEqual((self.dialled(), self.stage.refused.count(report)), ([self.honest.address], 0))
        self.stage.pass_time(4 * REPORT_DELAY)
        self.assertEqual(self.stage.refused.count(report), 1)

    def test_expelled_peer_with_an_intermediate_list_does_not_hide_the_newest_one(self) -> None:
        self.restore(self.first)
        self.greet(self.honest, self.new)
        self.greet(self.eve, self.old)
        for puppet in self.puppets[3:][: quorum_of(len(self.puppets)) - 2]:
            self.greet(puppet, self.first)
        self.assertEqual(self.roster.awaited, self.new.head)

    def test_contact_behind_nat_is_not_dialled_when_the_check_ends(self) -> None:
        self.restore(self.old)
        for puppet in (NATPuppet(0x11), self.honest):
            self.greet(puppet, self.old)
        self.stage.perform(self.stage.core.accept_member_list(self.stage.now))
        self.stage.pass_time(0.1)
        self.assertEqual(self.dialled(), [self.honest.address])

    def test_restored_peer_is_not_given_an_expelled_peer_as_a_contact(self) -> None:
        self.start(self.founder.roster_with(self.new))
        self.stage.core.membership.merge([self.eve.record(), self.honest.record()])
        _, hello = self.greet(self.faulty, self.old, restored=True)
        self.assertEqual(hello.credentials.contacts, (self.honest.record(),))


class EnforcementTests(ListCase):
    def start_founder(self, signed: MemberList) -> None:
        roster = self.founder.roster_with(signed)
        roster.stored_key = self.founder.key
        self.start(roster)

    def test_founder_signs_no_new_list_at_a_start_without_changes(self) -> None:
        self.start_founder(self.new)
        self.stage.pass_time(2 * BATCH_DELAY)
        self.assertEqual(self.roster.lists, (self.new,))

    def test_founder_does_not_drop_an_absent_fleet_member_in_its_first_minute(self) -> None:
        self.start_founder(self.founder.redeem(FLEET, key_of("absent")))
        self.stage.befriend(self.honest)
        self.stage.pass_time(60)
        self.assertTrue(self.roster.admits(key_of("absent")))

    def test_expulsion_is_reported_once_however_many_members_send_the_notice(self) -> None:
        notice = wire.Bye(Reason.NOT_ADMITTED.value, "expelled", self.founder.remove(OWN).prove(OWN))
        for line in [self.stage.meet(puppet) for puppet in (self.honest, self.faulty)]:
            line.send(notice)
        self.assertEqual(self.stage.changes_of(Kind.EXPELLED), [(Kind.EXPELLED, self.honest.peer)])

    def test_dialled_peer_that_is_not_on_the_list_is_declared_failed(self) -> None:
        stranger = Puppet(0x70)
        self.stage.core.membership.merge([stranger.record()])
        self.stage.pass_time(2 * LAN.refill_interval)
        line = self.stage.connect(stranger, *self.stage.take_dials())
        line.send(line.hello())
        self.assertEqual(self.stage.changes_of(Kind.FAILED), [(Kind.FAILED, stranger.peer)])

    def test_peer_without_a_list_starts_to_enforce_it_when_any_peer_proves_that_there_is_one(self) -> None:
        self.start(self.founder.roster_with())
        self.greet(self.honest, self.new)
        self.assertTrue(self.roster.is_enforcing)

    def test_member_of_a_group_starts_to_enforce_only_the_list_of_a_recent_neighbour(self) -> None:
        """Any other peer may be in a namesake of the group."""
        network = f"{GROUP_NETWORK_PREFIX}video"
        founder, stranger, former = Founder(network=network), Puppet(0x10, network), Puppet(0x20, network)
        signed, roster = founder.add([OWN, stranger.peer, former.peer]), founder.roster_with()
        self.stage = Stage(roster=roster, network=network)
        self.stage.core.overlay.anchors = {former.peer: None}
        for puppet in (stranger, former):
            line = self.stage.meet(puppet)
            line.send(wire.Bye(Reason.NOT_ADMITTED.value, "member-list-lost", signed.prove(OWN)))
            self.assertEqual(roster.is_enforcing, puppet is former)
