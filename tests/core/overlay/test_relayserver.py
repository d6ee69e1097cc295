"""A door that brings together peers that nobody can dial."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.homes import Home, befriend
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core.actions import Reason, Relay
from twisted_p2p.core.overlay.relayserver import ASKED_BURST, ASKED_INTERVAL, CALLS, PATIENCE, RELAYS, RELAYS_OF
from twisted_p2p.core.wire import Ask, Ping, Punch


class DoorkeeperTests(SynchronousTestCase):
    """One peer that can be dialled, and its guests."""

    def setUp(self) -> None:
        self.stage = Stage()
        self.door = self.stage.core.doorkeeper
        self.door.is_able = True
        self.ann, self.bob = Home(0x10, OWN), Home(0x20, OWN)
        self.to_bob = befriend(self.stage, self.bob, self.bob.router)
        self.number = 0

    def say(self, home: Puppet, other: Puppet, n: str, host: str) -> Line:
        """A peer dials the door, and names another one."""
        line = self.stage.meet(home, baseline=False, host=host)
        line.send(Punch(n, other.peer, relay=True))
        return line

    def ask(self, home: Home, other: Puppet | None = None, host: str = "") -> tuple[str, Line]:
        """A home wants to reach Bob, or another one."""
        self.number += 1
        n = f"{self.number:032x}"
        return n, self.say(home, other or self.bob, n, host or home.router)

    def relays(self) -> list[Relay]:
        """Which connections the shell was told to join since this was last called."""
        told = [each for each in self.stage.changes if isinstance(each, Relay)]
        self.stage.changes.clear()
        return told

    def join(self, ann: Home, bob: Home, host: str = "") -> tuple[Line, Line]:
        """Both have dialled the door."""
        n, first = self.ask(ann, bob, host)
        return first, self.say(bob, ann, n, bob.router)

    def test_joined(self) -> None:
        """It calls the guest, joins the two connections, and says so to the guest alone; then nothing, and for long."""
        n, first = self.ask(self.ann)
        self.assertEqual(self.to_bob.take_kind(Punch), [Punch(n, self.ann.peer, relay=True)])
        self.assertEqual((first.take_kind(Punch), self.relays()), ([], []))
        second = self.say(self.bob, self.ann, n, self.bob.router)
        self.assertEqual(second.take_kind(Punch), [Punch(n, self.ann.peer, relay=True)])
        self.assertEqual(self.relays(), [Relay(first.number, second.number)])
        self.stage.pass_time(600)
        self.assertEqual((first.take_all(), second.take_all()), ([], []))
        self.assertEqual((first.ended, second.ended, self.door.relays), (None, None, 1))
        first.close()
        self.assertIsNotNone(second.ended)
        self.assertEqual(self.door.relays, 0)

    def test_word(self) -> None:
        """It tells both at once from where the other one comes, and joins them if whoever has asked wants that, too."""
        n = "1" * 32
        first = self.stage.meet(self.ann, baseline=False, host=self.ann.router, ports=(5050, 1111))
        first.send(Punch(n, self.bob.peer, neighbour=True))
        self.assertEqual(self.to_bob.take_kind(Punch), [Punch(n, self.ann.peer, neighbour=True)])
        second = self.stage.meet(self.bob, baseline=False, host=self.bob.router, ports=(5050, 2222))
        second.send(Punch(n, self.ann.peer))
        self.assertEqual(first.take_kind(Punch), [Punch(n, self.bob.peer, host=self.bob.router, port=2222)])
        self.assertEqual(second.take_kind(Punch), [Punch(n, self.ann.peer, host=self.ann.router, port=1111)])
        self.assertEqual(self.relays(), [])
        second.send(Punch(n, self.ann.peer, relay=True))
        self.assertEqual((self.relays(), second.take_kind(Punch)), ([], [Punch(n, self.ann.peer)]), "who asks decides")
        first.send(Punch(n, self.bob.peer, relay=True))
        self.assertEqual(self.relays(), [Relay(first.number, second.number)])

    def test_declined(self) -> None:
        """The guest does not want to: whoever has asked hears that at once, and nobody else can say so."""
        n, first = self.ask(self.ann)
        eve = Home(0x50, OWN)
        befriend(self.stage, eve, eve.router).send(Punch(n, self.ann.peer))
        self.assertEqual(first.take_kind(Punch), [])
        self.to_bob.send(Punch(n, self.ann.peer))
        self.assertEqual(first.take_kind(Punch), [Punch(n, self.bob.peer)])

    def test_nothing_else(self) -> None:
        """No ping and no question goes out on such a link: the other peer would get it, or its answer."""
        _, first = self.ask(self.ann)
        first.take_all()
        self.stage.pass_time(PATIENCE - 1)
        self.assertEqual([frame for frame in first.take_all() if isinstance(frame, Ping | Ask)], [])
        self.stage.pass_time(60)
        self.assertIsNotNone(first.ended)

    def test_refused(self) -> None:
        """It says no where nobody is to be called, or where somebody else comes than the one who was called."""
        public = Puppet(0x30)
        self.stage.befriend(public)
        for other in (public, Home(0x40)):
            n, line = self.ask(self.ann, other)
            self.assertEqual(line.take_kind(Punch), [Punch(n, other.peer)])
        n, _ = self.ask(self.ann)
        eve = Home(0x50)
        for liar, named in ((eve, self.ann), (self.bob, eve)):
            line = self.say(liar, named, n, liar.router)
            self.assertEqual(line.take_kind(Punch), [Punch(n, named.peer)])
        self.assertEqual(self.relays(), [])
        self.say(self.bob, self.ann, n, self.bob.router)
        self.assertEqual(len(self.relays()), 1)
        third = self.say(self.bob, self.ann, n, self.bob.router)
        self.assertEqual((third.take_kind(Punch), self.relays()), ([Punch(n, self.ann.peer)], []))

    def test_old_guest(self) -> None:
        """A guest of an older version is never sent a frame that it does not know, whoever asks for it."""
        old = Home(0x40, OWN)
        old.level = 2
        to_old = befriend(self.stage, old, old.router)
        to_old.take_all()
        n, line = self.ask(self.ann, old)
        self.assertEqual((line.take_kind(Punch), to_old.take_kind(Punch)), ([Punch(n, old.peer)], []))

    def test_oneself(self) -> None:
        """Nobody is joined to itself."""
        befriend(self.stage, self.ann, self.ann.router)
        n, line = self.ask(self.ann, self.ann)
        line.send(Punch(n, self.ann.peer, relay=True))
        self.assertEqual((line.take_kind(Punch), self.relays()), ([Punch(n, self.ann.peer)] * 2, []))

    def test_joined_twice(self) -> None:
        """One connection is joined to one other one, though its peer has asked for two."""
        carol = Home(0x40, OWN)
        befriend(self.stage, carol, carol.router)
        n, first = self.ask(self.ann)
        first.send(Punch("9" * 32, carol.peer, relay=True))
        self.say(self.bob, self.ann, n, self.bob.router)
        self.assertEqual(len(self.relays()), 1)
        first.take_all()
        late = self.say(carol, self.ann, "9" * 32, carol.router)
        self.assertEqual((late.take_kind(Punch), first.take_all()), ([Punch("9" * 32, self.ann.peer)], []))
        self.assertEqual((self.relays(), self.door.relays), ([], 1))

    def test_first_has_gone(self) -> None:
        """Who was called hears that the other one is not there any more."""
        n, first = self.ask(self.ann)
        first.close()
        second = self.say(self.bob, self.ann, n, self.bob.router)
        self.assertEqual((second.take_kind(Punch), self.relays()), ([Punch(n, self.ann.peer)], []))

    def test_second_has_gone(self) -> None:
        """Who wants a relay after a dial in vain hears that the other one has given up."""
        n = "1" * 32
        lines = [self.stage.meet(home, baseline=False, host=home.router) for home in (self.ann, self.bob)]
        for line, other in zip(lines, (self.bob, self.ann), strict=True):
            line.send(Punch(n, other.peer))
        lines[1].close()
        lines[0].take_all()
        lines[0].send(Punch(n, self.bob.peer, relay=True))
        self.assertEqual((lines[0].take_kind(Punch), self.relays()), ([Punch(n, self.bob.peer)], []))
        self.assertEqual(self.door.relays, 0)

    def test_how_often(self) -> None:
        """One host has it call others some times at once, whatever the number of its keys, and then now and then."""
        called = 0
        for number in range(0x90, 0x90 + 2 * ASKED_BURST):
            self.ask(Home(number), host="20.1.1.1")
            called += len(self.to_bob.take_kind(Punch))
        self.assertEqual(called, ASKED_BURST)
        self.stage.pass_time(ASKED_INTERVAL)
        self.ask(self.ann, host="20.1.1.1")
        self.assertEqual(len(self.to_bob.take_kind(Punch)), 1)

    def test_how_many_calls(self) -> None:
        """It has some attempts under way, and forgets those that come to nothing."""
        for number in range(CALLS + 5):
            self.ask(self.ann, host=f"20.2.{number}.1")
        self.assertEqual(len(self.to_bob.take_kind(Punch)), CALLS)
        self.stage.pass_time(PATIENCE)
        self.ask(self.ann)
        self.assertEqual(len(self.to_bob.take_kind(Punch)), 1)

    def test_how_many_relays(self) -> None:
        """One peer is in some of them, and all others in a number that is fixed: the host with most makes room."""
        pairs = [self.join(self.ann, self.bob, f"20.3.{number}.1") for number in range(RELAYS_OF + 1)]
        self.assertEqual((len(self.relays()), self.door.relays), (RELAYS_OF, RELAYS_OF))
        self.assertEqual(pairs[-1][1].take_kind(Punch)[-1].relay, False)
        for number in range(RELAYS_OF, RELAYS):
            guest = Home(0x90 + number, OWN)
            befriend(self.stage, guest, guest.router)
            self.stage.pass_time(ASKED_INTERVAL)
            self.join(Home(0x21 + number), guest, "20.4.4.4")
        self.assertEqual(self.door.relays, RELAYS)
        late = Home(0xE0, OWN)
        befriend(self.stage, late, late.router)
        self.relays()
        first, _ = self.join(Home(0xE1), late)
        self.assertEqual((len(self.relays()), self.door.relays, first.ended), (1, RELAYS, None))
        ended = [line.ended.reason for line in self.stage.lines.values() if line.ended is not None]
        self.assertEqual(ended.count(Reason.TOO_MANY), 1)
        self.assertEqual([line.ended for pair in pairs[:-1] for line in pair], [None] * 2 * RELAYS_OF)

    def test_not_able(self) -> None:
        """A shell that can't join connections is not asked to."""
        self.door.is_able = False
        n, line = self.ask(self.ann)
        self.assertEqual(line.take_kind(Punch), [Punch(n, self.bob.peer)])
