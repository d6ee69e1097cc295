"""Tests for the active view: admission, eviction, and keeping exactly one link per pair of neighbours."""

import attrs
import msgspec
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.pair import Pair, every_order
from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Kind, Reason
from twisted_p2p.core.config import LAN

MAX, TARGET = LAN.active_max, LAN.active_target
UP_OR_DOWN = (Kind.LINK_UP, Kind.LINK_DOWN)


def ended(line: Line) -> Reason | None:
    """Return why the core closed a link, or None if it is open."""
    return line.ended.reason if line.ended is not None else None


class OverlayCase(SynchronousTestCase):
    """Shared helpers for the active view tests."""

    def setUp(self) -> None:
        self.stage = Stage()

    @property
    def neighbours(self) -> list[str]:
        """The ids in the active view."""
        return list(self.stage.core.overlay.active)

    def know(self, *puppets: Puppet) -> Line:
        """Add `puppets` to the directory through a new neighbour, and return its link."""
        line = self.stage.befriend(Puppet(0x7F))
        line.send(*(wire.JoinedInNetwork(puppet.record()) for puppet in puppets))
        line.take_all()
        return line

    def answer(self, dial: Dial, puppet: Puppet) -> Line:
        """Complete a dial with `puppet` at the other end, including the handshake."""
        line = self.stage.connect(puppet, dial)
        line.shake_hands(baseline=False)
        return line

    def dialled(self, puppet: Puppet) -> Line:
        """Add `puppet` to the directory, and complete the resulting neighbour dial."""
        self.know(puppet)
        self.stage.pass_time(LAN.refill_interval * 1.2)
        [dial] = self.stage.take_dials()
        return self.answer(dial, puppet)


class IncomingRequestTests(OverlayCase):
    """The local peer receives neighbour requests."""

    def test_request_is_accepted_while_view_has_room(self) -> None:
        puppet = Puppet(0x10)
        line = self.stage.meet(puppet)
        self.assertTrue(line.become_neighbour())
        self.assertEqual(self.neighbours, [puppet.peer])
        self.assertEqual(self.stage.changes_of(*UP_OR_DOWN), [(Kind.LINK_UP, puppet.peer)])

    def test_repeated_request_from_neighbour_is_accepted_and_changes_nothing(self) -> None:
        line = self.stage.befriend(Puppet(0x10))
        line.take()
        self.assertTrue(line.become_neighbour())
        self.assertEqual([type(frame) for frame in line.take()], [wire.NodeConnAnswer])
        self.assertTrue(line.is_live)
        self.assertEqual(len(self.stage.changes_of(*UP_OR_DOWN)), 1)

    def test_full_view_refuses_request_and_keeps_its_neighbours(self) -> None:
        lines = [self.stage.befriend(Puppet(number)) for number in range(1, MAX + 1)]
        late = self.stage.meet(Puppet(0x60))
        self.assertFalse(late.become_neighbour())
        self.assertEqual(len(self.neighbours), MAX)
        self.assertIsNone(ended(late))
        self.assertTrue(all(ended(line) is None for line in lines))
        self.assertNotIn(Puppet(0x60).peer, self.neighbours)

    def test_urgent_request_displaces_one_neighbour_and_notifies_it(self) -> None:
        lines = [self.stage.befriend(Puppet(number)) for number in range(1, MAX + 1)]
        late = self.stage.meet(Puppet(0x60))
        self.assertTrue(late.become_neighbour(urgent=True))
        displaced = [line for line in lines if ended(line) is not None]
        self.assertEqual([ended(line) for line in displaced], [Reason.DISPLACED])
        self.assertEqual(len(self.neighbours), MAX)
        self.assertIn(Puppet(0x60).peer, self.neighbours)
        self.assertNotIn(displaced[0].puppet.peer, self.neighbours)
        self.assertEqual(self.stage.changes_of(Kind.LINK_DOWN), [(Kind.LINK_DOWN, displaced[0].puppet.peer)])
        self.assertIn(wire.Bye("displaced"), displaced[0].peek())

    def test_displaced_neighbour_is_chosen_at_random(self) -> None:
        gone = set()
        for seed in range(30):
            stage = Stage(attrs.evolve(LAN, active_max=3, active_target=2), seed=seed)
            lines = [stage.befriend(Puppet(number)) for number in range(1, 4)]
            stage.meet(Puppet(0x60)).become_neighbour(urgent=True)
            gone |= {line.puppet.peer for line in lines if line.ended}
        self.assertEqual(len(gone), 3)

    def test_full_view_lets_neighbour_move_to_new_link(self) -> None:
        lines = [self.stage.befriend(Puppet(number)) for number in range(1, MAX + 1)]
        again = self.stage.meet(Puppet(1))
        self.assertTrue(again.become_neighbour())
        self.assertEqual([ended(line) for line in lines], [Reason.REPLACED] + [None] * (MAX - 1))
        self.assertEqual(len(self.neighbours), MAX)

    def test_leaving_peer_refuses_even_urgent_request(self) -> None:
        self.stage.befriend(Puppet(0x10)).answers = False
        late = self.stage.meet(Puppet(0x60))
        self.stage.leave()
        self.assertFalse(late.become_neighbour(urgent=True))
        self.assertNotIn(late.puppet.peer, self.neighbours)


