"""Tests for sampled directories and HyParView's shuffle."""

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind, Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.overlay.shuffle import _WALKS_MAX

KNOWN = 12
SAMPLE = attrs.evolve(
    LAN, max_known=KNOWN, active_target=0, ping_interval=1000.0, shuffle_interval=10.0, introductions_interval=0.0
)


class SampleLine(Line):
    """A link to a puppet that also uses a sampled directory."""

    def hello(self, baseline: bool = True, life: int = 1) -> wire.Hello:
        """Return a HELLO with the `sample` flag."""
        return msgspec.structs.replace(super().hello(baseline, life), sample=True)


class SampleStage(Stage):
    """A stage whose links use sampled directories."""

    line = SampleLine


class SampleCase(SynchronousTestCase):
    """Shared helpers for the sampling tests."""

    def setUp(self) -> None:
        """Create a peer with two neighbours."""
        self.stage = SampleStage(SAMPLE)
        self.one, self.two = self.stage.befriend(Puppet(0x11)), self.stage.befriend(Puppet(0x22))
        self.quieten()

    def quieten(self) -> None:
        """Discard the frames sent so far."""
        for line in (self.one, self.two):
            line.take_all()

    def known(self) -> list[str]:
        """Return the ids in the directory, except the local peer's."""
        return [record.peer for record in self.stage.core.membership.others()]

    def add_records(self, *numbers: int) -> None:
        """Add the peers with these numbers to the directory."""
        self.one.send(*(wire.JoinedInNetwork(Puppet(number).record()) for number in numbers))

    def shuffle(self, line: Line, *numbers: int, hops: int = 1, walk: int = 1) -> None:
        """Deliver a random walk on `line`."""
        line.send(wire.Shuffle(f"{walk:032x}", hops, [Puppet(number).record() for number in numbers]))


