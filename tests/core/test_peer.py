"""Tests that a whole core keeps its limits and guarantees for any input."""

from typing import Any

import attrs
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import EPOCH, OWN, Puppet, Stage, message, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Actions, Deliver, Gap, Reason, WriteLines, split_at_commit
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.wire import Frame

PUPPETS = [Puppet(number) for number in (0x10, 0x20, 0x90, 0xA0)]
SMALL = attrs.evolve(
    LAN, page=3, active_max=3, active_target=2, early_max=3, burst=600, max_peers=5, max_streams=4, retention_count=5
)

# --- frames over a small set of ids and numbers, so that they refer to existing state

ids = st.sampled_from([*(puppet.peer for puppet in PUPPETS), OWN, peer_id(0x55)])
lives = st.integers(1, 3)
epochs = st.sampled_from([EPOCH, EPOCH, EPOCH + 1])
places = st.integers(1, 9)
positions = st.tuples(ids, epochs, places)
streams = st.lists(positions, max_size=3)
buckets = st.sampled_from([0x10, 0x20, 0x55, 0x80, 0x90, 0xA0])
hashes = st.sampled_from(["0" * 16, "1" * 16])
puppets = st.sampled_from(PUPPETS)
records = st.builds(Puppet.record, puppets, lives, st.sampled_from(["alive", "alive", "left"]))
claims = st.builds(Puppet.claim, puppets, ids, lives)
incarnations = lives.map(lambda life: PUPPETS[0].record(life).incarnation)
digests = st.builds(wire.Digest, st.sampled_from(["nodes", "streams"]), st.dictionaries(buckets.map(str), hashes))

frames: st.SearchStrategy[Frame] = st.one_of(
    st.builds(wire.Ping, places),
    st.builds(wire.Pong, places),
    st.builds(wire.Bye, st.sampled_from([*(reason.value for reason in Reason), "no-such-reason"])),
    st.builds(wire.AskRandomNode),
    st.builds(wire.ResponseRandomNode, st.none() | records),
    st.builds(wire.AskNodesToConnect),
    st.builds(wire.ConnectableNodes, st.lists(records, max_size=3)),
    st.builds(wire.NodeConnAddr, st.booleans()),
    st.builds(wire.NodeConnAnswer, st.booleans()),
    st.builds(wire.GiveNodesInNetwork, st.just("") | ids),
    st.builds(
        wire.NodesInNetwork,
        st.lists(records, max_size=3),
        st.lists(claims, max_size=2),
        st.none() | streams,
        st.none() | ids,
        st.booleans(),
    ),
    st.builds(wire.JoinedInNetwork, records),
    st.builds(wire.Disconnect, records),
    st.builds(wire.FailedInNetwork, claims),
    st.builds(wire.Suspect, ids, incarnations),
    st.builds(wire.Verdict, ids, incarnations, st.booleans()),
    st.builds(wire.Roots, hashes, hashes, st.booleans()),
    digests,
    digests,
    st.builds(wire.Positions, streams, st.lists(buckets, max_size=2), st.booleans()),
    st.builds(wire.Frontier, streams),
    st.builds(wire.Graft, streams),
    st.builds(wire.Frontier, streams, pulled=st.just(True)),
    st.builds(wire.Pull, streams, st.booleans()),
    st.builds(wire.Floor, ids, epochs, places, places, places, declined=st.just(True)),
    st.builds(wire.Prune, places),
    st.builds(wire.Floor, ids, epochs, places, places, places),
)
firsts = st.sampled_from([1, 1, 1, 2, 3, 5])
bundles = st.builds(
    lambda puppet, first, count: [puppet.bundle(first + n) for n in range(count)], puppets, firsts, places
)
steps = st.one_of(
    st.tuples(st.just("say"), st.integers(0, 5), st.lists(frames, min_size=1, max_size=3)),
    st.tuples(st.just("say"), st.integers(0, 5), st.lists(frames, min_size=1, max_size=3)),
    st.tuples(st.just("bundles"), st.integers(0, 5), bundles),
    st.tuples(st.just("bundles"), st.integers(0, 5), bundles),
    st.tuples(st.just("come"), puppets, st.booleans()),
    st.tuples(st.just("befriend"), puppets, st.booleans()),
    st.tuples(st.just("answer"), puppets, st.booleans()),
    st.tuples(st.just("close"), st.integers(0, 5), st.none()),
    st.tuples(st.just("congest"), st.integers(0, 5), st.booleans()),
    st.tuples(st.just("time"), st.sampled_from([0.0, 0.3, 1.0, 5.0, 30.0]), st.booleans()),
    st.tuples(st.just("broadcast"), st.integers(1, 5), st.none()),
)
scripts = st.lists(steps, min_size=20, max_size=40)
SCRIPT_WITH_A_HOLE = [
    ("bundles", 0, [PUPPETS[0].bundle(seq) for seq in (1, 2, 5)]),
    ("say", 1, [wire.Frontier([(*PUPPETS[0].stream, 9)])]),
    ("time", 1.0, False),
    ("bundles", 1, [PUPPETS[0].bundle(3)]),
]