class OutgoingRequestTests(OverlayCase):
    """The local peer seeks neighbours."""

    def asks(self, line: Line) -> list[bool]:
        """Return the `urgent` flag of each neighbour request sent on `line`."""
        return [frame.urgent for frame in line.take_all() if isinstance(frame, wire.NodeConnAddr)]

    def test_leaving_peer_repeats_a_request_that_has_lost_against_one_that_it_refused(self) -> None:
        for number, is_crossed, is_repeated in (0x10, True, True), (0x10, False, False), (0xF0, True, False):
            self.setUp()
            puppet, overlay = Puppet(number), self.stage.core.overlay
            ours = self.dialled(puppet)
            overlay.set_leaving(True)
            overlay.request_successor(puppet.record(), lambda: None)
            if is_crossed:
                self.assertFalse(self.stage.meet(puppet).become_neighbour())
            ours.take_all()
            ours.send(wire.NodeConnAnswer(False))
            self.assertEqual((self.asks(ours), overlay.is_requesting(puppet.peer)), ([True] * is_repeated, is_repeated))
            if is_repeated:
                ours.send(wire.NodeConnAnswer(False))
            self.assertEqual((self.asks(ours), ended(ours)), ([], Reason.DONE))

    def test_crossed_request_of_a_leaving_peer_may_still_be_accepted(self) -> None:
        puppet, overlay = Puppet(0x10), self.stage.core.overlay
        ours = self.dialled(puppet)
        overlay.set_leaving(True)
        overlay.request_successor(puppet.record(), lambda: None)
        self.stage.meet(puppet).become_neighbour()
        ours.send(wire.NodeConnAnswer(True))
        self.assertIn(puppet.peer, self.neighbours)

    def test_view_is_refilled_from_directory_up_to_target(self) -> None:
        puppets = [Puppet(number) for number in range(1, 11)]
        self.know(*puppets)
        found = []
        for _ in range(20):
            self.stage.pass_time(LAN.refill_interval)
            for dial in self.stage.take_dials():
                [puppet] = [p for p in puppets if p.address == (dial.host, dial.port)]
                line = self.answer(dial, puppet)
                if self.asks(line):
                    found.append(puppet)
                    line.send(wire.NodeConnAnswer(True))
                    line.go_live()
        self.assertEqual(len(found), TARGET - 1)
        self.assertEqual(len(self.neighbours), TARGET)

    def test_request_is_urgent_only_without_neighbours(self) -> None:
        one, two = Puppet(0x10), Puppet(0x20)
        friend = self.know(one, two)
        self.stage.pass_time(LAN.refill_interval * 1.2)
        dials = {dial.host: dial for dial in self.stage.take_dials()}
        self.assertEqual(self.asks(self.answer(dials[one.address[0]], one)), [False])
        friend.send(wire.Bye("leaving"))
        self.assertEqual(self.neighbours, [])
        self.assertEqual(self.asks(self.answer(dials[two.address[0]], two)), [True])

    def test_refusing_peer_is_asked_again_only_after_pause(self) -> None:
        puppet = Puppet(0x10)
        line = self.dialled(puppet)
        line.send(wire.NodeConnAnswer(False))
        self.assertEqual(ended(line), Reason.DONE)
        self.assertEqual(self.stage.changes_of(Kind.LINK_UP)[1:], [])
        waited = self.until_asked(puppet)
        self.assertGreaterEqual(waited, LAN.refused_pause)
        self.assertLess(waited, LAN.refused_pause + 2 * LAN.refill_interval)

    def asked_while_refused(self, friends: int, seconds: float) -> int:
        """Return how many requests a peer with `friends` neighbours sends in `seconds` while all are refused."""
        self.stage = Stage(attrs.evolve(LAN, active_target=5))
        lines = [self.stage.befriend(Puppet(number)) for number in range(1, friends + 1)]
        lines[0].send(*(wire.JoinedInNetwork(Puppet(number).record()) for number in range(0x20, 0xF0)))
        asked, end = 0, self.stage.now + seconds
        while self.stage.now < end:
            self.stage.pass_time(0.25)
            for dial in self.stage.take_dials():
                puppet = Puppet(int(dial.host.rpartition(".")[2]))
                line = self.stage.connect(puppet, dial)
                line.shake_hands(baseline=False)
                if line.take_kind(wire.NodeConnAddr):
                    asked += 1
                    line.send(wire.NodeConnAnswer(False))
        return asked

    def test_peer_with_enough_neighbours_backs_off_after_refusals(self) -> None:
        seldom, often = self.asked_while_refused(4, 40), self.asked_while_refused(2, 40)
        self.assertTrue(12 <= seldom <= 20, seldom)
        self.assertTrue(25 <= often <= 120, often)

    def test_peer_with_few_neighbours_asks_urgently_after_all_refuse(self) -> None:
        puppet = Puppet(0x10)
        line = self.dialled(puppet)
        self.assertEqual(self.asks(line), [False])
        line.send(wire.NodeConnAnswer(False))
        again = self.answer(self.next_dial(puppet), puppet)
        self.assertEqual(self.asks(again), [True])
        again.send(wire.NodeConnAnswer(True))
        self.assertEqual(len(self.neighbours), 2)

    def neighbour_dials(self, puppet: Puppet) -> list[Dial]:
        """Return the neighbour dials to `puppet`, and accept any probes."""
        found = []
        for dial in self.stage.take_dials():
            if puppet.peer in self.stage.core.overlay._requests:
                found.append(dial)
            else:
                self.answer(dial, puppet)
        return found

    def until_asked(self, puppet: Puppet) -> float:
        """Return the seconds until the next neighbour dial to `puppet`."""
        begin = self.stage.now
        self.next_dial(puppet)
        return self.stage.now - begin

    def next_dial(self, puppet: Puppet) -> Dial:
        """Wait for the next neighbour dial to `puppet`, accepting any probes meanwhile."""
        while not (dials := self.neighbour_dials(puppet)):
            self.stage.pass_time(0.1)
        return dials[0]

    def test_peer_is_not_asked_during_fault_pause_whichever_end_found_fault(self) -> None:
        forged = msgspec.structs.replace(Puppet(0x20).record(), sig="0" * 128)
        faults: list[wire.Frame] = [wire.JoinedInNetwork(forged), wire.Hello(1, "x", forged, "0" * 32)]
        for reason in (Reason.BAD_FRAME, Reason.BAD_SIGNATURE, Reason.LINE_TOO_LONG):
            faults.append(wire.Bye(reason.value))
        for fault in faults:
            self.setUp()
            puppet = Puppet(0x10)
            line = self.stage.befriend(puppet)
            line.send(fault)
            self.assertIsNotNone(ended(line))
            waited = self.until_asked(puppet)
            self.assertTrue(LAN.fault_pause <= waited < LAN.fault_pause + 2 * LAN.refill_interval, (fault, waited))

    def test_peer_is_asked_again_promptly_after_plain_disconnect(self) -> None:
        puppet = Puppet(0x10)
        self.stage.befriend(puppet).close()
        self.assertLess(self.until_asked(puppet), 2 * LAN.refill_interval)

    def test_faulty_peer_is_not_bridged_to_but_its_request_is_accepted(self) -> None:
        puppet = Puppet(0x10)
        self.stage.befriend(puppet).send_lines(b"junk")
        line = self.stage.meet(puppet)
        self.stage.core.overlay.bridge(self.stage.core.links.by_id[line.number])
        self.stage.perform(self.stage.core.wake(self.stage.now))
        self.assertEqual(self.asks(line), [])
        self.assertTrue(line.become_neighbour())

    def test_excess_neighbours_are_dropped_when_capacity_shrinks(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, active_target=6, active_max=6))
        lines = [self.stage.befriend(Puppet(0x10 + n)) for n in range(6)]
        self.stage.core.config = self.stage.core.turn.config = attrs.evolve(LAN, active_target=3, active_max=4)
        self.stage.pass_time(150)
        left = [line for line in lines if line.ended is None]
        self.assertEqual((len(left), len(self.stage.core.overlay.active)), (4, 4))
        self.assertEqual({line.ended.reason for line in lines if line.ended is not None}, {Reason.DISPLACED})

    def test_partition_bridges_are_rate_limited(self) -> None:
        lines = [self.stage.meet(Puppet(0x10 + n)) for n in range(6)]
        for line in lines:
            self.stage.core.overlay.bridge(self.stage.core.links.by_id[line.number])
        self.stage.perform(self.stage.core.wake(self.stage.now))
        asked = [bool(self.asks(line)) for line in lines]
        self.assertEqual(asked, [n < LAN.bridges_burst for n in range(6)])
        self.assertEqual(self.stage.counts["bridges_over_rate"], 6 - LAN.bridges_burst)
        self.stage.pass_time(LAN.bridges_interval)
        line = self.stage.meet(Puppet(0x20))
        self.stage.core.overlay.bridge(self.stage.core.links.by_id[line.number])
        self.stage.perform(self.stage.core.wake(self.stage.now))
        self.assertTrue(self.asks(line))

    def test_fault_before_key_proof_is_not_held_against_claimed_id(self) -> None:
        puppet = Puppet(0x10)
        self.know(puppet)
        line = self.stage.connect(puppet)
        line.send(line.hello())
        line.send_lines(b"junk")
        self.assertEqual(ended(line), Reason.BAD_FRAME)
        self.assertLess(self.until_asked(puppet), 2 * LAN.refill_interval)

    def test_another_peer_is_tried_promptly_after_failed_dial(self) -> None:
        one, two = Puppet(0x10), Puppet(0x20)
        stage = Stage(attrs.evolve(LAN, active_target=2))
        line = stage.befriend(Puppet(0x7F))
        line.send(wire.JoinedInNetwork(one.record()), wire.JoinedInNetwork(two.record()))
        stage.pass_time(LAN.refill_interval * 1.2)
        [dial] = stage.take_dials()
        stage.fail(dial)
        stage.pass_time(LAN.refill_interval / 5 * 1.2)
        [other] = [other for other in stage.take_dials() if other.host != dial.host]
        self.assertEqual({dial.host, other.host}, {one.address[0], two.address[0]})

    def test_unexpected_peer_at_dialled_address_can_become_neighbour(self) -> None:
        expected, found = Puppet(0x10), Puppet(0x20)
        self.know(expected)
        self.stage.pass_time(LAN.refill_interval * 1.2)
        [dial] = self.stage.take_dials()
        line = self.answer(dial, found)
        self.assertEqual(self.asks(line), [False])
        line.send(wire.NodeConnAnswer(True))
        self.assertIn(found.peer, self.neighbours)
        self.assertNotIn(expected.peer, self.neighbours)

    def test_request_is_repeated_later_if_its_link_breaks(self) -> None:
        puppet = Puppet(0x10)
        line = self.dialled(puppet)
        self.assertEqual(self.asks(line), [False])
        line.close()
        for _ in range(200):
            self.stage.pass_time(0.1)
            for again in self.stage.take_dials():
                line = self.answer(again, puppet)
                if self.asks(line):
                    return
        self.fail("it was not asked again")

    def test_unanswered_request_link_is_closed_after_linger(self) -> None:
        puppet = Puppet(0x10)
        line = self.dialled(puppet)
        self.stage.pass_time(LAN.linger + 0.1)
        self.assertEqual(ended(line), Reason.DONE)

    def test_departed_peer_gets_no_neighbour_request(self) -> None:
        puppet = Puppet(0x10)
        friend = self.know(puppet)
        friend.send(wire.Disconnect(puppet.record(2, "left")))
        for _ in range(20):
            self.stage.pass_time(1)
            for dial in self.stage.take_dials():
                line = self.answer(dial, puppet)
                self.assertEqual(self.asks(line), [])

    def test_chosen_neighbour_is_remembered_through_restarts_without_contact(self) -> None:
        chosen = Puppet(0x10)
        self.dialled(chosen).send(wire.NodeConnAnswer(True))
        for _ in range(2):
            self.stage = Stage(log=self.stage.log, now=self.stage.now + 1)
            self.stage.pass_time(1)
            self.assertEqual([*self.stage.core.overlay.anchors], [chosen.peer])


