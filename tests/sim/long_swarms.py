"""Files and folders on simulated lines. `tests.sim.swarm_fuzz` runs more plans, and `tests.sim.swarms` more cases."""

import attrs
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.sim import swarms
from tests.sim.piece_hosts import RECORD_SIZE, BurstLine, BurstTransfer, PieceWorld
from tests.sim.swarm_cases import CASES, KBIT, Case, Line, film
from tests.sim.swarm_fuzz import GONE, SLOW_DISK, SMALL_DISKS, Swarm, generate_plan, play
from twisted_p2p.core.files.manifest import Manifest
from twisted_p2p.nodes.files.fetching import FileDownload
from twisted_p2p.nodes.files.piece_requests import DiskBacklog
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.store.folders.apply_manifest import FolderUpdate
from twisted_p2p.store.folders.staging_room import StagingRoom


def plan_with(*faults: str) -> FaultPlan:
    """Return a plan in which one peer fetches a file of 5 MB from two equal holders."""
    return attrs.evolve(generate_plan(48), peers=3, steps=tuple(FaultStep(0.0, what, 0) for what in faults))


class LineModelTests(SynchronousTestCase):
    def test_single_transfer_takes_the_time_of_its_slowest_line_with_headers(self) -> None:
        for holder, receiver in ((Line(2000), Line(20_000)), (Line(20_000), Line(2000))):
            outcome = swarms.play(Case(film(5_000_000), [holder], [receiver]))
            self.assertEqual(outcome.errors, [])
            self.assertApproximates(outcome.times[0] * 2000 * KBIT / 5_000_000, 1.08, 0.03)
            self.assertApproximates(outcome.copies, 1.0, 0.02)

    def test_short_packets_of_other_connections_do_not_shrink_the_window(self) -> None:
        world, up, down = PieceWorld(1), BurstLine(125_000), BurstLine(125_000)
        bulk, poll = (BurstTransfer(world, None, up, down, None, None, None) for _ in range(2))
        bulk._count_in_transit(RECORD_SIZE)
        alone = bulk.window
        poll._count_in_transit(100)
        self.assertEqual(bulk.window, alone)
        poll._count_in_transit(RECORD_SIZE)
        self.assertEqual(bulk.window, alone / 2)

    def test_same_seed_gives_the_same_outcome(self) -> None:
        case = CASES["folder"].scaled(0.05)
        self.assertEqual(swarms.play(case, seed=1), swarms.play(case, seed=1))


class FastSeederTests(SynchronousTestCase):
    """A crowd whose seeder could serve every receiver at the rate of its downlink."""

    def assert_time_within(self, factor: float, name: str) -> None:
        outcome = swarms.play(CASES[name])
        self.assertEqual(outcome.errors, [])
        self.assertLess(max(outcome.times), factor * CASES[name].bound)

    def test_unequal_downlinks_are_not_taken_for_a_slow_uplink(self) -> None:
        self.assert_time_within(2, "unequal-downlinks")

    def test_last_pieces_do_not_wait_at_busy_peers_while_the_seeder_is_idle(self) -> None:
        """By seed, the factor is 1.6 to 2.05 with the rule, and about 2.5 without it."""
        self.assert_time_within(2.2, "fast-seeder")


class SmallFileTests(SynchronousTestCase):
    def test_crowd_does_not_take_all_copies_from_the_seeder_with_direct_requests(self) -> None:
        outcome = swarms.play(CASES["small-file"])
        self.assertEqual(outcome.errors, [])
        self.assertLess(max(outcome.times), 45)


class SwarmFuzzTests(SynchronousTestCase):
    def test_first_seeds_keep_the_invariants(self) -> None:
        self.assertEqual({seed: found for seed in range(6) if (found := play(generate_plan(seed)).violations)}, {})

    def checks_that_fail(self, plan: FaultPlan, swarm_class: type[Swarm] = Swarm) -> set[str]:
        return {violation.partition(":")[0] for violation in play(plan, swarm_class).violations}

    def test_checker_reports_wrong_bytes_if_pieces_are_not_verified(self) -> None:
        self.assertNotIn("wrong bytes", self.checks_that_fail(plan_with("corrupts")))
        self.patch(Manifest, "is_piece", lambda manifest, number, data: True)
        self.assertIn("wrong bytes", self.checks_that_fail(plan_with("corrupts")))

    def test_checker_reports_a_fetch_whose_holders_have_vanished(self) -> None:
        class Abandoned(Swarm):
            def run(self) -> None:
                for host in self.holders:
                    self.world.callLater(1, self.world.unplug, host)
                super().run()

        self.assertEqual(self.checks_that_fail(plan_with(), Abandoned), {"incomplete"})

    def test_checker_reports_a_fetch_that_outlasts_its_timeout(self) -> None:
        self.assertEqual(self.checks_that_fail(plan_with(GONE)), set())

        async def wait_forever(download: FileDownload) -> None:
            await Deferred()

        self.patch(FileDownload, "_enforce_timeout", wait_forever)
        self.assertIn("endless", self.checks_that_fail(plan_with(GONE)))

    def test_checker_reports_data_that_piles_up_before_a_slow_disk(self) -> None:
        self.assertEqual(self.checks_that_fail(plan_with(SLOW_DISK)), set())
        self.patch(DiskBacklog, "is_full", lambda backlog, destination: False)
        self.assertEqual(self.checks_that_fail(plan_with(SLOW_DISK)), {"disk backlog"})

    def test_checker_does_not_count_pieces_from_an_older_version_as_a_backlog(self) -> None:
        """In this update, the slow disk copies 1.8 MB."""
        plan = generate_plan(113)
        steps = tuple(step for step in plan.steps if step.what != SMALL_DISKS)
        self.assertEqual(self.checks_that_fail(attrs.evolve(plan, steps=steps)), set())

    def test_checker_reports_an_update_that_fills_a_small_disk(self) -> None:
        plan = attrs.evolve(generate_plan(2), peers=3, steps=(FaultStep(0.0, SMALL_DISKS, 0),))
        self.assertEqual(self.checks_that_fail(plan), set())
        self.patch(StagingRoom, "reserve", lambda room, file: True)
        # Otherwise the fetch deletes the obsolete files, and its second attempt completes the copy.
        self.patch(FolderUpdate, "delete_for_room", lambda update, lacking: iter(()))
        self.assertIn("incomplete", self.checks_that_fail(plan))

    def test_checker_reports_content_that_is_downloaded_twice(self) -> None:
        class Repeating(Swarm):
            def run(self) -> None:
                swarms.wait_for(self.world, self.receivers[0].node.fetch(self.descriptor))
                super().run()

        self.assertEqual(self.checks_that_fail(plan_with(), Repeating), {"duplicates"})
