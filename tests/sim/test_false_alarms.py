"""Situations in which the fuzzer must report no violation, because the contract or the plan allows what happens."""

import random
from unittest.mock import patch

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import RequestOutcome
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.core.queries import is_list_unconfirmed
from twisted_p2p.sim import fuzz, result_checks
from twisted_p2p.sim.delivery_checks import validity
from twisted_p2p.sim.expulsions import ExpulsionPhase
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep, PlanRunner
from twisted_p2p.sim.faults import FAULTS, inject_fault
from twisted_p2p.sim.hostile import make_hostile
from twisted_p2p.sim.peer import CommitOutcome, SimPeer
from twisted_p2p.sim.result_checks import RESPONSE_TIMEOUT, all_members_respond, receipts_complete, requests_completed
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.validator_helpers import INVALID_TEXT, ValidationPhase, is_valid
from twisted_p2p.sim.world import World

PLAN = FaultPlan(1, 3, LAN, (0.001, 0.01), 0.0, 0.0, ())


class FuzzerCase(SynchronousTestCase):
    def begin(self, peers: int = 3, config: Config = LAN) -> list[SimPeer]:
        self.world = World(1, config)
        self.play = PlanRunner(self.world, PLAN)
        return build(self.world, peers)


class FinalPollTests(FuzzerCase):
    def test_member_that_stays_silent_is_reported(self) -> None:
        peers = self.begin()
        peers[2].freeze()
        self.assertNotEqual(all_members_respond(self.world, peers), [])

    def test_member_that_crashes_on_receiving_the_poll_need_not_respond(self) -> None:
        peers = self.begin()
        peers[2].on_commit = lambda: CommitOutcome.DIES_BEFORE
        self.assertEqual((all_members_respond(self.world, peers), peers[2].running), ([], False))

    def test_another_member_repeats_the_poll_of_a_crashed_sender(self) -> None:
        peers = self.begin()
        peers[0].on_commit = lambda: CommitOutcome.DIES_BEFORE
        self.assertEqual((all_members_respond(self.world, peers), peers[0].running), ([], False))

    def test_sender_that_has_restarted_responds_to_the_repeated_poll(self) -> None:
        peers, outcomes = self.begin(), [CommitOutcome.FAILS]
        peers[0].on_commit = lambda: outcomes.pop() if outcomes else CommitOutcome.WORKS
        self.assertEqual((all_members_respond(self.world, peers), peers[0].lives), ([], 2))


class FinalReceiptTests(FuzzerCase):
    """The sender's receipt is incomplete while one member is paused. Failure detection is too slow to notice that."""

    def setUp(self) -> None:
        self.peers = self.sender, self.other, self.paused = self.begin(
            config=attrs.evolve(LAN, ping_timeout=60.0, probe_timeout=60.0)
        )
        self.paused.freeze()
        broadcast_from([self.sender])

    def restart(self, peer: SimPeer) -> None:
        self.play.later(2, peer.kill)
        self.play.later(3, peer.restart)

    def test_receipt_that_takes_longer_than_the_timeout_is_reported(self) -> None:
        self.play.later(RESPONSE_TIMEOUT + 1, self.paused.thaw)
        self.assertEqual(len(receipts_complete(self.world, self.peers)), 1)

    def test_sender_that_restarts_needs_no_receipt(self) -> None:
        self.restart(self.sender)
        self.assertEqual(receipts_complete(self.world, self.peers), [])

    def test_receipt_may_take_longer_if_another_member_restarts(self) -> None:
        self.restart(self.other)
        self.play.later(RESPONSE_TIMEOUT + 1, self.paused.thaw)
        self.assertEqual(receipts_complete(self.world, self.peers), [])

    def test_receipt_may_take_longer_if_many_members_ask(self) -> None:
        self.patch(result_checks, "_PEERS_PER_TIMEOUT", 1)
        broadcast_from([self.other])
        self.play.later(RESPONSE_TIMEOUT + 1, self.paused.thaw)
        self.assertEqual(receipts_complete(self.world, self.peers), [])


