"""Tests for NAT traversal in virtual time, including dishonest and older relays and NATed peers."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.released import BEFORE_1
from tests.released.peers import add_released
from twisted_p2p.core import wire
from twisted_p2p.core.actions import HandOver, Kind, Write
from twisted_p2p.core.overlay.directlinks import MOST, TARGET
from twisted_p2p.core.overlay.relayserver import PATIENCE
from twisted_p2p.core.overlay.scheduledpunch import SLOT
from twisted_p2p.core.wire import Frame, Punch
from twisted_p2p.sim.natscenarios import build, talk
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.routers import Ports
from twisted_p2p.sim.stage import say
from twisted_p2p.sim.world import World


class Liar:
    """A traffic filter that replaces or drops each `#PUNCH` that its peer sends."""

    def __init__(self, lie: Callable[[Punch], Frame | None]) -> None:
        self._lie = lie
        self.told = 0

    def out(self, link: int, lines: list[bytes]) -> list[bytes]:
        """Return the lines to send instead of `lines`."""
        said = []
        for line in lines:
            frame = wire.decode(line)
            if isinstance(frame, Punch):
                self.told += 1
                frame = self._lie(frame)
            if frame is not None:
                said.append(wire.encode(frame) if isinstance(frame, Punch) else line)
        return said

    def into(self, link: int, lines: list[bytes]) -> list[bytes]:
        """Pass incoming lines through unchanged."""
        return lines


class DoorCase(SynchronousTestCase):
    """Base class for a network of one public relay and several NATed peers."""

    def begin(
        self, ports: Ports, peers: int = 5, latency: tuple[float, float] = (0.0005, 0.005), refuse: bool = False
    ) -> None:
        """Build the network, with the same port policy on all routers."""
        self.world = World(1, latency=latency)
        self.world.routers.usual, self.world.routers.refuse = ports, refuse
        [self.door], self.homes = build(self.world, peers)
        self.ann, self.bob, *_ = self.homes

    def carry(self, ann: SimPeer, bob: SimPeer, give: bool = False) -> list[HandOver]:
        """Request a file link from `ann` to `bob`, and return the hand-overs at both ends."""
        before = len(ann.handed), len(bob.handed)
        ann.run(lambda core, now: core.carry(bob.peer, give, now))
        self.world.run(15)
        return [*ann.handed[before[0] :], *bob.handed[before[1] :]]

    def check_peace(self) -> None:
        """Assert that no peer was declared failed or banned, or lost a link."""
        kinds = {change.kind for peer in self.world.peers for change in peer.changes}
        self.assertEqual(kinds & {Kind.FAILED, Kind.LINK_DOWN}, set())
        self.assertEqual([peer.banned for peer in self.world.peers if peer.banned], [])

    def count(self, what: str) -> int:
        """Return the sum of a counter over the NATed peers."""
        return sum(peer.core.turn.counts[what] for peer in self.homes)

    @property
    def direct(self) -> list[int]:
        """The number of direct links of each NATed peer."""
        return [peer.core.between_homes.direct for peer in self.homes]


class DirectLinkTests(DoorCase):
    """Hole punching between NATed peers."""

    def test_hole_punching_succeeds_with_endpoint_independent_nats(self) -> None:
        for ports in (Ports.KEEPS, Ports.CHOOSES, Ports.FORGETS):
            self.begin(ports, peers=7)
            self.assertGreaterEqual(min(self.direct), TARGET, ports)
            self.assertLessEqual(max(self.direct), MOST)
            self.check_peace()
            [ours, theirs] = self.carry(self.ann, self.bob)
            self.assertTrue(ours.link and theirs.link)
            self.assertEqual(self.door.core.doorkeeper.relays, 0, "the file goes directly")

    def test_direct_links_open_within_seconds_although_some_peers_are_full(self) -> None:
        for seed in range(3, 6):
            self.world = World(seed, latency=(0.01, 0.05))
            self.world.genesis(address=("30.0.0.1", 5050))
            self.homes = []
            for number in range(8):
                self.homes.append(self.world.newcomer(home=f"20.0.{number}.1"))
                self.world.run(0.7)
            self.assertTrue(self.world.run_until(lambda: min(self.direct) >= TARGET, 20), self.direct)

    def test_punch_fails_harmlessly_if_mapping_expires_before_relay_responds(self) -> None:
        self.begin(Ports.FORGETS, latency=(0.6, 0.7))
        self.assertEqual(self.direct, [0] * 4)
        self.check_peace()

    def test_punch_succeeds_through_nats_that_refuse_unsolicited_connections(self) -> None:
        """Each peer dials before the other's SYN arrives."""
        self.begin(Ports.KEEPS, latency=(0.02, 0.025), refuse=True)
        self.assertEqual((self.direct, self.count("punched_in_vain")), ([3] * 4, 0))

    def test_punching_backs_off_behind_symmetric_nats(self) -> None:
        self.begin(Ports.DRAWS, peers=9)
        self.assertEqual(self.direct, [0] * 8)
        tried = [self.count("punched_in_vain")]
        for _ in range(3):
            self.world.run(600)
            tried.append(self.count("punched_in_vain"))
        self.assertLess(tried[-1] - tried[-2], 8 * 3)
        self.check_peace()

    def test_public_peers_set_no_hole_punching_timer(self) -> None:
        world = World(1)
        peers = [world.genesis(), *(world.newcomer() for _ in range(5))]
        world.run(60)
        self.assertEqual([peer.core.between_homes._timer for peer in peers], [None] * 6)

    def test_direct_links_carry_little_traffic_while_a_relay_exists(self) -> None:
        lines = {}
        for ports in (Ports.DRAWS, Ports.KEEPS):
            self.begin(ports, peers=9)
            self.world.run(60)
            peers = [self.door, *self.homes]
            before = [peer.traffic.lines_out for peer in peers]
            for _ in range(200):
                say(self.homes)
                self.world.run(0.1)
            door, *homes = (peer.traffic.lines_out - least for peer, least in zip(peers, before, strict=True))
            lines[ports] = door, sum(homes)
        self.assertLess(lines[Ports.KEEPS][0], 1.1 * lines[Ports.DRAWS][0])
        self.assertLess(lines[Ports.KEEPS][1], 2.5 * lines[Ports.DRAWS][1])

    def test_broadcasts_reach_all_peers_after_the_only_relay_fails(self) -> None:
        self.begin(Ports.CHOOSES, peers=7)
        self.door.kill()
        talk(self.world, 20, self.door)
        self.world.run(5)
        heard = [sum(bundle.origin != peer.peer for bundle in peer.received) for peer in self.homes]
        self.assertEqual(heard, [20 * 5] * 6)


