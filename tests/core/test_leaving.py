"""Tests for graceful departure."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Finished, Hangup, Kind, Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.queries import leave_waited_at


class LeavingTests(SynchronousTestCase):
    """A leaving peer hands over its broadcasts, announces its departure, and finishes within a few seconds."""

    def setUp(self) -> None:
        """Create a peer with two neighbours that do not answer pings automatically."""
        self.stage = Stage()
        self.one = self.stage.befriend(Puppet(0x10))
        self.two = self.stage.befriend(Puppet(0x20))
        for line in (self.one, self.two):
            line.answers = False
            line.take_all()

    def pong(self, line: Line) -> None:
        """Answer the last ping."""
        pings = [frame.n for frame in line.peek() if isinstance(frame, wire.Ping)]
        line.send(wire.Pong(pings[-1]))

    def acknowledge_departure(self, line: Line, broadcasts: int = 0) -> None:
        """Acknowledge the broadcasts and the departure, and wait until the peer has left."""
        if broadcasts:
            line.send(wire.Positions([(*self.stage.core.eager_push.own, broadcasts + 1)], []))
        self.pong(line)
        self.pong(line)
        self.stage.pass_time(LAN.leave_linger + 0.001)

    def check_finished(self) -> None:
        """Assert that the peer has left and has closed every link with a #BYE."""
        self.assertTrue(self.stage.finished)
        for line in (self.one, self.two):
            self.assertEqual(line.ended, Hangup(line.number, Reason.LEAVING))
            self.assertEqual(line.peek()[-1], wire.Bye("leaving"))

    def test_lone_peer_leaves_immediately(self) -> None:
        stage = Stage()
        stage.leave()
        self.assertTrue(stage.finished)

    def test_peer_that_has_not_joined_leaves_immediately(self) -> None:
        stage = Stage(joined=False)
        stage.perform(stage.core.join([("192.0.2.1", 5050)], stage.now))
        stage.leave()
        self.assertTrue(stage.finished)

    def test_departure_is_announced_to_all_once_a_neighbour_acknowledges(self) -> None:
        self.stage.leave()
        self.assertNotIn(wire.Disconnect, [type(frame) for frame in self.two.peek()])
        self.pong(self.two)
        for line in (self.one, self.two):
            [said] = [frame for frame in line.peek() if isinstance(frame, wire.Disconnect)]
            self.assertEqual((said.record.peer, said.record.state), (OWN, "left"))
        self.assertFalse(self.stage.finished)
        self.pong(self.two)
        self.stage.pass_time(LAN.leave_linger - 0.001)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(0.002)
        self.check_finished()

    def test_hello_sent_while_leaving_has_state_left(self) -> None:
        self.stage.leave()
        self.pong(self.one)
        self.pong(self.one)
        line = self.stage.connect(Puppet(0x30))
        line.send(line.hello())
        self.assertEqual([f.record.state for f in line.peek() if isinstance(f, wire.Hello)], ["left"])

    def test_peer_without_neighbours_finds_one_before_leaving(self) -> None:
        self.stage.leave()
        self.one.close()
        self.two.close()
        for _ in range(2):  # first the probes, then the neighbour requests
            self.stage.pass_time(0.1)
            self.assertFalse(self.stage.finished)
            for dial in self.stage.take_dials():
                puppet = next(line.puppet for line in (self.one, self.two) if line.puppet.address[0] == dial.host)
                line = self.stage.connect(puppet, dial)
                line.shake_hands(life=2)
        self.assertIn(wire.NodeConnAddr, [type(frame) for frame in line.peek()])
        line.answers = False
        line.send(wire.NodeConnAnswer(True))
        line.go_live()
        self.stage.pass_time(0.1)
        self.one = self.two = line
        self.acknowledge_departure(line)
        self.check_finished()

    def test_peer_leaves_immediately_if_all_peers_are_unreachable(self) -> None:
        self.one.close()
        self.two.close()
        self.stage.leave()
        for _ in range(3):
            for dial in self.stage.take_dials():
                self.stage.fail(dial)
            self.stage.pass_time(0.06)
        self.assertTrue(self.stage.finished)

    def test_last_broadcasts_are_acknowledged_before_leaving(self) -> None:
        self.stage.broadcast("a")
        self.stage.broadcast("b")
        self.stage.leave()
        kinds = [type(frame) for frame in self.one.peek()]
        self.assertEqual(kinds, [wire.Broadcast, wire.Broadcast, wire.Roots, wire.Roots, wire.Ping])
        self.pong(self.two)
        self.assertNotIn(wire.Disconnect, [type(frame) for frame in self.two.peek()])
        self.acknowledge_departure(self.one, broadcasts=2)
        self.check_finished()

    def test_neighbour_in_its_initial_sync_does_not_acknowledge_the_broadcasts(self) -> None:
        stage = Stage()
        stage.meet(Puppet(0x10), baseline=False).become_neighbour()
        stage.leave()
        stage.pass_time(1)
        self.assertFalse(stage.finished)

    def test_departure_waits_while_all_links_are_congested(self) -> None:
        self.one.congest()
        self.two.congest()
        self.stage.broadcast("a")
        self.stage.leave()
        self.stage.pass_time(LAN.leave_timeout / 2)
        self.assertFalse(self.stage.finished)
        self.assertNotIn(wire.Disconnect, [type(frame) for frame in self.one.peek()])
        self.two.drain()
        self.stage.pass_time(0.1)
        self.assertEqual([f.seq for f in self.two.peek() if isinstance(f, wire.Broadcast)], [1])
        self.acknowledge_departure(self.two, broadcasts=1)
        self.check_finished()

    def test_peer_leaves_after_the_timeout_without_acknowledgement(self) -> None:
        self.stage.leave()
        self.stage.pass_time(LAN.leave_timeout - 0.01)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(0.02)
        self.check_finished()
        self.assertFalse(self.stage.core.leaving.is_acknowledged)

    def test_departure_finishes_when_the_last_notified_neighbour_disconnects(self) -> None:
        self.stage.leave()
        self.pong(self.one)
        self.one.close()
        self.assertFalse(self.stage.finished)
        self.two.send(wire.Bye("leaving"))
        self.assertTrue(self.stage.finished)

    def test_leave_is_idempotent(self) -> None:
        self.stage.leave()
        self.stage.leave()
        self.pong(self.one)
        self.pong(self.two)
        self.assertEqual(len([frame for frame in self.one.peek() if isinstance(frame, wire.Disconnect)]), 1)
        self.acknowledge_departure(self.one)
        self.check_finished()
        finished = []
        for _ in range(20):
            self.stage.now += 1
            finished += [a for a in self.stage.core.wake(self.stage.now) if isinstance(a, Finished)]
        self.assertEqual(finished, [])

    def test_leaving_peer_sends_no_neighbour_requests(self) -> None:
        other = Puppet(0x30)
        self.one.send(wire.JoinedInNetwork(other.record()))
        self.stage.leave()
        self.stage.take_dials()
        self.stage.pass_time(LAN.leave_timeout - 0.1)
        for dial in [dial for dial in self.stage.take_dials() if dial.host == other.address[0]]:
            line = self.stage.connect(other, dial)
            line.shake_hands()
            self.assertEqual([frame for frame in line.take() if isinstance(frame, wire.NodeConnAddr)], [])

    def test_failure_claim_does_not_revive_a_leaving_peer(self) -> None:
        self.stage.leave()
        self.pong(self.one)
        left = self.stage.core.membership.own
        self.assertEqual(left.state, "left")
        self.one.send(wire.NodesInNetwork([], [self.one.puppet.claim(OWN, 0)]))
        self.assertEqual(self.stage.core.membership.own, left)

    def test_leaving_neighbour_is_reported_as_left_and_not_suspected(self) -> None:
        self.one.send(wire.Disconnect(self.one.puppet.record(2, "left")), wire.Bye("leaving"))
        self.assertEqual(self.stage.changes_of(Kind.LEFT, Kind.FAILED), [(Kind.LEFT, self.one.puppet.peer)])
        self.assertEqual(self.stage.core.detection.suspicions, {})
        self.two.answers = True
        self.stage.pass_time(60)
        self.assertEqual(self.stage.changes_of(Kind.FAILED), [])


class EndOfCoreTests(SynchronousTestCase):
    """What the shell reads from a core that is ending."""

    def test_abandoned_core_has_no_neighbours_to_wait_for(self) -> None:
        stage = Stage()
        stage.befriend(Puppet(0x10)).congest()
        stage.broadcast("a")
        self.assertEqual((stage.core.has_company, stage.core.unsent()), (True, 1))
        stage.core.abandon()
        self.assertEqual((stage.core.has_company, stage.core.unsent()), (False, 0))

    def test_each_postponement_counts_as_progress_of_the_departure(self) -> None:
        """The blocking API gives up on a stop that shows no progress."""
        stage = Stage()
        for _ in range(2):
            before = leave_waited_at(stage.core)
            stage.pass_time(10)
            stage.core.postpone_leave()
            self.assertGreater(leave_waited_at(stage.core), before)
