"""What a peer does with a stream after it has forgotten the stream."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import FIRST, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Gap
from twisted_p2p.core.config import LAN, Config

SHORT = attrs.evolve(LAN, departed_keep=60.0, retention_age=10.0, active_target=0)


class ForgottenStreamTests(SynchronousTestCase):
    """A neighbour has forwarded two bundles of an origin that is not in the directory."""

    def begin(self, config: Config = SHORT) -> None:
        """Deliver the two bundles."""
        self.stage, self.origin = Stage(config), Puppet(0x30)
        self.origin.epoch = FIRST
        self.stream = self.origin.stream
        self.line = self.stage.befriend(Puppet(0x10))
        self.line.send_lines(self.origin.bundle(1), self.origin.bundle(2))
        self.assertEqual(self.stage.seqs(self.stream), [1, 2])

    def wait_until_forgotten(self) -> None:
        """Let housekeeping forget the stream."""
        self.stage.pass_time(181)
        self.assertFalse(self.stage.core.positions.knows(self.stream))

    def origin_returns(self, line: Line) -> None:
        """Put the origin into the directory again."""
        line.send(wire.JoinedInNetwork(self.origin.record(life=2)))

    def answer_with_floors(self, seconds: int, position: int) -> None:
        """Answer each request: the neighbour is at `position`, and has dropped all bundles."""
        for _ in range(seconds):
            for frame in self.line.take_all():
                for origin, epoch, asked in frame.streams if isinstance(frame, wire.Graft) else ():
                    self.line.send(wire.Floor(origin, epoch, asked, position, position))
            self.stage.pass_time(1)

    def test_request_in_progress_is_cancelled(self) -> None:
        """A request that is open when the stream is forgotten does not end in a gap from bundle 1."""
        self.begin()
        self.stage.pass_time(170)
        self.line.send(wire.Frontier([(*self.stream, 9)]))
        self.answer_with_floors(9, 9)
        self.assertIn(self.stream, self.stage.core.catchup.wants)
        self.answer_with_floors(60, 9)
        self.assertEqual((self.stage.gaps, self.stage.core.positions.knows(self.stream)), ([], False))

    def test_replay_after_origin_returns_is_not_delivered(self) -> None:
        """Old bundles are duplicates, and the stream continues with the next one."""
        self.begin()
        self.wait_until_forgotten()
        self.origin_returns(self.line)
        self.line.send_lines(*(self.origin.bundle(seq) for seq in (1, 2, 3)))
        self.assertEqual(self.stage.seqs(self.stream), [1, 2, 3])

    def test_gap_after_origin_returns_excludes_delivered_bundles(self) -> None:
        """A neighbour that is ahead in the stream causes a gap only for the bundles that were not delivered."""
        self.begin()
        self.wait_until_forgotten()
        self.origin_returns(self.line)
        self.line.send_lines(self.origin.bundle(1, epoch=FIRST + 1))
        self.line.send(wire.Frontier([(*self.stream, 5)]))
        self.answer_with_floors(40, 5)
        self.assertEqual(self.stage.gaps, [Gap(*self.stream, 3, 4)])

    def test_replay_after_restart_is_not_delivered(self) -> None:
        """The position of a forgotten stream survives a restart."""
        self.begin()
        self.wait_until_forgotten()
        self.stage = Stage(SHORT, log=self.stage.log, now=self.stage.now + 1)
        line = self.stage.befriend(Puppet(0x10))
        self.origin_returns(line)
        line.send_lines(*(self.origin.bundle(seq) for seq in (1, 2, 3)))
        self.assertEqual(self.stage.seqs(self.stream), [3])

    def test_replay_of_displaced_stream_is_not_delivered(self) -> None:
        """A stream that was forgotten to make room for another one is not delivered again either."""
        self.begin(attrs.evolve(LAN, max_streams=1))
        other = Puppet(0x40)
        other.epoch = FIRST + 1
        self.line.send_lines(other.bundle(1))
        self.assertFalse(self.stage.core.positions.knows(self.stream))
        self.origin_returns(self.line)
        self.line.send_lines(*(self.origin.bundle(seq) for seq in (1, 2, 3)))
        self.assertEqual(self.stage.seqs(self.stream), [1, 2, 3])
