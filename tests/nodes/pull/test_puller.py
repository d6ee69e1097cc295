"""Races, rounds and polls of the puller, with a toy protocol that serves a list of numbers page by page."""

from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.pull.misbehaviours import CASES, MISBEHAVIOURS, Dialect
from twisted_p2p import AskError, LogError, Node, NotRunning
from twisted_p2p.core.actions import PollState
from twisted_p2p.core.broadcast.scatter_gather import POLL_BURST
from twisted_p2p.nodes.pull.jobs import (
    FAILURES_REPORTED,
    STALLED_AFTER,
    Absent,
    BadReply,
    NotHeld,
    Obtained,
    PullJob,
    Replaced,
    Unknown,
)
from twisted_p2p.nodes.pull.source_client import Count, Source
from twisted_p2p.nodes.pull.strategies import DIRECT_MAX
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork

TOPIC, SIZE = "p2p-toy", 5
JOB = PullJob("toy", "numbers", TOPIC, refusals={"none": NotHeld})
BY_NAME = {behaviour.name: behaviour for behaviour in MISBEHAVIOURS}


def deny(request: Any) -> Any:
    raise AskError("none")


TOY = Dialect(TOPIC, lambda at: [at], deny, everything=lambda at: [2**40], endless=lambda at: [])


async def read_numbers(source: Source) -> bool:
    at = 0
    while at < SIZE:
        for number in await source.ask(at, list[Count]):
            if number != at:
                raise BadReply("wrong number")
            at += 1
            source.progress(20_000)
    return True


class PullerCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork(latency=(0.01, 0.02))
        self.node = self.network.node()
        self.puller = self.node.puller

    def peers(self, *names: str) -> list[str]:
        """Add nodes that are "healthy", or misbehave as named."""
        self.nodes: list[Node] = [self.network.node() for _ in names]
        for node, name in zip(self.nodes, names, strict=True):
            if name == "healthy":
                node.directs.set_internal_handler(TOPIC, lambda direct: TOY.honest(direct.message))
            else:
                BY_NAME[name].install(self.network, node, TOY)
        self.network.settle()
        return [node.peer for node in self.nodes]

    def first(self, peers: list[str], timeout: float | None = 30.0) -> Deferred[Any]:
        return self.puller.first(JOB, read_numbers, lambda: filter(self.puller.is_live, peers), timeout)


