"""What others say to us alone: what the application is told, and how much of it."""

from __future__ import annotations

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.pair import Pair
from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core.actions import Answered, Asked, Reason, Withdrawn
from twisted_p2p.core.direct.answering import BUSY, OPEN, OPEN_ALL
from twisted_p2p.core.direct.asking import Question
from twisted_p2p.core.direct.sendqueues import KEPT
from twisted_p2p.core.wire import Answer, Ask, Bye, Cancel

ONE = msgspec.Raw(b"1")


class Case(SynchronousTestCase):
    """One peer whose application answers as the test says, and Alice, who asks it."""

    def setUp(self) -> None:
        self.stage = Stage()
        self.alice = Puppet(0x10)
        self.line = self.stage.befriend(self.alice)

    def asked(self) -> list[int]:
        """The numbers of what the application was asked since this was last called."""
        numbers = [each.number for each in self.stage.talked if isinstance(each, Asked)]
        self.stage.talked.clear()
        return numbers

    def answer(self, number: int, value: bytes = b"2", peer: str = "", error: str = "") -> None:
        now = self.stage.now
        self.stage.perform(self.stage.core.answer(peer or self.alice.peer, number, value, error, now))

    def answers(self, line: Line | None = None) -> list[tuple[int, bytes, str]]:
        frames = (line or self.line).take_kind(Answer)
        return [(frame.n, bytes(frame.value), frame.error) for frame in frames if isinstance(frame, Answer)]


class AnswerTests(Case):
    """Questions and their answers."""

    def test_answer(self) -> None:
        """The application is told who asks what, and its answer goes back, once."""
        self.line.send(Ask(5, msgspec.Raw(b'{"from":3}'), "block"))
        self.assertEqual(self.stage.talked, [Asked(self.alice.peer, 5, "block", b'{"from":3}', True)])
        self.answer(5, b"[4]")
        self.answer(5, b"[5]")
        self.answer(6)
        self.assertEqual(self.answers(), [(5, b"[4]", "")])

    def test_any_order(self) -> None:
        """Answers go out when they are ready, whatever was asked before."""
        self.line.send(Ask(1, ONE), Ask(2, ONE))
        self.answer(2)
        self.answer(1, error="no")
        self.assertEqual(self.answers(), [(2, b"2", ""), (1, b"2", "no")])

    def test_cancelled(self) -> None:
        """The application hears that nobody waits any more, and what it answers then goes nowhere."""
        self.line.send(Ask(1, ONE), Cancel(1), Cancel(1), Cancel(9))
        self.assertEqual(self.stage.talked[1:], [Withdrawn(self.alice.peer, 1)])
        self.answer(1)
        self.assertEqual(self.answers(), [])

    def test_killed(self) -> None:
        """Whose link has broken waits for nothing any more."""
        self.line.send(Ask(1, ONE))
        self.line.close()
        self.assertEqual(self.stage.talked[1:], [Withdrawn(self.alice.peer, 1)])
        self.assertEqual(self.stage.core.answering.open, {})

    def test_link_is_kept(self) -> None:
        """A link on which somebody waits for an answer stays, and a while longer."""
        line = self.stage.meet(Puppet(0x11))
        line.send(Ask(1, ONE))
        self.stage.pass_time(5 * KEPT)
        self.answer(1, peer=line.puppet.peer)
        self.assertEqual(self.answers(line), [(1, b"2", "")])
        self.stage.pass_time(KEPT - 1)
        self.assertIsNone(line.ended)
        self.stage.pass_time(KEPT)
        assert line.ended is not None
        self.assertEqual(line.ended.reason, Reason.DONE)


class AgainTests(Case):
    """A question that is said again on another link, since the first one has ended kindly."""

    def setUp(self) -> None:
        super().setUp()
        self.line.send(Ask(1, ONE), Ask(2, ONE))
        self.assertEqual(self.asked(), [1, 2])

    def again(self, *numbers: int) -> Line:
        line = self.stage.meet(self.alice)
        line.send(*(Ask(number, ONE, again=True) for number in numbers))
        return line

    def test_once(self) -> None:
        """The application hears of it once, and its answer goes to where it was last asked for."""
        self.line.send(Bye("displaced"))
        line = self.again(1, 2, 3)
        self.assertEqual(self.asked(), [3])
        self.answer(1)
        self.assertEqual(self.answers(line), [(1, b"2", "")])

    def test_answered_meanwhile(self) -> None:
        """An answer that was written to the old link is sent again, be that gone or not."""
        self.answer(1)
        self.answers()
        self.assertEqual(self.answers(self.again(1)), [(1, b"2", "")])
        self.line.send(Bye("displaced"))
        self.answer(2)
        self.assertEqual(self.answers(self.again(2)), [(2, b"2", "")])
        self.assertEqual(self.asked(), [])

    def test_unwritten(self) -> None:
        """An answer for which the old link had no room is written to the new one."""
        self.line.congest()
        self.answer(1)
        self.assertEqual(self.answers(self.again(1)), [(1, b"2", "")])
        self.line.close()
        self.assertEqual(self.stage.core.answering.open, {})

    def test_without_end(self) -> None:
        """Who asks again and again, and reads nothing, has a long answer wait for it once."""
        self.answer(1, b'"%b"' % (b"x" * 250_000))
        lines = [self.stage.meet(self.alice) for _ in range(2)]
        for line in lines:
            line.congest()
        for number in range(200):
            lines[number % 2].send(Ask(1, ONE, again=True), Ask(1, ONE, again=True))
        waiting = [frame for queue in self.stage.core.outlets._waiting.values() for frame in queue.frames]
        self.assertLess(sum(len(frame.line) for frame in waiting), 300_000)
        for line in lines:
            line.drain()
        self.assertEqual([len(self.answers(line)) for line in lines], [0, 1])

    def test_forgotten(self) -> None:
        """What was answered so long ago that the answer is lost is not acted upon a second time."""
        self.answer(1)
        self.stage.core.answering._said.clear()
        [(number, _, error)] = self.answers(self.again(1))
        self.assertEqual((number, self.asked()), (1, []))
        self.assertIn("lost", error)

    def test_never(self) -> None:
        """If it is not asked again nobody wants to know."""
        self.line.send(Bye("displaced"))
        self.stage.pass_time(KEPT + 1)
        self.assertEqual(self.stage.talked, [Withdrawn(self.alice.peer, 1), Withdrawn(self.alice.peer, 2)])


