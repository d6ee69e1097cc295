"""Pages of an archive, as they are requested and sent."""

from __future__ import annotations

import base64
import binascii
import zlib
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_p2p.errors import AskError
from twisted_p2p.nodes.archive.database import Database, DatabaseAway, WrongDatabase
from twisted_p2p.nodes.archive.ranges import Place, Range
from twisted_p2p.nodes.archive.worker import Call
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.pull.replies import Count, PeerId
from twisted_p2p.nodes.wireerrors import ARCHIVE_BAD_REQUEST, ARCHIVE_FILLING

TOPIC = "p2p-archive"
"""The topic of questions for pages."""
ROLES, ARCHIVE = "roles", "archive"
"""The fact by which others find an archive, and the word in it."""
PAGE_BYTES = 524_288
"""Bytes of the lines of a page; a longer line is a page by itself."""
BLOCK = 180_000
"""Bytes of a packed page in one answer. In Base64 they are 240,000, for which an answer has room."""
AT_ONCE = 8
"""Peers that are answered at the same time. Each of them may ask one question at a time."""
RANGES_MAX = 100
"""Ranges that may be asked for at once."""
LINES_MAX = 100_000
"""Lines of a page that are taken from an archive. No archive sends more than some thousands."""
PACKED_MAX = 16 * 1024 * 1024
"""Bytes of a page that are taken from an archive, packed or not."""
_BUSY = "This archive is busy: ask again in a moment."


Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
"""An integer in a request: any that the database can compare. Replies have the narrower `Count`."""


class PageQuestion(msgspec.Struct):
    """Which page is wanted.

    Attributes:
        after: the number of the last bundle that is there already.
        until: the number of the last bundle of the page, where more of a page is wanted that is there in part.
        begin: how many bytes of the packed page are there already.
    """

    after: Number
    until: Number | None = None
    begin: Number = 0


class RangesQuestion(msgspec.Struct):
    """Which bundles are wanted, by their streams. `begin` is as for a page."""

    ranges: Annotated[list[tuple[PeerId, Number, Number, Number]], msgspec.Meta(max_length=RANGES_MAX)]
    begin: Number = 0


class HeldQuestion(msgspec.Struct):
    """Asks which bundles there are behind a place, in the order of origins, epochs and seqs."""

    behind: tuple[Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{64})?\\Z")], Number, Number]


class Answer(msgspec.Struct):
    """Some of a packed page.

    Attributes:
        last: the number of the last bundle of the page; to a question for ranges, how many of these it has wholly.
        total: the number of the last bundle in the archive; to a question for ranges, how many were asked for.
        size: bytes of the packed page.
        data: in Base64.
    """

    last: Count
    total: Count
    size: Count
    data: str


class Held(msgspec.Struct):
    """Ranges of bundles that an archive has: of each its origin, epoch, first and last seq."""

    held: list[tuple[PeerId, Count, Count, Count]]


def pack(lines: Sequence[bytes]) -> bytes:
    """Lines as a packed page. The same lines give the same bytes."""
    return zlib.compress(b"\n".join(lines), 1)


def unpack(packed: bytes) -> list[bytes]:
    """The lines of a page. Raises ValueError where it is none, or is too long."""
    reader = zlib.decompressobj()
    try:
        data = reader.decompress(packed, PACKED_MAX)
    except zlib.error as error:
        raise ValueError(f"a page that can't be unpacked: {error}") from None
    if not reader.eof:
        raise ValueError("a page that is too long, or has no end")
    if data.count(b"\n") >= LINES_MAX:
        raise ValueError("a page of too many lines")
    return data.split(b"\n") if data else []


def read_answer(value: Any) -> tuple[Answer, bytes]:
    """An answer, and the bytes in it. Raises ValueError."""
    try:
        answer = msgspec.convert(value, Answer)
        data = base64.b64decode(answer.data, validate=True)
    except (msgspec.ValidationError, binascii.Error) as error:
        raise ValueError(f"no page: {error}") from None
    if answer.size > PACKED_MAX:
        raise ValueError("a page that is too long")
    return answer, data


def read_held(value: Any, behind: Place) -> list[Range]:
    """The ranges that an archive has behind a place. Raises ValueError."""
    try:
        held = [Range(*each) for each in msgspec.convert(value, Held).held]
    except msgspec.ValidationError as error:
        raise ValueError(f"no ranges: {error}") from None
    end = behind
    for each in held:
        if not end < each[:3] <= (each.origin, each.epoch, each.last):
            raise ValueError("ranges without an order")
        end = each.origin, each.epoch, each.last
    return held


@attrs.define(eq=False)
class PageServer:
    """Answers those who ask for pages.

    Args:
        call: calls what waits for the database.
        is_filling: tells whether this archive is new, and has only a part of the messages so far.
    """

    database: Database
    call: Call
    is_filling: Callable[[], bool] = lambda: False
    _asking: set[str] = attrs.field(factory=set)

    def answer(self, direct: Direct) -> Deferred[dict[str, Any]]:
        """A page, or what the archive has. Raises AskError."""
        try:
            # An older version ignores fields that it does not know. So a new kind of question has no field `after`.
            kinds = {"ranges": RangesQuestion, "behind": HeldQuestion}
            asked = direct.message if isinstance(direct.message, dict) else {}
            question = msgspec.convert(asked, next((kinds[name] for name in kinds if name in asked), PageQuestion))
        except msgspec.ValidationError:
            raise AskError(ARCHIVE_BAD_REQUEST) from None
        if self.is_filling():
            raise AskError(ARCHIVE_FILLING)
        if direct.origin in self._asking or len(self._asking) >= AT_ONCE:
            raise AskError(_BUSY)
        self._asking.add(direct.origin)
        answered: Deferred[dict[str, Any]] = Deferred()

        def done(result: dict[str, Any] | Failure) -> None:
            # A peer that has withdrawn its question has to wait, too, until the database has finished with that.
            self._asking.discard(direct.origin)
            if answered.called:
                return
            if isinstance(result, Failure) and result.check(DatabaseAway, WrongDatabase):
                result = Failure(AskError("The database of this archive does not answer."))
            answered.callback(result)

        self.call(lambda: self._find(question)).addBoth(done)
        return answered

    def _find(self, question: PageQuestion | RangesQuestion | HeldQuestion) -> dict[str, Any]:
        if isinstance(question, HeldQuestion):
            return {"held": self.database.held(question.behind)}
        if isinstance(question, RangesQuestion):
            ranges = [Range(*each) for each in question.ranges]
            lines, last = self.database.part(ranges, PAGE_BYTES)
            total = len(ranges)
        else:
            lines, last, total = self.database.page(question.after, PAGE_BYTES, question.until)
        packed = pack(lines)
        data = base64.b64encode(packed[question.begin : question.begin + BLOCK]).decode()
        return {"last": last, "total": total, "size": len(packed), "data": data}
