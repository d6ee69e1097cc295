"""Scenarios for groups and their trunks, and a sample of the group fuzzer's plans."""

import contextlib
import io
from collections.abc import Callable

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim import group_fuzz
from tests.sim.group_fuzz import GROUP_FAULTS, HOST_FAULTS, generate_plan, play
from tests.sim.group_hosts import GroupHost, HostWorld
from twisted_p2p import LAN
from twisted_p2p.core.actions import Gap
from twisted_p2p.core.links import link_manager
from twisted_p2p.core.memberlist.admission_rules import Denial, listing_denial
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.overlay import list_enforcement
from twisted_p2p.core.queries import relay_circuit_count
from twisted_p2p.core.trunks.pool import UPGRADE_INTERVAL
from twisted_p2p.core.trunks.trunk import Channel
from twisted_p2p.nodes.archive.audience import AudienceCheck
from twisted_p2p.nodes.groups import namesakes, options, registry
from twisted_p2p.nodes.node import GroupNode
from twisted_p2p.sim.core_checks import members_known
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.invariants import settles
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.peer_data import SimPeerData
from twisted_p2p.sim.scenario_helpers import broadcast_from

MERGE_LIMIT = 15.0
REGRESSION_SEEDS = (60, 151, 547, 600_746, 601_475, 610_851)


class TrunkScenarioTests(SynchronousTestCase):
    def build(self, peers: int, seed: int = 0, nat: NatPortPolicy | None = None) -> list[GroupHost]:
        """Build a settled network. With `nat`, all peers except the first are behind such routers."""
        self.world = HostWorld(seed, network="p2p", at_home=float(nat is not None))
        self.world.routers.usual = nat or NatPortPolicy.KEEPS
        hosts = self.world.launch(peers)
        self.assertEqual(settles(self.world, 60), [])
        return hosts

    def join(self, hosts: list[GroupHost], *names: str) -> None:
        for host in hosts:
            host.wanted |= dict.fromkeys(names, False)
            host.join_groups()
        self.wait(lambda: all(name in host.joined for host in hosts for name in names))

    def wait(self, condition: Callable[[], object], limit: float = 60.0) -> None:
        self.assertTrue(self.world.run_until(condition, limit))

    def assert_delivery(self, limit: float = 60.0) -> None:
        """Broadcast everywhere, and check that the contract holds in every group within `limit` seconds."""
        broadcast_from(self.world.running)
        end = self.world.now + limit
        for group in self.world.groups.values():
            self.assertEqual(settles(group, end - self.world.now), [])
            self.assertTrue(all(member.received for member in group.running))

    def test_groups_created_separately_merge_within_15_s_of_the_main_network(self) -> None:
        for seed in range(sized(3, 12)):
            hosts = self.build(6, seed)
            self.world.partition(hosts[:3], hosts[3:])
            self.world.run(40)
            self.join(hosts[1:5], "video", "chat")
            self.world.run((5, 30, 150)[seed % 3])
            self.assertEqual([host.joined["video"].info.members for host in hosts[1:5]], [2] * 4)
            broadcast_from(hosts)
            self.world.heal()
            self.wait(lambda: not members_known(self.world, self.world.running), 120)
            self.assert_delivery(MERGE_LIMIT)

    def test_partitioned_group_merges_within_15_s_of_the_main_network(self) -> None:
        for seed in range(sized(3, 12)):
            hosts = self.build(6, seed)
            self.join(hosts[1:5], "video")
            self.assert_delivery()
            self.world.partition(hosts[:3], hosts[3:])
            self.world.run((10, 40, 150)[seed % 3])
            broadcast_from(hosts)
            self.world.heal()
            self.wait(lambda: not members_known(self.world, self.world.running), 120)
            self.assert_delivery(MERGE_LIMIT)

    def test_groups_share_one_trunk_which_closes_after_the_last_has_left(self) -> None:
        outsider, *members = self.build(3)
        self.join(members, "video", "chat", "logs")
        self.assert_delivery()
        self.world.run(200)
        self.assertEqual([len(host.trunks) for host in (outsider, *members)], [0, 1, 1])
        for name in [*members[0].wanted]:
            members[0].leave_group(name)
        self.wait(lambda: not any(host.trunks for host in members), 120)

    def test_peers_that_join_simultaneously_end_with_one_trunk_per_pair(self) -> None:
        for seed in range(sized(8, 60)):
            hosts = self.build(4, seed, (None, None, NatPortPolicy.KEEPS, NatPortPolicy.DRAWS)[seed % 4])
            self.join(hosts, "video")
            self.assert_delivery()
            self.world.run(20)
            for host in hosts:
                peers = [trunk.peer for trunk in host.trunks.values()]
                self.assertEqual(len(peers), len({*peers}), seed)

    def test_trunks_are_hole_punched_where_the_routers_allow_it(self) -> None:
        relay, *members = self.build(4, nat=NatPortPolicy.KEEPS)
        self.world.run(30)  # the main network finds out that hole punching works
        self.join(members, "video")
        self.assert_delivery()
        self.assertEqual({trunk.is_relayed for host in members for trunk in host.trunks.values()}, {False})
        self.assertEqual(relay.arrivals, {})

    def test_relayed_group_recovers_after_its_relay_restarts(self) -> None:
        relay, *members = self.build(4, nat=NatPortPolicy.DRAWS)
        self.join(members, "video")
        self.assert_delivery()
        self.assertGreater(relay_circuit_count(relay.core), 0)
        relay.kill()
        self.world.run(10)
        broadcast_from(members)
        relay.restart()
        self.assert_delivery()
        self.assertEqual(relay.arrivals, {})

    def test_direct_trunk_replaces_a_relayed_one_without_loss(self) -> None:
        _, *members = self.build(3, nat=NatPortPolicy.DRAWS)
        self.join(members, "video")
        self.assert_delivery()
        self.assertEqual({trunk.is_relayed for trunk in members[0].trunks.values()}, {True})
        self.world.routers.usual = NatPortPolicy.KEEPS
        for _ in range(int(UPGRADE_INTERVAL)):
            broadcast_from(members)
            self.world.run(3)
        self.assert_delivery()
        self.assertEqual({trunk.is_relayed for trunk in members[0].trunks.values()}, {False})

    def test_member_that_restarts_without_any_group_is_removed(self) -> None:
        first, *others = self.build(3)
        self.join([first, *others], "video")
        self.assert_delivery()
        first.kill()
        first.leave_group("video")
        first.restart()
        self.assert_delivery()