class ApplicationStateTests(FuzzerCase):
    def test_request_may_arrive_again_after_the_disk_was_rolled_back(self) -> None:
        sender, receiver = self.begin(2)
        backup = receiver.snapshot()
        sender.ask(receiver.peer, 1.0)
        self.world.run(2)
        [request] = receiver.request_counts
        receiver.kill()
        receiver.restore(backup)
        receiver.request_counts[request] += 1
        self.assertEqual(requests_completed(self.world, [receiver]), [])

    def test_forgotten_peer_keeps_its_cursor_across_another_restart(self) -> None:
        sender, receiver = self.begin(2)
        broadcast_from([sender])
        self.world.run(1)
        self.assertEqual(len(receiver.received), 1)
        receiver.forget()
        receiver.kill()
        receiver.restart()
        self.assertEqual(receiver.received, [])

    def test_new_genesis_gets_a_gap_for_what_its_first_neighbour_has_dropped(self) -> None:
        sender, _ = self.begin(2, attrs.evolve(LAN, retention_count=4))
        self.world.run(120)
        genesis = self.world.genesis()
        self.world.run(1)
        broadcast_from([sender], 20)
        self.world.run(1)
        genesis.join([sender.address], genesis=True)
        self.world.run(2 * LAN.gap_patience)
        self.assertEqual((len(genesis.received), [(gap.first, gap.last) for gap in genesis.gaps]), (4, [(1, 16)]))
        self.assertEqual(validity(self.world, [sender, genesis]), [])
        genesis.gaps.clear()
        self.assertEqual(len(validity(self.world, [sender, genesis])), 1)

    def test_process_that_replaces_a_peer_acknowledges_direct_messages(self) -> None:
        sender, _, old = self.begin()
        inject_fault(self.play, FaultStep(0.0, "one asks everybody", 0))
        old.kill()
        self.play.replace_peer(old, same_key=True)
        self.world.run(5)
        sender.ask(old.peer, None)
        self.world.run(21)
        self.assertEqual(sender.request_results, {1: [RequestOutcome(1, b"1")]})


class PlanTests(FuzzerCase):
    def test_pause_ends_only_when_a_forgotten_genesis_has_met_the_network(self) -> None:
        genesis, *others = self.begin(config=attrs.evolve(LAN, departed_keep=10.0, retention_age=10.0))
        genesis.join([others[0].address], genesis=True)
        genesis.kill()
        self.world.partition([genesis], others)
        self.play.plan = attrs.evolve(PLAN, pause=130.0)
        self.play.later(135, self.world.heal)
        self.play.pause()
        self.assertTrue(genesis.core.has_company)

    def test_hostile_peer_that_is_down_when_the_attack_ends_does_not_restart(self) -> None:
        """It may also go down during the check under attack, which ends about 33 seconds after the fault."""
        for crash in 0.0, 31.001:
            hostile = list[SimPeer]()

            def attack(play: PlanRunner, rng: random.Random, crash: float = crash, hostile: list = hostile) -> None:
                hostile.append(peer := play.world.peers[-1])
                make_hostile(peer, "black-hole")
                play.later(crash, peer.kill)
                for tick in range(100):
                    play.later(31.5 + tick / 10, lambda: play.restart_peer(peer))

            with patch.dict(FAULTS, attack=attack):
                result = fuzz.play(attrs.evolve(PLAN, steps=(FaultStep(0.0, "attack", 0),)))
            self.assertEqual((result.violations, hostile[0].lives), ([], 1))

    def test_dial_to_itself_is_not_reported_to_a_core_that_was_replaced_meanwhile(self) -> None:
        [peer] = self.begin(1)
        core = peer.core
        peer.join([peer.address], genesis=True)
        self.world.run_until(lambda: False, 0)
        self.patch(type(core), "is_outdated", lambda each, now: each is core and bool(peer.connections))
        self.world.run(1)
        self.assertEqual((peer.lives, peer.running), (2, True))


class PhaseTests(FuzzerCase):
    def test_no_outsider_replaces_a_founder_that_is_waiting_for_power(self) -> None:
        peers = self.begin(4)
        phase = ExpulsionPhase(self.play, peers)
        for peer in peers[:2]:
            peer.lose_power()
        phase._inject(FaultStep(0.0, "cut", 0))
        self.assertEqual(self.world.peers, peers)

    def test_operator_accepts_the_list_of_a_restored_founder_that_was_still_down(self) -> None:
        founder, *others = peers = self.begin()
        phase = ExpulsionPhase(self.play, peers)
        phase._create_list()
        self.world.run(2)
        founder.kill()
        founder.log.saved.values[COPIED_KEY] = 1
        self.world.partition([founder], others)
        self.play.later(5, founder.restart)
        phase._accept_lists()
        self.world.run(6)
        self.assertEqual((self.play.happened["member lists accepted"], is_list_unconfirmed(founder.core)), (1, False))

    def test_gap_of_an_offender_behind_nat_is_reported_once_it_broadcasts_again(self) -> None:
        """The reader is behind another NAT, so it cannot link to the offender to confirm the gap."""
        world = World(1, attrs.evolve(LAN, ban_time=2.0))
        world.genesis(address=("30.0.0.1", 5050)).validation.check = is_valid
        offender, reader = (
            world.newcomer(address=(f"192.168.0.{number}", 5050), home=f"20.0.{number}.1") for number in (1, 2)
        )
        world.partition([offender], [reader])
        world.run(10)
        phase = ValidationPhase(PlanRunner(world, PLAN), offenders={offender.peer})
        broadcast_from([offender], 1, INVALID_TEXT)
        world.run(3 * LAN.gap_patience)
        self.assertEqual(len(validity(world, [offender, reader])), 1)
        self.assertTrue(phase.resume_unreachable_offenders())
        world.run(2 * LAN.gap_patience)
        self.assertEqual((validity(world, [offender, reader]), len(reader.gaps)), ([], 1))