class ScheduledPunchTests(DoorCase):
    """The only public peer fails while a NATed peer is down."""

    def come_back(self, ports: Ports = Ports.KEEPS, clock_error: float = 0.0) -> float | None:
        """Return the seconds until the restarted peer has a neighbour, or None if it finds none."""
        self.begin(ports)
        self.ann.kill()
        self.world.run(10)
        self.door.kill()
        self.world.run(30)
        say(self.homes[1:])
        self.ann.clock_error = clock_error
        self.ann.restart()
        began = self.world.now
        has_found = self.world.run_until(lambda: self.ann.core.overlay.active, 100)
        return self.world.now - began if has_found else None

    def test_restarted_peer_reconnects_in_the_next_slot_and_catches_up(self) -> None:
        for clock_error in (0.0, 3.0, -3.0):
            took = self.come_back(clock_error=clock_error)
            assert took is not None
            self.assertLess(took, SLOT + 5)
            self.world.run(5)
            self.assertEqual(len({bundle.origin for bundle in self.ann.received}), 3)

    def test_scheduled_punch_fails_harmlessly_with_clock_skew_or_changed_ports(self) -> None:
        self.assertIsNone(self.come_back(clock_error=9.0))
        self.assertIsNone(self.come_back(Ports.CHOOSES))
        self.assertEqual([peer.banned for peer in self.homes if peer.banned], [])
        self.world.run(600)
        others = {peer.peer for peer in self.homes[1:]}
        accused = [
            c.peer for peer in self.homes[1:] for c in peer.changes if c.kind is Kind.FAILED and c.peer in others
        ]
        self.assertEqual(accused, [])

    def test_no_punch_is_scheduled_while_a_relay_exists(self) -> None:
        self.begin(Ports.KEEPS)
        self.world.run(SLOT)
        self.assertEqual([peer.core.appointments._timer for peer in self.world.peers], [None] * 5)


