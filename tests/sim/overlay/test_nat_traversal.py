"""Tests for NAT traversal in virtual time, including dishonest and older relays and NATed peers."""

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core import wire
from twisted_p2p.core.actions import HandOver, Kind
from twisted_p2p.core.overlay.relay_server import PUNCH_TIMEOUT
from twisted_p2p.core.overlay.scheduled_punch import SLOT_SECONDS
from twisted_p2p.core.wire import Frame, Punch
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.nat_scenarios import build
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World


class PunchRewriter:
    """A traffic filter that replaces or drops each `#PUNCH` that its peer sends."""

    def __init__(self, lie: Callable[[Punch], Frame | None]) -> None:
        self._lie = lie
        self.rewritten = 0

    def out(self, link: int, lines: list[bytes]) -> list[bytes]:
        """Return the lines to send instead of `lines`."""
        sent = []
        for line in lines:
            frame = wire.decode(line)
            if isinstance(frame, Punch):
                self.rewritten += 1
                frame = self._lie(frame)
            if frame is not None:
                sent.append(wire.encode(frame) if isinstance(frame, Punch) else line)
        return sent

    def into(self, link: int, lines: list[bytes]) -> list[bytes]:
        """Pass incoming lines through unchanged."""
        return lines


class RelayCase(SynchronousTestCase):
    """Base class for a network of one public relay and several NATed peers."""

    def begin(
        self, ports: NatPortPolicy, peers: int = 5, latency: tuple[float, float] = (0.0005, 0.005), refuse: bool = False
    ) -> None:
        """Build the network, with the same port policy on all routers."""
        self.world = World(1, latency=latency)
        self.world.routers.usual, self.world.routers.refuse = ports, refuse
        [self.relay], self.nat_peers = build(self.world, peers)
        self.ann, self.bob, *_ = self.nat_peers

    def carry(self, ann: SimPeer, bob: SimPeer, give: bool = False) -> list[HandOver]:
        """Request a file link from `ann` to `bob`, and return the hand-overs at both ends."""
        before = len(ann.handed), len(bob.handed)
        ann.run(lambda core, now: core.carry(bob.peer, give, now))
        self.world.run(15)
        return [*ann.handed[before[0] :], *bob.handed[before[1] :]]

    def assert_no_faults(self) -> None:
        """Assert that no peer was declared failed or banned, or lost a link."""
        kinds = {change.kind for peer in self.world.peers for change in peer.changes}
        self.assertEqual(kinds & {Kind.FAILED, Kind.LINK_DOWN}, set())
        self.assertEqual([peer.banned for peer in self.world.peers if peer.banned], [])

    def count(self, what: str) -> int:
        """Return the sum of a counter over the NATed peers."""
        return sum(peer.core.turn.counts[what] for peer in self.nat_peers)

    @property
    def direct(self) -> list[int]:
        """The number of direct links of each NATed peer."""
        return [peer.core.direct_links.link_count for peer in self.nat_peers]


class DirectLinkTests(RelayCase):
    """Hole punching between NATed peers."""

    def test_punch_fails_harmlessly_if_mapping_expires_before_relay_responds(self) -> None:
        self.begin(NatPortPolicy.FORGETS, latency=(0.6, 0.7))
        self.assertEqual(self.direct, [0] * 4)
        self.assert_no_faults()

    def test_punch_succeeds_through_nats_that_refuse_unsolicited_connections(self) -> None:
        """Each peer dials before the other's SYN arrives."""
        self.begin(NatPortPolicy.KEEPS, latency=(0.02, 0.025), refuse=True)
        self.assertEqual((self.direct, self.count("punched_in_vain")), ([3] * 4, 0))

    def test_public_peers_set_no_hole_punching_timer(self) -> None:
        world = World(1)
        peers = [world.genesis(), *(world.newcomer() for _ in range(5))]
        world.run(60)
        self.assertEqual([peer.core.direct_links._timer for peer in peers], [None] * 6)


