"""Long simulations of the cost and accuracy of receipts."""

from collections import Counter
from collections.abc import Sequence

import attrs

from tests.released import PREVIOUS
from tests.released.peers import add_released
from tests.scale import sized
from tests.sim.broadcast.test_receipts import ReceiptCase
from twisted_p2p.core.config import LAN
from twisted_p2p.sim import result_checks
from twisted_p2p.sim.paper.network_model import PAPER
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.validator_helpers import INVALID_TEXT, is_valid
from twisted_p2p.sim.world import World


class CostTests(ReceiptCase):
    """A receipt costs one wave and one echo per peer."""

    def test_receipt_in_idle_network_costs_300_bytes_per_peer_and_0_2_seconds(self) -> None:
        # Sampled directories and no probes keep a large network cheap to simulate.
        self.world = World(5, attrs.evolve(PAPER, active_target=LAN.active_target, active_max=LAN.active_max))
        speaker = self.world.genesis()
        others = sized(60, 1_000) - 1
        for _ in range(others):
            self.world.newcomer()
            self.world.run(0.01)
        self.world.run(3)
        self.talk(speaker)
        broadcast_from([speaker])
        self.count()
        began = self.world.now
        caller = speaker.ask_who_has(speaker.sent[-1][1], 10.0)

        def have_all() -> bool:
            receipt = speaker.seen[caller]
            return receipt is not None and len(receipt.has) + receipt.others == others

        self.assertTrue(self.world.run_until(have_all, 5))
        took = self.world.now - began
        self.assertEqual((self.frames["#WAVE"], self.frames["#ECHO"]), (others, others))
        self.assertLessEqual(self.bytes["#WAVE"] + self.bytes["#ECHO"], 300 * others)
        self.assertLess(took, 0.2)


class FaultTests(ReceiptCase):
    """Receipts list the missing peers, and list only real recipients as having the message."""

    def setUp(self) -> None:
        super().setUp()
        self.peers = build(self.world, 16)
        self.talk(*self.peers[:2], seconds=4)

    def assertHold(self) -> None:
        self.assertEqual(result_checks.receipts_accurate(self.world, self.world.honest), [])

    def test_receipt_lists_survivors_at_once_and_crashed_peers_once_detected(self) -> None:
        broadcast_from(self.peers[:1])
        for peer in self.peers[-4:]:
            peer.kill()
        caller = self.peers[0].ask_who_has(self.peers[0].sent[-1][1], 60.0)
        self.world.run(4)
        receipt = self.peers[0].seen[caller]
        assert receipt is not None
        self.assertEqual(len(receipt.has), 11)
        self.world.run(40)
        self.assertEqual(str(self.peers[0].seen[caller]), "11 of 15 have it, 4 gone")
        self.assertHold()

    def test_receipt_lists_senders_half_and_completes_after_partition_heals(self) -> None:
        near, far = self.peers[:8], self.peers[8:]
        self.world.partition(near, far)
        broadcast_from(near[:1])
        caller = near[0].ask_who_has(near[0].sent[-1][1], 60.0)
        self.world.run(10)
        receipt = near[0].seen[caller]
        assert receipt is not None
        self.assertLessEqual({*receipt.has}, {peer.peer for peer in near})
        self.assertHold()
        self.world.heal()
        self.world.run(40)
        self.assertEqual(str(near[0].seen[caller]), "15 of 15 have it")
        self.assertHold()

    def test_receipt_never_lists_peers_that_joined_later(self) -> None:
        for step in range(12):
            speaker = self.peers[step % 4]
            broadcast_from([speaker])
            there = {peer.peer for peer in self.world.peers}
            speaker.ask_who_has(speaker.sent[-1][1], 20.0)
            self.world.newcomer()
            victim = self.peers[4 + step]
            victim.kill()
            self.world.run(1.5)
            if step % 2:
                victim.restart()
            for receipt in filter(None, [*speaker.seen.values()][-1:]):
                self.assertLessEqual({*receipt.has, *receipt.waiting}, there)
        self.world.run(40)
        self.assertHold()
        self.assertTrue(all(receipt and receipt.complete for peer in self.peers[:4] for receipt in peer.seen.values()))


