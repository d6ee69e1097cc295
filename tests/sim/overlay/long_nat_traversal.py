"""Long simulations of NAT traversal."""

import random

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.overlay.test_nat_traversal import (
    FileLinkCase,
    PunchRewriter,
    RelayCase,
    ScheduledPunchCase,
)
from twisted_p2p.core import wire
from twisted_p2p.core.actions import HandOver, Kind, WriteLines
from twisted_p2p.core.joining.restart_state import HOUSEKEEPING_INTERVAL
from twisted_p2p.core.overlay.punched_links import DIRECT_LINKS_TARGET, MAX_DIRECT_LINKS
from twisted_p2p.core.overlay.scheduled_punch import SLOT_SECONDS
from twisted_p2p.core.wire import Punch
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.nat_scenarios import broadcast_and_check
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World


class DirectLinkTests(RelayCase):
    """Hole punching between NATed peers."""

    def test_punching_backs_off_behind_symmetric_nats(self) -> None:
        self.begin(NatPortPolicy.DRAWS, peers=9)
        self.assertEqual(self.direct, [0] * 8)
        tried = [self.count("punched_in_vain")]
        for _ in range(3):
            self.world.run(600)
            tried.append(self.count("punched_in_vain"))
        self.assertLess(tried[-1] - tried[-2], 8 * 3)
        self.assert_no_faults()

    def test_direct_links_carry_little_traffic_while_a_relay_exists(self) -> None:
        lines = {}
        for ports in (NatPortPolicy.DRAWS, NatPortPolicy.KEEPS):
            self.begin(ports, peers=9)
            self.world.run(60)
            peers = [self.relay, *self.nat_peers]
            before = [peer.traffic.lines_out for peer in peers]
            for _ in range(200):
                broadcast_from(self.nat_peers)
                self.world.run(0.1)
            relay, *nat_peers = (peer.traffic.lines_out - least for peer, least in zip(peers, before, strict=True))
            lines[ports] = relay, sum(nat_peers)
        self.assertLess(lines[NatPortPolicy.KEEPS][0], 1.1 * lines[NatPortPolicy.DRAWS][0])
        self.assertLess(lines[NatPortPolicy.KEEPS][1], 2.5 * lines[NatPortPolicy.DRAWS][1])


class SharedRangeTests(SynchronousTestCase):
    """The routers of all NATed peers are in one /24, as with one provider or campus."""

    def test_peers_that_all_restart_without_their_relay_reconnect_in_one_slot(self) -> None:
        world = World(1)
        relay = world.genesis(address=("30.0.0.1", 5050))
        peers = [world.newcomer(home=f"20.0.0.{number}") for number in range(1, 6)]
        world.run(10)
        for peer in (relay, *peers):
            peer.kill()
        for peer in peers:
            peer.restart()
        world.run(SLOT_SECONDS + 1)
        self.assertEqual([peer.core.direct_links.link_count for peer in peers], [4] * 5)


class RestartedLanTests(SynchronousTestCase):
    """The peers of one LAN all restart while the only relay is down."""

    def restart_without_relay(self, *other_routers: str) -> None:
        self.world = World(1)
        self.relay = self.world.genesis(address=("30.0.0.1", 5050))
        self.lan = [self.world.newcomer(home="20.0.0.1") for _ in range(3)]
        self.others = [self.world.newcomer(home=router) for router in other_routers]
        self.world.run(30)
        for peer in self.world.peers:
            peer.kill()
        for peer in (*self.lan, *self.others):
            peer.restart()
        self.world.run(60)

    def test_newcomer_on_the_lan_can_dial_every_peer(self) -> None:
        self.restart_without_relay()
        newcomer = self.world.add(home="20.0.0.1")
        newcomer.start()
        newcomer.join([self.lan[0].address])
        self.world.run(30)
        index = newcomer.core.membership.live_peers
        self.assertEqual([index.can_dial(peer.core.membership.own) for peer in self.lan], [True] * 3)

    def test_lan_finds_the_other_nat_peers_without_a_relay(self) -> None:
        self.restart_without_relay("21.0.0.1", "22.0.0.1")
        broadcast_from(self.lan[:1])
        self.assertTrue(self.world.run_until(lambda: all(other.received for other in self.others), 400))

    def test_broadcasts_from_the_outage_reach_all_nat_peers_once_the_relay_has_returned(self) -> None:
        self.restart_without_relay("21.0.0.1", "22.0.0.1")
        peers = [*self.lan, *self.others]
        broadcast_from(peers)
        self.world.run(5)
        self.relay.restart()
        self.world.run(60)
        for peer in peers:
            senders = [other.peer for other in peers if other is not peer]
            self.assertCountEqual([bundle.origin for bundle in peer.received], senders)


