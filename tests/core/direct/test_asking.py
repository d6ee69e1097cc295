"""Messages and questions to one peer: how they go out, and what comes of them."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.homes import Home, befriend
from tests.core.puppet import Line, Puppet, Stage, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Answered, Dial, Fault, Reason
from twisted_p2p.core.direct.asking import UNDER_WAY, Question
from twisted_p2p.core.direct.outlets import KEPT
from twisted_p2p.core.links.access import Access, PeerList
from twisted_p2p.core.wire import Answer, Ask, Cancel

NEW = "p2p=2"


def talker(number: int) -> Puppet:
    """A peer that knows these frames."""
    puppet = Puppet(number)
    puppet.more = NEW
    return puppet


class Case(SynchronousTestCase):
    """One peer that asks, and Bob, who answers as the test says."""

    def setUp(self) -> None:
        self.stage, self.bob = Stage(), talker(0x10)
        self.key = 0

    def ask(self, value: bytes = b"1", timeout: float | None = 30.0, peer: str = "", answer: bool = True) -> int:
        self.key += 1
        question = Question(self.key, value, "t", answer)
        self.stage.perform(self.stage.core.ask(peer or self.bob.peer, question, timeout, self.stage.now))
        return self.key

    def know(self, puppet: Puppet) -> None:
        """Its record is in the directory."""
        teller = self.stage.meet(Puppet(0x70))
        teller.send(wire.JoinedInNetwork(puppet.record()))
        teller.close()

    def asks(self, line: Line) -> list[Ask]:
        return [frame for frame in line.take_kind(Ask) if isinstance(frame, Ask)]

    def faults(self) -> list[Fault | None]:
        told = [each.fault for each in self.stage.talked if isinstance(each, Answered)]
        self.stage.talked.clear()
        return told


class AskTests(Case):
    """Questions to a neighbour, and to one who has to be dialled."""

    def test_neighbour(self) -> None:
        """A neighbour is asked on its link, and its answer is the asker's, once."""
        line = self.stage.befriend(self.bob)
        key = self.ask(b'{"a":1}')
        [ask] = self.asks(line)
        self.assertEqual((bytes(ask.value), ask.topic, ask.answer, ask.again), (b'{"a":1}', "t", True, False))
        line.send(Answer(ask.n, wire.msgspec.Raw(b"[2]")), Answer(ask.n, wire.msgspec.Raw(b"[3]")))
        self.assertEqual(self.stage.talked, [Answered(key, b"[2]")])
        self.assertEqual(self.stage.counts["answer_unasked"], 1)

    def test_dialled(self) -> None:
        """Who is no neighbour is dialled at its own address, and the link serves the next question, too."""
        self.know(self.bob)
        self.stage.take_dials()
        self.ask(b"1")
        self.ask(b"2")
        [dial] = self.stage.take_dials()
        self.assertEqual((dial.host, dial.port), self.bob.address)
        line = self.stage.connect(self.bob, dial)
        line.shake_hands()
        asks = self.asks(line)
        self.assertEqual([bytes(ask.value) for ask in asks], [b"1", b"2"])
        line.send(*(Answer(ask.n) for ask in asks))
        self.assertEqual(self.faults(), [None, None])
        self.stage.pass_time(KEPT - 1)
        self.ask(b"3")
        [third] = self.asks(line)
        line.send(Answer(third.n))
        self.assertIsNone(line.ended)
        self.stage.pass_time(2 * KEPT)
        assert line.ended is not None
        self.assertEqual(line.ended.reason, Reason.DONE)

    def test_window(self) -> None:
        """So many questions are open at a time; the next ones go out in order, as answers come."""
        line = self.stage.befriend(self.bob)
        for n in range(UNDER_WAY + 3):
            self.ask(b"%d" % n)
        asks = self.asks(line)
        self.assertEqual([int(bytes(ask.value)) for ask in asks], [*range(UNDER_WAY)])
        line.send(Answer(asks[5].n), Answer(asks[0].n))
        self.assertEqual([int(bytes(ask.value)) for ask in self.asks(line)], [UNDER_WAY, UNDER_WAY + 1])

    def test_slow_reader(self) -> None:
        """What a neighbour does not read waits, and is written in order once it reads again."""
        line = self.stage.befriend(self.bob)
        line.congest()
        for n in range(3):
            self.ask(b"%d" % n)
        self.assertEqual(self.asks(line), [])
        line.drain()
        self.assertEqual([bytes(ask.value) for ask in self.asks(line)], [b"0", b"1", b"2"])


