"""Tests for the fuzzer: a sample of plans, and the handling of a failing plan."""

import contextlib
import io
from functools import cache

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.broadcast.forwarding import EagerPush
from twisted_p2p.core.config import LAN
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.__main__ import main
from twisted_p2p.sim.delivery_checks import validity
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep, PlanRunner
from twisted_p2p.sim.hostile import make_hostile
from twisted_p2p.sim.scenario_helpers import broadcast_from, build
from twisted_p2p.sim.world import World


def command(*arguments: str) -> tuple[int, str]:
    """Run the simulator's command line, and return its exit code and output."""
    output = io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(io.StringIO()):
        code = main(arguments)
    return code, output.getvalue()


class RegressionPlanCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `RegressionPlanTests`."""

    def hold(self, *steps: FaultStep) -> None:
        """Assert that the plan with these steps has no violations."""
        plan = FaultPlan(1, 5, LAN, (0.05, 0.4), 0.0, 0.0, steps)
        self.assertEqual(list(fuzz.play(plan).violations), [])


class RegressionPlanTests(RegressionPlanCase):
    """Minimal plans that once violated the contract."""

    def test_polls_that_expire_while_queued_are_not_sent_as_invalid_frames(self) -> None:
        for chance in range(3):
            self.hold(FaultStep(1.0, "busy program asks everybody", chance))

    def test_restart_during_hole_punching_keeps_the_contract(self) -> None:
        steps = (
            FaultStep(16.44, "restart with a wrong clock", 3166585078),
            FaultStep(24.6, "commit is the last thing", 3041138468),
            FaultStep(25.48, "all talk", 1933874033),
            FaultStep(26.52, "one talks", 2244310916),
            FaultStep(27.93, "restart with an old copy of the log", 483059),
        )
        config = attrs.evolve(LAN, active_target=2, active_max=4, retention_age=60.0)
        plan = FaultPlan(61, 8, config, (0.05, 0.4), 0.0, 0.0, steps, at_home=0.7)
        self.assertEqual(list(fuzz.play(plan).violations), [])


class CompressionTests(SynchronousTestCase):
    def test_peers_compress_in_some_seeds_only(self) -> None:
        drawn = set()

        def runner(world: World, plan: FaultPlan) -> None:
            drawn.add(world.compresses)
            raise StopIteration

        self.patch(fuzz, "PlanRunner", runner)
        for seed in range(8):
            self.assertRaises(StopIteration, fuzz.play, fuzz.generate_plan(seed))
        self.assertEqual(drawn, {False, True})


class PauseTests(SynchronousTestCase):
    """The long pause of a plan does not make the checks demand what the guarantee excludes, or what was delivered."""

    def setUp(self) -> None:
        """Build a network of four peers."""
        self.world = World(1)
        self.peers = build(self.world, 4)
        self.play = PlanRunner(self.world, FaultPlan(1, 4, LAN, (0.001, 0.01), 0.0, 0.0, (), pause=1.0))

    def test_deliveries_from_honest_peer_with_hostile_twin_are_kept(self) -> None:
        """The messages of an honest peer count as delivered even if a hostile peer had the same key."""
        broadcast_from([self.peers[1]])
        self.world.run(1)
        make_hostile(self.world.add(signer=self.peers[1].signer), "black-hole")
        self.play.pause()
        self.assertEqual(validity(self.world, self.peers), [])

    def test_only_peers_unknown_to_largest_part_are_stopped(self) -> None:
        """A separate network is stopped, but one side of a partition is not."""
        genesis = self.world.add()
        genesis.start()
        genesis.join([], genesis=True)
        self.world.newcomer(genesis)
        self.world.partition(self.peers[:2], self.peers[2:])
        self.world.run(30)
        self.play.pause()
        self.assertEqual(self.world.running, self.peers)


class BrokenCoreCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `BrokenCoreTests`."""

    def setUp(self) -> None:
        """Make the core accept every tenth bundle of a stream without delivering it."""
        accept = EagerPush._accept

        def accept_most(
            spread: EagerPush, source: object, stream: object, seq: int, line: bytes, frame: object, *age: float
        ) -> None:
            accept(spread, source, stream, seq, line, None if seq % 10 == 0 else frame, *age)  # type: ignore[arg-type]

        self.patch(EagerPush, "_accept", accept_most)
        # Searching, shrinking and checking minimality run the same deterministic plans, so cache the results.
        self.patch(fuzz, "play", cache(fuzz.play))


class BrokenCoreTests(BrokenCoreCase):
    """The fuzzer runs a core that drops deliveries."""

    def test_fuzz_exits_with_1_if_a_fault_never_occurred(self) -> None:
        code, output = command("fuzz", "--seeds", "0")
        self.assertEqual((code, "did not occur: one talks" in output), (1, True))


class RequestRecordTests(SynchronousTestCase):
    def test_request_has_one_result_if_the_peer_restarts_before_the_call(self) -> None:
        world = World(1)
        caller, server = build(world, 2)
        caller.ask(server.peer, 5.0)
        caller.kill()
        caller.restart()
        world.run(10)
        self.assertEqual(len(caller.request_results[1]), 1)