class BoundTests(Case):
    """How much others may ask."""

    def test_one(self) -> None:
        """Of one peer so many questions are open; over that it hears that we are busy, and then loses its link."""
        self.line.send(*(Ask(1 + n, ONE) for n in range(OPEN + 1)))
        self.assertEqual(self.asked(), [*range(1, OPEN + 1)])
        self.assertEqual(self.answers(), [(OPEN + 1, b"null", BUSY)])
        self.answer(1)
        self.line.send(Ask(OPEN + 2, ONE))
        self.assertEqual(self.asked(), [OPEN + 2])
        for n in range(3_000):
            self.line.send(Ask(100 + n, ONE))
        assert self.line.ended is not None
        self.assertEqual(self.line.ended.reason, Reason.FLOODING)

    def test_unread(self) -> None:
        """Who reads no answers gets no further ones, however small its questions are."""
        self.line.congest()
        for n in range(2 * OPEN):
            self.line.send(Ask(1 + n, ONE))
            self.answer(1 + n, b"9" * 1_000)
        self.assertEqual(len(self.asked()), OPEN)
        self.line.drain()
        self.stage.pass_time(0.1)
        self.assertEqual(len(self.answers()), 2 * OPEN)
        self.assertEqual(self.stage.core.answering.open, {})

    def test_unread_for_ever(self) -> None:
        """Who goes on asking, and reads nothing at all, costs a bounded memory: its link ends."""
        self.line.congest()
        for n in range(1_500):
            self.line.send(Ask(1 + n, ONE))
        assert self.line.ended is not None
        self.assertEqual(self.line.ended.reason, Reason.STUCK)

    def test_all(self) -> None:
        """Of all peers together so many are open; nobody who asks the first one too many is to blame."""
        lines = [self.stage.meet(Puppet(0x20 + n)) for n in range(OPEN_ALL // OPEN + 1)]
        for line in lines:
            line.send(*(Ask(1 + n, ONE) for n in range(OPEN)))
        self.assertEqual(len(self.asked()), OPEN_ALL)
        self.assertEqual([line.ended for line in lines], [None] * len(lines))

    def test_bytes(self) -> None:
        """An answer for which there is no memory is none."""
        self.line.congest()
        self.stage.core.answering._bytes = 2**26 - 5
        self.line.send(Ask(1, ONE), Ask(2, ONE))
        self.answer(1, b"12345678")
        self.line.drain()
        self.assertEqual(self.answers(), [(1, b"null", BUSY)])


class PairTests(SynchronousTestCase):
    """Two real cores, whose links end at any time."""

    @settings(deadline=None)
    @given(st.lists(st.integers(0, 30), max_size=60))
    def test_displaced_at_any_time(self, choices: list[int]) -> None:
        """Whenever a link is ended for another one, each question is heard once, in order, and has its answer."""
        pair = Pair(met=True)
        one, two = pair.ends
        pair.dial_each_other()
        pair.run()
        heard: list[int] = []

        def answer() -> None:
            for asked in [each for each in two.talked if isinstance(each, Asked)]:
                heard.append(int(asked.value))
                two.perform(two.core.answer(one.core.peer, asked.number, asked.value, "", pair.now))
            two.talked.clear()

        for key, choice in enumerate(choices):
            one.perform(one.core.ask(two.core.peer, Question(key, b"%d" % key), None, pair.now))
            end = pair.ends[choice % 2]
            open_links = [link for link in end.core.links.by_id.values() if link.is_open]
            if choice < 6 and open_links:
                end.core.links.hang_up(open_links[0], Reason.DISPLACED)
                end.perform(end.core.wake(pair.now))
            for _ in range(choice % 7):
                if pair.choices:
                    pair.step(pair.choices[choice % len(pair.choices)])
            answer()
        for _ in range(20):
            pair.wake(1.0)
            answer()
        answers = [(each.key, each.value, each.fault) for each in one.talked if isinstance(each, Answered)]
        self.assertEqual(heard, [*range(len(choices))])
        self.assertEqual(sorted(answers), [(key, b"%d" % key, None) for key in range(len(choices))])
        self.assertEqual((one.core.asking.talks, two.core.answering.open), ({}, {}))