class ArbitraryInputTests(SynchronousTestCase):
    """No input from peers raises an exception, breaks a limit or causes an incorrect delivery."""

    def play(self, stage: Stage, step: tuple[str, Any, Any]) -> None:
        """Perform one step of a script."""
        what, one, other = step
        lines = [line for line in stage.lines.values() if line.ended is None]
        line = lines[one % len(lines)] if lines and isinstance(one, int) else None
        if what == "come":
            line = stage.connect(one)
            line.send(line.hello(other))
        elif what == "befriend":
            line = stage.meet(one, other)
            line.become_neighbour(urgent=True)
            if any(isinstance(frame, wire.Digest) and frame.of == "streams" for frame in line.peek()):
                line.go_live()
        elif what == "answer" and stage.dials:
            dial = stage.dials.pop()
            if other:
                stage.connect(one, dial).shake_hands()
            else:
                stage.fail(dial)
        elif what == "time":
            if other:
                stage.stall(one)
            stage.pass_time(one)
        elif what == "broadcast":
            stage.broadcast(*["x"] * one)
        elif line is not None and what == "say":
            line.send(*other)
        elif line is not None and what == "bundles":
            line.send_lines(*other)
        elif line is not None and what == "congest":
            line.congest() if other else line.drain()
        elif line is not None and what == "close":
            line.close()
            stage.lines.pop(line.number)

    def check(self, stage: Stage) -> None:
        """Assert that all limits hold, and that the components' states are consistent."""
        core, config = stage.core, stage.core.config
        links = core.links.by_id
        self.assertLessEqual(len(core.overlay.active), config.active_max)
        for peer, link in core.overlay.active.items():
            self.assertEqual((link.peer, link.is_neighbour, link.end, links[link.id]), (peer, True, None, link))
        self.assertEqual(list(core.eager_push.flows), [link.id for link in self.by_age(stage)])
        self.assertLessEqual(len(core.membership.entries), config.max_peers)
        self.assertLessEqual(len(core.positions), config.max_streams + 1)
        self.assertLessEqual(core.eager_push.reorder_buffer.count, config.early_max)
        self.assertEqual(
            core.eager_push.reorder_buffer.count, sum(map(len, core.eager_push.reorder_buffer.streams.values()))
        )
        self.assertLessEqual(len(stage.log), config.retention_count)
        for line in stage.lines.values():
            if line.ended is None:
                self.assertIn(line.number, links)
            for written in line.written:
                self.assertIsNotNone(wire.decode(written))
            line.written = []

    def by_age(self, stage: Stage) -> list[Any]:
        """Return the neighbour links in the order in which their flows were opened."""
        flows = stage.core.eager_push.flows
        active = list(stage.core.overlay.active.values())
        return sorted(active, key=lambda link: list(flows).index(link.id) if link.id in flows else -1)

    def begin(self, config: Config, friends: int) -> Stage:
        """Create a peer with `friends` neighbours. With none, the peer has not joined."""
        stage = Stage(config, joined=friends > 0)
        for puppet in PUPPETS[:friends]:
            stage.befriend(puppet)
        return stage

    @given(scripts, st.booleans(), st.integers(0, 3))
    @example(SCRIPT_WITH_A_HOLE, False, 2)
    def test_any_script_keeps_limits_and_delivers_streams_contiguously(
        self, script: list[tuple[str, Any, Any]], small: bool, friends: int
    ) -> None:
        stage = self.begin(SMALL if small else LAN, friends)
        delivered: dict[tuple[str, int], list[tuple[int, int]]] = {}
        perform = stage.perform

        def watch(actions: Actions) -> None:
            for action in actions:
                if isinstance(action, Gap):
                    delivered.setdefault((action.origin, action.epoch), []).append((action.first, action.last))
                elif isinstance(action, Deliver):
                    for bundle in action.bundles:
                        delivered.setdefault((bundle.origin, bundle.epoch), []).append((bundle.seq, bundle.seq))
            perform(actions)

        stage.perform = watch  # type: ignore[method-assign]
        for step in script:
            self.play(stage, step)
            self.check(stage)
        for stream, ranges in delivered.items():
            position = ranges[0][0]
            for first, last in ranges:
                self.assertEqual(first, position)
                self.assertGreaterEqual(last, first)
                position = last + 1
            # A stream may have been evicted to make room for another stream.
            forgotten = {1} if stage.core.turn.counts["streams_displaced"] else set()
            self.assertIn(stage.core.positions.of(stream), {position, *forgotten})

    @given(scripts, st.integers(0, 3))
    @example(SCRIPT_WITH_A_HOLE, 2)
    def test_no_requests_or_link_timers_remain_a_minute_after_all_peers_are_gone(
        self, script: list[tuple[str, Any, Any]], friends: int
    ) -> None:
        stage = self.begin(SMALL, friends)
        for step in script:
            self.play(stage, step)
        for line in list(stage.lines.values()):
            if line.ended is None:
                line.close()
        for _ in range(120):
            for dial in stage.take_dials():
                stage.fail(dial)
            stage.pass_time(0.5)
        core = stage.core
        self.assertEqual((core.links.by_id, core.overlay.active, core.eager_push.flows), ({}, {}, {}))
        self.assertEqual((core.catchup.wants, core.eager_push.reorder_buffer.count), ({}, 0))
        self.assertLess(len(core.turn.timers), 12)