class RateTests(ReceiptCase):
    """Receipts are requested faster than waves may be sent, and the burst allowance is soon used up."""

    def setUp(self) -> None:
        super().setUp()
        self.world = World(5, attrs.evolve(LAN, ban_time=1.0))

    def ask_often(self, senders: Sequence[SimPeer], rate: int, seconds: float) -> None:
        for _ in range(round(rate * seconds)):
            broadcast_from(senders)
            for peer in senders:
                peer.ask_who_has(peer.sent[-1][1], 10.0)
            self.world.run(1 / rate)

    def outcomes(self, *senders: SimPeer) -> Counter[str]:
        """Wait for the timeouts, check that no receipt confirms a message wrongly, and count the receipts."""
        self.world.run(10)
        self.assertEqual(result_checks.receipts_accurate(self.world, self.world.honest), [])
        self.assertEqual(sum(peer.core.turn.counts["waves_dropped"] for peer in self.world.honest), 0)
        return Counter(str(receipt) for peer in senders for receipt in peer.seen.values())

    def add_old(self, contact: SimPeer) -> SimPeer:
        old = add_released(self.world, PREVIOUS)
        old.start()
        old.join([contact.address])
        self.world.run(5)
        return old

    def test_several_senders_get_complete_receipts(self) -> None:
        senders, rate, seconds = build(self.world, 5)[:4], sized(30, 1_000), sized(15, 60)
        self.ask_often(senders, rate, seconds)
        self.assertEqual(self.outcomes(*senders), {"4 of 4 have it": 4 * rate * seconds})

    def test_sequential_loops_of_several_senders_are_slowed_down_but_never_time_out(self) -> None:
        senders, end = build(self.world, 5), self.world.now + 12
        while self.world.now < end:
            for peer in senders:
                if not peer.asked or ((receipt := peer.seen.get(len(peer.asked))) and receipt.complete):
                    broadcast_from([peer])
                    peer.ask_who_has(peer.sent[-1][1], 10.0)
            self.world.run(0.005)
        self.assertEqual([*self.outcomes(*senders)], ["4 of 4 have it"])
        self.assertGreater(min(len(peer.asked) for peer in senders), 12 * 6)

    def test_frozen_peer_does_not_delay_the_receipts_of_the_other_peers(self) -> None:
        sender, *others = build(self.world, 4)
        others[0].freeze()
        self.ask_often([sender], 200, 5)
        self.outcomes(sender)
        self.assertEqual({receipt and len(receipt.has) for receipt in sender.seen.values()}, {2})

    def test_rejected_bundle_is_not_confirmed_although_its_neighbours_in_the_stream_are(self) -> None:
        sender, _, strict = build(self.world, 3)
        strict.validation.check = is_valid
        self.ask_often([sender], 500, 1)
        broadcast_from([sender], text=INVALID_TEXT)
        caller = sender.ask_who_has(sender.sent[-1][1], 10.0)
        self.ask_often([sender], 500, 1)
        self.assertEqual(self.outcomes(sender), {"2 of 2 have it": 1_000, "1 of 2 has it, 1 lost it": 1})
        self.assertEqual(getattr(sender.seen[caller], "lost", None), (strict.peer,))

    def ask_all_sent(self, sender: SimPeer) -> None:
        for _, message in sender.sent:
            sender.ask_who_has(message, 10.0)

    def test_bundles_in_a_gap_are_reported_as_lost(self) -> None:
        sender, _, away = build(self.world, 3)
        broadcast_from([sender], 400)
        self.world.run(2)
        # The peer refuses these bundles, and skips them as a gap once the ban has ended.
        away.validation.check = is_valid
        broadcast_from([sender], 400, INVALID_TEXT)
        broadcast_from([sender], 400)
        self.world.run(10)
        self.ask_all_sent(sender)
        self.assertEqual(self.outcomes(sender), {"2 of 2 have it": 800, "1 of 2 has it, 1 lost it": 400})

    def test_late_joiner_confirms_only_the_bundles_from_after_its_join(self) -> None:
        sender, _ = build(self.world, 2)
        broadcast_from([sender], 600)
        self.world.run(2)
        self.world.newcomer()
        self.world.run(5)
        broadcast_from([sender], 600)
        self.world.run(2)
        # After a restart, the sender no longer knows who was a member at the time, and asks every peer.
        sent = [*sender.sent]
        sender.kill()
        sender.restart()
        self.world.run(5)
        for _, message in sent:
            sender.ask_who_has(message, 10.0)
        self.assertEqual(self.outcomes(sender), {"2 of 2 have it": 600, "1 of 2 has it, 1 lost it": 600})

    def test_peer_of_the_previous_release_confirms_a_burst(self) -> None:
        sender, _ = build(self.world, 2)
        self.add_old(sender)
        broadcast_from([sender], 500)
        self.ask_all_sent(sender)
        self.assertEqual(self.outcomes(sender), {"2 of 2 have it": 500})

    def test_peer_of_the_previous_release_is_never_listed_for_bundles_in_its_gap(self) -> None:
        sender, other = build(self.world, 2)
        old = self.add_old(sender)
        old.core.validation.check = is_valid
        broadcast_from([sender], 260)
        broadcast_from([sender], 40, INVALID_TEXT)
        broadcast_from([sender], 1)
        self.world.run(10)
        self.ask_all_sent(sender)
        self.outcomes(sender)
        both = {other.peer, old.peer}
        holders = [receipt and {*receipt.has} for receipt in sender.seen.values()]
        self.assertEqual(holders, [*[both] * 260, *[{other.peer}] * 40, both])