class OtherDialTests(Case):
    """Its peer is being dialled already, for something else; no time-out helps a message."""

    def test_for_pieces(self) -> None:
        """A link for pieces of files carries no questions, so another one is made."""
        self.stage.core.transfers.is_able = True
        self.know(self.bob)
        self.stage.take_dials()
        self.stage.perform(self.stage.core.carry(self.bob.peer, False, self.stage.now))
        [dial] = self.stage.take_dials()
        self.ask(timeout=None, answer=False)
        self.assertEqual(self.stage.take_dials(), [])
        pieces = self.stage.connect(self.bob, dial)
        pieces.shake_hands()
        [dial] = self.stage.take_dials()
        line = self.stage.connect(self.bob, dial)
        line.shake_hands()
        self.assertEqual((len(self.asks(line)), self.asks(pieces)), (1, []))

    def dialled_back(self) -> Dial:
        """Bob was a neighbour for a moment, and is asked something while he is dialled back."""
        line = befriend(self.stage, self.bob, self.bob.address[0])
        self.stage.pass_time(12)
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.bob.address]
        line.send(wire.Bye("done"))
        self.ask(timeout=None, answer=False)
        self.assertEqual(self.stage.take_dials(), [])
        return dial

    def test_back(self) -> None:
        """A link by which a neighbour was dialled back ends at once, so another one is made."""
        self.stage.connect(self.bob, self.dialled_back()).shake_hands()
        [dial] = self.stage.take_dials()
        line = self.stage.connect(self.bob, dial)
        line.shake_hands()
        self.assertEqual(len(self.asks(line)), 1)

    def test_back_in_vain(self) -> None:
        """Where that dial finds nobody the peer is away."""
        self.stage.fail(self.dialled_back())
        self.assertEqual(self.faults(), [Fault.AWAY])


