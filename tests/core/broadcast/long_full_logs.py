"""A peer passes its gap beside full logs, and the gap covers only what is lost or about to expire."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.archive.indexer import Feed
from twisted_p2p import LAN, History
from twisted_p2p.core import wire
from twisted_p2p.testing import MemoryNetwork


class FullLogCase(SynchronousTestCase):
    def begin(self, rtt, seed=1):
        self.network = MemoryNetwork(seed, latency=(0.4 * rtt, 0.6 * rtt))
        self.world, self.peers = self.network.world, {}

    def node(self, options=(), **limits):
        """Add a node whose settings differ from LAN by `limits`."""
        self.world.config = attrs.evolve(LAN, **limits)
        node = self.network.node(**dict(options))
        self.peers[node] = self.world.peers[-1]
        return node

    def watch(self, node, holders):
        """Record the time of a node's newest message, its gaps, and how many of their bundles a holder still has."""
        self.newest, self.gaps, self.needless = 0.0, [], 0
        logs = [self.peers[holder].log for holder in holders]

        def on_gap(gap):
            self.gaps.append(gap)
            seqs = range(gap.first, gap.last + 1)
            self.needless += sum(any(log.floor((gap.origin, gap.epoch), seq) == seq for log in logs) for seq in seqs)

        node.on_message(lambda message: setattr(self, "newest", message.time))
        node.on_gap(on_gap)

    def restart(self, node, holders):
        self.world.config = self.peers[node].config
        node = self.network.restart(node, start=False)
        self.watch(node, holders)
        node.startService()

    def assert_live_within(self, seconds):
        self.assertTrue(self.world.run_until(lambda: self.newest > self.world.now - 2, seconds), self.gaps)


class SteadyFeedTests(FullLogCase):
    RATE = 20

    def test_peer_that_returns_follows_the_feed_after_one_gap(self):
        self.begin(rtt=0.2)
        *holders, peer = (self.node(retention_count=500) for _ in range(4))
        self.network.settle()
        Feed(self.network, holders[1], self.RATE)
        self.network.advance(2)
        self.network.kill(peer)
        self.network.advance(30)
        self.restart(peer, holders)
        self.assert_live_within(30)
        self.assertEqual(len(self.gaps), 1)
        self.assertLessEqual(self.needless, self.RATE)

    def test_joiner_with_history_misses_little_beside_many_distant_holders(self):
        """Each holder's floor is stale in turn. Together, they must neither use up the retries nor add up the leads."""
        self.begin(rtt=0.3)
        holders = [self.node(retention_count=600) for _ in range(6)]
        self.network.settle()
        Feed(self.network, holders[1], self.RATE)
        self.network.advance(35)
        joiner = self.node({"history": History(), "start": False})
        self.watch(joiner, holders)
        joiner.startService()
        self.world.run_until(lambda: self.gaps, 20)
        self.assert_live_within(5)
        self.assertEqual(len(self.gaps), 1)
        self.assertLessEqual(self.needless, self.RATE)

    def searching_peer_and_reader(self):
        """Return a sender's core, and its eager links to a neighbour that searches for a gap and to a live one."""
        self.begin(rtt=0.1)
        sender, reader, peer = (self.node(retention_count=300) for _ in range(3))
        self.network.settle()
        Feed(self.network, sender, self.RATE)
        self.network.advance(2)
        self.network.kill(peer)
        self.network.advance(20)
        self.restart(peer, [])
        self.network.advance(3)
        core = self.peers[sender].core
        searching, live = sorted(core.eager_push.flows.values(), key=lambda flow: flow.link.peer == reader.peer)
        searching.eager = live.eager = True
        searching.wait_at(self.peers[sender].stream, 40)
        self.watch(reader, [])
        return core, searching, live

    def test_sender_keeps_an_eager_link_beside_that_to_a_searching_neighbour(self):
        core, _, live = self.searching_peer_and_reader()
        core.tree.prune(live)
        self.assertTrue(live.eager)
        self.network.advance(5)
        self.assertGreater(self.newest, self.world.now - 1)

    def test_searching_neighbour_does_not_lift_the_send_window(self):
        """The other neighbour may be a slow reader, which must still get every message."""
        core, searching, live = self.searching_peer_and_reader()
        live.make_lazy()
        self.assertEqual(core.unsent(), core.positions.of(core.eager_push.own) - searching.cursor[core.eager_push.own])

    def test_gap_ends_where_the_larger_log_begins(self):
        self.begin(rtt=0.1)
        hub, sender, peer = self.node(retention_count=1500), self.node(retention_age=5.0), self.node()
        self.network.settle()
        Feed(self.network, sender, self.RATE)
        self.network.advance(1)
        self.network.kill(peer)
        self.network.advance(80)
        self.restart(peer, [hub])
        self.assert_live_within(30)
        self.assertLessEqual(self.needless, self.RATE)


