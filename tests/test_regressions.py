"""Regression tests for fixed bugs."""

import attrs
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from tests.net.memory import Net
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.peer_entry import claim_order
from twisted_p2p.core.local_health import LocalHealth
from twisted_p2p.core.timers import TimerHeap
from twisted_p2p.errors import BadNetworkName, P2PError
from twisted_p2p.nodes.codec.messages import MessageEncoder
from twisted_p2p.nodes.node import Node
from twisted_p2p.sim.world import World


class LinkUpOnceTests(SynchronousTestCase):
    """Link replacement does not produce extra events."""

    def test_replaced_link_reports_link_up_once(self) -> None:
        """The BYE on the old link arrives before the new link is up."""
        stage, puppet = Stage(), Puppet(0x10)
        stage.befriend(puppet).send(wire.Bye("replaced"))
        stage.meet(puppet).become_neighbour()
        self.assertEqual(stage.changes_of(Kind.LINK_UP, Kind.LINK_DOWN), [(Kind.LINK_UP, puppet.peer)])


class RequestTests(SynchronousTestCase):
    """Neighbour requests do not leak."""

    def test_request_is_released_if_unexpected_peer_disconnects_before_answering(self) -> None:
        stage = Stage()
        expected, found = Puppet(0x10), Puppet(0x20)
        stage.befriend(Puppet(0x7F)).send(wire.JoinedInNetwork(expected.record()))
        stage.pass_time(LAN.refill_interval * 1.2)
        [dial] = stage.take_dials()
        line = stage.connect(found, dial)
        line.shake_hands()
        line.close()
        stage.pass_time(60)
        left = [peer for peer, request in stage.core.overlay._requests.items() if request.link is not None]
        self.assertEqual(left, [], "a request outlived its link, so it lowers `missing` for ever and is never retried")


class StallTests(SynchronousTestCase):
    """A stall of the local process extends each failure detection deadline only once."""

    def test_ten_reads_after_stall_extend_deadline_once(self) -> None:
        """A stall of 30 s delays the deadline by about 30 s, not by 300 s."""
        timers = TimerHeap(health=LocalHealth(max_score=8))
        timers.after(1, lambda: None)
        timers.after(10, lambda: None, detects_failure=True)
        for _ in range(10):
            timers.advance(31, 1.0)
        timers.fire()
        self.assertEqual((timers.next_wake, timers.health.score), (41, 1))

    def test_neighbour_that_died_during_stall_is_dropped_despite_other_traffic(self) -> None:
        stage = Stage()
        dead, busy = stage.befriend(Puppet(0x10)), stage.befriend(Puppet(0x20))
        dead.answers = False
        stage.pass_time(3)
        stage.stall(60)
        for seq in range(1, 101):
            busy.send_lines(busy.puppet.bundle(seq))
        stage.pass_time(60)
        self.assertIsNotNone(dead.ended)


class ReactorCleanupTests(SynchronousTestCase):
    def test_leave_cancels_all_delayed_calls(self) -> None:
        """Otherwise trial would report a dirty reactor in users' tests."""
        net = Net()
        one, two = net.service(5050), net.service(5051)
        one.start()
        one.join([], genesis=True)
        two.start()
        two.join([("127.0.0.1", 5050)])
        net.run(5)
        left = [one.leave(), two.leave()]
        for _ in range(100):
            if not all(deferred.called for deferred in left):
                net.run(0.01)
        self.assertTrue(all(deferred.called for deferred in left))
        self.assertEqual([call.func for call in net.reactor.getDelayedCalls()], [])


class GenesisJoinsTests(SynchronousTestCase):
    """A genesis may join another network."""

    def test_join_network_on_genesis_node_fires(self) -> None:
        world = World(1)
        one, two = (Node(world, genesis=True, shell=lambda reactor, settings: world.add()) for _ in range(2))
        for node in (one, two):
            node.startService()
        world.run(1)
        joined = two.join_network(*one.address)
        world.run(60)
        self.assertEqual(len(two.nodes_in_network), 2)
        self.assertTrue(joined.called)


class GroupingTests(SynchronousTestCase):
    """The result of membership updates does not depend on how they are grouped into frames."""

    def test_higher_of_two_claims_in_one_frame_wins(self) -> None:
        a, b, c = Puppet(1), Puppet(2), Puppet(3)
        low, high = sorted([a.claim(c.peer), b.claim(c.peer)], key=claim_order)
        members = Stage().core.membership
        members.merge([a.record(), b.record(), c.record()])
        members.merge([], [high, low])
        self.assertEqual(members.entries[c.peer].claim, high)

    def test_claim_about_newer_of_two_records_in_one_frame_applies(self) -> None:
        a, c = Puppet(1), Puppet(3)
        members = Stage().core.membership
        members.merge([a.record()])
        members.merge([c.record(1), c.record(2)], [a.claim(c.peer, 2)])
        self.assertEqual(members.entries[c.peer].status, "failed")

    def test_claim_applies_if_accuser_record_comes_later_in_same_frame(self) -> None:
        a, c = Puppet(9), Puppet(3)
        stage = Stage()
        stage.core.membership.merge([c.record(), a.record()], [a.claim(c.peer)])
        self.assertEqual(stage.core.membership.entries[c.peer].status, "failed")


class UnreadResponseTests(SynchronousTestCase):
    """Responses to a peer that sends requests but does not read are bounded."""

    config = attrs.evolve(LAN, control_max=2 * LAN.line_max)

    def test_repeated_directory_requests_buffer_only_a_few_pages(self) -> None:
        stage = Stage(self.config)
        for number in range(1, 0x7F):
            stage.core.membership.merge([Puppet(number).record()])
        line = stage.meet(Puppet(0xF0), baseline=False)
        line.congest()
        line.send(*[wire.GiveNodesInNetwork()] * 1000)
        self.assertLess(sum(map(len, line.written)), self.config.control_max + self.config.line_max)

    def test_repeated_digest_requests_buffer_only_a_few_pages(self) -> None:
        stage = Stage(self.config)
        for number in range(1, 0x7F):
            stage.core.membership.merge([Puppet(number).record()])
        line = stage.meet(Puppet(0xF0), baseline=False)
        line.congest()
        line.send(*[wire.Digest("nodes", {})] * 1000)
        self.assertLess(sum(map(len, line.written)), self.config.control_max + self.config.line_max)


class HugeNumberTests(SynchronousTestCase):
    def test_integer_too_large_to_encode_raises_p2p_error(self) -> None:
        with self.assertRaises(P2PError):
            MessageEncoder(LAN.message_max, LAN.bundle_bytes).prepare(10**5000, 1.0)


class NetworkNameTests(SynchronousTestCase):
    def test_invalid_network_name_is_refused_by_constructor(self) -> None:
        for name in ("my net", "", "x" * 65, "réseau"):
            with self.assertRaises(BadNetworkName):
                Node(MemoryReactorClock(), network=name)