class SampledDirectoryTests(SampleCase):
    """What a sampled directory holds, and what is not propagated."""

    def test_sample_is_bounded_keeps_neighbours_and_reports_random_evictions(self) -> None:
        self.add_records(*range(0x30, 0x60))
        self.assertEqual(len(self.known()), KNOWN)
        self.assertLess({Puppet(0x11).peer, Puppet(0x22).peer}, set(self.known()))
        forgotten = {peer for _, peer in self.stage.changes_of(Kind.FORGOTTEN)}
        joined = {peer for _, peer in self.stage.changes_of(Kind.JOINED)}
        self.assertEqual(joined - forgotten, set(self.known()))
        self.assertNotEqual(set(self.known()) - {Puppet(0x11).peer, Puppet(0x22).peer}, set(list(joined)[-10:]))

    def test_departed_peers_are_evicted_first(self) -> None:
        self.add_records(*range(0x30, 0x30 + KNOWN - 2))
        self.one.send(wire.Disconnect(Puppet(0x33).record(2, "left")))
        self.add_records(0x60)
        self.assertEqual(self.stage.changes_of(Kind.FORGOTTEN), [])
        self.assertIn(Puppet(0x60).peer, self.known())

    def test_sample_full_of_neighbours_rejects_other_records(self) -> None:
        stage = SampleStage(attrs.evolve(SAMPLE, max_known=2))
        lines = [stage.befriend(Puppet(number)) for number in (0x11, 0x22)]
        lines[0].send(wire.JoinedInNetwork(Puppet(0x33).record()))
        self.assertEqual(len(list(stage.core.membership.others())), 2)
        self.assertEqual(stage.counts["directory_full"], 1)

    def test_records_are_not_flooded(self) -> None:
        self.add_records(0x30)
        self.assertEqual([self.two.take(), self.one.take()], [[], []])

    def test_directories_are_not_compared(self) -> None:
        self.one.send(wire.Roots("0" * 16, self.stage.core.positions.digest.root()), wire.Digest("nodes", {}))
        self.assertEqual(self.one.take(), [])

    def test_newcomer_gets_sample_but_no_neighbour_candidates(self) -> None:
        """It finds neighbours by random walks; otherwise nearby peers would all have the same ones."""
        self.add_records(0x30)
        line = self.stage.meet(Puppet(0x40))
        line.send(wire.AskNodesToConnect(), wire.GiveNodesInNetwork())
        named, page = line.take()
        assert isinstance(named, wire.ConnectableNodes) and isinstance(page, wire.NodesInNetwork)
        self.assertEqual([record.peer for record in named.nodes], [OWN])
        self.assertEqual({record.peer for record in page.nodes}, {OWN, *self.known()})

    def test_baseline_larger_than_sample_is_truncated(self) -> None:
        self.stage = SampleStage(SAMPLE, joined=False)
        self.stage.perform(self.stage.core.join([Puppet(0x11).address], self.stage.now))
        [dial] = self.stage.take_dials()
        line = self.stage.connect(Puppet(0x11), dial)
        line.shake_hands()
        line.send(wire.ResponseRandomNode(None), wire.NodeConnAnswer(True))
        line.send(wire.NodesInNetwork([Puppet(number).record() for number in range(0x30, 0x60)], [], [], None))
        self.assertEqual(len(self.known()), KNOWN)
        self.assertIn(OWN, self.stage.core.membership.entries)

    def test_peer_with_full_directory_is_refused(self) -> None:
        """It would wait for floods that never arrive."""
        line = Line(self.stage, Puppet(0x50), self.stage.connect(Puppet(0x50)).number)
        line.send(line.hello())
        hangup = self.stage.lines[line.number].ended
        assert hangup is not None
        self.assertIs(hangup.reason, Reason.OTHER_DIRECTORY)

    def test_two_failed_dials_mark_peer_failed_without_witnesses_or_claim(self) -> None:
        self.add_records(0x30)
        for _ in range(2):
            self.stage.core.detection.seek(Puppet(0x30).peer)
            self.stage.perform(self.stage.core.broadcast([], self.stage.now))
            [dial] = [dial for dial in self.stage.take_dials() if dial.host == Puppet(0x30).address[0]]
            self.stage.fail(dial)
            self.stage.pass_time(LAN.suspicion_timeout + 0.1)
        for line in (self.one, self.two) * 2:
            line.fail_searches()
        self.assertEqual(self.stage.changes_of(Kind.FAILED), [(Kind.FAILED, Puppet(0x30).peer)])
        sent = [type(frame) for line in (self.one, self.two) for frame in line.take()]
        self.assertFalse({wire.Suspect, wire.FailedInNetwork} & {*sent})

    def test_failed_peer_that_connects_is_reported_as_joined(self) -> None:
        self.test_two_failed_dials_mark_peer_failed_without_witnesses_or_claim()
        self.assertTrue(self.stage.core.catchup.has_ended((Puppet(0x30).peer, 7), False))
        self.stage.meet(Puppet(0x30))
        self.assertTrue(self.stage.core.membership.is_alive(Puppet(0x30).peer))
        self.assertEqual(self.stage.changes_of(Kind.JOINED)[-1], (Kind.JOINED, Puppet(0x30).peer))

    def test_failure_claims_of_other_peers_are_ignored(self) -> None:
        """The accused peer would never receive the claim, so it could not refute it."""
        self.add_records(0x30)
        self.one.send(wire.FailedInNetwork(self.one.puppet.claim(Puppet(0x30).peer)))
        self.assertTrue(self.stage.core.membership.is_alive(Puppet(0x30).peer))
        self.assertEqual(self.two.take(), [])

    def test_one_neighbour_can_fill_only_half_of_sample_at_once(self) -> None:
        self.stage = SampleStage(attrs.evolve(SAMPLE, introductions_interval=1.0))
        line = self.stage.befriend(Puppet(0x11))
        line.send(*(wire.JoinedInNetwork(Puppet(number).record()) for number in range(0x30, 0x60)))
        self.assertEqual(len(self.known()), 1 + KNOWN // 2)

    def test_stream_of_unsampled_origin_ends_only_if_most_neighbours_agree(self) -> None:
        stream = Puppet(0x70).stream
        self.assertFalse(self.stage.core.catchup.has_ended(stream, False))
        self.assertTrue(self.stage.core.catchup.has_ended(stream, True))
        self.add_records(0x30)
        self.one.send(wire.Disconnect(Puppet(0x30).record(2, "left")))
        self.assertTrue(self.stage.core.catchup.has_ended((Puppet(0x30).peer, 7), False))

    def test_position_of_unsampled_origin_never_expires(self) -> None:
        """The origin may broadcast again."""
        config = attrs.evolve(SAMPLE, retention_age=100.0)
        self.stage = SampleStage(config)
        self.stage.befriend(Puppet(0x11)).send_lines(Puppet(0x70).bundle(1))
        self.stage.pass_time(3 * config.retention_age)
        self.assertTrue(self.stage.core.positions.knows(Puppet(0x70).stream))


class ShuffleTests(SampleCase):
    """Random walks and their responses."""

    def test_walk_carries_own_record_other_neighbour_and_passive_sample(self) -> None:
        self.add_records(*range(0x30, 0x3A))
        self.stage.pass_time(SAMPLE.shuffle_interval * 1.2)
        [frame] = self.one.take_kind(wire.Shuffle) + self.two.take_kind(wire.Shuffle)
        assert isinstance(frame, wire.Shuffle)
        peers = [record.peer for record in frame.nodes]
        self.assertEqual((frame.hops, peers[0], len(peers)), (6, OWN, 1 + 1 + SAMPLE.shuffle_passive))
        self.assertIn(peers[1], (Puppet(0x11).peer, Puppet(0x22).peer))
        self.assertEqual(len(set(peers)), len(peers))

    def test_response_is_merged_once_and_only_from_link_of_walk(self) -> None:
        self.stage.pass_time(SAMPLE.shuffle_interval * 1.2)
        asked, other = (self.one, self.two) if self.one.take_kind(wire.Shuffle) else (self.two, self.one)
        [walk] = self.stage.core.shuffles._walks
        other.send(wire.Shuffled(walk, [Puppet(0x31).record()]))
        asked.send(wire.Shuffled(walk, [Puppet(0x32).record()]))
        asked.send(wire.Shuffled(walk, [Puppet(0x33).record()]))
        asked.send(wire.Shuffled("0" * 32, [Puppet(0x34).record()]))
        new = set(self.known()) - {Puppet(0x11).peer, Puppet(0x22).peer}
        self.assertEqual(new, {Puppet(0x32).peer})
        self.assertEqual(self.stage.counts["walks_unasked"], 3)

    def test_walk_is_forwarded_with_one_hop_less_and_response_returns(self) -> None:
        self.shuffle(self.one, 0x30, 0x31, hops=6)
        [frame] = self.two.take()
        assert isinstance(frame, wire.Shuffle)
        self.assertEqual((frame.hops, frame.nodes[0].peer), (5, Puppet(0x30).peer))
        answer = wire.Shuffled(frame.walk, [Puppet(0x40).record()])
        self.two.send(answer)
        self.assertEqual(self.one.take(), [answer])
        self.assertEqual(set(self.known()), {Puppet(0x11).peer, Puppet(0x22).peer})

    def test_only_initiator_is_merged_at_midpoint_of_walk(self) -> None:
        self.shuffle(self.one, 0x30, 0x31, hops=3)
        self.assertIn(Puppet(0x30).peer, self.known())
        self.assertNotIn(Puppet(0x31).peer, self.known())

    def test_response_to_the_largest_walk_is_no_larger(self) -> None:
        self.stage = SampleStage(attrs.evolve(SAMPLE, max_known=220))
        self.one = self.stage.befriend(Puppet(0x11))
        self.add_records(*range(0x90, 0x90 + 105))
        self.shuffle(self.one, *[0x11] * 100)
        self.assertEqual([len(each.nodes) for each in self.one.take_kind(wire.Shuffled)], [100])

    def test_last_hop_merges_records_and_responds_with_as_many_plus_itself(self) -> None:
        self.add_records(0x40, 0x41, 0x42)
        self.shuffle(self.one, 0x30, 0x31)
        [frame] = self.one.take()
        assert isinstance(frame, wire.Shuffled)
        peers = [record.peer for record in frame.nodes]
        self.assertEqual((peers[0], len(peers)), (OWN, 3))
        self.assertLess(set(peers[1:]), {Puppet(number).peer for number in (0x40, 0x41, 0x42)})
        self.assertLess({Puppet(0x30).peer, Puppet(0x31).peer}, set(self.known()))

    def test_hops_and_response_size_are_capped(self) -> None:
        self.shuffle(self.one, 0x30, hops=20)
        [frame] = self.two.take()
        assert isinstance(frame, wire.Shuffle)
        self.assertEqual(frame.hops, SAMPLE.shuffle_hops - 1)
        self.stage.pass_time(SAMPLE.shuffle_interval * 1.2)
        [(own, walk)] = [item for item in self.stage.core.shuffles._walks.items() if item[1].back is None]
        asked = self.one if walk.to.id == self.one.number else self.two
        asked.send(wire.Shuffled(own, [Puppet(number).record() for number in range(0x40, 0x60)]))
        self.assertEqual(len(set(self.known()) - {Puppet(0x11).peer, Puppet(0x22).peer}), walk.size + 1)

    def test_looping_walk_ends_and_keeps_first_return_path(self) -> None:
        self.shuffle(self.one, 0x30, hops=6)
        self.two.take()
        self.shuffle(self.two, 0x30, hops=4)
        [end] = self.two.take()
        self.assertIsInstance(end, wire.Shuffled)
        self.two.send(wire.Shuffled(f"{1:032x}", []))
        self.assertEqual(self.one.take(), [wire.Shuffled(f"{1:032x}", [])])

    def test_walk_ends_if_there_is_no_other_neighbour(self) -> None:
        self.two.close()
        self.one.take()
        self.shuffle(self.one, 0x30, hops=6)
        self.assertEqual([type(frame) for frame in self.one.take()], [wire.Shuffled])

    def test_response_is_dropped_if_return_link_has_closed(self) -> None:
        self.shuffle(self.one, 0x30, hops=6)
        self.one.close()
        self.two.send(wire.Shuffled(f"{1:032x}", [Puppet(0x40).record()]))
        self.assertIsNone(self.two.ended)

    def test_forged_record_is_skipped_without_blaming_forwarder(self) -> None:
        bad = msgspec.structs.replace(Puppet(0x30).record(), port=1)
        self.one.send(wire.Shuffle("1" * 32, 1, [bad, Puppet(0x31).record()]))
        self.assertNotIn(Puppet(0x30).peer, self.known())
        self.assertIn(Puppet(0x31).peer, self.known())
        self.assertIsNone(self.one.ended)
        self.assertEqual(self.stage.counts["walks_bad"], 1)

    def test_walks_are_rate_limited_per_neighbour(self) -> None:
        for walk in range(SAMPLE.walks_burst + 5):
            self.shuffle(self.one, 0x30, walk=walk)
        self.assertEqual(len(self.one.take()), SAMPLE.walks_burst)
        self.assertEqual(self.stage.counts["walks_refused"], 5)
        self.shuffle(self.two, 0x30, walk=1000)
        self.assertEqual(len(self.two.take()), 1)
        self.stage.pass_time(SAMPLE.walks_interval)
        self.shuffle(self.one, 0x30, walk=1001)
        self.assertEqual(len(self.one.take_kind(wire.Shuffled)), 1)

    def test_oldest_unanswered_walks_are_forgotten_at_limit(self) -> None:
        for walk in range(_WALKS_MAX + 3):
            self.stage.core.shuffles._send_walk(
                f"{walk:032x}", self.stage.core.links.by_id[1], self.stage.core.links.by_id[2], 5, []
            )
        walks = list(self.stage.core.shuffles._walks)
        self.assertEqual((len(walks), walks[0]), (_WALKS_MAX, f"{3:032x}"))

    def test_walks_need_a_neighbour_link_and_a_sampled_directory(self) -> None:
        non_neighbour = self.stage.meet(Puppet(0x50))
        self.shuffle(non_neighbour, 0x30)
        whole = Stage(attrs.evolve(SAMPLE, max_known=0))
        friend = whole.befriend(Puppet(0x11))
        friend.take()
        self.shuffle(friend, 0x30)
        self.assertEqual([non_neighbour.take(), friend.take()], [[], []])
        whole.pass_time(100.0)
        self.assertEqual(friend.take_kind(wire.Shuffle), [])


class JoinWalkTests(SynchronousTestCase):
    """A new peer finds neighbours at the ends of random walks."""

    def setUp(self) -> None:
        """Create a peer that has joined through its only neighbour."""
        stage = self.stage = SampleStage(attrs.evolve(SAMPLE, active_target=3, refill_interval=1000.0), joined=False)
        stage.perform(stage.core.join([("10.0.1.17", 5050)], stage.now))
        [dial] = stage.take_dials()
        line = self.line = stage.connect(Puppet(0x11), dial)
        line.shake_hands()
        line.send(wire.ResponseRandomNode(None))
        line.take()
        line.send(wire.NodeConnAnswer(True))
        line.send(wire.NodesInNetwork([], [], [], None))
        line.send(wire.Digest("streams", {}))
        self.walks = [frame for frame in line.take_kind(wire.Shuffle) if isinstance(frame, wire.Shuffle)]
        stage.take_dials()

    def test_join_starts_one_walk_per_wanted_neighbour_with_own_record(self) -> None:
        self.assertEqual([[record.peer for record in walk.nodes] for walk in self.walks], [[OWN]] * 3)

    def test_end_of_join_walk_gets_urgent_neighbour_request(self) -> None:
        self.line.send(wire.Shuffled(self.walks[0].walk, [Puppet(0x40).record(), Puppet(0x41).record()]))
        dial = next(dial for dial in self.stage.take_dials() if dial.host == Puppet(0x40).address[0])
        end = self.stage.connect(Puppet(0x40), dial)
        end.shake_hands()
        self.assertEqual(end.take_kind(wire.NodeConnAddr), [wire.NodeConnAddr(urgent=True)])

    def test_end_of_later_walk_is_merged_but_not_dialled(self) -> None:
        self.stage.pass_time(SAMPLE.shuffle_interval * 1.2)
        later = [frame.walk for frame in self.line.take_kind(wire.Shuffle) if isinstance(frame, wire.Shuffle)]
        self.stage.take_dials()
        self.line.send(wire.Shuffled(later[0], [Puppet(0x40).record()]))
        self.assertEqual(self.stage.take_dials(), [])
        self.assertTrue(self.stage.core.membership.is_alive(Puppet(0x40).peer))

    def test_end_of_walk_with_forged_record_is_not_dialled(self) -> None:
        bad = msgspec.structs.replace(Puppet(0x40).record(), port=1)
        self.line.send(wire.Shuffled(self.walks[0].walk, [bad]))
        self.assertEqual(self.stage.take_dials(), [])
