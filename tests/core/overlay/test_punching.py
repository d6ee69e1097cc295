"""A peer at home, and others that it can reach only through a door."""

from __future__ import annotations

from tests.core.homes import Home
from tests.core.overlay.test_reach import ROUTER, ReachCase, public
from tests.core.puppet import Line, Puppet
from twisted_p2p.core import wire
from twisted_p2p.core.actions import HandOver, Reason, Within
from twisted_p2p.core.directory.reachability import PUNCHES
from twisted_p2p.core.files.frames import Pieces
from twisted_p2p.core.links.link import Purpose
from twisted_p2p.core.overlay.relayserver import ASKED_BURST, PATIENCE
from twisted_p2p.core.wire import Punch

N = "7" * 32


class PunchingCase(ReachCase):
    """It is at home, and has a door, which is that of Bob, too."""

    def setUp(self) -> None:
        super().setUp()
        self.stage.core.transfers.is_able = True
        self.door = public(0x20)
        self.door.more = f"p2p={PUNCHES}"
        self.to_door = self.enter(self.door, ROUTER)
        self.bob = Home(0x30, self.door.peer)
        self.know(self.bob)

    def know(self, puppet: Puppet) -> None:
        """Its record is in the directory."""
        self.to_door.send(wire.JoinedInNetwork(puppet.record()))
        self.stage.take_dials()
        self.stage.changes.clear()

    def carry(self, puppet: Puppet) -> None:
        """A file is wanted that this peer has."""
        self.stage.perform(self.stage.core.carry(puppet.peer, False, self.stage.now))

    def told(self, kind: type) -> list[object]:  # type: ignore[override]
        """What the shell was told of this kind since this was last called."""
        told = [each for each in self.stage.changes if isinstance(each, kind)]
        self.stage.changes = [each for each in self.stage.changes if not isinstance(each, kind)]
        return told

    def dial_door(self) -> tuple[Line, Punch]:
        """It dials the door; that link, and what is said there."""
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.door.address]
        line = self.stage.connect(self.door, dial, host=self.door.address[0])
        line.shake_hands()
        [frame] = line.take_kind(Punch)
        return line, frame


class AskingTests(PunchingCase):
    """It wants a link with Bob."""

    def joined(self) -> Within:
        """The door has joined the two, and Bob says so."""
        self.carry(self.bob)
        line, said = self.dial_door()
        self.assertEqual(said, Punch(said.n, self.bob.peer, relay=True))
        line.send(said)
        [within] = self.told(Within)
        assert isinstance(within, Within)
        self.assertEqual((within.link, within.answers), (line.number, False))
        return within

    def within(self, puppet: Puppet, within: Within) -> Line:
        """The link that goes through the door, with whoever is there."""
        self.stage._numbers += 1
        line = self.stage.lines[self.stage._numbers] = Line(self.stage, puppet, self.stage._numbers)
        self.stage.perform(self.stage.core.link_up(line.number, within.dial, self.stage.now))
        line.shake_hands()
        return line

    def test_reached(self) -> None:
        """Within the link with the door there is one with Bob, as any other."""
        line = self.within(self.bob, self.joined())
        self.assertEqual(line.take_kind(Pieces), [Pieces()])
        line.send(Pieces())
        self.assertEqual(self.told(HandOver), [HandOver(line.number, self.bob.peer, False, True)])
        self.stage.pass_time(2 * PATIENCE)
        self.assertEqual((self.told(HandOver), line.ended), ([], None))
        self.assertTrue(self.says.is_hidden)

    def test_somebody_else(self) -> None:
        """A door that speaks with us itself, or brings us Eve: the link ends, and nothing is held against Bob."""
        for puppet in (self.door, Home(0x40, self.door.peer)):
            self.setUp()
            line = self.within(puppet, self.joined())
            self.assertEqual(line.take_kind(Pieces), [])
            self.assertIsNotNone(line.ended)
            self.assertEqual(self.told(HandOver), [HandOver(0, self.bob.peer, False, True)])
            self.assertEqual(self.stage.core.detection.suspicions, {})

    def test_nobody(self) -> None:
        """The connections are joined, and then end before anybody has said a word."""
        within = self.joined()
        self.stage.perform(self.stage.core.dial_failed(within.dial, self.stage.now, Reason.CLOSED))
        self.assertEqual(self.told(HandOver), [HandOver(0, self.bob.peer, False, True)])
        self.assertEqual(self.stage.core.detection.suspicions, {})

    def test_no_way(self) -> None:
        """Where Bob or his door is too old to know of this, or he names none, nobody is asked for anything."""
        failed = HandOver(0, self.bob.peer, False, True)
        self.bob.level = 2
        self.know_again()
        self.carry(self.bob)
        self.assertEqual((self.told(HandOver), self.stage.take_dials()), ([failed], []))
        self.setUp()
        self.door.more = "p2p=2"
        self.know_again()
        self.carry(self.bob)
        self.assertEqual((self.told(HandOver), self.stage.take_dials()), ([failed], []))

    def know_again(self) -> None:
        """Bob and the door have new records."""
        self.to_door.send(*(wire.JoinedInNetwork(puppet.record(2)) for puppet in (self.bob, self.door)))
        self.stage.take_dials()
        self.stage.changes.clear()

    def test_pong_unasked(self) -> None:
        """A door that answers what nobody has asked does no harm."""
        self.carry(self.bob)
        line, _ = self.dial_door()
        line.send(wire.Pong(1))
        self.assertIsNone(line.ended)


