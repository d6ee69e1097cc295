"""Peers at home that reach each other through a door, in virtual time; doors and homes that lie, or are old."""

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
    """A mask that puts another frame in the place of each `#PUNCH` that its peer sends, or none."""

    def __init__(self, lie: Callable[[Punch], Frame | None]) -> None:
        self._lie = lie
        self.told = 0

    def out(self, link: int, lines: list[bytes]) -> list[bytes]:
        """What is sent in place of these."""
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
        """What its core is given."""
        return lines


class DoorCase(SynchronousTestCase):
    """One public peer, and homes."""

    def begin(
        self, ports: Ports, peers: int = 5, latency: tuple[float, float] = (0.0005, 0.005), refuse: bool = False
    ) -> None:
        """All routers treat ports alike."""
        self.world = World(1, latency=latency)
        self.world.routers.usual, self.world.routers.refuse = ports, refuse
        [self.door], self.homes = build(self.world, peers)
        self.ann, self.bob, *_ = self.homes

    def carry(self, ann: SimPeer, bob: SimPeer, give: bool = False) -> list[HandOver]:
        """The first one asks for a link with the second one; returns what both are handed."""
        before = len(ann.handed), len(bob.handed)
        ann.run(lambda core, now: core.carry(bob.peer, give, now))
        self.world.run(15)
        return [*ann.handed[before[0] :], *bob.handed[before[1] :]]

    def check_peace(self) -> None:
        """Nobody is accused or banned, or has lost a link."""
        kinds = {change.kind for peer in self.world.peers for change in peer.changes}
        self.assertEqual(kinds & {Kind.FAILED, Kind.LINK_DOWN}, set())
        self.assertEqual([peer.banned for peer in self.world.peers if peer.banned], [])

    def count(self, what: str) -> int:
        """How often this has happened to all of them."""
        return sum(peer.core.turn.counts[what] for peer in self.homes)

    @property
    def direct(self) -> list[int]:
        """How many direct links each home has."""
        return [peer.core.between_homes.direct for peer in self.homes]


class DirectLinkTests(DoorCase):
    """Homes that dial each other."""

    def test_routers(self) -> None:
        """Each home has the links that it wants, where routers keep the port, choose another one, or soon forget it."""
        for ports in (Ports.KEEPS, Ports.CHOOSES, Ports.FORGETS):
            self.begin(ports, peers=7)
            self.assertGreaterEqual(min(self.direct), TARGET, ports)
            self.assertLessEqual(max(self.direct), MOST)
            self.check_peace()
            [ours, theirs] = self.carry(self.ann, self.bob)
            self.assertTrue(ours.link and theirs.link)
            self.assertEqual(self.door.core.doorkeeper.relays, 0, "the file goes directly")

    def test_soon(self) -> None:
        """Each has its links seconds after the last one has joined, though some that are asked have enough already."""
        for seed in range(3, 6):
            self.world = World(seed, latency=(0.01, 0.05))
            self.world.genesis(address=("30.0.0.1", 5050))
            self.homes = []
            for number in range(8):
                self.homes.append(self.world.newcomer(home=f"20.0.{number}.1"))
                self.world.run(0.7)
            self.assertTrue(self.world.run_until(lambda: min(self.direct) >= TARGET, 20), self.direct)

    def test_too_late(self) -> None:
        """Where a router has forgotten the port before the door's word comes there are none, and all is as it was."""
        self.begin(Ports.FORGETS, latency=(0.6, 0.7))
        self.assertEqual(self.direct, [0] * 4)
        self.check_peace()

    def test_refusing(self) -> None:
        """Routers that refuse strangers let the others in: each home has dialled before the other's dial comes."""
        self.begin(Ports.KEEPS, latency=(0.02, 0.025), refuse=True)
        self.assertEqual((self.direct, self.count("punched_in_vain")), ([3] * 4, 0))

    def test_in_vain(self) -> None:
        """Where routers draw ports nobody is accused, and each home tries less and less often."""
        self.begin(Ports.DRAWS, peers=9)
        self.assertEqual(self.direct, [0] * 8)
        tried = [self.count("punched_in_vain")]
        for _ in range(3):
            self.world.run(600)
            tried.append(self.count("punched_in_vain"))
        self.assertLess(tried[-1] - tried[-2], 8 * 3)
        self.check_peace()

    def test_nobody_at_home(self) -> None:
        """Peers that can be dialled have no timer for any of this, and dial nobody for it."""
        world = World(1)
        peers = [world.genesis(), *(world.newcomer() for _ in range(5))]
        world.run(60)
        self.assertEqual([peer.core.between_homes._timer for peer in peers], [None] * 6)

    def test_cost(self) -> None:
        """While there is a door the direct links carry no messages, and little else."""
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

    def test_door_dies(self) -> None:
        """Without the only public peer all hear all, and files go, too."""
        self.begin(Ports.CHOOSES, peers=7)
        self.door.kill()
        talk(self.world, 20, self.door)
        self.world.run(5)
        heard = [sum(bundle.origin != peer.peer for bundle in peer.received) for peer in self.homes]
        self.assertEqual(heard, [20 * 5] * 6)


