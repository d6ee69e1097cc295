"""Tests of the fuzzers' command line: its runs, its known failures, and the commands that it prints."""

import contextlib
import io
import os
from collections import Counter

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim import release_fuzz
from tests.sim.seed_runner import RELEASES_VARIABLE, run_seeds
from twisted_p2p import LAN
from twisted_p2p.sim.fault_plan import FaultPlan
from twisted_p2p.sim.feeds import MAX_LAG, draw_feed, select_runs, wait_until_live
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.sim.world import World

DISORDER = "fifo: <peer7 a21429> received the streams of 82aa3f out of order"
RELEASE = release_fuzz.release_of(0).name


class KnownFailureTests(SynchronousTestCase):
    def run_seed(self, violations_of, max_wants=10):
        """Return the exit code and the output for a plan whose violations depend on its `max_wants`."""
        plan = FaultPlan(0, 4, attrs.evolve(LAN, max_wants=max_wants), (0.0, 0.1), 0.0, 0.0, ())

        def play(plan):
            return FuzzResult(plan, violations_of(plan.config.max_wants), Counter(), 0)

        with contextlib.redirect_stdout(io.StringIO()) as output:
            code = run_seeds(
                "tests.sim.release_fuzz", "", lambda _: plan, play, ["--seeds=1"], releases_of=release_fuzz.releases_of
            )
        return code, output.getvalue()

    def test_known_failure_is_printed_with_its_command_and_passes(self):
        code, output = self.run_seed(lambda wants: [DISORDER] * (wants == 10))
        self.assertEqual(code, 0)
        self.assertIn(f"KNOWN (evicted stream): P2P_FUZZ_RELEASES={RELEASE} python -m tests.sim.release_fuzz", output)

    def test_same_violation_fails_if_it_has_another_cause(self):
        self.assertEqual(self.run_seed(lambda wants: [DISORDER])[0], 1)
        self.assertEqual(self.run_seed(lambda wants: [DISORDER], max_wants=LAN.max_wants)[0], 1)

    def test_further_violation_fails_the_seed_and_its_command_names_the_release(self):
        code, output = self.run_seed(lambda wants: [DISORDER, "silent loss"] * (wants == 10))
        self.assertEqual(code, 1)
        self.assertIn(f"to reproduce: P2P_FUZZ_RELEASES={RELEASE} python -m tests.sim.release_fuzz --first 0", output)

    def test_named_release_replaces_the_drawn_one(self):
        self.patch(os, "environ", {RELEASES_VARIABLE: "1.11.1"})
        self.assertEqual({release_fuzz.release_of(seed).name for seed in range(3)}, {"1.11.1"})


class FeedTests(SynchronousTestCase):
    def test_seed_with_a_feed_also_runs_without_it(self):
        runs = [*select_runs(0, 20, only_feeds=False)]
        self.assertEqual([seed for seed, feed in runs if feed is None], [*range(20)])
        with_feed = [(seed, feed) for seed in range(20) if (feed := draw_feed(seed))]
        self.assertEqual([run for run in runs if run[1]], with_feed)
        self.assertEqual([*select_runs(0, len(with_feed), only_feeds=True)], with_feed)

    def violations(self, lag_at):
        """Check a reader whose lag is a function of the seconds since the start."""
        world = World()
        began = world.now
        return wait_until_live(world, 60, lambda: {"the reader": world.now - lag_at(world.now - began)})

    def test_reader_must_be_live_within_the_limit(self):
        self.assertEqual(self.violations(lambda seconds: 99 * (seconds < 59)), [])
        expected = ["stall: after 60 s beside a feed, the reader is 99 s behind"]
        self.assertEqual(self.violations(lambda seconds: 99 * (seconds < 61)), expected)

    def test_reader_that_keeps_falling_behind_is_not_live(self):
        self.assertEqual(len(self.violations(lambda seconds: seconds % (2 * MAX_LAG))), 1)