class RandomPunchFrameTests(DoorCase):
    """Relays and NATed peers send each other random `#PUNCH` frames while file links are requested."""

    def say_anything(self, rng: random.Random, speaker: SimPeer, names: list[str]) -> None:
        """Send one `#PUNCH` with plausible random values on a random link of the peer."""
        links = [link for link in speaker.core.links.by_id.values() if link.is_open]
        hosts = [*self.world.routers.homes.values(), self.door.address[0], "127.0.0.1", "name", "", ""]
        peer = rng.choice([self.door, *self.homes]).peer
        flags, port = (rng.random() < 0.5, rng.random() < 0.5), rng.choice([0, 1, 5050, 40_000])
        frame = Punch(rng.choice(names), peer, *flags, rng.choice(hosts), port)
        if links:
            self.world.write(speaker, Write(rng.choice(links).id, [wire.encode(frame)]))

    def test_random_punch_frames_cause_no_errors_leaks_bans_or_isolation(self) -> None:
        for seed, ports in enumerate(Ports):
            rng = random.Random(seed)
            self.begin(ports, peers=6)
            names = ["0" * 32]

            def note(action: Write, names: list[str] = names) -> None:
                names += [wire.decode(line).n for line in action.lines if line.startswith(b'{"title":"#PUNCH"')]  # type: ignore[union-attr]

            self.world.on_write = note
            for _ in range(200):
                self.say_anything(rng, rng.choice([self.door, *self.homes]), names[-6:])
                one, other = rng.sample(self.homes, 2)
                if rng.random() < 0.2:
                    one.do(lambda now, one=one, other=other: one.core.carry(other.peer, False, now))
                self.world.run(rng.choice([0, 0.002, 0.01, 0.1, 1]))
            self.world.run(60)
            self.assertLess(max(len(peer.core.punching._tries) for peer in self.homes), 4)
            self.assertEqual(self.door.core.doorkeeper._calls, {})
            self.assertEqual([peer for peer in self.world.peers if peer.banned or not peer.core.overlay.active], [])


class ReleasedTests(SynchronousTestCase):
    """Relays and NATed peers of earlier releases, which do not support hole punching."""

    def setUp(self) -> None:
        self.titles = Counter[bytes]()

    def begin(self, release: Path, is_door_old: bool) -> tuple[World, SimPeer, list[SimPeer]]:
        """Build a relay and three NATed peers. Either the relay or the last peer runs `release`."""
        world = World(1)

        def add(is_old: bool, **options: Any) -> SimPeer:
            return add_released(world, release, **options) if is_old else world.add(**options)

        door = add(is_door_old, address=("30.0.0.1", 5050))
        homes = [add(number == 2 and not is_door_old, home=f"20.0.{number}.1") for number in range(3)]
        door.start()
        door.join([], genesis=True)
        for home in homes:
            home.start()
            home.join([door.address])
        old = door if is_door_old else homes[2]
        receive = old.receive

        def note(link: int, lines: list[bytes]) -> None:
            self.titles.update(line.split(b'"')[3] for line in lines if line.startswith(b'{"title":'))
            receive(link, lines)

        old.receive = note  # type: ignore[method-assign]
        world.run(20)
        return world, door, homes

    def test_old_relay_is_sent_no_punch_and_remains_the_only_neighbour(self) -> None:
        for release in BEFORE_1:
            world, door, homes = self.begin(release, is_door_old=True)
            self.assertEqual([[*home.core.overlay.active] for home in homes], [[door.peer]] * 3)
            other = homes[1].peer
            homes[0].do(lambda now, home=homes[0], other=other: home.core.carry(other, False, now))
            talk(world, 20)
            self.assertEqual([each.link for each in homes[0].handed], [0])
            self.assertGreater(self.titles[b"#PING"], 0)
            self.assertNotIn(b"#PUNCH", self.titles)

    def test_old_nat_peer_is_sent_no_punch_while_new_peers_link_directly(self) -> None:
        for release in BEFORE_1:
            world, door, homes = self.begin(release, is_door_old=False)
            new = {home.peer for home in homes[:2]}
            self.assertEqual(
                [{*home.core.overlay.active} for home in homes[:2]],
                [{door.peer, *new - {home.peer}} for home in homes[:2]],
            )
            self.assertEqual([*homes[2].core.overlay.active], [door.peer])
            talk(world, 20)
            self.assertNotIn(b"#PUNCH", self.titles)


