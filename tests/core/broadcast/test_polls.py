"""Questions to everybody: whose they are is proven, and so is whose the answers are."""

from __future__ import annotations

import msgspec

from tests.core.broadcast.test_waves import NAME, Case
from tests.core.puppet import BEGINNING, NETWORK, OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Asked, Polled, PollState, Withdrawn
from twisted_p2p.core.broadcast.polls import AT_ONCE, BORNE, REPEATS, WAVES
from twisted_p2p.core.broadcast.waves import BURST, HELD, KEPT, RATE
from twisted_p2p.core.wire import Echo, Inquiry, Wave

VALUE = msgspec.Raw(b'{"a":1}')


def inquiry(puppet: Puppet, name: str = NAME, value: msgspec.Raw = VALUE) -> Inquiry:
    """A question of this peer to everybody."""
    signed = wire.inquiry_bytes(NETWORK, puppet.peer, name, "t", value)
    return Inquiry(puppet.peer, value, puppet.signer.sign(signed), "t")


def reply(puppet: Puppet, name: str = NAME, value: bytes = b"2") -> wire.Reply:
    """Its answer."""
    signed = wire.reply_bytes(NETWORK, puppet.peer, name, value)
    return puppet.peer, msgspec.Raw(value), puppet.signer.sign(signed)


class PollCase(Case):
    """A peer with three neighbours."""

    def told(self) -> list[object]:
        """What the application was told of questions."""
        kinds = (Asked, Polled, Withdrawn)
        told = [each for each in (*self.stage.talked, *self.stage.changes) if isinstance(each, kinds)]
        self.stage.talked.clear()
        self.stage.changes.clear()
        return told

    def answer(self, value: bytes = b"1", error: str = "", name: str = NAME) -> None:
        number = WAVES + int(name, 16)
        self.stage.perform(self.stage.core.answer(self.asker.peer, number, value, error, self.stage.now))

    def echoes(self, line: Line) -> list[tuple[list[tuple[str, bytes]], bool]]:
        """Who has answered what, and whether there may be more."""
        return [
            ([(peer, bytes(value)) for peer, value, _ in echo.answers], echo.more)
            for echo in self.taken(line)
            if isinstance(echo, Echo)
        ]


