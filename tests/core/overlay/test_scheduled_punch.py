"""Tests for scheduled hole punching between peers that have no relay."""

import random

from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet
from tests.core.overlay.test_hole_punch import PunchingCase
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial
from twisted_p2p.core.overlay.punched_links import DIRECT_LINKS_TARGET
from twisted_p2p.core.overlay.scheduled_punch import (
    MAX_PARTNERS,
    MEAN_PARTNERS,
    SLOT_SECONDS,
    choose_partners,
    punch_port,
)


class PartnerChoiceTests(SynchronousTestCase):
    """Which peers dial each other, and on which port."""

    def setUp(self) -> None:
        rng = random.Random(1)
        self.peers = [f"{rng.getrandbits(256):064x}" for _ in range(600)]

    def test_in_small_network_every_peer_is_chosen_in_every_slot(self) -> None:
        one, *others = self.peers[: 2 * MEAN_PARTNERS]
        for slot in range(20):
            self.assertEqual(sorted(choose_partners(one, others, slot, len(others))), sorted(others))

    def test_hundreds_of_peers_reconnect_within_six_slots_with_few_dials(self) -> None:
        links: dict[str, set[str]] = {peer: set() for peer in self.peers}
        dialled = unanswered = 0
        for slot in range(6):
            wanted = {
                peer: choose_partners(
                    peer, [other for other in self.peers if other not in (peer, *links[peer])], slot, 599
                )
                for peer in self.peers
                if len(links[peer]) < DIRECT_LINKS_TARGET
            }
            for peer, others in wanted.items():
                dialled += len(others)
                self.assertLessEqual(len(others), MAX_PARTNERS)
                for other in others:
                    if peer in wanted.get(other, ()):
                        links[peer].add(other)
                    else:
                        unanswered += 1
        self.assertLess(dialled / len(self.peers), 6 * MEAN_PARTNERS)
        self.assertLess(unanswered / dialled, 0.3)
        known, found = {self.peers[0]}, [self.peers[0]]
        while found:
            found = [other for peer in found for other in links[peer] if other not in known]
            known.update(found)
        self.assertGreater(len(known), 0.99 * len(self.peers))

    def test_choice_is_mutual_although_directory_sizes_differ(self) -> None:
        one = self.peers[0]
        for slot in range(50):
            for other in choose_partners(one, self.peers[1:], slot, 599):
                self.assertIn(one, choose_partners(other, [one], slot, 100))

    def test_port_is_symmetric_varies_by_slot_and_is_not_ephemeral(self) -> None:
        one, other = self.peers[:2]
        ports = [punch_port("p2p", one, other, slot) for slot in range(100)]
        self.assertEqual(ports, [punch_port("p2p", other, one, slot) for slot in range(100)])
        self.assertGreater(len(set(ports)), 90)
        self.assertTrue(all(16_384 <= port < 32_768 for port in ports))


class PunchSchedulerTests(PunchingCase):
    """One peer behind NAT."""

    def setUp(self) -> None:
        super().setUp()
        self.stage.core.punching.is_supported = True

    def scheduled_dials(self, seconds: float) -> list[Dial]:
        """Advance the clock by `seconds`, and return the dials made from a scheduled port."""
        self.stage.take_dials()
        self.stage.pass_time(seconds)
        return [dial for dial in self.stage.take_dials() if dial.source]

    def test_peer_with_relay_makes_no_scheduled_dials(self) -> None:
        self.assertEqual(self.scheduled_dials(5 * SLOT_SECONDS), [])

    def test_peer_without_relay_dials_signed_address_on_scheduled_port(self) -> None:
        self.to_relay.close()
        dials = self.scheduled_dials(3 * SLOT_SECONDS)
        slot = round(self.stage.now / SLOT_SECONDS)
        ports = [punch_port("test", self.stage.core.peer, self.bob.peer, each) for each in range(slot - 3, slot + 2)]
        self.assertGreaterEqual(len(dials), 2)
        for dial in dials:
            self.assertEqual((dial.host, dial.port, dial.as_server), (self.bob.router, dial.source, True))
            self.assertIn(dial.port, ports)
            self.stage.fail(dial)
        self.assertNotIn(self.bob.peer, self.stage.core.detection.suspicions)

    def hosts_of_one_slot(self) -> set[str]:
        """Lose the relay just before a slot, and return the hosts that are dialled in it."""
        turn = self.stage.core.turn
        self.stage.pass_time((-1 - turn.date) % SLOT_SECONDS)
        self.to_relay.close()
        return {dial.host for dial in self.scheduled_dials(2)}

    def test_all_of_a_few_peers_in_one_address_range_are_dialled(self) -> None:
        self.crowd_bobs_range(4)
        self.assertEqual(len(self.hosts_of_one_slot()), 5)

    def test_crowded_address_range_displaces_neither_other_ranges_nor_departed_peers(self) -> None:
        distant, departed = NATPuppet(0x31, self.relay.peer), NATPuppet(0x32, self.relay.peer)
        self.know(distant)
        self.to_relay.send(wire.NodesInNetwork([departed.record(state="left")], []))
        self.crowd_bobs_range(40)
        hosts = self.hosts_of_one_slot()
        self.assertLessEqual({distant.router, departed.router}, hosts)
        self.assertEqual(len(hosts), 7)

    def test_sample_is_not_filled_if_many_peers_have_departed(self) -> None:
        departed = [NATPuppet(number, self.relay.peer) for number in range(0x40, 0x48)]
        self.to_relay.send(wire.NodesInNetwork([each.record(state="left") for each in departed], []))
        self.crowd_bobs_range(40)
        slots = [self.hosts_of_one_slot()]
        slots += [{dial.host for dial in self.scheduled_dials(SLOT_SECONDS)} for _ in range(5)]
        routers = {each.router for each in departed}
        self.assertTrue(slots[0] & routers)
        self.assertLessEqual(max(len(hosts - routers) for hosts in slots), 2)

    def test_timer_that_fires_just_before_its_slot_schedules_the_next_slot(self) -> None:
        """With a clock that is years behind, the rest of the slot can be too short to add to the monotonic time."""
        self.to_relay.close()
        turn, scheduler = self.stage.core.turn, self.stage.core.scheduled_punches
        turn.set_ahead(50 * SLOT_SECONDS - turn.now - 1e-6)
        scheduler._punch()
        self.assertAlmostEqual(scheduler._timer.when - turn.now, SLOT_SECONDS, places=3)

    def test_sybil_records_that_name_one_host_cause_few_dials_to_it(self) -> None:
        for number in range(0x81, 0xF0):
            liar = NATPuppet(number, self.relay.peer)
            liar.router = "20.99.1.1"
            self.to_relay.send(wire.JoinedInNetwork(liar.record()))
        self.to_relay.close()
        dials = [dial for dial in self.scheduled_dials(30 * SLOT_SECONDS) if dial.host == "20.99.1.1"]
        self.assertLess(len(dials), 30 * MAX_PARTNERS)

    def test_peer_whose_shell_cannot_punch_makes_no_scheduled_dials(self) -> None:
        self.stage.core.punching.is_supported = False
        self.to_relay.close()
        self.assertEqual(self.scheduled_dials(3 * SLOT_SECONDS), [])