class FaultTests(Case):
    """What else may come of a question."""

    def test_unknown_gone_old(self) -> None:
        """Nobody is dialled who is unknown, has left, or runs an older version; each is said at once."""
        old, gone = Puppet(0x11), talker(0x12)
        self.know(old)
        self.know(gone)
        teller = self.stage.meet(Puppet(0x71))
        teller.send(wire.Disconnect(gone.record(2, "left")))
        self.stage.take_dials()
        for peer in (peer_id(0x55), gone.peer, old.peer):
            self.ask(peer=peer)
        self.assertEqual(self.faults(), [Fault.AWAY, Fault.AWAY, Fault.REFUSED])
        self.assertEqual(self.stage.take_dials(), [])

    def test_old_neighbour(self) -> None:
        """An older neighbour gets no frame that it does not know."""
        line = self.stage.befriend(Puppet(0x11))
        self.ask(peer=line.puppet.peer)
        self.assertEqual(self.faults(), [Fault.REFUSED])
        self.assertEqual(self.asks(line), [])

    def test_left_out(self) -> None:
        """Whom our own lists leave out is not asked, also not through others, and it is said why."""
        home = Home(0x12, self.bob.peer)
        line = befriend(self.stage, self.bob, self.bob.address[0])
        line.send(wire.JoinedInNetwork(home.record()))
        other = talker(0x13)
        self.know(other)
        for access in (Access(deny=PeerList.of([home.peer, other.peer])), Access(allow=PeerList.of([self.bob.peer]))):
            self.stage.perform(self.stage.core.admit(access, self.stage.now))
            self.stage.take_dials()
            line.take()
            for peer in (home.peer, other.peer):
                self.ask(peer=peer)
                [told] = self.stage.talked
                assert isinstance(told, Answered)
                self.assertEqual((told.fault, told.why), (Fault.AWAY, "The lists of this peer leave it out."))
                self.faults()
            self.assertEqual((line.take_kind(wire.Letter), self.stage.take_dials()), ([], []))

    def test_in_vain(self) -> None:
        """Where nobody answers the dial nothing was sent, and the next question is told so without another one."""
        self.know(self.bob)
        self.stage.take_dials()
        self.ask()
        self.stage.fail(self.stage.take_dials()[0])
        self.ask()
        self.assertEqual(self.faults(), [Fault.AWAY, Fault.AWAY])
        self.assertNotIn(self.bob.peer, self.stage.core.asking.talks)

    def test_somebody_else(self) -> None:
        """Where somebody else is at its address the question is not for him."""
        self.know(self.bob)
        self.stage.take_dials()
        self.ask()
        line = self.stage.connect(talker(0x13), self.stage.take_dials()[0])
        line.shake_hands()
        self.assertEqual(self.faults(), [Fault.AWAY])
        self.assertEqual(self.asks(line), [])

    def test_late(self) -> None:
        """Without an answer in time the question is withdrawn there, and an answer that comes later is nobody's."""
        line = self.stage.befriend(self.bob)
        self.ask(timeout=5.0)
        [ask] = self.asks(line)
        self.stage.pass_time(5.1)
        self.assertEqual(self.faults(), [Fault.LATE])
        self.assertEqual(line.take_kind(Cancel), [Cancel(ask.n)])
        line.send(Answer(ask.n))
        self.assertEqual(self.faults(), [])

    def test_cancelled(self) -> None:
        """Who cancels hears no more of it; what was not sent yet never is."""
        line = self.stage.befriend(self.bob)
        keys = [self.ask() for _ in range(UNDER_WAY + 1)]
        asks = self.asks(line)
        for key in (keys[-1], keys[0], keys[0]):
            self.stage.perform(self.stage.core.cancel(key, self.stage.now))
        self.assertEqual(line.take_all(), [Cancel(asks[0].n)])
        self.assertEqual(self.faults(), [])

    def test_killed(self) -> None:
        """A link that breaks leaves it open whether a question has arrived; it is not asked again."""
        self.know(self.bob)
        line = self.stage.befriend(self.bob)
        self.ask()
        line.close()
        self.assertEqual(self.faults(), [Fault.LOST])
        self.stage.pass_time(0.1)
        self.assertNotIn(self.bob.peer, self.stage.core.asking.talks)

    def test_refused(self) -> None:
        """Who has no answer says why."""
        line = self.stage.befriend(self.bob)
        key = self.ask()
        line.send(Answer(self.asks(line)[0].n, error="no such block"))
        self.assertEqual(self.stage.talked, [Answered(key, b"null", Fault.REFUSED, "no such block")])


class AgainTests(Case):
    """A neighbour that makes room for somebody else is still there."""

    def test_displaced(self) -> None:
        """What was open on the link that it has ended is said again on the next one, and marked so."""
        line = self.stage.befriend(self.bob)
        self.ask(b"7")
        [first] = self.asks(line)
        self.stage.take_dials()
        line.send(wire.Bye("displaced"))
        self.stage.pass_time(0.01)
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.bob.address]
        second = self.stage.connect(self.bob, dial)
        second.shake_hands()
        self.assertEqual([(ask.n, ask.again) for ask in self.asks(second)], [(first.n, True)])
        second.send(Answer(first.n))
        self.assertEqual(self.faults(), [None])

    def test_request_is_lost_if_the_next_link_has_a_newer_incarnation(self) -> None:
        """The peer may have restarted between the two links, and would handle the request twice."""
        line = self.stage.befriend(self.bob)
        self.ask(b"7")
        self.stage.take_dials()
        line.send(wire.Bye("displaced"))
        self.stage.pass_time(0.01)
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.bob.address]
        second = self.stage.connect(self.bob, dial)
        second.shake_hands(life=2)
        self.assertEqual((self.asks(second), self.faults()), ([], [Fault.LOST]))
        self.assertEqual(self.stage.core.asking.talks, {})

    def test_for_ever(self) -> None:
        """Who ends each link under a question has had it, or not; it is not asked for ever."""
        self.know(self.bob)
        line = self.stage.befriend(self.bob)
        self.ask(timeout=None)
        for _ in range(9):
            line.send(wire.Bye("done"))
            self.stage.pass_time(0.01)
            dials = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == self.bob.address]
            if not dials:
                break
            line = self.stage.connect(self.bob, dials[0])
            line.shake_hands()
        self.assertEqual(self.faults(), [Fault.LOST])