class TurnActionTests(SynchronousTestCase):
    """The actions that a turn returns to the shell."""

    def test_turn_without_work_returns_no_actions(self) -> None:
        stage = Stage()
        line = stage.befriend(Puppet(0x10))
        self.assertEqual(list(stage.core.lines_received(line.number, [wire.encode(wire.Pong(9))], stage.now)), [])
        self.assertEqual(list(stage.core.lines_received(999, [b"junk"], stage.now)), [])
        self.assertEqual(list(stage.core.link_down(999, Reason.CLOSED, stage.now)), [])
        self.assertEqual(list(stage.core.congested(999, stage.now)), [])

    def test_forwarded_bundles_precede_the_commit_and_other_writes_follow_it(self) -> None:
        stage = Stage()
        one, two = stage.befriend(Puppet(0x10)), stage.befriend(Puppet(0x20))
        far = Puppet(0x30)
        lines = [
            far.bundle(1),
            wire.encode(wire.JoinedInNetwork(far.record())),
            wire.encode(wire.Ping(1)),
            far.bundle(2),
        ]
        actions = stage.core.lines_received(one.number, lines, stage.now)
        writes = [action for action in actions if isinstance(action, WriteLines)]
        before, after = split_at_commit(actions)
        self.assertEqual([(write.link, write.lines) for write in before], [(two.number, [lines[0], lines[3]])])
        self.assertEqual(
            sorted((write.link, len(write.lines)) for write in writes if write in after),
            [(one.number, 1), (two.number, 1)],
        )

    def test_messages_are_broadcast_byte_for_byte(self) -> None:
        stage = Stage()
        line = stage.befriend(Puppet(0x10))
        stage.perform(stage.core.broadcast([b'{ "odd":\t1 }', message("x")], stage.now))
        [bundle] = [frame for frame in line.take() if isinstance(frame, wire.Broadcast)]
        self.assertEqual(bytes(bundle.messages), b'[{ "odd":\t1 },%b]' % message("x"))
