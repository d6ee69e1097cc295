"""Tests for the responses to requests for known peers."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import Frame


class PeerRequestTests(SynchronousTestCase):
    """Responses to `AskRandomNode` and `AskNodesToConnect`."""

    def setUp(self) -> None:
        """Create a peer with two neighbours, a third known peer, and a link from the requester."""
        self.stage = Stage()
        self.friends = [Puppet(0x10), Puppet(0x20)]
        lines = [self.stage.befriend(friend) for friend in self.friends]
        lines[0].send(wire.JoinedInNetwork(Puppet(0x30).record()))
        self.asker = self.stage.meet(Puppet(0x40))
        self.asker.take()

    def ask(self, request: Frame) -> Frame:
        """Send a request, and return the response."""
        self.asker.send(request)
        [answer] = self.asker.take()
        return answer

    def random_nodes(self, times: int) -> list[str]:
        """Request a random peer `times` times, and return the ids."""
        drawn = []
        for _ in range(times):
            answer = self.ask(wire.AskRandomNode())
            assert isinstance(answer, wire.ResponseRandomNode) and answer.node is not None
            drawn.append(answer.node.peer)
        return drawn

    def test_random_node_is_uniform_and_excludes_requester_and_self(self) -> None:
        drawn = self.random_nodes(600)
        self.assertEqual(set(drawn), {Puppet(number).peer for number in (0x10, 0x20, 0x30)})
        for peer in set(drawn):
            self.assertGreater(drawn.count(peer), 120)

    def test_random_node_excludes_departed_peers(self) -> None:
        line = self.stage.lines[1]
        line.send(wire.Disconnect(Puppet(0x30).record(2, "left")))
        failed = Puppet(0x60)
        line.send(wire.JoinedInNetwork(failed.record()), wire.FailedInNetwork(self.friends[0].claim(failed.peer)))
        self.assertEqual(set(self.random_nodes(50)), {self.friends[0].peer, self.friends[1].peer})

    def test_random_node_is_null_without_other_peers(self) -> None:
        stage = Stage()
        line = stage.meet(Puppet(0x10))
        line.send(wire.AskRandomNode())
        self.assertEqual(line.take(), [wire.ResponseRandomNode(None)])

    def test_connectable_nodes_lists_self_first_then_known_records(self) -> None:
        line = self.stage.lines[1]
        line.send(*(wire.JoinedInNetwork(Puppet(number).record()) for number in range(0x60, 0x70)))
        known = list(self.stage.core.membership.others())
        answer = self.ask(wire.AskNodesToConnect())
        assert isinstance(answer, wire.ConnectableNodes)
        self.assertEqual(answer.nodes[0], self.stage.core.membership.own)
        self.assertEqual(len(answer.nodes), 1 + 2 * LAN.active_target)
        self.assertEqual([record for record in answer.nodes[1:] if record not in known], [])

    def test_connectable_nodes_excludes_the_requester(self) -> None:
        line = self.stage.lines[1]
        line.take()
        line.send(wire.AskNodesToConnect())
        [answer] = line.take()
        assert isinstance(answer, wire.ConnectableNodes)
        peers = [node.peer for node in answer.nodes]
        self.assertIn(self.friends[1].peer, peers)
        self.assertNotIn(line.puppet.peer, peers)