class AppointmentTests(DoorCase):
    """Homes whose only public peer is gone, while one of them was away."""

    def come_back(self, ports: Ports = Ports.KEEPS, clock_error: float = 0.0) -> float | None:
        """Seconds after which the one that was away has found another one; None: it has not."""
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

    def test_found(self) -> None:
        """It finds them at the next moment at which all dial, and gets what it has missed."""
        for clock_error in (0.0, 3.0, -3.0):
            took = self.come_back(clock_error=clock_error)
            assert took is not None
            self.assertLess(took, SLOT + 5)
            self.world.run(5)
            self.assertEqual(len({bundle.origin for bundle in self.ann.received}), 3)

    def test_not_found(self) -> None:
        """Where clocks are too far apart, or routers choose ports, it finds nobody; and nobody is accused or banned."""
        self.assertIsNone(self.come_back(clock_error=9.0))
        self.assertIsNone(self.come_back(Ports.CHOOSES))
        self.assertEqual([peer.banned for peer in self.homes if peer.banned], [])
        self.world.run(600)
        others = {peer.peer for peer in self.homes[1:]}
        accused = [
            c.peer for peer in self.homes[1:] for c in peer.changes if c.kind is Kind.FAILED and c.peer in others
        ]
        self.assertEqual(accused, [])

    def test_with_a_door(self) -> None:
        """As long as there is a door nobody has a timer for that."""
        self.begin(Ports.KEEPS)
        self.world.run(SLOT)
        self.assertEqual([peer.core.appointments._timer for peer in self.world.peers], [None] * 5)


class NonsenseTests(DoorCase):
    """Doors and homes that say any `#PUNCH` to each other, at any time, while files are wanted."""

    def say_anything(self, rng: random.Random, speaker: SimPeer, names: list[str]) -> None:
        """One frame, on any link of this one, with values that mean something to the other end."""
        links = [link for link in speaker.core.links.by_id.values() if link.is_open]
        hosts = [*self.world.routers.homes.values(), self.door.address[0], "127.0.0.1", "name", "", ""]
        peer = rng.choice([self.door, *self.homes]).peer
        flags, port = (rng.random() < 0.5, rng.random() < 0.5), rng.choice([0, 1, 5050, 40_000])
        frame = Punch(rng.choice(names), peer, *flags, rng.choice(hosts), port)
        if links:
            self.world.write(speaker, Write(rng.choice(links).id, [wire.encode(frame)]))

    def test_nonsense(self) -> None:
        """Nothing fails or piles up, nobody is banned for it, and everybody still has a link."""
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
    """Doors and homes of earlier versions, which know nothing of all this."""

    def setUp(self) -> None:
        self.titles = Counter[bytes]()

    def begin(self, release: Path, is_door_old: bool) -> tuple[World, SimPeer, list[SimPeer]]:
        """A door and three homes, of which either the door or the last home is of a release."""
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

    def test_old_door(self) -> None:
        """It is never sent a `#PUNCH`, and all is as it was: each home has its link with the door, and no other one."""
        for release in BEFORE_1:
            world, door, homes = self.begin(release, is_door_old=True)
            self.assertEqual([[*home.core.overlay.active] for home in homes], [[door.peer]] * 3)
            other = homes[1].peer
            homes[0].do(lambda now, home=homes[0], other=other: home.core.carry(other, False, now))
            talk(world, 20)
            self.assertEqual([each.link for each in homes[0].handed], [0])
            self.assertGreater(self.titles[b"#PING"], 0)
            self.assertNotIn(b"#PUNCH", self.titles)

    def test_old_home(self) -> None:
        """Today's homes have a link with each other, and the old one with the door; it is never sent a `#PUNCH`."""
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
    """Homes whose routers let nobody through want links for pieces of files with each other."""

    def setUp(self) -> None:
        self.begin(Ports.DRAWS)

    def test_both_ways(self) -> None:
        """Each can ask for pieces, or give them, by a link that both ends know for what it is."""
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
        self.world.run(PATIENCE)  # a door may have been asked for a direct link just before
        self.assertEqual(len(self.bob.connections), 1)

    def test_at_once(self) -> None:
        """Two that want pieces of each other at the same time both get a link."""
        self.ann.run(lambda core, now: core.carry(self.bob.peer, False, now))
        self.carry(self.bob, self.ann)
        handed = [*self.ann.handed, *self.bob.handed]
        self.assertEqual([bool(each.link) for each in handed], [True] * 4)
        self.check_peace()

    def test_lying_door(self) -> None:
        """A door that refuses, says nothing, or claims to have joined the two: there is no link, and no harm."""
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
            self.assertTrue(is_over, "nothing is left but the link with the door")

    def test_home_does_not_come(self) -> None:
        """Who is called, and says nothing, has no link; whoever has asked hears so in time."""
        self.bob.mask = Liar(lambda frame: None)
        self.assertEqual(self.carry(self.ann, self.bob), [HandOver(0, self.bob.peer, False, True)])
        self.check_peace()

    def test_door_goes(self) -> None:
        """The door dies while it joins the two, and comes back: then there is a link."""
        self.ann.run(lambda core, now: core.carry(self.bob.peer, False, now))
        self.world.run(0.01)
        self.door.kill()
        self.world.run(20)
        self.assertEqual(self.ann.handed, [HandOver(0, self.bob.peer, False, True)])
        self.door.restart()
        self.world.run(20)
        self.assertEqual([bool(each.link) for each in self.carry(self.ann, self.bob)], [True, True])