class AddressRangeTests(SynchronousTestCase):
    """Diversity of neighbours across address ranges."""

    def setUp(self, **settings: int) -> None:
        """Create a peer that knows one peer in each of ten ranges, and never refills its view."""
        self.stage = Stage(attrs.evolve(LAN, refill_interval=1e6, **settings))
        self.number = 0
        for number in range(10):
            self.stage.core.membership.merge([self.puppet(f"40.{number}.1.1").record()])

    def puppet(self, host: str) -> Puppet:
        """Return a new puppet at `host`."""
        self.number += 1
        puppet = Puppet(self.number)
        puppet.address = host, 5050
        return puppet

    def befriended(self, *hosts: str, urgent: bool = False) -> list[bool]:
        """Send a neighbour request from each of `hosts`, and return which were accepted."""
        found = []
        for host in hosts:
            line = self.stage.connect(self.puppet(host), host=host)
            line.shake_hands()
            found.append(line.become_neighbour(urgent))
        return found

    @property
    def hosts(self) -> list[str]:
        """The sorted hosts of the neighbours."""
        return sorted(link.host for link in self.stage.core.overlay.active.values())

    def choose(self, host: str, drawn: bool = True) -> None:
        """Let the local peer dial a new peer at `host` and make it a neighbour."""
        puppet, core = self.puppet(host), self.stage.core
        core.overlay._request(puppet.record(), drawn=drawn)
        self.stage.perform(core.wake(self.stage.now))
        line = self.stage.connect(puppet, self.stage.take_dials()[-1], host)
        line.shake_hands()
        line.send(wire.NodeConnAnswer(True))

    def test_view_full_of_one_range_admits_other_range_until_shares_are_equal(self) -> None:
        self.assertEqual(self.befriended(*["66.6.1.1"] * MAX), [True] * MAX)
        self.assertEqual(self.befriended("66.6.1.2"), [False])
        self.assertEqual(self.befriended(*["20.1.1.1"] * 5), [True] * 4 + [False])
        self.assertEqual(self.hosts, ["20.1.1.1"] * 4 + ["66.6.1.1"] * 4)
        self.assertEqual(self.befriended("20.9.1.1"), [True])

    def test_slash_24_ranges_are_balanced_within_a_slash_16(self) -> None:
        self.befriended(*["20.1.1.1"] * (MAX - 1), "20.1.2.1")
        self.assertEqual(self.befriended("20.1.1.7", "20.1.2.1"), [False, True])
        self.assertEqual(self.hosts.count("20.1.2.1"), 2)

    def test_urgent_requests_from_one_range_take_only_one_slot(self) -> None:
        honest = [f"20.{number}.1.1" for number in range(1, MAX + 1)]
        self.befriended(*honest)
        self.befriended(*[f"66.6.{number}.1" for number in range(20)], urgent=True)
        self.assertEqual(sum(host.startswith("66.") for host in self.hosts), 1)

    def test_displacements_within_one_range_are_rate_limited(self) -> None:
        """A peer from another range is never refused."""
        burst = LAN.displacements_burst
        self.befriended(*[f"20.{number}.1.1" for number in range(1, MAX)], "66.6.1.1")
        self.assertEqual(self.befriended(*["66.6.2.1"] * (burst + 1), urgent=True), [True] * burst + [False])
        self.assertEqual(self.befriended("30.1.1.1", urgent=True), [True])
        self.stage.pass_time(LAN.displacements_interval)
        self.befriended("66.6.3.1", urgent=True)
        self.assertEqual(self.befriended("66.6.4.1", urgent=True), [False])

    def test_own_range_is_exempt_from_displacement_limit(self) -> None:
        """A whole LAN may join at once."""
        self.befriended("20.1.1.1", *[f"10.0.0.{number}" for number in range(2, MAX + 1)])
        self.assertTrue(all(self.befriended(*["10.0.0.99"] * (LAN.displacements_burst + 9), urgent=True)))

    def test_neighbours_drawn_by_range_are_never_evicted(self) -> None:
        for _ in range(3):
            self.choose("20.1.1.1")
        self.befriended(*["66.6.1.1"] * (MAX - 3))
        self.befriended(*["66.7.1.1"] * 10, urgent=True)
        self.befriended(*["30.1.1.1"] * 10, urgent=True)
        self.assertEqual(self.hosts.count("20.1.1.1"), 3)
        self.assertEqual(len(self.hosts), MAX)

    def test_requested_neighbour_counts_as_chosen_only_if_alone_in_rare_range(self) -> None:
        overlay = self.stage.core.overlay
        self.choose("20.7.1.1", drawn=False)
        self.assertEqual(len(overlay._chosen_links()), 1)
        self.choose("20.7.2.1", drawn=False)
        self.assertEqual(len(overlay._chosen_links()), 1)
        self.befriended("20.8.1.1")
        self.assertEqual(len(overlay._chosen_links()), 1)
        for number in range(20):
            self.stage.core.membership.merge([self.puppet(f"66.6.1.{number}").record()])
        self.choose("66.6.1.1", drawn=False)
        self.assertEqual(len(overlay._chosen_links()), 1)
        self.choose("66.6.1.2")
        self.assertEqual(len(overlay._chosen_links()), 2)

    def test_peer_draws_own_neighbours_although_inbound_links_fill_view(self) -> None:
        stage = Stage()
        for number in range(1, MAX + 1):
            line = stage.connect(self.hostile(number), host=f"66.6.1.{number}")
            line.shake_hands()
            self.assertTrue(line.become_neighbour())
        stage.pass_time(5)
        stage.take_dials()
        honest = [self.puppet(f"20.{number}.1.1") for number in range(10)]
        line.send(*(wire.JoinedInNetwork(puppet.record()) for puppet in honest))
        stage.pass_time(LAN.refill_interval / 2)
        hosts = {puppet.address[0] for puppet in honest}
        self.assertEqual(sum(dial.host in hosts for dial in stage.take_dials()), LAN.active_drawn)

    def hostile(self, number: int) -> Puppet:
        """Return one of many puppets in a single address range."""
        puppet = Puppet(0x60 + number)
        puppet.address = f"66.6.1.{number}", 5050
        return puppet

    def test_ranges_are_ignored_if_no_neighbours_are_drawn(self) -> None:
        self.setUp(active_drawn=0)
        self.assertEqual(self.befriended(*["66.6.1.1"] * MAX, "20.1.1.1"), [True] * MAX + [False])

    def test_only_displacements_within_a_range_count_against_its_rate_limit(self) -> None:
        self.setUp(displacements_burst=1)
        self.befriended(*(f"20.{number}.1.1" for number in range(MAX)))
        self.assertEqual(self.befriended(*["66.6.1.1"] * 3, urgent=True), [True, True, False])

    def test_refused_urgent_request_of_a_reachable_peer_leaves_its_link_open(self) -> None:
        self.setUp(displacements_burst=1)
        self.assertFalse(self.befriended(*["66.6.1.1"] * (MAX + 2), urgent=True)[-1])
        self.assertIsNone([*self.stage.lines.values()][-1].ended)