class RaceTests(PullerCase):
    def test_misbehaving_source_delays_a_healthy_one_by_seconds_only(self) -> None:
        """The data arrives within the hedging delay, whatever the other source does."""
        for behaviour, is_first in CASES:
            with self.subTest(behaviour=behaviour.name, is_first=is_first):
                self.setUp()
                peers = self.peers(behaviour.name, "healthy")
                outcome = self.network.result(self.first(peers if is_first else peers[::-1]), limit=3)
                self.assertEqual(outcome, Obtained(True, peers[1]))

    def test_stalled_source_is_asked_last_next_time(self) -> None:
        """Only the first job pays for a silent source."""
        peers = self.peers("silent", "healthy")
        self.network.result(self.first(peers))
        self.assertEqual(self.network.result(self.first(peers), limit=0.5), Obtained(True, peers[1]))

    def test_only_source_is_kept_while_it_advances(self) -> None:
        """A slow link finishes, although it takes longer than the timeout."""
        peers = self.peers("very slow")
        self.assertEqual(self.network.result(self.first(peers), limit=120), Obtained(True, peers[0]))

    def test_only_source_is_asked_again_after_its_restart(self) -> None:
        """The transfer continues at the page where the link broke."""
        peers = self.peers("restart in the middle")
        outcome = self.network.result(self.puller.first(JOB, read_numbers, lambda: peers, 60))
        self.assertEqual(outcome, Obtained(True, peers[0]))

    def test_denials_of_all_honest_sources_mean_absent(self) -> None:
        """A source that sends invalid replies does not keep the outcome open."""
        peers = self.peers("wrongly nothing", "wrong type")
        self.assertEqual(self.network.result(self.first(peers)), Absent((peers[0],)))

    def test_busy_source_beside_a_denial_means_unknown(self) -> None:
        """The outcome names the busy peer and the reason."""
        peers = self.peers("wrongly nothing", "busy for ever")
        outcome = self.network.result(self.first(peers))
        self.assertEqual(outcome, Unknown({peers[1]: "The peer has too many open requests. Try again later."}))

    def test_local_error_ends_the_job(self) -> None:
        """A full disk is not blamed on the source."""

        async def work(source: Source) -> None:
            raise LogError()

        peers = self.peers("healthy")
        self.failureResultOf(self.puller.first(JOB, work, lambda: peers, 30), LogError)
        self.assertFalse(self.puller.sources.is_penalised("toy", peers[0]))

    def test_job_cancelled_from_its_own_work_sends_no_further_request(self) -> None:
        """An application's callback may run inside the work function, and give up."""

        async def work(source: Source) -> None:
            await source.ask(0, list[Count])
            running.cancel()
            await source.ask(1, list[Count])

        peers = self.peers("healthy")
        running = self.puller.first(JOB, work, lambda: peers, 30)
        self.network.advance(1)
        self.failureResultOf(running, CancelledError)
        self.assertEqual(self.puller.health.counts["toy", "requests"], 1)

    def test_cancel_and_stop_end_a_waiting_job(self) -> None:
        """No job outlives its caller or the node."""
        peers = self.peers("silent")
        cancelled, stopped = self.first(peers), self.first(peers)
        cancelled.cancel()
        self.node.stopService()
        self.failureResultOf(cancelled, CancelledError)
        self.failureResultOf(stopped, NotRunning)
        self.failureResultOf(self.first(peers), NotRunning)
        self.failureResultOf(self.puller.poll(JOB, 0, Any), NotRunning)
        self.assertEqual(self.puller.health.running, {})


class RotationTests(PullerCase):
    """A job that uses four sources at a time. The name of each source is its rate in units of 100 kB/s."""

    def start(self, peers):
        self.begun, self.active = [], set()

        async def work(source):
            self.begun.append(source.peer)
            self.active.add(source.peer)
            while not source.is_retiring:
                await pause(self.puller._context.clock, 0.1)
                source.progress(10_000 * int(source.peer))
            self.active.remove(source.peer)
            raise Replaced

        running = self.puller.first(attrs.evolve(JOB, width=4, rotates=True), work, lambda: peers, None)
        self.addCleanup(lambda: running.addErrback(lambda _: None).cancel())

    def test_slower_half_makes_room_for_untried_candidates_and_later_only_the_slowest_for_an_earlier_one(self):
        self.start("5162987")
        for seconds, active in (0.9, "1256"), (0.6, "5689"), (1, "6789"), (9, "6789"), (1.5, "1789"), (10, "2789"):
            self.network.advance(seconds)
            self.assertEqual(self.active, {*active})
        self.assertFalse(self.puller.sources.is_penalised(JOB.feature, "1"))

    def test_no_source_is_replaced_if_none_waits(self):
        self.start("1234")
        self.network.advance(12)
        self.assertEqual(self.begun, [*"1234"])