class FileLinkTests(DoorCase):
    """Peers behind symmetric NATs request file links with each other."""

    def setUp(self) -> None:
        self.begin(Ports.DRAWS)

    def test_relay_circuit_opens_for_fetching_and_for_serving_pieces(self) -> None:
        for give in (False, True):
            ours, theirs = self.carry(self.ann, self.bob, give)
            self.assertEqual((ours.peer, ours.give, ours.is_ours), (self.bob.peer, give, True))
            self.assertEqual((theirs.peer, theirs.give, theirs.is_ours), (self.ann.peer, not give, False))
            self.assertTrue(ours.link and theirs.link)
        self.assertEqual(self.door.core.doorkeeper.relays, 2)
        self.check_peace()
        self.ann.kill()
        self.world.run(3)
        self.assertEqual(self.door.core.doorkeeper.relays, 0)
        self.world.run(PATIENCE)  # a request for a direct link may still be pending at the relay
        self.assertEqual(len(self.bob.connections), 1)

    def test_simultaneous_requests_both_get_a_link(self) -> None:
        self.ann.run(lambda core, now: core.carry(self.bob.peer, False, now))
        self.carry(self.bob, self.ann)
        handed = [*self.ann.handed, *self.bob.handed]
        self.assertEqual([bool(each.link) for each in handed], [True] * 4)
        self.check_peace()

    def test_request_fails_cleanly_if_relay_refuses_ignores_or_lies(self) -> None:
        nobody = "0" * 64
        for lie in (
            lambda frame: None,
            lambda frame: Punch(frame.n, frame.peer),
            lambda frame: Punch(frame.n, nobody, relay=True),
            lambda frame: Punch("f" * 32, frame.peer, relay=True),
        ):
            self.setUp()
            self.door.mask = liar = Liar(lie)
            self.assertEqual(self.carry(self.ann, self.bob), [HandOver(0, self.bob.peer, False, True)])
            self.assertGreater(liar.told, 0)
            self.check_peace()
            is_over = self.world.run_until(lambda: len(self.ann.connections) == len(self.bob.connections) == 1, 60)
            self.assertTrue(is_over, "only the link to the relay remains")

    def test_request_times_out_if_target_does_not_respond(self) -> None:
        self.bob.mask = Liar(lambda frame: None)
        self.assertEqual(self.carry(self.ann, self.bob), [HandOver(0, self.bob.peer, False, True)])
        self.check_peace()

    def test_request_fails_when_relay_crashes_and_succeeds_after_its_restart(self) -> None:
        self.ann.run(lambda core, now: core.carry(self.bob.peer, False, now))
        self.world.run(0.01)
        self.door.kill()
        self.world.run(20)
        self.assertEqual(self.ann.handed, [HandOver(0, self.bob.peer, False, True)])
        self.door.restart()
        self.world.run(20)
        self.assertEqual([bool(each.link) for each in self.carry(self.ann, self.bob)], [True, True])