class DirectTests(PunchingCase):
    """Its shell can dial several addresses from one port."""

    def setUp(self) -> None:
        super().setUp()
        self.stage.core.punching.is_able = True
        self.stage.core.punching._in_vain = 0  # it has had such a link

    def dial_from(self, port: int) -> tuple[Line, Punch]:
        """It dials the door from this port."""
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.door.address]
        self.assertEqual((dial.source, dial.answers), (0, False))
        line = self.stage.connect(self.door, dial, host=self.door.address[0], ports=(port, 5050))
        line.shake_hands()
        [frame] = line.take_kind(Punch)
        return line, frame

    def begin(self) -> tuple[Line, str]:
        """It wants pieces of Bob, and has told the door."""
        self.carry(self.bob)
        line, said = self.dial_from(4321)
        self.assertEqual(said, Punch(said.n, self.bob.peer))
        return line, said.n

    def test_reached(self) -> None:
        """It dials Bob from the port that the door has seen; what comes of it is a link as any other."""
        line, n = self.begin()
        line.send(Punch(n, self.bob.peer, host=self.bob.router, port=777))
        [dial] = self.stage.take_dials()
        self.assertEqual((dial.host, dial.port, dial.source, dial.answers), (self.bob.router, 777, 4321, False))
        direct = self.stage.connect(self.bob, dial, host=self.bob.router, ports=(4321, 777))
        direct.shake_hands()
        self.assertEqual(direct.take_kind(Pieces), [Pieces()])
        self.assertIsNotNone(line.ended, "the door is not needed any more")
        self.assertTrue(self.says.is_hidden, "nobody has dialled it from outside")

    def test_not_through(self) -> None:
        """The dial is in vain: the door joins the two. Nobody is accused, and next time it does not try that first."""
        line, n = self.begin()
        line.send(Punch(n, self.bob.peer, host=self.bob.router, port=777))
        self.stage.fail(self.stage.take_dials()[0])
        self.assertEqual(line.take_kind(Punch), [Punch(n, self.bob.peer, relay=True)])
        line.send(Punch(n, self.bob.peer, relay=True))
        self.assertEqual(len(self.told(Within)), 1)
        self.assertEqual((self.stage.core.detection.suspicions, self.told(HandOver)), ({}, []))
        self.carry(self.bob)
        _, said = self.dial_door()
        self.assertTrue(said.relay)

    def test_lying_door(self) -> None:
        """It dials nobody but where Bob has signed that he is: no stranger, no machine at home, no other member."""
        for host, port in (
            ("30.9.9.9", 80),
            ("192.168.7.1", 80),
            (ROUTER, 80),
            ("127.0.0.1", 80),
            (self.bob.router, 0),
        ):
            self.setUp()
            line, n = self.begin()
            line.send(Punch(n, self.bob.peer, host=host, port=port))
            self.assertEqual(self.stage.take_dials(), [])
            self.assertEqual(line.take_kind(Punch), [Punch(n, self.bob.peer, relay=True)])

    def test_first(self) -> None:
        """As long as it has had no direct link a file does not wait for one."""
        self.stage.core.punching._in_vain = 3
        self.carry(self.bob)
        _, said = self.dial_door()
        self.assertTrue(said.relay)

    def test_neighbour(self) -> None:
        """A link with a neighbour is a direct one or none: a door that would carry it is not taken at its word."""
        self.stage.perform(self.stage.core._do(self.stage.now, self.meet_bob))
        line, said = self.dial_from(4321)
        self.assertEqual(said, Punch(said.n, self.bob.peer, neighbour=True))
        line.send(Punch(said.n, self.bob.peer, relay=True))
        self.assertEqual(self.told(Within), [])
        self.assertIsNotNone(line.ended)

    def test_eager_link_is_announced_to_other_end(self) -> None:
        """Without a relay the new link starts as eager. The other end may have started it as lazy, and gets a GRAFT."""
        self.stage.perform(self.stage.core._do(self.stage.now, self.meet_bob))
        line, said = self.dial_from(4321)
        line.send(Punch(said.n, self.bob.peer, host=self.bob.router, port=777))
        [dial] = self.stage.take_dials()
        self.to_door.close()
        direct = self.stage.connect(self.bob, dial, host=self.bob.router, ports=(4321, 777))
        direct.shake_hands(baseline=False)
        direct.send(wire.NodeConnAnswer(True))
        [digest] = [frame for frame in direct.take() if isinstance(frame, wire.Digest) and frame.of == "streams"]
        direct.send(digest)
        self.assertEqual(direct.take_kind(wire.Graft), [wire.Graft([], 1)])

    def meet_bob(self) -> None:
        """It wants to be a neighbour of his."""
        self.stage.core.punching.meet(self.bob.peer, Purpose.NEIGHBOUR)

    def test_one_word(self) -> None:
        """A door that gives the word again and again has it dial once."""
        line, n = self.begin()
        line.send(*(Punch(n, self.bob.peer, host=self.bob.router, port=port) for port in range(1, 50)))
        self.assertEqual(len(self.stage.take_dials()), 1)

    def test_called(self) -> None:
        """Who is called dials likewise, and plays the other part."""
        self.to_door.send(Punch(N, self.bob.peer))
        line, said = self.dial_from(4321)
        self.assertEqual(said, Punch(N, self.bob.peer))
        line.send(Punch(N, self.bob.peer, host=self.bob.router, port=777))
        [dial] = self.stage.take_dials()
        self.assertEqual((dial.port, dial.source, dial.answers), (777, 4321, True))
        self.stage.fail(dial)
        self.assertIsNone(line.ended, "the other one may ask the door to join the two")
        line.send(Punch(N, self.bob.peer, relay=True))
        self.assertEqual(len(self.told(Within)), 1)

    def test_enough(self) -> None:
        """It declines where it has enough direct links, and says so at once."""
        self.stage.core.punching.wants = lambda peer: False
        self.to_door.take_all()
        self.to_door.send(Punch(N, self.bob.peer, neighbour=True))
        self.assertEqual(self.to_door.take_kind(Punch), [Punch(N, self.bob.peer)])
        self.assertEqual(self.stage.take_dials(), [])