class RoundTests(PullerCase):
    def test_misbehaving_member_is_accounted_for_or_skipped(self) -> None:
        """The healthy holder is merged at once, and the round ends soon after the progress deadline."""

        async def work(source: Source) -> bool:
            await source.wait_turn()
            return await read_numbers(source)

        for behaviour, is_first in CASES:
            with self.subTest(behaviour=behaviour.name, is_first=is_first):
                self.setUp()
                faulty, healthy = peers = self.peers(behaviour.name, "healthy")
                started = self.puller.round(JOB, work, members=peers if is_first else peers[::-1])
                self.network.advance(3)
                self.assertIn(healthy, started.snapshot().complete_holders)
                result = self.network.result(started.result, limit=9)
                self.assertTrue(result.is_complete)
                self.assertIn(faulty, (*result.skipped, *result.denied, *result.merged, *result.departed))

    def test_without_a_complete_holder_the_round_waits_and_names_the_member(self) -> None:
        """Silence never counts as having nothing."""
        silent, empty = self.peers("silent", "wrongly nothing")
        result = self.network.result(self.puller.round(JOB, read_numbers, timeout=50).result)
        self.assertEqual((result.denied, [*result.unknown], result.is_complete), ((empty,), [silent], False))

    def test_member_that_leaves_is_reported_as_departed(self) -> None:
        """A round does not wait for a peer that is gone."""
        [silent] = self.peers("silent")
        started = self.puller.round(JOB, read_numbers)
        self.nodes[0].stopService()
        self.assertEqual(self.network.result(started.result).departed, (silent,))

    def test_large_round_asks_directly_only_the_members_that_the_poll_missed(self) -> None:
        """One poll replaces a request to each member."""

        async def work(source: Source) -> bool:
            return bool(source.poll_reply or await source.ask(0, list[Count]))

        *healthy, empty = self.peers(*["healthy"] * DIRECT_MAX, "wrongly nothing")
        result = self.network.result(self.puller.round(JOB, work, poll=(0, list[Count])).result, limit=1)
        self.assertEqual(({*result.merged}, result.denied), ({*healthy}, (empty,)))
        self.assertEqual(self.puller.health.counts["toy", "requests"], 2)


class PollTests(PullerCase):
    def test_replies_arrive_before_an_unfinished_poll_ends(self) -> None:
        """A silent peer does not delay the replies of others."""
        _, healthy = self.peers("silent", "healthy")
        seen = dict[str, Any]()
        polled = self.puller.poll(JOB, 1, list[Count], seen.__setitem__)
        self.network.advance(1)
        self.assertEqual(seen, {healthy: [1]})
        self.assertIs(self.network.result(polled).state, PollState.UNFINISHED)

    def test_rate_limited_poll_is_reported_as_not_sent(self) -> None:
        """The caller can tell an unsent poll from one without replies."""
        self.peers("wrongly nothing")
        polls = [self.puller.poll(JOB, 1, list[Count], timeout=0.2) for _ in range(POLL_BURST + 1)]
        states = [self.network.result(polled).state for polled in polls]
        self.assertEqual(states, [PollState.FINISHED] * POLL_BURST + [PollState.NOT_SENT])

    def test_internal_polls_do_not_starve_the_application(self) -> None:
        """`ask_all` gets its turn although many internal polls are queued before it."""
        [peer] = self.peers("healthy")
        self.nodes[0].on_direct(lambda direct: "here")
        for _ in range(3 * POLL_BURST):
            self.puller.poll(JOB, 1, list[Count], timeout=30)
        self.assertEqual(self.network.result(self.node.ask_all("who")), {peer: "here"})


class HealthTests(PullerCase):
    def test_stalled_job_is_listed_while_it_runs(self) -> None:
        """The problem names the peer."""
        peers = self.peers("silent")
        waiting = self.first(peers, timeout=None)
        self.network.advance(STALLED_AFTER + 1)
        [problem] = self.puller.health.problems()
        self.assertIn(peers[0], str(problem))
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.assertEqual(self.puller.health.problems(), [])

    def test_repeated_failure_is_listed_until_a_success(self) -> None:
        """A single failure is not reported."""
        invalid, healthy = self.peers("wrong type", "healthy")
        for _ in range(FAILURES_REPORTED):
            self.assertEqual(self.puller.health.problems(), [])
            self.network.result(self.first([invalid]))
        self.assertEqual([problem.failures for problem in self.puller.health.problems()], [FAILURES_REPORTED])
        self.network.result(self.first([healthy]))
        self.assertEqual(self.puller.health.problems(), [])
