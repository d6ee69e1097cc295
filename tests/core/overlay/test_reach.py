"""Whether others can dial us, and whether we can dial them."""

from __future__ import annotations

from itertools import pairwise

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.homes import Home, befriend
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Kind, Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability import OPEN, Standing, hidden, standing_of
from twisted_p2p.core.wire import NotReached

ROUTER = "203.0.113.7"


def public(number: int) -> Puppet:
    """A peer in the Internet."""
    puppet = Puppet(number)
    puppet.address = (f"30.{number}.1.1", 5050)
    return puppet


class ReachCase(SynchronousTestCase):
    """One peer on a private network, at 10.0.0.1."""

    def setUp(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, active_drawn=0))
        self.stage.pass_time(LAN.outside_keep)

    @property
    def says(self) -> Standing:
        """What its record says of how it is reached."""
        return standing_of(self.stage.core.membership.own.more)

    def told(self) -> list[tuple[Kind, str]]:
        """What its user heard of that, and the address."""
        changes = [change for change in self.stage.changes if change.kind in (Kind.HIDDEN, Kind.REACHABLE)]
        return [(change.kind, change.ip_addr) for change in changes]

    def enter(self, puppet: Puppet, seen: str = "") -> Line:
        """It hears of a peer, dials it, and becomes its neighbour. `seen`: at which address that one sees it."""
        self.stage.core.membership.merge([puppet.record()])
        self.stage.core.overlay.refill()
        self.stage.perform(self.stage.core.wake(self.stage.now))
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == puppet.address]
        line = self.stage.connect(puppet, dial, host=puppet.address[0])
        [theirs] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
        line.send(msgspec.structs.replace(line.hello(), seen=seen))
        line.send(puppet.proof(OWN, theirs.nonce, line.nonce), wire.NodeConnAnswer(True))
        self.assertIn(puppet.peer, self.stage.core.overlay.active)
        return line


class HiddenTests(ReachCase):
    """It can't be dialled, and finds out."""

    def test_at_home(self) -> None:
        """Who has a private address, and finds a public one, says so from the first word on; soon it names its door."""
        door = public(0x20)
        self.stage.core.membership.merge([door.record()])
        self.stage.core.overlay.refill()
        self.stage.perform(self.stage.core.wake(self.stage.now))
        line = self.stage.connect(door, self.stage.take_dials()[0], host=door.address[0])
        [hello] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
        self.assertEqual(standing_of(hello.record.more), hidden())

        line.close()
        self.stage.pass_time(LAN.redial_max)
        self.enter(door, ROUTER)
        self.stage.pass_time(1.1)
        self.assertEqual(self.says, hidden([door.peer], ROUTER))
        self.stage.pass_time(5)
        self.assertEqual(self.told(), [(Kind.HIDDEN, ROUTER)])

    def test_on_a_lan(self) -> None:
        """Where all have private addresses nobody is taken to be at home."""
        self.enter(Puppet(0x20), "10.0.0.1")
        self.stage.pass_time(60)
        self.assertEqual((self.says, self.told()), (OPEN, []))

    def test_not_reached(self) -> None:
        """A neighbour that we have dialled can't dial us: our user hears of it when it is still so after a while."""
        door = self.enter(Puppet(0x20))
        door.send(NotReached())
        self.assertTrue(self.says.is_hidden)
        self.assertEqual(self.told(), [])
        self.stage.pass_time(6)
        self.assertEqual(self.told(), [(Kind.HIDDEN, "")])
        self.assertEqual([*self.stage.core.reach.in_vain], [Puppet(0x20).peer])

    def test_not_believed(self) -> None:
        """Who has not been asked is not believed, nor anybody while others get through."""
        guest = befriend(self.stage, Puppet(0x40), "10.0.1.64")
        guest.send(NotReached())
        self.assertEqual(self.says, OPEN)
        door = self.enter(Puppet(0x20))
        door.send(NotReached())
        self.assertEqual(self.says, OPEN)
        self.stage.pass_time(LAN.outside_keep + 1)
        door.send(NotReached())
        self.assertTrue(self.says.is_hidden)

    def test_doors(self) -> None:
        """Its record follows its doors, and stays as it is while it has none: nobody would hear of it."""
        doors = [public(number) for number in (0x20, 0x21, 0x22)]
        lines = [self.enter(door, ROUTER) for door in doors]
        self.stage.pass_time(5)
        self.assertEqual(self.says, hidden([door.peer for door in doors], ROUTER))
        lines[0].send(wire.Bye("done"))
        self.stage.pass_time(5)
        self.assertEqual(self.says, hidden([door.peer for door in doors[1:]], ROUTER))
        last = self.stage.core.membership.own
        for line in lines[1:]:
            line.send(wire.Bye("done"))
        self.stage.pass_time(5)
        self.assertEqual(self.stage.core.membership.own, last)

    def test_found(self) -> None:
        """Somebody outside gets through to it: from now on its record has the address at which that was."""
        door = public(0x20)
        self.enter(door, ROUTER)
        self.stage.pass_time(6)
        for host, finds in (("10.0.0.9", False), ("30.5.1.1", True)):
            line = self.stage.connect(Puppet(0x50), host=host)
            line.send(msgspec.structs.replace(line.hello(baseline=False), seen=ROUTER))
            [theirs] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
            line.send(line.puppet.proof(OWN, theirs.nonce, line.nonce))
            self.assertEqual(self.says == OPEN, finds, host)
        own = self.stage.core.membership.own
        self.assertEqual((own.ip_addr, own.port), (ROUTER, 5050))
        self.assertEqual(self.told(), [(Kind.HIDDEN, ROUTER), (Kind.REACHABLE, ROUTER)])

    def test_mapped(self) -> None:
        """Its router opens a port: it names it at once, but counts as reachable once somebody has come in there."""
        self.enter(public(0x20), ROUTER)
        self.stage.perform(self.stage.core.mapped((ROUTER, 6060), self.stage.now))
        own = self.stage.core.membership.own
        self.assertEqual((own.ip_addr, own.port, self.says.is_hidden), (ROUTER, 6060, True))
        self.stage.meet(Puppet(0x50), host="30.5.1.1")
        self.assertEqual(self.says, OPEN)
        self.stage.perform(self.stage.core.mapped(None, self.stage.now))
        own = self.stage.core.membership.own
        self.assertEqual((own.ip_addr, own.port, self.says.is_hidden), ("10.0.0.1", 5050, True))

    def test_compat(self) -> None:
        """A laptop comes into another network: it names its new address at once, hidden or not."""
        for is_hidden in (False, True):
            if is_hidden:
                self.enter(public(0x20), ROUTER)
            self.stage.perform(self.stage.core.moved((f"10.7.0.{is_hidden:d}", 5050), self.stage.now))
            own = self.stage.core.membership.own
            self.assertEqual((own.ip_addr, own.port, self.says.is_hidden), (f"10.7.0.{is_hidden:d}", 5050, is_hidden))

    def test_next_life(self) -> None:
        """Who was hidden comes back hidden, with the doors that it had."""
        door = public(0x20)
        self.enter(door, ROUTER)
        self.stage.pass_time(5)
        again = Stage(log=self.stage.log, now=self.stage.now + 5)
        self.assertEqual(standing_of(again.core.membership.own.more), hidden([door.peer], ROUTER))


