"""Fuzzes bundle bodies through decoding, terminal rendering and the events file."""

import json
import re
import unicodedata

import msgspec

from tests.fuzz.sizes import memory
from twisted_p2p.core.actions import Bundle
from twisted_p2p.nodes.codec.messages import decode
from twisted_p2p.nodes.event_json import encode_lines, events_of
from twisted_p2p.run.console.console import ConsoleStyle

FACTOR, CONSTANT = 64, 4096
"""The memory limit for decoded messages: bytes per byte of the bundle, plus a constant."""
_ORIGIN = "ab" * 32
_ORDER = ("LRO", "RLO", "LRE", "RLE", "PDF", "LRI", "RLI", "FSI", "PDI")
_CONTROLS = re.compile(rb"[\x00-\x09\x0b-\x1f\x7f]")
_STYLE = ConsoleStyle()


def fuzz_bodies(data: bytes) -> None:
    """Check that a signed bundle body is rendered without terminal control characters.

    Only valid JSON reaches this stage, because the frame decoder rejects everything else.
    """
    try:
        body = msgspec.json.decode(data, type=msgspec.Raw)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return
    messages = decode(Bundle(_ORIGIN, 1, 1, body, number=1))
    assert memory([m.message for m in messages]) <= FACTOR * len(data) + CONSTANT
    shown = _STYLE.render(0.0, messages)
    check_shown(shown, len(messages))
    lines = encode_lines(events_of(0.0, messages))
    check_shown(lines, len(messages))
    for line, message in zip(lines.splitlines(), messages, strict=True):
        assert json.loads(line)["id"] == message.id


def check_shown(shown: bytes, lines: int) -> None:
    """Assert that the output has `lines` lines and no control, line separator or bidirectional characters."""
    assert shown.count(b"\n") == lines
    assert not _CONTROLS.search(shown)
    if not shown.isascii():
        for character in shown.decode():
            assert character == "\n" or unicodedata.category(character) not in ("Cc", "Zl", "Zp"), ascii(character)
            assert unicodedata.bidirectional(character) not in _ORDER, ascii(character)
