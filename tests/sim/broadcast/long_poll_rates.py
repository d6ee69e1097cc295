"""Tests that callers use and share the budget for polls, and that no peer of any release drops their polls."""

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import count

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import PollUpdate, RequestReceived
from twisted_p2p.core.broadcast.scatter_gather import FORWARDED_POLL_BURST, FORWARDED_POLL_RATE, Polls
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import settle
from twisted_p2p.sim.world import World

SEEDS = range(sized(1, 5))
SAMPLED = attrs.evolve(LAN, max_known=8, active_max=4)
FLAT_OUT = 40
"""More calls per second than a caller may send."""


class RateCase(SynchronousTestCase):
    """A network whose peers respond to each poll after `handler_time`."""

    handler_time = 0.0
    is_serial = False
    """Whether a peer runs only one handler at a time."""
    latency = (0.0005, 0.005)

    def begin(self, seed: int, peers: int, config: Config = LAN) -> list[SimPeer]:
        self.world, self.config, self.callers = World(seed, config, latency=self.latency), config, count()
        self.busy_until: dict[SimPeer, float] = {}
        self.results: dict[SimPeer, list[PollUpdate]] = {}
        found = [self.add() for _ in range(peers)]
        settle(self.world)
        return found

    def add(self) -> SimPeer:
        peer = self.world.add()
        peer.start()
        peer.join(
            [other.address for other in self.world.peers[:1] if other is not peer], genesis=len(self.world.peers) == 1
        )
        peer.on_asked, peer.listeners = partial(self.answer, peer), [partial(self.note, peer)]
        return peer

    def answer(self, peer: SimPeer, asked: RequestReceived) -> None:
        now = self.world.now
        end = self.busy_until[peer] = self.handler_time + (
            max(now, self.busy_until.get(peer, 0)) if self.is_serial else now
        )
        self.world.callLater(
            end - now, peer.run, lambda core, now: core.answer(asked.peer, asked.number, b"2", "", now)
        )

    def note(self, peer: SimPeer, event: ApplicationEvent) -> None:
        if isinstance(event, PollUpdate):
            self.results.setdefault(peer, []).append(event)

    def call(self, peer: SimPeer) -> None:
        peer.run(lambda core, now: core.ask_all(next(self.callers), "", b"1", 5.0, now))

    def run_calls(self, rates: Mapping[SimPeer, float], seconds: float) -> list[float]:
        """Let each peer call at its rate, and return how many calls per second have ended for each."""
        self.results.clear()
        for peer, rate in rates.items():
            for number in range(round(rate * seconds)):
                self.world.callLater(number / rate, self.call, peer)
        self.world.run(seconds)
        return [len(self.results.get(peer, ())) / seconds for peer in rates]

    def all_results(self) -> Iterator[PollUpdate]:
        return (result for results in self.results.values() for result in results)

    def assert_nothing_dropped(self, responses: int) -> None:
        counts = sum((Counter(peer.core.turn.counts) for peer in self.world.peers), Counter[str]())
        self.assertEqual((counts["polls_dropped"], counts["waves_dropped"]), (0, 0), f"seed {self.world.seed}")
        self.assertGreaterEqual(min(len(result.answers) for result in self.all_results()), responses)


class SharingTests(RateCase):
    """All peers have the current release."""

    def test_lone_caller_makes_20_calls_per_second_also_with_slow_handlers(self) -> None:
        self.handler_time = 2.0
        for seed in SEEDS:
            caller, *_ = self.begin(seed, 6)
            self.run_calls({caller: FLAT_OUT}, 25)
            self.assertGreater(self.run_calls({caller: 1}, 10)[0], 20)
            self.assert_nothing_dropped(5)

    def test_many_calls_at_once_do_not_overload_a_serial_handler(self) -> None:
        """The handlers keep up with a burst of ten and one call per second, so no response may be missing."""
        self.is_serial = True
        for seed in SEEDS:
            for self.handler_time in (0.2, 0.1, 0.25)[: sized(1, 3)]:
                for config, peers in (LAN, 3), (SAMPLED, 8):
                    caller, *_ = self.begin(seed, peers, config)
                    for _ in range(150):
                        self.call(caller)
                    self.world.run(200 * self.handler_time)
                    self.assertEqual(len(self.results[caller]), 150)
                    self.assert_nothing_dropped(peers - 1)

    def test_lone_caller_with_a_sampled_directory_makes_20_calls_per_second(self) -> None:
        for seed in SEEDS:
            caller, *_ = self.begin(seed, 12, SAMPLED)
            self.assertGreater(self.run_calls({caller: FLAT_OUT}, 20)[0], 20)
            self.assert_nothing_dropped(11)

    def test_busy_callers_share_the_budget_equally_and_do_not_delay_a_modest_one(self) -> None:
        for seed in SEEDS:
            page, *busy = self.begin(seed, 5)
            rates = {page: 3.0} | dict.fromkeys(busy, FLAT_OUT)
            self.run_calls(rates, 10)
            _, *shares = self.run_calls(rates, 20)
            self.assertLess(max(result.waited for result in self.results[page]), 0.5)
            self.assertEqual([round(share) for share in shares], [9] * 4)
            self.assert_nothing_dropped(4)

    def test_callers_that_start_at_the_same_moment_lose_no_poll(self) -> None:
        self.latency = (0.02, 0.08)
        for seed in SEEDS:
            for peer in self.begin(seed, sized(24, 45)) * 30:
                self.call(peer)
            self.world.run(4)
            self.assert_nothing_dropped(len(self.world.peers) - 1)

    def test_peer_that_stalls_for_seconds_drops_no_poll(self) -> None:
        for seed in SEEDS:
            caller, stalled, _ = self.begin(seed, 3)
            self.world.callLater(2, stalled.freeze)
            self.world.callLater(5, stalled.thaw)
            self.run_calls({caller: FLAT_OUT}, 10)
            self.assert_nothing_dropped(2)

    def test_handler_that_hangs_does_not_keep_a_status_page_waiting(self) -> None:
        for seed in SEEDS:
            page, hung, _ = self.begin(seed, 3)
            hung.on_asked = lambda asked: None
            self.run_calls({page: 3.0}, 40)
            self.assertLess(max(result.waited for result in self.results[page]), 5)
            self.assertLess(self.results[page][-1].waited, 0.5)
            self.assert_nothing_dropped(1)

    def test_peer_that_ignores_its_limits_leaves_room_for_other_callers(self) -> None:
        for seed in SEEDS:
            page, hostile, *others = self.begin(seed, 4)
            self.patch(hostile.core.polls, "__class__", UnlimitedPolls)
            self.run_calls({page: 3.0, hostile: 100}, 30)
            self.assertEqual({len(result.answers) for result in self.results[page]} - {2, 3}, set())
            self.assertLess(max(result.waited for result in self.results[page]), 3)
            for peer in others:
                self.assertLessEqual(len(peer.request_counts), 3 * 30 + FORWARDED_POLL_BURST + FORWARDED_POLL_RATE * 30)


class UnlimitedPolls(Polls):
    __slots__ = ()

    def _take_token(self, now: float) -> bool:
        return True
