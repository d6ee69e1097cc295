"""Server-sent event ids, which tell the peer how far a reconnecting client has read, and in which log.

Like a cursor, an id consists only of digits, because a client may store it as a number.
"""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.queries import log_created_at
from twisted_p2p.nodes.node import Node

_CURSOR_DIGITS, _DATE_DIGITS, _LOG_DIGITS = 16, 13, 8
"""The widths in digits of the cursor, the Unix time in milliseconds, and the log number."""


@attrs.frozen
class EventId:
    """A client's position in the event stream.

    Attributes:
        cursor: How far the client has read the log.
        log: The log number, or None if the client sent only a cursor.
        date: When the id was issued, as Unix time in milliseconds.
        is_live: The client has switched over from another log. Messages from before this peer joined are skipped,
            because the client may already have them.
    """

    cursor: int
    log: int | None = None
    date: int = 0
    is_live: bool = False

    @classmethod
    def read(cls, text: str) -> EventId | None:
        """Parse an id or a bare cursor. Return None if the text is neither."""
        if not (text.isascii() and text.isdigit()):
            return None
        if len(text) <= _CURSOR_DIGITS:
            return cls(int(text))
        if len(text) != 1 + _LOG_DIGITS + _DATE_DIGITS + _CURSOR_DIGITS:
            return None
        log, rest = text[1 : 1 + _LOG_DIGITS], text[1 + _LOG_DIGITS :]
        return cls(int(rest[_DATE_DIGITS:]), int(log), int(rest[:_DATE_DIGITS]), text[0] == "2")

    def __str__(self) -> str:
        kind = 2 if self.is_live else 1
        return f"{kind}{self.log:0{_LOG_DIGITS}}{self.date:0{_DATE_DIGITS}}{self.cursor:0{_CURSOR_DIGITS}}"


def log_number(node: Node) -> int:
    """Return a number that identifies a node's log. It differs for another peer, and for a new log of the same peer."""
    begun = log_created_at(node.shell.core)
    number: int = (int(node.peer[:16], 16) + begun) % 10**_LOG_DIGITS
    return number