class JumpingFloorTests(FullLogCase):
    """The floor jumps once, near the end of the search. That is no reason to expect a further rise."""

    def send(self, sender, count):
        for index in range(count):
            self.network.clock(sender).callLater(index * 0.002, lambda: sender.broadcast(0) and None)

    def test_one_burst_does_not_widen_the_gap(self):
        for delay in 19, 19.5, 20, 20.25, 20.5, 20.75, 21:
            self.begin(rtt=0.02)
            hub, sender, peer = (self.node(retention_count=400) for _ in range(3))
            self.network.settle()
            self.send(sender, 1)
            self.network.advance(1)
            self.network.kill(peer)
            self.send(sender, 500)
            self.network.advance(5)
            self.restart(peer, [hub, sender])
            self.network.advance(delay)
            self.send(sender, 150)
            self.network.advance(25)
            self.assertLessEqual(self.gaps[-1].last, 651 - 400 + 10, delay)

    def test_expiry_by_age_does_not_widen_the_gap(self):
        for returns_at in 278, 279, 279.5, 280, 281:  # Logs expire by age once a minute.
            self.begin(rtt=0.02)
            began = self.world.now
            hub, sender, peer = (self.node(retention_age=180.0) for _ in range(3))
            self.network.settle()
            Feed(self.network, sender, 2)
            self.network.advance(1)
            self.network.kill(peer)
            self.network.advance(began + returns_at - self.world.now)
            self.restart(peer, [hub, sender])
            self.assert_live_within(30)
            self.assertEqual((len(self.gaps), self.needless), (1, 0), returns_at)


@attrs.define
class RisingFloor:
    """Makes a simulated peer claim a low floor, raise it with each request, and serve only the newest bundles."""

    peer: object
    stream: tuple[str, int]
    floor: int = 20
    claims: int = 0

    def out(self, link, lines):
        return lines

    def into(self, link, lines):
        return [line for line in lines if not (line.startswith(b'{"title":"#GRAFT"') and self._answer(link, line))]

    def _answer(self, link, line):
        end = self.peer.core.positions.of(self.stream)
        asked = next((each[2] for each in wire.decode(line).streams if tuple(each[:2]) == self.stream), end)
        if asked >= end - 10:
            return False
        self.claims += asked >= self.floor
        self.floor = max(self.floor, asked + 1)
        frame = wire.Floor(*self.stream, asked, self.floor, 2 * (end - 1) - self.floor)
        self.peer.world.callLater(0, self.peer.run, lambda core, now: self._send(core, now, link, frame))
        return True

    def _send(self, core, now, link, frame):
        return core._run_turn(now, lambda: link in core.links.by_id and core.links.send(core.links.by_id[link], frame))


class FaultyNeighbourTests(FullLogCase):
    def return_beside_liar(self, keeps_sending):
        """The sender keeps 1,000 bundles, and the peer has missed 1,100."""
        self.begin(rtt=0.1)
        sender, faulty, peer = (self.node(retention_count=1000) for _ in range(3))
        self.network.settle()
        self.network.kill(peer)
        feed = Feed(self.network, sender, 50)
        self.network.advance(22)
        if not keeps_sending:
            feed.stop()
        liar = self.peers[faulty].mask = RisingFloor(self.peers[faulty], self.peers[sender].stream)
        self.restart(peer, [sender])
        self.world.run_until(lambda: keeps_sending and self.newest > self.world.now - 2, 35)
        self.assertTrue(self.gaps)
        self.assertGreaterEqual(liar.claims, 4)

    def test_liar_cannot_move_the_gap_past_an_honest_floor(self):
        self.return_beside_liar(keeps_sending=False)
        self.assertEqual(self.needless, 0)

    def test_liar_uses_up_neither_the_retries_nor_the_margin_of_an_honest_holder(self):
        self.return_beside_liar(keeps_sending=True)
        self.assertLessEqual(self.needless, 25)
        self.assert_live_within(1)