def plan_of(*faults: str) -> FaultPlan:
    steps = tuple(FaultStep(5.0 + 2 * number, what, number) for number, what in enumerate(faults))
    return FaultPlan(1, group_fuzz.PEERS, LAN, (0.001, 0.01), 0.0, 0.0, steps)


class GroupFuzzTests(SynchronousTestCase):
    def violations(self, *faults: str) -> str:
        return "\n".join(play(plan_of(*faults)).violations)

    def test_contract_holds_for_the_first_seeds_and_for_earlier_failures(self) -> None:
        for seed in (*range(sized(4, 12)), *REGRESSION_SEEDS):
            self.assertEqual((seed, play(generate_plan(seed)).violations), (seed, []))

    def test_contract_holds_under_all_faults_in_one_plan(self) -> None:
        result = play(plan_of(*GROUP_FAULTS, *HOST_FAULTS))
        self.assertEqual(result.violations, [])
        for outcome in ("peers expelled from the group", "peers expelled from the network", "failed joins"):
            self.assertGreater(result.happened[outcome], 0, outcome)

    def test_same_seed_gives_the_same_run(self) -> None:
        self.assertEqual(attrs.astuple(play(generate_plan(3))), attrs.astuple(play(generate_plan(3))))

    @pytest.mark.nightly
    def test_groups_that_never_merge_are_printed_with_the_command(self) -> None:
        self.patch(registry, "tags_in", lambda more: [])
        with contextlib.redirect_stdout(io.StringIO()) as output:
            self.assertEqual(group_fuzz.main(["--first", "1", "--seeds", "1"]), 1)
        self.assertRegex(output.getvalue(), r"VIOLATED split(.|\n)*group_fuzz --first 1 --seeds 1")

    @pytest.mark.nightly
    def test_lost_bundles_are_detected(self) -> None:
        write = Channel.write
        self.patch(Channel, "write", lambda self, data: None if b" says " in data else write(self, data))
        self.assertRegex(self.violations("cut"), "p2p-group/video: validity")

    @pytest.mark.nightly
    def test_leaks_to_uninvited_and_expelled_peers_are_detected(self) -> None:
        self.patch(Roster, "admits", lambda self, peer: True)
        self.patch(Roster, "is_removed", lambda self, peer: listing_denial(peer, self.entry) is Denial.EXPELLED)
        self.assertIn("crossed the boundary of staff", self.violations("intrude", "cut"))
        self.assertIn("leak: the expelled", self.violations("expel from the group", "cut"))


