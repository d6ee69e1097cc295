"""Fuzzes archive requests and responses."""

import atexit
import contextlib
import tempfile
from functools import cache
from typing import Any

import msgspec
from twisted.internet.defer import execute
from twisted.python.failure import Failure

from tests.fuzz.choices import Choices
from tests.fuzz.mutation import mutated
from tests.nodes.archive.test_database import ANN, BOB, US, bundle
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import (
    PACKED_MAX,
    PAGE_BYTES,
    TOPIC,
    LossReply,
    PageServer,
    read_block,
    read_inventory,
    unpack,
)
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.pull.jobs import BadReply

PEER = f'"{ANN}"'
REQUESTS = (
    '{"after":0}',
    '{"after":3,"until":9223372036854775807,"begin":7}',
    f'{{"ranges":[[{PEER},7,1,9],["{BOB}",7,2,9223372036854775807]],"begin":0}}',
    f'{{"behind":[{PEER},7,2]}}',
    '{"behind":["",0,0]}',
    f'{{"lost_behind":[{PEER},7]}}',
    '{"after":0,"suspect":7}',
    f'{{"ranges":[[{PEER},7,1,9]],"suspect":0}}',
)
NUMBERS = ("0", "-1", "9223372036854775807", "9223372036854775808", "1e400", "null", '"1"', "[]", "1.5", "true")

UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The errors that JSON decoding may raise before the archive or its client sees the data."""


@cache
def folder() -> tempfile.TemporaryDirectory[str]:
    """Return the archive's directory, which is removed when the process exits."""
    return tempfile.TemporaryDirectory(prefix="p2p-fuzz-")


@cache
def server() -> PageServer:
    """Return the server of a small archive."""
    database = open_sqlite(f"{folder().name}/archive", "p2p")
    atexit.register(database.close)  # Windows cannot remove an open database.
    database.add([bundle(seq, "x" * seq, origin=origin) for origin in (ANN, BOB) for seq in (1, 2, 3, 7, 8)])
    return PageServer(database, execute)


def fuzz_archive(data: bytes) -> None:
    """Check that a request yields a readable page or AskError, and that a response parses or is rejected."""
    choices = Choices(data)
    text = choices.pick(REQUESTS)
    for _ in range(choices.below(3)):
        text = text.replace(choices.pick(("0", "7", "9", PEER)), choices.pick(NUMBERS), 1)
    line = mutated(text.encode(), choices) if choices.chance(2) else text.encode()
    with contextlib.suppress(*UNREADABLE):
        value = msgspec.json.decode(line)
        answer = ask(value)
        if answer is not None and "held" in answer:
            answer = msgspec.json.decode(msgspec.json.encode(answer))
            assert read_inventory(answer, tuple(value["behind"])) == [*map(tuple, answer["held"])]
        elif answer is not None and "lost" in answer:
            msgspec.convert(answer, LossReply)
        elif answer == {}:
            assert "suspect" in value
        elif answer is not None:
            read, packed = read_block(answer)
            assert len(packed) <= read.size < PAGE_BYTES
            if not value.get("begin"):
                assert len(unpack(packed)) <= 10
    # Also parse the same bytes as a response from an archive.
    for untrusted in (choices.rest(), line):
        with contextlib.suppress(BadReply):
            assert sum(map(len, unpack(untrusted))) <= PACKED_MAX
        with contextlib.suppress(ValueError, *UNREADABLE):
            read_block(msgspec.json.decode(untrusted))
        with contextlib.suppress(ValueError, *UNREADABLE):
            read_inventory(msgspec.json.decode(untrusted), ("", 0, 0))


def ask(request: Any) -> dict[str, Any] | None:
    """Return the archive's response, or None if it rejects the request."""
    answers: list[Any] = []
    try:
        server().answer(Direct(request, US, TOPIC, 0.0, True)).addBoth(answers.append)
    except AskError:
        return None
    [answer] = answers
    if isinstance(answer, Failure):
        answer.raiseException()
    found: dict[str, Any] = answer
    return found