class OthersTests(PollCase):
    """What others ask."""

    def test_way(self) -> None:
        """A question is passed on, and handed over once; the answers go back together."""
        self.up.send(Wave(NAME, 2.0, question=inquiry(self.asker)))
        self.left.send(Wave(NAME, 2.0, question=inquiry(self.asker)))
        [passed] = self.taken(self.right)
        self.assertEqual(passed, Wave(NAME, 1.8, question=inquiry(self.asker)))
        self.assertEqual(self.told(), [Asked(self.asker.peer, WAVES + int(NAME, 16), "t", bytes(VALUE), True)])
        self.right.send(Echo(NAME, answers=[reply(self.two)]))
        self.assertEqual(self.echoes(self.up), [])
        self.answer()
        self.assertEqual(self.echoes(self.up), [([(self.two.peer, b"2"), (OWN, b"1")], False)])

    def test_no_answer(self) -> None:
        """Who has none says nothing; who takes too long is told that nobody waits."""
        self.left.close()
        self.right.close()
        for n, error in enumerate(("no", "")):
            self.up.send(Wave(f"{n:016x}", 0.5, question=inquiry(self.asker, f"{n:016x}")))
            self.told()
            if error:
                self.answer(error=error, name=f"{n:016x}")
            else:
                self.stage.pass_time(1)
                self.assertEqual(self.told(), [Withdrawn(self.asker.peer, WAVES + n)])
                self.answer(name=f"{n:016x}")
            self.assertEqual(self.echoes(self.up), [([], False)])

    def test_repeated(self) -> None:
        """A question that comes by a further wave is passed on and answered again, but not handed over again."""
        question = inquiry(self.asker)
        self.up.send(Wave(NAME, 2.0, question=question))
        self.left.send(Wave("1" * 16, 2.0, None, True, question, NAME, 0.5))
        self.assertEqual(len(self.told()), 1)
        for line in (self.up, self.right):
            self.taken(line)
        self.answer()
        self.up.send(Wave("2" * 16, 2.0, None, True, question, NAME, 0.5))
        self.stage.pass_time(0.01)
        [passed, *_] = self.taken(self.right)
        self.assertEqual(passed, Wave("2" * 16, 1.8, None, True, question, NAME, 0.5))
        self.assertEqual(self.told(), [])
        for line in (self.left, self.right):
            line.send(*(Echo(name) for name in (NAME, "1" * 16, "2" * 16)))
        self.up.send(Echo("1" * 16))
        self.assertEqual(self.echoes(self.up), [([(OWN, b"1")], False)] * 2)
        self.assertIn(([(OWN, b"1")], False), self.echoes(self.left))

    def test_repeated_without_end(self) -> None:
        """Nobody can have a question passed on more than a few times, nor asked again once its time is over."""
        question = inquiry(self.asker)
        self.up.send(Wave(NAME, 1.0, question=question))
        for n in range(100):
            self.left.send(Wave(f"{n:016x}", 1.0, None, True, question, NAME))
        self.assertEqual(len([each for each in self.taken(self.right) if isinstance(each, Wave)]), REPEATS)
        self.stage.pass_time(7200)
        self.told()
        self.taken(self.up)
        self.up.send(Wave(NAME, 1.0, question=question), Wave("f" * 16, 1.0, None, True, question, NAME))
        self.assertEqual((self.told(), self.taken(self.right)), ([], []))
        self.assertEqual(self.echoes(self.up), [([], False)] * 2)

    def test_asked_before_this_life(self) -> None:
        """What was asked before we started the life before may have answered: it is passed on, and not handed over."""
        self.stage.pass_time(1)
        up = self.stage.now - BEGINNING
        for name, age, told in (("1" * 16, up + 1, 0), ("2" * 16, up - 1, 1)):
            self.up.send(Wave("a" + name[1:], 2.0, None, True, inquiry(self.asker, name), name, age))
            self.assertEqual((len(self.told()), len(self.taken(self.left))), (told, 1))

    def test_delayed_wave_after_restart_is_not_delivered_again(self) -> None:
        """A wave's `age` omits its time in transit. The question is still passed on, and a new one is delivered."""
        self.up.send(Wave(NAME, 2.0, question=inquiry(self.asker)))
        self.assertEqual(len(self.told()), 1)
        self.stage = Stage(log=self.stage.log, now=self.stage.now + 0.5)
        up, left = self.stage.befriend(self.asker), self.stage.befriend(self.one)
        self.stage.pass_time(0.5)
        for name, told in ((NAME, 0), ("1" * 16, 1)):
            up.send(Wave("a" + name[1:], 2.0, None, True, inquiry(self.asker, name), name, 0.1))
            self.assertEqual((len(self.told()), len(self.taken(left))), (told, 1))

    def test_link_lost(self) -> None:
        """If a link ends by which answers were to come, who has asked is told, at the latest with the last answer."""
        self.up.send(Wave(NAME, 2.0, question=inquiry(self.asker)))
        self.left.close()
        self.stage.pass_time(0.3)
        self.assertEqual(self.taken(self.up), [Echo(NAME, more=True, cut=True)])
        self.right.send(Echo(NAME, cut=True))
        self.answer(error="no")
        self.assertEqual(self.taken(self.up), [Echo(NAME, cut=True)])

    def test_forged(self) -> None:
        """Nobody asks in another one's name, nor what that one has asked in another wave, or another text."""
        good = inquiry(self.asker)
        for name, bad in ((NAME, msgspec.structs.replace(good, peer=self.one.peer)), ("1" * 16, good)):
            self.up.send(Wave(name, 2.0, question=bad))
        self.up.send(Wave(NAME, 2.0, question=msgspec.structs.replace(good, value=msgspec.Raw(b"2"))))
        self.assertEqual((self.told(), self.taken(self.left)), ([], []))
        self.assertEqual(self.echoes(self.up), [([], False)] * 3)

    def test_slow_asker(self) -> None:
        """Who asks and does not read has answers wait, up to a bound for all together, and gets them later."""
        self.up.congest()
        names = [f"{n:016x}" for n in range(12)]
        long = msgspec.Raw(b'"%b"' % (b"x" * 4_000))
        for name in names:
            self.up.send(Wave(name, 60.0, question=inquiry(self.asker, name)))
            for _ in range(5):
                self.left.send(Echo(name, more=True, answers=[(self.one.peer, long, "0" * 128)] * 200))
        waves = self.stage.core.receipts.waves
        held = sum(len(value) for wave in waves._waves.values() for _, value, _ in wave.answers)
        self.assertGreater(held, HELD * 0.9)
        self.assertLessEqual(held, HELD)
        self.up.drain()
        self.stage.pass_time(1)
        self.assertGreater(sum(len(answers) for answers, _ in self.echoes(self.up)), 0.9 * HELD / 4_200)
        self.stage.pass_time(60)
        self.assertEqual(waves._held, 0)

    def test_flood(self) -> None:
        """Of one peer twenty questions are passed on at once, by whatever links they come, and then one a second."""
        for n in range(100):
            line = (self.up, self.left, self.right)[n % 3]
            line.send(Wave(f"{n:016x}", 2.0, question=inquiry(self.asker, f"{n:016x}")))
        self.assertEqual(len(self.told()), BORNE)
        self.up.send(Wave("f" * 16, 2.0, question=inquiry(self.one, "f" * 16)))
        self.assertEqual(len(self.told()), 1)

    def test_names(self) -> None:
        """Names of peers answer no question: with the answers they could be more than a line may have."""
        self.up.send(Wave(NAME, 2.0, question=inquiry(self.asker)))
        self.answer()
        for line in (self.left, self.right):
            line.send(Echo(NAME, "someone-", "somebody"))
        [echo] = self.taken(self.up)
        assert isinstance(echo, Echo)
        self.assertEqual((echo.peers, echo.lost, len(echo.answers)), ("", "", 1))

    def test_made_up(self) -> None:
        """Keys cost nothing, so all whom nobody knows are one: they count as who brings their questions."""
        for n in range(100):
            puppet, name = Puppet(0x81 + n), f"{n:016x}"
            self.up.send(Wave(name, 2.0, question=inquiry(puppet, name)))
        self.assertEqual(len(self.told()), BORNE)
        self.left.send(Wave("f" * 16, 2.0, question=inquiry(Puppet(0x81), "f" * 16)))
        self.assertEqual(len(self.told()), 1)