@pytest.mark.nightly
class PlantedLeakTests(SynchronousTestCase):
    """Each test disables one protection, and shows that the secrecy check then fails."""

    def violations(self, fault: str, chance: int = 0) -> str:
        return "\n".join(play(attrs.evolve(plan_of(), steps=(FaultStep(20.0, fault, chance),))).violations)

    def test_metadata_in_a_hello_to_an_outsider_is_detected(self) -> None:
        self.patch(link_manager, "without_private_data", lambda hello, membership: hello)
        self.assertIn("crossed the boundary of staff", self.violations("namesake"))

    def test_file_that_a_group_offers_to_the_main_network_is_detected(self) -> None:
        self.patch(GroupNode, "share", lambda group, content: group._main_shell.node.share(content))
        self.assertIn("a file fetched by", self.violations("namesake"))

    def test_invitation_that_imports_a_namesake_is_detected(self) -> None:
        self.patch(namesakes, "has_other_data", lambda *arguments: False)
        self.assertIn("mixes the groups", self.violations("invite an outsider", 3))

    def test_moved_archive_that_serves_a_namesake_is_detected(self) -> None:
        self.patch(AudienceCheck, "_may_replace", lambda self, stored, is_running: True)
        self.assertIn("the archive on", self.violations("move the archive", 1))

    def test_restored_founder_that_links_to_an_expelled_peer_is_detected(self) -> None:
        for module in (link_manager, list_enforcement):
            self.patch(module, "group_of", lambda network: "")
        self.assertIn("mixes the groups", self.violations("restore the founder into a namesake"))


class EphemeralFuzzTests(SynchronousTestCase):
    plan = attrs.evolve(plan_of("partition", "restart with the log", "freeze"), seed=2)

    def violations(self) -> str:
        return "\n".join(play(self.plan).violations)

    def test_contract_holds_with_gaps_and_returning_members(self) -> None:
        result = play(self.plan)
        self.assertEqual(result.violations, [])
        for outcome in ("gaps in the ephemeral group", "returns to the ephemeral group"):
            self.assertGreater(result.happened[outcome], 0, outcome)

    @pytest.mark.nightly
    def test_unreported_gaps_are_detected(self) -> None:
        record = SimPeerData._record_event
        self.patch(SimPeerData, "_record_event", lambda self, event: isinstance(event, Gap) or record(self, event))
        self.assertIn("p2p-group/camera: validity", self.violations())

    @pytest.mark.nightly
    def test_backlog_is_detected(self) -> None:
        self.patch(options, "_EPHEMERAL_LIMITS", {})
        self.assertIn("backlog:", self.violations())

    @pytest.mark.nightly
    def test_data_directory_is_detected(self) -> None:
        settings = options.GroupOptions.settings
        self.patch(
            options.GroupOptions, "settings", lambda self, main: settings(self, main) | {"data_dir": main.data_dir}
        )
        self.assertIn("disk:", self.violations())
