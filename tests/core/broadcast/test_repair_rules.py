"""How a peer treats links that fail, peers that catch up, and peers that join."""

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_anti_entropy import ALICE, CAROL, OTHER, kinds
from tests.core.broadcast.test_grafts import PromisesCase
from tests.core.broadcast.test_tree import TreeCase
from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.hash_tree import bucket_of


class SlowRemotePeerTests(SynchronousTestCase):
    def test_peer_that_is_behind_but_advancing_is_not_treated_as_partitioned(self) -> None:
        stage = Stage(attrs.evolve(LAN, active_target=0, active_max=1, linger=60.0, sync_interval=1000.0))
        neighbour = stage.befriend(ALICE)
        neighbour.send(wire.JoinedInNetwork(CAROL.record()))
        neighbour.send_lines(*map(CAROL.bundle, range(1, 10)))
        while not (dials := [dial for dial in stage.take_dials() if dial.host == CAROL.address[0]]):
            stage.pass_time(1)
        line = stage.connect(CAROL, dials[0])
        line.shake_hands()
        [roots] = kinds(line, wire.Roots)
        line.send(msgspec.structs.replace(roots, answer=False, streams=OTHER))
        position = 1
        while kinds(line, wire.Digest):
            position += 1
            line.send(wire.Positions([(*CAROL.stream, position)], [bucket_of(CAROL.peer)]))
            stage.pass_time(LAN.graft_timeout + 0.01)
        self.assertEqual((position, stage.counts["splits"]), (3, 0))


class ReturningOffenderTests(PromisesCase):
    def count_broken_promises_until_closed(self) -> int:
        before = self.stage.counts["broken_promises"]
        while self.one.ended is None and self.seq < 100:
            self.announce(self.one)
            self.stage.pass_time(1.5 * LAN.ping_timeout)
        self.one.close()
        return self.stage.counts["broken_promises"] - before

    def test_peer_that_returns_has_half_of_its_allowance(self) -> None:
        first = self.count_broken_promises_until_closed()
        self.one = self.stage.befriend(Puppet(0x10))
        self.assertApproximates(self.count_broken_promises_until_closed(), first / 2, 1)


class LostLinkTests(TreeCase):
    def test_loss_of_an_eager_link_ends_the_slow_announcements_of_a_stable_tree(self) -> None:
        lazy = [self.to_bob, self.stage.befriend(Puppet(0x40))]
        for line in lazy:
            self.make_lazy(line)
        for seq in range(1, 51):
            if seq == 41:
                self.to_carol.close()  # one of the lazy links replaces it
                for line in lazy:
                    line.take_all()
            self.to_alice.send_lines(self.alice.bundle(seq))
            self.stage.pass_time(LAN.frontier_interval / 2)
        self.assertGreaterEqual(max(len(line.take_kind(wire.Frontier)) for line in lazy), 3)


class LazyLinkTests(TreeCase):
    def announcements_after_roots(self, is_level: bool) -> int:
        """Let a lazy neighbour send its roots while an announcement is waiting for it."""
        self.make_lazy(self.to_bob)
        self.to_alice.send_lines(self.alice.bundle(1))
        core = self.stage.core
        streams = core.positions.digest.root() if is_level else OTHER
        self.to_bob.send(wire.Roots(core.membership.digest.root(), streams, False))
        self.stage.pass_time(2 * LAN.frontier_interval)
        return len(self.to_bob.take_kind(wire.Frontier))

    def test_neighbour_whose_root_differs_still_gets_the_announcement(self) -> None:
        self.assertEqual(self.announcements_after_roots(is_level=False), 1)

    def test_neighbour_with_the_same_root_needs_no_announcement(self) -> None:
        self.assertEqual(self.announcements_after_roots(is_level=True), 0)

    def test_buffered_bundle_that_is_due_as_the_marker_prunes_no_link(self) -> None:
        for origin in Puppet(0x40), Puppet(0xF0):
            self.begin(LAN)
            self.to_alice.send(wire.JoinedInNetwork(origin.record()))
            self.to_alice.send_lines(*map(origin.bundle, range(1, 15)))
            self.stage.pass_time(LAN.prune_interval + 0.1)
            self.to_carol.send_lines(origin.bundle(16))
            self.to_alice.send_lines(origin.bundle(15))
            self.to_bob.send_lines(origin.bundle(16))
            self.assertEqual(self.pruned(), [[], [], []])


class JoiningPeerTests(SynchronousTestCase):
    def test_new_neighbour_counts_as_a_receiver_only_once_it_has_the_last_page(self) -> None:
        stage, newcomer = Stage(attrs.evolve(LAN, page=2)), Puppet(0xF0)
        stage.befriend(ALICE).send(wire.NodesInNetwork([Puppet(number).record() for number in range(1, 5)], []))
        line, after, presence = stage.meet(newcomer, baseline=False), "", []
        self.assertTrue(line.become_neighbour())
        while after is not None:
            line.take_all()
            line.send(wire.GiveNodesInNetwork(after))
            [page] = kinds(line, wire.NodesInNetwork)
            after = page.next
            presence.append(stage.core.membership.live_peers.presence.is_present(newcomer.peer))
        self.assertEqual(presence, [False, False, True])