class DialBackTests(ReachCase):
    """Others may be hidden: it dials them back."""

    def guest(self) -> tuple[Line, Dial]:
        """Somebody on its LAN who has dialled it and stays, and how it dials back."""
        line = befriend(self.stage, Puppet(0x40), "10.0.1.64")
        self.assertEqual(self.stage.take_dials(), [])
        self.stage.pass_time(12)
        [dial] = [dial for dial in self.stage.take_dials() if dial.host == "10.0.1.64"]
        return line, dial

    def test_gets_through(self) -> None:
        """A short connection, and not a word about it."""
        line, dial = self.guest()
        back = self.stage.connect(line.puppet, dial, host="10.0.1.64")
        back.shake_hands()
        self.assertEqual(back.take(), [wire.Bye("done")])
        self.stage.pass_time(60)
        self.assertEqual(line.take_kind(NotReached), [])

    def test_in_vain(self) -> None:
        """It says so once, suspects nobody, and tries again: within a minute it notices that a port was opened."""
        line, dial = self.guest()
        times = list[float]()
        for _ in range(1500):
            if dial is not None:
                times.append(self.stage.now)
                self.stage.fail(dial)
            self.stage.pass_time(0.1)
            dial = next((dial for dial in self.stage.take_dials() if dial.host == "10.0.1.64"), None)
        self.assertEqual(line.take_kind(NotReached), [NotReached()])
        self.assertEqual(self.stage.core.detection.suspicions, {})
        pauses = [after - before for before, after in pairwise(times)]
        self.assertGreater(len(pauses), 4)
        self.assertLess(max(pauses), 60)

    def test_moves_and_is_gone(self) -> None:
        """Of a neighbour that says that it has another link with us, and has none, nothing is left."""
        line, dial = self.guest()
        self.stage.fail(dial)
        line.send(wire.Bye("replaced"))
        self.stage.pass_time(60)
        self.assertEqual(self.stage.core.reach._backs, {})

    def test_own_fault(self) -> None:
        """Without a descriptor left it can't say anything about others."""
        line, dial = self.guest()
        self.stage.fail(dial, Reason.NO_RESOURCES)
        self.assertEqual(line.take_kind(NotReached), [])

    def test_router(self) -> None:
        """Who says that it is at home is dialled at the address of its router, where a port may be open."""
        befriend(self.stage, Home(0x41), "20.65.1.1")
        self.assertEqual([(dial.host, dial.port) for dial in self.stage.take_dials()], [("20.65.1.1", 5050)])

    def test_same_machine(self) -> None:
        """On one machine there is nothing to find out."""
        befriend(self.stage, Puppet(0x40), "127.0.0.1")
        self.assertEqual(self.stage.take_dials(), [])
