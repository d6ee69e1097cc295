"""Tests that polls reach each live peer exactly once while peers crash or pause."""

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.actions import PollUpdate, RequestReceived
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import build
from twisted_p2p.sim.world import World

SEEDS = sized(6, 40)


class AskAllCase(SynchronousTestCase):
    """Base class for peers that respond to each request after half a second."""

    def begin(self, seed: int, peers: int, timeout: float) -> list[SimPeer]:
        """Build a network, and start a poll from its first peer."""
        self.world = World(seed)
        found = build(self.world, peers)
        self.results: list[PollUpdate] = []
        for peer in found:
            peer.on_asked = partial(self.answer, peer)
        found[0].listeners = [self.note]
        found[0].run(lambda core, now: core.ask_all(1, "", b"1", timeout, now))
        return found

    def answer(self, peer: SimPeer, asked: RequestReceived) -> None:
        def answer() -> None:
            peer.run(lambda core, now: core.answer(asked.peer, asked.number, b"2", "", now))

        self.world.callLater(0.5, answer)

    def note(self, event: ApplicationEvent) -> None:
        if isinstance(event, PollUpdate):
            self.results.append(event)


class AskAllTests(AskAllCase):
    """The result of one poll."""

    def test_poll_reaches_all_peers_while_tree_is_disconnected(self) -> None:
        """The tree may stay disconnected as long as no peer broadcasts."""
        for seed in range(SEEDS):
            peers = self.begin(seed, 8, 10.0)
            self.world.run(5)
            for peer in peers:
                for flow in peer.core.eager_push.flows.values():
                    flow.make_lazy()
            peers[0].run(lambda core, now: core.ask_all(2, "", b"1", 10.0, now))
            self.world.run(5)
            self.assertEqual((seed, [len(result.answers) for result in self.results]), (seed, [7, 7]))

    def test_restarted_peer_does_not_receive_the_same_poll_again(self) -> None:
        for seed in range(SEEDS):
            peers = self.begin(seed, 8, 10.0)
            self.world.run(0.1)
            peers[3].kill()
            peers[3].restart()
            self.world.run(11)
            self.assertEqual((seed, {times for peer in peers for times in peer.request_counts.values()}), (seed, {1}))

    def test_poll_forwarded_after_its_timeout_is_not_delivered_twice(self) -> None:
        for seed in range(SEEDS):
            self.begin(seed, 8, 1.0)
            slow = self.world.peers[3]
            slow.freeze()
            self.world.run(4)
            slow.thaw()
            self.world.run(5)
            counts = {times for peer in self.world.peers for times in peer.request_counts.values()}
            self.assertEqual((seed, counts, len(self.results)), (seed, {1}, 1))
