"""Links for pieces: an asker and a giver, whose bytes go to and fro in memory."""

from __future__ import annotations

import os
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.buckets import Bucket
from twisted_p2p.core.direct.transfers import TAKEN
from twisted_p2p.errors import AskError, PeerLost
from twisted_p2p.net.pieceformat import Part
from twisted_p2p.net.pieces import (
    ASKED_PATIENCE,
    CHUNK,
    DISK_PATIENCE,
    FOREIGN_MAX,
    IDLE,
    LINE_MAX,
    QUESTIONS,
    QUESTIONS_LEAST,
    READY,
    UNUSED,
    PieceLink,
    PieceLinks,
)

FILE = "f" * 64


class Wire:
    """What one end writes. Like a socket it takes more than it wants, and then says so."""

    def __init__(self) -> None:
        self.written, self.is_aborted = b"", False
        self.end: Any = None

    def write(self, data: bytes) -> None:
        self.written += data
        if len(self.written) > CHUNK and self.end is not None:
            self.end.pause()

    def abortConnection(self) -> None:
        self.is_aborted = True


class Pair:
    """Both ends. `parts`: what the giver has of the file."""

    def __init__(
        self,
        parts: dict[int | str, bytes],
        pace: Bucket | None = None,
        waits: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self.clock, self.parts = clock or Clock(), parts
        self.up, self.down = Wire(), Wire()
        self.asker = PieceLink("g", self.up, self.clock, waits=waits)
        self.giver = self.down.end = PieceLink("a", self.down, self.clock, self.find, pace=pace)

    def find(self, file: str, part: int | str) -> Part | None:
        data = self.parts.get(part) if file == FILE else None
        if data is None:
            return None

        def read(begin: int, most: int) -> Deferred[bytes | None]:
            return succeed(self.parts[part][begin : begin + most] if part in self.parts else None)

        return Part(len(data), read, 5)

    def exchange(self, cut: int = 10**9) -> None:
        """Carry what was written, in reads of so many bytes, until nothing more is said."""
        while self.up.written or self.down.written:
            for wire, reader in ((self.up, self.giver), (self.down, self.asker)):
                data, wire.written = wire.written, b""
                for begin in range(0, len(data), cut):
                    reader.received(data[begin : begin + cut])
            self.giver.go_on()


class PieceLinkTests(SynchronousTestCase):
    """What one asks the other gives."""

    @given(st.lists(st.integers(1, 3 * CHUNK), min_size=1, max_size=4), st.integers(50_000, CHUNK))
    def test_given(self, sizes: list[int], cut: int) -> None:
        """Each answer is whole, and belongs to its question, however the bytes arrive."""
        pair = Pair({number: os.urandom(size) for number, size in enumerate(sizes)})
        asked = [pair.asker.get(FILE, number, size) for number, size in enumerate(sizes)]
        pair.exchange(cut)
        self.assertEqual([self.successResultOf(each) for each in asked], [*pair.parts.values()])

    def test_bytewise(self) -> None:
        """Also if they arrive one by one."""
        pair = Pair({"list": b"abc", 0: b"\n{"})
        asked = [pair.asker.get(FILE, "list", 3), pair.asker.get(FILE, 0, 2)]
        pair.exchange(1)
        self.assertEqual([self.successResultOf(each) for each in asked], [b"abc", b"\n{"])
        self.assertEqual(pair.asker.proposals, {FILE: 5})

    def test_not_there(self) -> None:
        """What is not there, or has another size, is an error, and the link goes on."""
        pair = Pair({0: b"abc"})
        wrong = [pair.asker.get(FILE, 1, 3), pair.asker.get("0" * 64, 0, 3), pair.asker.get(FILE, 0, 4)]
        right = pair.asker.get(FILE, 0, 3)
        pair.exchange()
        for each in wrong:
            self.failureResultOf(each, AskError)
        self.assertEqual(self.successResultOf(right), b"abc")

    def test_changed(self) -> None:
        """A file that changes while a piece of it is written ends the link: no more can be said."""
        pair = Pair({0: bytes(5 * CHUNK)})
        asked = pair.asker.get(FILE, 0, 5 * CHUNK)
        pair.giver.received(pair.up.written)
        pair.parts.clear()
        pair.giver.go_on()
        self.assertTrue(pair.down.is_aborted)
        pair.asker.lost()
        self.failureResultOf(asked, PeerLost)
        self.failureResultOf(pair.asker.get(FILE, 0, 1), PeerLost)
        self.assertEqual(pair.clock.getDelayedCalls(), [])

    def test_too_much(self) -> None:
        """Who sends more than was asked for, or what nobody has asked for, or a line without an end, is cut off."""
        for line in (b'{"title":"#GIVEN","bytes":4}\n', b'{"title":"#GIVEN","bytes":-1}\n', b"x" * (LINE_MAX + 1)):
            pair = Pair({})
            pair.asker.get(FILE, 0, 3).addErrback(lambda _: None)
            pair.asker.received(line)
            self.assertTrue(pair.up.is_aborted, line)
        pair = Pair({})
        pair.asker.received(b'{"title":"#GIVEN","bytes":0}\n')
        self.assertTrue(pair.up.is_aborted)

    def test_too_many(self) -> None:
        """Who asks on and on, and takes nothing, is cut off; what it has not taken is not read from the disk."""
        pair = Pair({0: bytes(9 * CHUNK)})
        question = b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode()
        pair.giver.received(question * QUESTIONS)
        self.assertLess(len(pair.down.written), 3 * CHUNK)
        self.assertFalse(pair.down.is_aborted)
        pair.giver.received(question * 2)
        self.assertTrue(pair.down.is_aborted)

    def test_late_words(self) -> None:
        """Lines that were on their way when the link became one for pieces are ignored; so is nonsense."""
        pair = Pair({0: b"abc"})
        for end in (pair.asker, pair.giver):
            end.received(b'{"title":"#PING","n":1}\nnonsense\n[]\n\n')
        asked = pair.asker.get(FILE, 0, 3)
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_undecodable_lines_are_ignored(self) -> None:
        """Deep nesting and invalid UTF-8 raise nothing at either end, and the link keeps working."""
        pair = Pair({0: b"abc"})
        for end in (pair.asker, pair.giver):
            end.received(b'{"x":' + b"[" * 1_010 + b"\n")
            end.received(b'{"title":"#PIECE","file":"\xff","part":0}\n{"title":"\xff"}\n')
        asked = pair.asker.get(FILE, 0, 3)
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_invalid_hints_are_dropped(self) -> None:
        """A piece arrives even if the optional fields of its header are out of range or have the wrong type."""
        for hint in (b"-1", b"9" * 400, b'"none"', b"1.5", b"true", b"[]"):
            pair = Pair({})
            asked = pair.asker.get(FILE, 0, 3)
            pair.asker.received(b'{"title":"#GIVEN","bytes":3,"next":%b,"room":%b}\nabc' % (hint, hint))
            self.assertEqual((self.successResultOf(asked), pair.asker.proposals), (b"abc", {}), hint)

    def test_many_files(self) -> None:
        """Many fetches can share a link: no more is asked at a time than may be, and each hears of its own bytes."""
        parts = {number: b"%02d" % number for number in range(50)}
        pair, heard = Pair(dict(parts)), list[int]()
        asked = [pair.asker.get(FILE, number, 2, lambda number=number: heard.append(number)) for number in parts]
        self.assertEqual(pair.up.written.count(b"#PIECE"), QUESTIONS_LEAST)
        for number in (3, 30):
            asked[number].addErrback(lambda _: b"no").cancel()
            parts[number] = b"no"
        pair.exchange()
        self.assertEqual([self.successResultOf(each) for each in asked], [*parts.values()])
        self.assertEqual(heard, [number for number in parts if number not in (3, 30)])

    def test_foreign_lines(self) -> None:
        """They are ignored up to a bound: half a million at once end the link after a thousand of them."""
        for line in (b"", b'{"title":"#PING","n":1}'):
            pair = Pair({0: b"abc"})
            for end, wire in ((pair.asker, pair.up), (pair.giver, pair.down)):
                end.received((line + b"\n") * FOREIGN_MAX)
                self.assertFalse(wire.is_aborted)
                end.received(line + b"\n")
                self.assertTrue(wire.is_aborted)

    def test_many_questions_at_once(self) -> None:
        """More questions in one read than may wait end the link before one is answered, also for what is not there."""
        pair = Pair({})
        pair.giver.received(b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode() * (QUESTIONS + 1))
        self.assertEqual((pair.down.is_aborted, pair.down.written), (True, b""))

    def test_ready(self) -> None:
        """Who was dialled by the giver asks once that one is ready."""
        pair = Pair({0: b"abc"}, waits=True)
        asked = pair.asker.get(FILE, 0, 3)
        self.assertEqual(pair.up.written, b"")
        pair.asker.received(b'{"title":"#PONG","n":1}\n' + READY + b"\n")
        pair.exchange()
        self.assertEqual(self.successResultOf(asked), b"abc")

    def test_silence(self) -> None:
        """An asker waits for so long for each sign of life, and a giver for a question or room."""
        pair = Pair({0: bytes(9 * CHUNK)})
        asked = pair.asker.get(FILE, 0, 9 * CHUNK)
        pair.giver.received(pair.up.written)
        for _ in range(4):
            pair.clock.advance(ASKED_PATIENCE - 1)
            pair.asker.received(pair.down.written)
            pair.down.written = b""
            pair.giver.go_on()
        self.assertFalse(pair.up.is_aborted)
        pair.clock.advance(ASKED_PATIENCE)
        pair.clock.advance(ASKED_PATIENCE)
        self.assertTrue(pair.up.is_aborted)
        self.failureResultOf(asked, PeerLost)
        pair.clock.advance(IDLE)
        self.assertTrue(pair.down.is_aborted)
        self.assertEqual(pair.clock.getDelayedCalls(), [])

    def test_unused(self) -> None:
        """It is told when nobody takes a piece for a while, whatever else is asked; and when somebody does again."""
        told = list[bool]()
        pair = Pair({0: b"abc", "held": b"x"})
        pair.giver = PieceLink("a", pair.down, pair.clock, pair.find, tell_unused=told.append)
        for _ in range(3):
            pair.clock.advance(UNUSED - 1)
            pair.asker.get(FILE, 0, 3)
            pair.exchange()
        self.assertEqual(told, [])
        for _ in range(2):
            pair.asker.get(FILE, "held", 1)
            pair.exchange()
            pair.clock.advance(UNUSED - 1)
        self.assertEqual(told, [True])
        pair.asker.get(FILE, 0, 3)
        pair.exchange()
        self.assertEqual(told, [True, False])

    def test_sleeping_disk(self) -> None:
        """What waits for a disk does not hold up other answers: it is said not to be there, until the disk is awake."""
        pair, reads = Pair({1: b"awake", 2: b"too"}), list[Deferred[bytes | None]]()

        def read(begin: int, most: int) -> Deferred[bytes | None]:
            reads.append(Deferred())
            return reads[-1]

        find = pair.find
        pair.giver._find = lambda file, part: Part(9 * CHUNK, read) if part == 0 else find(file, part)
        asked = [pair.asker.get(FILE, part, size) for part, size in ((0, 9 * CHUNK), (1, 5), (0, 9 * CHUNK), (2, 3))]
        pair.exchange()
        self.assertNoResult(asked[1])
        for _ in range(2):
            pair.clock.advance(DISK_PATIENCE)
            pair.exchange()
        for number in (0, 2):
            self.failureResultOf(asked[number], AskError)
        self.assertEqual([self.successResultOf(asked[number]) for number in (1, 3)], [b"awake", b"too"])
        self.assertTrue(all(each.called for each in reads), "nobody waits for them any more")

    def test_slow_giver(self) -> None:
        """A link on which we give slowly, because of our own bound, is in use."""
        told, clock = list[bool](), Clock()
        part = Part(3_000, lambda begin, most: succeed(bytes(most)))
        giver = PieceLink("a", Wire(), clock, lambda *_: part, False, Bucket(1_000, 100), told.append)
        giver.received(b'{"title":"#PIECE","file":"%b","part":0}\n' % FILE.encode())
        clock.pump([1.0] * 15)
        self.assertEqual((told, giver.has_ended), ([], False))
        giver.end()
        self.assertEqual(clock.getDelayedCalls(), [])

    def test_slow_for_many(self) -> None:
        """However many share a slow uplink, each gets something now and then, and none gives up."""
        clock, pace, piece = Clock(), Bucket(CHUNK, 200_000), bytes(2 * CHUNK)
        pairs = [Pair({0: piece}, pace, clock=clock) for _ in range(TAKEN)]
        asked = [pair.asker.get(FILE, 0, len(piece)) for pair in pairs]
        for _ in range(2 * TAKEN * len(piece) // 200_000):
            for pair in pairs:
                pair.exchange()
            clock.advance(1)
        for each in asked:
            self.assertTrue(self.successResultOf(each) == piece)

    def test_pace(self) -> None:
        """A giver with a bound keeps to it, whoever asks."""
        pair = Pair({0: bytes(11 * CHUNK)}, Bucket(CHUNK, CHUNK))
        asked = pair.asker.get(FILE, 0, 11 * CHUNK)
        while not asked.called:
            pair.exchange()
            pair.clock.advance(0.25)
        self.assertEqual(round(pair.clock.seconds()), 10)  # the first one at once


class OpenTests(SynchronousTestCase):
    """Links that this peer opens."""

    def test_given_up(self) -> None:
        """If nobody wants the link any more just as it is there, it ends at once, and takes no place at the giver."""
        clock = Clock()
        links = PieceLinks(lambda call: None, clock)
        opening = links.open(FILE)
        link = links.handed(HandOver(1, FILE, give=False, is_ours=True), Wire())
        assert link is not None
        opening.cancel()
        self.failureResultOf(opening, CancelledError)
        clock.advance(0)
        self.assertTrue(link.has_ended)