class ReplacedLinkTests(OverlayCase):
    """A neighbour that asks on a new link has lost the old one."""

    def test_new_link_replaces_old_one_without_events(self) -> None:
        puppet = Puppet(0x10)
        old = self.stage.befriend(puppet)
        new = self.stage.meet(puppet)
        self.assertTrue(new.become_neighbour())
        new.go_live()
        self.assertEqual((ended(old), ended(new)), (Reason.REPLACED, None))
        self.assertEqual(self.stage.changes_of(*UP_OR_DOWN), [(Kind.LINK_UP, puppet.peer)])
        self.stage.broadcast("on the new one")
        self.assertEqual((new.take_seqs(), old.take_seqs()), ([1], []))

    def test_replaced_link_closing_later_has_no_effect(self) -> None:
        puppet = Puppet(0x10)
        old = self.stage.befriend(puppet)
        new = self.stage.meet(puppet)
        new.become_neighbour()
        new.go_live()
        old.close()
        self.assertEqual(self.stage.changes_of(*UP_OR_DOWN), [(Kind.LINK_UP, puppet.peer)])
        self.assertEqual(self.neighbours, [puppet.peer])
        self.assertEqual(self.stage.core.detection.suspicions, {})

    def test_neighbour_that_completes_link_switch_is_never_reported_down(self) -> None:
        puppet = Puppet(0x10)
        self.stage.befriend(puppet).send(wire.Bye("replaced"))
        new = self.stage.meet(puppet)
        self.assertTrue(new.become_neighbour())
        new.go_live()
        self.stage.pass_time(2 * LAN.handshake_timeout)
        self.assertEqual(self.stage.changes_of(Kind.LINK_DOWN), [])
        self.assertEqual(self.neighbours, [puppet.peer])

    def test_neighbour_that_abandons_link_switch_is_reported_down_after_timeout(self) -> None:
        puppet = Puppet(0x10)
        line = self.stage.befriend(puppet)
        line.send(wire.Bye("replaced"))
        self.assertEqual(self.stage.changes_of(Kind.LINK_DOWN), [])
        self.stage.pass_time(LAN.handshake_timeout + 0.1)
        self.assertEqual(
            self.stage.changes_of(*UP_OR_DOWN), [(Kind.LINK_UP, puppet.peer), (Kind.LINK_DOWN, puppet.peer)]
        )


class CrossingRequestCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `CrossingRequestTests`."""

    def crossing(self, one: int, two: int, met: bool = False) -> Pair:
        """Return two cores that have dialled each other, with nothing delivered yet."""
        pair = Pair(one, two, met=met)
        pair.dial_each_other()
        return pair

    def check(self, pair: Pair, order: tuple[int, ...]) -> None:
        """Assert that both ends have the same single link, and that it is live."""
        views = [{peer: link.id for peer, link in end.core.overlay.active.items()} for end in pair.ends]
        one, two = pair.ends
        self.assertEqual([list(view) for view in views], [[two.core.peer], [one.core.peer]], order)
        self.assertEqual(views[0][two.core.peer], views[1][one.core.peer], order)
        for end in pair.ends:
            self.assertEqual(list(end.links), list(views[0].values()), order)
            self.assertEqual(end.core.overlay._requests, {}, order)
            self.assertTrue(all(flow.live for flow in end.core.eager_push.flows.values()), order)
            self.assertEqual(end.change_kinds(Kind.LINK_UP, Kind.LINK_DOWN), [Kind.LINK_UP], order)
            self.assertEqual(end.core.detection.suspicions, {}, order)


class CrossingRequestTests(CrossingRequestCase):
    """Two peers that send each other requests at once end up as neighbours on the same single link."""

    def test_broadcasts_arrive_once_after_every_delivery_order(self) -> None:

        def check(pair: Pair, order: tuple[int, ...]) -> None:
            one, two = pair.ends
            for end in pair.ends:
                end.perform(end.core.broadcast([b'{"a":1}'], pair.now))
            pair.run()
            self.assertEqual((one.received, two.received), ([1], [1]), order)

        self.assertGreater(every_order(lambda: self.crossing(0x10, 0x20, True), check), 300)

    @given(st.lists(st.integers(0, 3), max_size=40), st.booleans())
    @example([2, 3, 0, 1, 3, 2, 1, 0, 2, 3], False)
    def test_broadcasts_during_crossing_arrive_once_and_in_order(self, order: list[int], swapped: bool) -> None:
        pair = self.crossing(0x20, 0x10, True) if swapped else self.crossing(0x10, 0x20, True)
        for number in order:
            end = pair.ends[number % 2]
            if number > 1:
                end.perform(end.core.broadcast([b'{"a":1}'], pair.now))
            if pair.choices:
                pair.step(pair.choices[number % len(pair.choices)])
        pair.run()
        pair.wake(3 * LAN.graft_timeout)
        self.check(pair, tuple(order))
        said = [sum(number == which for number in order) for which in (2, 3)]
        one, two = pair.ends
        self.assertEqual(two.received, list(range(1, said[0] + 1)))
        self.assertEqual(one.received, list(range(1, said[1] + 1)))


class EndedRefusalTests(OverlayCase):
    """A peer has two neighbours, and the only other peer has refused its request. Refills happen only on demand."""

    def setUp(self) -> None:
        self.stage, self.refuser = Stage(attrs.evolve(LAN, refill_interval=1e6)), Puppet(0x10)
        self.overlay = self.stage.core.overlay
        self.know(self.refuser)
        self.other = self.stage.befriend(Puppet(0x20))
        self.refill().send(wire.NodeConnAnswer(False))
        self.stage.pass_time(LAN.refused_pause + 0.1)
        self.stage.perform(self.stage.core.wake(self.stage.now))
        for probe in self.stage.take_dials():
            self.answer(probe, self.refuser)

    def refill(self) -> Line:
        self.overlay.refill()
        self.stage.perform(self.stage.core.wake(self.stage.now))
        return self.answer(self.stage.take_dials()[-1], self.refuser)

    def test_spare_link_may_be_requested_after_the_pause(self) -> None:
        self.assertTrue(self.overlay.request_spare(self.refuser.record()))

    def test_successor_may_be_requested_after_the_pause(self) -> None:
        self.assertTrue(self.overlay.request_successor(self.refuser.record(), lambda: None))

    def test_refusal_before_the_loss_of_a_neighbour_does_not_make_a_request_urgent(self) -> None:
        self.other.send(wire.Disconnect(self.other.puppet.record(2, "left")), wire.Bye("leaving"))
        self.assertEqual(self.refill().take_kind(wire.NodeConnAddr), [wire.NodeConnAddr(urgent=False)])

    def test_refusal_before_a_new_neighbour_link_does_not_make_a_request_urgent(self) -> None:
        self.stage.befriend(self.other.puppet)
        self.assertEqual(self.refill().take_kind(wire.NodeConnAddr), [wire.NodeConnAddr(urgent=False)])


class LateReplacementTests(OverlayCase):
    def test_neighbour_that_was_reported_as_lost_is_reported_again_when_its_new_link_arrives(self) -> None:
        puppet = Puppet(0x10)
        self.stage.befriend(puppet).send(wire.Bye(Reason.REPLACED.value))
        self.stage.pass_time(LAN.handshake_timeout + 0.1)
        self.stage.befriend(puppet)
        kinds = [kind for kind, _ in self.stage.changes_of(*UP_OR_DOWN)]
        self.assertEqual(kinds, [Kind.LINK_UP, Kind.LINK_DOWN, Kind.LINK_UP])
