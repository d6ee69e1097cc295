"""A few plans with full logs and a steady feed, and the faults that each fuzzer must find in such plans."""

import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.archive import fuzz_indexer
from tests.released import HERE
from tests.released.peers import old_core_class
from tests.scale import sized
from tests.sim import dictionary_fuzz, feed_fuzz, join_fuzz
from twisted_p2p.core.broadcast.wants import WantedStream
from twisted_p2p.nodes.archive.selection import ArchiveSelection
from twisted_p2p.nodes.joining.caught_up import Completion
from twisted_p2p.sim import fuzz
from twisted_p2p.sim.feeds import select_runs
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

STALLING_RELEASE = "1.12.0"
"""Beside full logs, its peers can keep requesting a bundle that was just dropped."""


def feed_plans(fuzzer, count):
    return (fuzzer.add_feed(fuzzer.generate_plan(seed), feed) for seed, feed in select_runs(0, count, only_feeds=True))


def late_returns(count):
    """Yield the plans of `feed_fuzz` with that event."""
    events = len(feed_fuzz.EVENTS)
    return map(feed_fuzz.generate_plan, range(feed_fuzz.EVENTS.index("late return"), count * events, events))


class StallingPeer(SimPeer):
    def _make_core(self):
        return super()._make_core(old_core_class(HERE / STALLING_RELEASE))


class StallingWorld(World):
    peer_class = StallingPeer


class FeedTests(SynchronousTestCase):
    def test_peers_become_live_after_an_event(self):
        for plan in sized(late_returns(1), map(feed_fuzz.generate_plan, range(45))):
            self.assertEqual(feed_fuzz.play(plan).violations, [], plan.seed)

    @pytest.mark.nightly
    def test_plans_of_the_other_fuzzers_pass_with_a_feed(self):
        for fuzzer in fuzz, join_fuzz, dictionary_fuzz:
            for plan in feed_plans(fuzzer, sized(1, 20)):
                self.assertEqual(fuzzer.play(plan).violations, [], (fuzzer.__name__, plan.seed))
        for seed, feed in select_runs(0, sized(1, 20), only_feeds=True):
            self.assertEqual(fuzz_indexer.run_seed(seed, feed).violations, [], seed)


@pytest.mark.nightly
class FoundFaultTests(SynchronousTestCase):
    def assert_found(self, text, results):
        self.assertTrue(any(each.startswith(text) for result in results for each in result.violations))

    def test_feed_fuzzer_finds_the_stall_of_release_1_12(self):
        self.assert_found("stall", (feed_fuzz.play(plan, STALLING_RELEASE) for plan in late_returns(20)))

    def test_feed_fuzzer_finds_a_gap_for_bundles_that_are_still_held(self):
        self.patch(WantedStream, "expected_floor", lambda want, link_id, now: want.ahead[link_id] - 1)
        self.assert_found("needless", map(feed_fuzz.play, late_returns(20)))

    def test_broadcast_fuzzer_finds_the_stall_of_release_1_12(self):
        self.assert_found("stall", (fuzz.play(plan, StallingWorld) for plan in feed_plans(fuzz, 20)))

    def test_join_fuzzer_finds_the_stall_of_release_1_12(self):
        self.assert_found("stall", (join_fuzz.play(plan, STALLING_RELEASE) for plan in feed_plans(join_fuzz, 20)))

    def test_dictionary_fuzzer_finds_a_copy_that_never_passes_its_gap(self):
        self.patch(WantedStream, "expected_floor", lambda want, link_id, now: want.trends[link_id].first - 1)
        self.assert_found("stall", map(dictionary_fuzz.play, feed_plans(dictionary_fuzz, 20)))

    def test_dictionary_fuzzer_finds_that_a_crashing_peer_blocks_when_complete(self):
        wait = Completion._wait

        async def wait_for_round_without_failures(completion, *arguments):
            await wait(completion, *arguments)
            while completion.skipped:
                await wait(completion, *arguments)

        self.patch(Completion, "_wait", wait_for_round_without_failures)
        self.assert_found("completion", map(dictionary_fuzz.play, feed_plans(dictionary_fuzz, 20)))

    def test_indexer_fuzzer_finds_that_a_slow_replica_never_gets_its_time(self):
        self.patch(ArchiveSelection, "slow", property(lambda selection: set(), lambda selection, value: None))
        self.assert_found("stall", (fuzz_indexer.run_seed(*run) for run in select_runs(0, 20, only_feeds=True)))