class RandomPunchFrameTests(RelayCase):
    """Relays and NATed peers send each other random `#PUNCH` frames while file links are requested."""

    def say_anything(self, rng: random.Random, speaker: SimPeer, names: list[str]) -> None:
        """Send one `#PUNCH` with plausible random values on a random link of the peer."""
        links = [link for link in speaker.core.links.by_id.values() if link.is_open]
        hosts = [*self.world.routers.public_ips.values(), self.relay.address[0], "127.0.0.1", "name", "", ""]
        peer = rng.choice([self.relay, *self.nat_peers]).peer
        flags, port = (rng.random() < 0.5, rng.random() < 0.5), rng.choice([0, 1, 5050, 40_000])
        frame = Punch(rng.choice(names), peer, *flags, rng.choice(hosts), port)
        if links:
            self.world.write(speaker, WriteLines(rng.choice(links).id, [wire.encode(frame)]))

    def test_random_punch_frames_cause_no_errors_leaks_bans_or_isolation(self) -> None:
        for seed, ports in enumerate(NatPortPolicy):
            rng = random.Random(seed)
            self.begin(ports, peers=6)
            names = ["0" * 32]

            def note(action: WriteLines, names: list[str] = names) -> None:
                names += [wire.decode(line).n for line in action.lines if line.startswith(b'{"title":"#PUNCH"')]  # type: ignore[union-attr]

            self.world.on_write = note
            for _ in range(200):
                self.say_anything(rng, rng.choice([self.relay, *self.nat_peers]), names[-6:])
                one, other = rng.sample(self.nat_peers, 2)
                if rng.random() < 0.2:
                    one.do(lambda now, one=one, other=other: one.core.carry(other.peer, False, now))
                self.world.run(rng.choice([0, 0.002, 0.01, 0.1, 1]))
            self.world.run(60)
            self.assertLess(max(len(peer.core.punching._attempts) for peer in self.nat_peers), 4)
            self.assertEqual(self.relay.core.relay_server._rendezvous, {})
            self.assertEqual([peer for peer in self.world.peers if peer.banned or not peer.core.overlay.active], [])


class ScheduledPunchTests(ScheduledPunchCase):
    """The only public peer fails while a NATed peer is down."""

    def test_scheduled_punch_fails_harmlessly_with_clock_skew_or_changed_ports(self) -> None:
        self.assertIsNone(self.come_back(clock_error=9.0))
        self.assertIsNone(self.come_back(NatPortPolicy.CHOOSES))
        self.assertEqual([peer.banned for peer in self.nat_peers if peer.banned], [])
        self.world.run(600)
        others = {peer.peer for peer in self.nat_peers[1:]}
        accused = [
            c.peer for peer in self.nat_peers[1:] for c in peer.changes if c.kind is Kind.FAILED and c.peer in others
        ]
        self.assertEqual(accused, [])


class LongDirectLinkTests(RelayCase):
    """Hole punching between NATed peers."""

    def test_hole_punching_succeeds_with_endpoint_independent_nats(self) -> None:
        for ports in (NatPortPolicy.KEEPS, NatPortPolicy.CHOOSES, NatPortPolicy.FORGETS):
            self.begin(ports, peers=7)
            self.assertGreaterEqual(min(self.direct), DIRECT_LINKS_TARGET, ports)
            self.assertLessEqual(max(self.direct), MAX_DIRECT_LINKS)
            self.assert_no_faults()
            [ours, theirs] = self.carry(self.ann, self.bob)
            self.assertTrue(ours.link and theirs.link)
            self.assertEqual(self.relay.core.relay_server.circuit_count, 0, "the file goes directly")

    def test_direct_links_open_within_seconds_although_some_peers_are_full(self) -> None:
        for seed in range(3, 6):
            self.world = World(seed, latency=(0.01, 0.05))
            self.world.genesis(address=("30.0.0.1", 5050))
            self.nat_peers = []
            for number in range(8):
                self.nat_peers.append(self.world.newcomer(home=f"20.0.{number}.1"))
                self.world.run(0.7)
            self.assertTrue(self.world.run_until(lambda: min(self.direct) >= DIRECT_LINKS_TARGET, 20), self.direct)

    def test_bundle_that_only_its_nated_origin_retains_is_fetched_over_a_new_direct_link(self) -> None:
        self.begin(NatPortPolicy.KEEPS, peers=10)
        for peer in self.world.peers:
            if peer is not self.ann:
                peer.log.config = attrs.evolve(peer.log.config, retention_bytes=1)
        self.bob.kill()
        broadcast_from([self.ann])
        self.world.run(HOUSEKEEPING_INTERVAL)
        self.world.cut(self.ann, self.bob)
        self.bob.restart()
        self.world.run(30)
        self.assertGreaterEqual(min(self.direct), DIRECT_LINKS_TARGET, "no peer needs another direct link")
        self.assertEqual(self.bob.received, [])
        self.world.heal()
        self.world.run_until(lambda: self.bob.received, 120)
        self.assertEqual(([bundle.origin for bundle in self.bob.received], self.bob.gaps), ([self.ann.peer], []))

    def test_broadcasts_reach_all_peers_after_the_only_relay_fails(self) -> None:
        self.begin(NatPortPolicy.CHOOSES, peers=7)
        self.relay.kill()
        broadcast_and_check(self.world, 20, self.relay)
        self.world.run(5)
        received = [sum(bundle.origin != peer.peer for bundle in peer.received) for peer in self.nat_peers]
        self.assertEqual(received, [20 * 5] * 6)


class FileLinkTests(FileLinkCase):
    """Peers behind symmetric NATs request file links with each other."""

    def test_request_fails_cleanly_if_relay_refuses_ignores_or_lies(self) -> None:
        unknown_peer = "0" * 64
        for lie in (
            lambda frame: None,
            lambda frame: Punch(frame.n, frame.peer),
            lambda frame: Punch(frame.n, unknown_peer, relay=True),
            lambda frame: Punch("f" * 32, frame.peer, relay=True),
        ):
            self.setUp()
            self.relay.mask = liar = PunchRewriter(lie)
            self.assertEqual(self.carry(self.ann, self.bob), [HandOver(0, self.bob.peer, False, True)])
            self.assertGreater(liar.rewritten, 0)
            self.assert_no_faults()
            is_over = self.world.run_until(lambda: len(self.ann.connections) == len(self.bob.connections) == 1, 60)
            self.assertTrue(is_over, "only the link to the relay remains")