class ScheduledPunchCase(RelayCase):
    """The set-up and helpers of the quick and the long `ScheduledPunchTests`."""

    def come_back(self, ports: NatPortPolicy = NatPortPolicy.KEEPS, clock_error: float = 0.0) -> float | None:
        """Return the seconds until the restarted peer has a neighbour, or None if it finds none."""
        self.begin(ports)
        self.ann.kill()
        self.world.run(10)
        self.relay.kill()
        self.world.run(30)
        broadcast_from(self.nat_peers[1:])
        self.ann.clock_error = clock_error
        self.ann.restart()
        began = self.world.now
        has_found = self.world.run_until(lambda: self.ann.core.overlay.active, 100)
        return self.world.now - began if has_found else None


class ScheduledPunchTests(ScheduledPunchCase):
    """The only public peer fails while a NATed peer is down."""

    def test_restarted_peer_reconnects_in_the_next_slot_and_catches_up(self) -> None:
        for clock_error in (0.0, 3.0, -3.0):
            took = self.come_back(clock_error=clock_error)
            assert took is not None
            self.assertLess(took, SLOT_SECONDS + 5)
            self.world.run(5)
            self.assertEqual(len({bundle.origin for bundle in self.ann.received}), 3)

    def test_no_punch_is_scheduled_while_a_relay_exists(self) -> None:
        self.begin(NatPortPolicy.KEEPS)
        self.world.run(SLOT_SECONDS)
        self.assertEqual([peer.core.scheduled_punches._timer for peer in self.world.peers], [None] * 5)


class FileLinkCase(RelayCase):
    """The fixture of `FileLinkTests`, which the long tests share."""

    def setUp(self) -> None:
        self.begin(NatPortPolicy.DRAWS)


class FileLinkTests(FileLinkCase):
    """Peers behind symmetric NATs request file links with each other."""

    def test_relay_circuit_opens_for_fetching_and_for_serving_pieces(self) -> None:
        for give in (False, True):
            ours, theirs = self.carry(self.ann, self.bob, give)
            self.assertEqual((ours.peer, ours.give, ours.is_ours), (self.bob.peer, give, True))
            self.assertEqual((theirs.peer, theirs.give, theirs.is_ours), (self.ann.peer, not give, False))
            self.assertTrue(ours.link and theirs.link)
        self.assertEqual(self.relay.core.relay_server.circuit_count, 2)
        self.assert_no_faults()
        self.ann.kill()
        self.world.run(3)
        self.assertEqual(self.relay.core.relay_server.circuit_count, 0)
        self.world.run(PUNCH_TIMEOUT)  # a request for a direct link may still be pending at the relay
        self.assertEqual(len(self.bob.connections), 1)

    def test_simultaneous_requests_both_get_a_link(self) -> None:
        self.ann.run(lambda core, now: core.carry(self.bob.peer, False, now))
        self.carry(self.bob, self.ann)
        handed = [*self.ann.handed, *self.bob.handed]
        self.assertEqual([bool(each.link) for each in handed], [True] * 4)
        self.assert_no_faults()

    def test_request_times_out_if_target_does_not_respond(self) -> None:
        self.bob.mask = PunchRewriter(lambda frame: None)
        self.assertEqual(self.carry(self.ann, self.bob), [HandOver(0, self.bob.peer, False, True)])
        self.assert_no_faults()

    def test_request_fails_when_relay_crashes_and_succeeds_after_its_restart(self) -> None:
        self.ann.run(lambda core, now: core.carry(self.bob.peer, False, now))
        self.world.run(0.01)
        self.relay.kill()
        self.world.run(20)
        self.assertEqual(self.ann.handed, [HandOver(0, self.bob.peer, False, True)])
        self.relay.restart()
        self.world.run(20)
        self.assertEqual([bool(each.link) for each in self.carry(self.ann, self.bob)], [True, True])