class OwnTests(PollCase):
    """What we ask."""

    def test_answers(self) -> None:
        """Only what a peer has signed for this very question is its answer."""
        self.stage.perform(self.stage.core.ask_all(5, "t", b"1", 2.0, self.stage.now))
        [wave] = self.taken(self.up)
        assert isinstance(wave, Wave)
        forged = (self.two.peer, *reply(self.one, wave.wave)[1:])
        self.up.send(Echo(wave.wave, answers=[reply(self.one, wave.wave), forged, reply(self.two)]))
        self.left.send(Echo(wave.wave))
        self.assertEqual(self.told(), [])
        self.right.send(Echo(wave.wave))
        self.assertEqual(self.told(), [Polled(5, {self.one.peer: b"2"})])

    def test_link_lost(self) -> None:
        """If a link was lost, here or elsewhere, it asks everybody once more, by all links; there is one result."""
        self.stage.perform(self.stage.core.ask_all(5, "t", b"1", 9.0, self.stage.now))
        [wave] = self.taken(self.up)
        assert isinstance(wave, Wave)
        self.left.send(wire.Prune(0))
        self.left.close()
        self.up.send(Echo(wave.wave, answers=[reply(self.one, wave.wave)]))
        self.right.send(Echo(wave.wave))
        self.stage.pass_time(0.01)
        [again] = self.taken(self.up)
        assert isinstance(again, Wave)
        self.assertEqual((again.question, again.repeats, again.all), (wave.question, wave.wave, True))
        self.assertEqual(self.told(), [])
        self.up.send(Echo(again.wave, answers=[reply(self.one, wave.wave), reply(self.two, wave.wave)]))
        self.right.send(Echo(again.wave, cut=True))
        self.stage.pass_time(0.6)
        [*_, third] = self.taken(self.right)
        assert isinstance(third, Wave)
        for line in (self.up, self.right):
            line.send(Echo(third.wave))
        self.assertEqual(self.told(), [Polled(5, {self.one.peer: b"2", self.two.peer: b"2"})])

    def test_many(self) -> None:
        """Those whose turn does not come in time end in time, and do not hold up later ones."""
        for n in range(40):
            self.stage.perform(self.stage.core.ask_all(n, "t", b"1", 1.5, self.stage.now))
        self.assertEqual(len(self.taken(self.up)), AT_ONCE)
        self.stage.pass_time(1.4)
        self.assertEqual((len(self.taken(self.up)), self.told()), (1, []))
        self.stage.pass_time(0.4)
        self.assertEqual(sorted(each.caller for each in self.told() if isinstance(each, Polled)), [*range(40)])
        self.stage.pass_time(1)
        self.stage.perform(self.stage.core.ask_all(40, "t", b"1", 1.5, self.stage.now))
        self.assertEqual(len(self.taken(self.up)), 1)

    def test_slow_machine(self) -> None:
        """If its time is up when its turn comes, a question is not sent: nobody takes a wave without time."""
        for n in range(AT_ONCE + 1):
            self.stage.perform(self.stage.core.ask_all(n, "t", b"1", 1.1, self.stage.now))
        self.taken(self.up)
        self.stage.pass_time(0.9)
        self.stage.stand_still(0.6)
        self.stage.pass_time(0)
        self.assertEqual(self.taken(self.up), [])
        self.stage.pass_time(0.3)
        self.assertEqual(sorted(each.caller for each in self.told() if isinstance(each, Polled)), [*range(AT_ONCE + 1)])

    def test_crowd(self) -> None:
        """However many others ask meanwhile, it gets its answers."""
        self.stage.perform(self.stage.core.ask_all(5, "t", b"1", 50.0, self.stage.now))
        [wave] = self.taken(self.up)
        assert isinstance(wave, Wave)
        for n in range(KEPT + BURST):
            self.ask(name=f"{n:016x}", wait=60.0)
            self.stage.pass_time(1 / RATE)
        self.assertGreater(self.stage.counts["waves_displaced"], 0)
        self.up.send(Echo(wave.wave, answers=[reply(self.one, wave.wave)]))
        self.stage.pass_time(10)
        self.assertEqual(self.told(), [Polled(5, {self.one.peer: b"2"}, PollState.UNFINISHED)])

    def test_time_up(self) -> None:
        """Once the time is up there is what has come."""
        self.stage.perform(self.stage.core.ask_all(5, "t", b"1", 1.0, self.stage.now))
        self.stage.pass_time(1.5)
        self.assertEqual(self.told(), [Polled(5, {}, PollState.UNFINISHED)])
