"""Tests that honest peers deliver each other's messages once, in order and without gaps, despite hostile members."""

from functools import cache

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.test_fuzz import command
from tests.sim.time_lapse import Inbox, add_senders, pass_time
from twisted_p2p import Node
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.broadcast.echo import MAX_WAVES
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.direct.request_server import MAX_OPEN_PER_PEER
from twisted_p2p.sim import faults, fuzz, invariants
from twisted_p2p.sim.attacks import ATTACKS, PLACEMENTS, AttackCost, AttackRun, cost, run_attack
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.hostile import BOMBS, KINDS, make_hostile
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.scenarios import SCENARIOS
from twisted_p2p.sim.world import World
from twisted_p2p.testing import MemoryNetwork

PEERS = 10
PHASES = 4, 4, 3
SILENT = 4, int(2 * LAN.gap_patience) + 2, 3
"""Attack phases in virtual seconds, with an idle phase long enough for a floor liar (twice `gap_patience`)."""


FEW_REQUESTS = attrs.evolve(LAN, requests_burst=LAN.requests_burst // 5)
"""Settings with which the request rate limit is reached in a fifth of the time."""


@cache
def unattacked(place: str, phases: tuple[int, int, int], seed: int, config: Config) -> AttackRun:
    """Return the cached baseline run that attacks are compared with."""
    return run_attack(World(seed, config), PEERS, "", place, phases)


class AttackCase(SynchronousTestCase):
    """Base class that runs an attack and its baseline."""

    def attack(
        self,
        kind: str,
        place: str = "three",
        phases: tuple[int, int, int] = PHASES,
        seed: int = 0,
        config: Config = LAN,
    ) -> None:
        """Run an attack. Assert that the contract holds among the honest peers, and that their state is bounded."""
        self.seen = run_attack(World(seed, config), PEERS, kind, place, phases)
        self.without = unattacked(place, phases, seed, config)
        self.assertEqual(list(self.seen.violations), [])
        most = self.seen.meter.peaks
        self.assertLessEqual(most["early bundles"], LAN.early_max)
        self.assertLessEqual(most["wants"], LAN.max_wants)
        self.assertLessEqual(most["peers"], PEERS + LAN.active_max * (LAN.introductions_burst + sum(phases)))
        self.assertLessEqual(most["streams"], PEERS + len(self.seen.attackers) * LAN.max_epochs)
        self.assertEqual((self.seen.meter.renewed(), self.without.meter.false_failures()), (0, 0))

    @property
    def cost(self) -> AttackCost:
        """The total extra work of the honest peers per line and byte that the attackers send."""
        return cost(self.seen, self.without)

    def p99(self, watched: AttackRun) -> float:
        """Return the 99th percentile of the delivery latency, in seconds."""
        delays = watched.meter.delays()
        return delays[len(delays) * 99 // 100]

    def ends(self, reason: Reason) -> int:
        """Return how many links of honest peers closed for `reason`."""
        return self.seen.meter.closed_links()[f"link_end_{reason.value}"]

    def banned(self) -> set[str]:
        """Return the subjects that honest peers have banned."""
        return {ban.subject for peer in self.seen.honest for ban in peer.banned}

    def check_banned(self) -> None:
        """Assert that the keys of all attackers, and of no honest peer, were banned."""
        self.assertEqual(self.banned() & {peer.peer for peer in self.seen.honest}, set())
        self.assertEqual({peer.peer for peer in self.seen.attackers} - self.banned(), set())


class IdleStreamTests(AttackCase):
    """Members that abuse the comparison of idle streams, in a network that is old enough to have some."""

    def attack_old_network(self, kind: str) -> tuple[Node, int]:
        """Let an attacker run while a laptop returns. Check its messages, and return the server and its bytes."""
        network, inbox = MemoryNetwork(), Inbox()
        server, laptop, attacker = network.node(), network.node(), network.node()
        network.settle()
        network.result(laptop.stopService())
        network.advance(60)
        for node in server, attacker:
            add_senders(node, 1_000)
        pass_time(network, [server, attacker], 3 * 86_400)
        network.advance(70)
        make_hostile(network.world.peers[2], kind)
        inbox.start(network.restart(laptop, start=False))
        network.advance(20)
        before = network.world.peers[0].traffic.bytes_out
        server.broadcast(1_000)
        network.advance(60)
        self.assertEqual(sorted(inbox.values), [*range(1_001)])
        self.assertEqual([gap for gap in inbox.gaps if gap.origin == server.id], [])
        return server, network.world.peers[0].traffic.bytes_out - before

    def test_false_lists_hide_no_message_of_a_live_peer(self) -> None:
        self.attack("idle-liar", phases=SILENT)

    def test_false_lists_hide_no_message_of_a_departed_sender(self) -> None:
        self.attack_old_network("idle-liar")

    def test_invented_senders_take_no_slot(self) -> None:
        server, _ = self.attack_old_network("idle-inventor")
        self.assertLessEqual(len(server.shell.core.positions), 1_003)

    def test_flood_of_requests_draws_a_page_every_few_seconds(self) -> None:
        _, sent = self.attack_old_network("idle-asker")
        self.assertLess(sent / 60, 25_000)


class WithholdingTests(AttackCase):
    """Members that receive bundles but do not forward them."""

    def test_black_holes_delay_bundles_by_little_more_than_the_graft_timeout(self) -> None:
        self.attack("black-hole")
        self.assertLess(self.p99(self.seen), 4 * LAN.graft_timeout)
        self.assertLess(self.seen.meter.delays()[-1], 10)

    def test_peer_surrounded_by_black_holes_receives_everything_within_seconds(self) -> None:
        for kind in ("black-hole", "silent-hole", "half-hole"):
            self.attack(kind, "most-neighbours", seed=1)
            self.assertLess(self.seen.meter.delays()[-1], 15)

    def test_newcomers_that_join_through_black_hole_genesis_receive_everything(self) -> None:
        self.attack("black-hole", "genesis", (10, 4, 3))
        self.assertEqual(len(self.seen.honest), PEERS - 1 + 3)

    def test_member_that_drops_one_percent_of_bundles_barely_affects_latency(self) -> None:
        delays = list[float]()
        for seed in range(sized(3, 8)):
            self.attack("leak", "one", seed=seed)
            delays += self.seen.meter.delays()
        self.assertLess(sorted(delays)[len(delays) * 99 // 100], 3 * self.p99(self.without))

    def test_prune_flood_delays_bundles_by_at_most_a_graft(self) -> None:
        self.attack("pruner")
        self.assertLess(self.p99(self.seen), 4 * LAN.graft_timeout)
        self.assertLess(self.cost.bytes, 3)


class FalseAnnouncementTests(AttackCase):
    """Members that announce bundles that they do not have."""

    def test_false_positions_cause_no_delay_and_close_the_link(self) -> None:
        self.attack("promiser", phases=(4, 70, 3))
        self.assertLess(self.p99(self.seen), 3 * self.p99(self.without))
        self.assertGreater(self.ends(Reason.BROKEN_PROMISE), 0)

    def test_invented_streams_cause_bounded_traffic(self) -> None:
        self.attack("inventor", "one")
        self.assertLess(self.cost.bytes, 3)

    def test_unanswered_requests_for_invented_streams_are_not_retried_endlessly(self) -> None:
        self.attack("silent-inventor", phases=(4, 15, 3), seed=1)
        self.assertLess(self.p99(self.seen), 3 * self.p99(self.without))
        self.assertLess(sum(peer.core.turn.counts["given_up"] for peer in self.seen.honest), 30_000)

    def test_false_expiry_claims_cause_no_gaps_or_delays(self) -> None:
        self.attack("floor-liar", phases=(4, 56, 3))
        self.assertLess(self.p99(self.seen), 3 * self.p99(self.without))
        self.assertLess(self.ends(Reason.DISPLACED), 60)

    def test_peer_surrounded_by_floor_liars_reports_no_gaps_and_keeps_its_stream(self) -> None:
        for seed in (1, 3):
            self.attack("floor-liar", "most-neighbours", SILENT, seed)


class RequestFloodTests(AttackCase):
    """Members that send too many requests."""

    def test_repeated_grafts_close_the_link_and_lead_to_a_ban(self) -> None:
        self.attack("grafter", phases=(4, 100, 3))
        self.assertLess(self.cost.bytes, 10)
        self.assertGreater(self.ends(Reason.ASKS_AGAIN), 0)
        self.check_banned()

    def test_flood_of_expensive_requests_closes_the_link(self) -> None:
        self.attack("asker", "one", (4, sized(10, 50), 3), config=sized(FEW_REQUESTS, LAN))
        self.assertGreater(self.ends(Reason.FLOODING), 0)

    def test_too_many_open_requests_close_the_link_and_delay_no_message(self) -> None:
        self.attack("questioner")
        self.assertLess(self.p99(self.seen), 0.1)
        self.assertGreater(self.ends(Reason.FLOODING), 0)
        for peer in self.seen.honest:
            self.assertLessEqual(peer.core.responder._count, len(self.seen.attackers) * MAX_OPEN_PER_PEER)

    def test_wave_flood_delays_no_message_and_uses_bounded_memory(self) -> None:
        self.attack("wave-maker")
        self.assertLess(self.p99(self.seen), 0.1)
        for peer in self.seen.honest:
            self.assertLessEqual(len(peer.core.receipts.waves._waves), MAX_WAVES)

    def test_false_echoes_do_not_affect_the_receipt_for_honest_peers(self) -> None:
        world = World(1)
        members = build(world, PEERS)
        make_hostile(members[3], "echo-liar")
        broadcast_from(members[:1])
        caller = members[0].ask_who_has(members[0].sent[-1][1], 20.0)
        world.run(10)
        receipt = members[0].seen[caller]
        assert receipt is not None
        self.assertEqual({*receipt.has}, {peer.peer for peer in members[1:] if peer is not members[3]})


class FalseMembershipUpdateTests(AttackCase):
    """Members that lie about other peers or themselves."""

    def test_false_failure_claims_are_refuted_and_rate_limited(self) -> None:
        self.attack("accuser")
        claims = len(self.seen.attackers) * (LAN.facts_burst + sum(PHASES))
        self.assertTrue(0 < self.seen.meter.false_failures() <= claims * len(self.seen.honest))

    def test_false_verdicts_cause_no_false_positives(self) -> None:
        self.attack("verdict-liar", phases=(4, 15, 3))
        self.assertEqual(self.seen.meter.false_failures(), 0)

    def test_suspicion_flood_is_cheap_and_gets_no_honest_peer_disconnected(self) -> None:
        self.attack("suspecter", "most-neighbours", (4, sized(2, 20), 3), config=sized(FEW_REQUESTS, LAN))
        self.assertEqual(self.ends(Reason.FLOODING), 0)
        self.assertLess(self.cost.bytes, 2)

    def test_invented_peers_do_not_prevent_delivery(self) -> None:
        self.attack("introducer", "one")
        self.assertGreater(self.seen.meter.peaks["peers"], PEERS + LAN.introductions_burst // 3)

    def test_frequent_record_updates_are_forwarded_at_a_bounded_rate(self) -> None:
        self.attack("restless")
        self.assertLess(self.seen.meter.spent(self.seen.honest)["checks"], 3 * (LAN.facts_burst + 100) + 500)

    def test_false_reachability_claims_cause_no_delay_or_false_positive(self) -> None:
        for kind in ("naysayer", "recluse"):
            self.attack(kind, phases=(4, 25, 3))
            self.assertEqual(self.seen.meter.false_failures(), 0)
            self.assertLess(self.p99(self.seen), 3 * self.p99(self.without))

    def test_member_with_clock_a_year_off_harms_no_other_peer(self) -> None:
        for kind in ("clock-ahead", "clock-behind"):
            self.attack(kind)
            self.assertEqual(self.seen.meter.false_failures(), 0)
            self.assertLess(self.p99(self.seen), 4 * LAN.graft_timeout)


class InvalidBundleTests(AttackCase):
    """Members that send forged, replayed or excessive bundles."""

    def test_forged_bundles_are_dropped_and_their_sender_is_banned(self) -> None:
        """This covers wrong origins, altered bodies and future sequence numbers."""
        self.attack("forger", phases=(4, 30, 3))
        self.assertGreater(self.ends(Reason.BAD_SIGNATURE), 0)
        self.check_banned()

    def test_replayed_bundles_are_neither_delivered_nor_verified_again(self) -> None:
        self.attack("replayer")
        self.assertLess(self.cost.checks, 0.01)

    def test_replayed_bundles_are_not_delivered_after_they_expired(self) -> None:
        world = World(1, config=attrs.evolve(LAN, retention_age=60.0))
        members = build(world, 5)
        make_hostile(members[3], "replayer")
        honest = [peer for peer in members if peer is not members[3]]
        broadcast_from(honest, 3)
        world.run(sized(600, 3600))
        self.assertEqual({bundle.seq for peer in honest for bundle in peer.received}, {1, 2, 3})
        self.assertTrue(all(peer.log.floor(other.stream) == 3 for peer in honest for other in honest))
        broadcast_from(honest)
        self.assertEqual(invariants.settles(world, 30, checks=invariants.UNDER_ATTACK), [])

    def test_conflicting_bundles_are_reported_as_fork_and_harm_no_other_stream(self) -> None:
        self.attack("forker")
        self.assertTrue(any(peer.forks for peer in self.seen.honest))

    def test_streams_without_a_start_fill_only_the_bounded_reorder_buffer(self) -> None:
        self.attack("early-bird")
        self.assertGreater(self.seen.meter.peaks["early bundles"], 100)
        self.assertLess(self.cost.checks, 1.5)

    def test_flood_of_tiny_bundles_delays_no_other_message(self) -> None:
        self.attack("chatterbox", "one")
        self.assertLess(self.p99(self.seen), 0.1)

    def test_flood_of_maximum_size_messages_delays_no_other_message(self) -> None:
        self.attack("shouter", "one")
        self.assertLess(self.p99(self.seen), 0.1)

    def test_invalid_frames_close_the_link_and_the_third_leads_to_a_ban(self) -> None:
        self.attack("bomber", phases=(4, 50, 3))
        self.assertGreaterEqual(self.ends(Reason.BAD_FRAME), 3 * len(self.seen.attackers))
        self.check_banned()

    def test_each_invalid_frame_is_rejected_immediately(self) -> None:
        for bomb in BOMBS:
            world = World(1)
            genesis, liar = world.genesis(), world.newcomer()
            world.run(5)
            [flow] = make_hostile(liar, "leak").flows
            liar.mask.send_lines(flow.link.id, [bomb])  # type: ignore[union-attr]  # set by `make_hostile`
            world.run(0.5)
            self.assertEqual((bomb[:40], genesis.core.turn.counts["link_end_bad-frame"]), (bomb[:40], 1))


class AttackScenarioTests(SynchronousTestCase):
    """The attacks as scenarios, and in the fuzzer."""

    def test_every_kind_and_placement_is_a_scenario(self) -> None:
        self.assertEqual(set(ATTACKS), {f"{kind}-by-{place}" for kind in KINDS for place in PLACEMENTS})
        self.assertLessEqual(set(ATTACKS), set(SCENARIOS))

    def test_run_command_prints_the_cost_of_an_attack(self) -> None:
        code, output = command("run", "black-hole-by-one", "--peers", "8")
        self.assertEqual(code, 0, output)
        for words in (
            "delays: ",
            "honest: lines_in",
            "attacker: ",
            "at most: ",
            "for each line of an attacker",
            "holds",
        ):
            self.assertIn(words, output)

    def test_claim_from_fast_clock_does_not_keep_directories_apart(self) -> None:
        """The fuzzer found this plan."""
        steps = (FaultStep(2.0, "newcomer", 1), FaultStep(9.0, "crash", 3), FaultStep(25.0, "newcomer", 2))
        plan = FaultPlan(1, PEERS, LAN, (0.001, 0.01), 0.0, 0.0, steps)
        self.patch(faults, "HOSTILE", ("clock-ahead",))
        hostile = (FaultStep(1.0, "hostile members", chance) for chance in range(3))
        plan = attrs.evolve(plan, steps=(*hostile, *plan.steps))
        result = fuzz.play(plan)
        self.assertEqual((list(result.violations), result.happened["hostile members"]), ([], 3))