class CalledTests(PunchingCase):
    """Others want a link with it."""

    def call(self, n: str = N, peer: str = "") -> None:
        """The door tells it that somebody wants to reach it."""
        self.to_door.send(Punch(n, peer or self.bob.peer, relay=True))

    def test_called(self) -> None:
        """It dials the door, hears that the two are joined, tells so itself, and answers what comes."""
        self.call()
        line, said = self.dial_door()
        self.assertEqual(said, Punch(N, self.bob.peer, relay=True))
        line.send(said)
        self.assertEqual(line.take_kind(Punch), [Punch(N, self.stage.core.peer, relay=True)])
        [within] = self.told(Within)
        self.assertEqual(within, Within(line.number, within.dial, answers=True))  # type: ignore[attr-defined]

    def test_how_often(self) -> None:
        """One door has it dial some times at once, and no more; never the one door twice at a time."""
        for number in range(3 * ASKED_BURST):
            self.call(f"{number:032x}")
        self.assertEqual(len(self.stage.take_dials()), 1)
        self.assertEqual(self.stage.counts["punch_declined"], 2 * ASKED_BURST)

    def test_banned(self) -> None:
        """Nobody whom it has banned gets to it so."""
        self.stage.perform(self.stage.core.set_bans({self.bob.peer: self.stage.now + 60}, self.stage.now))
        self.call()
        self.assertEqual(self.stage.take_dials(), [])
