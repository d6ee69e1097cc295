"""Detects clients of other protocols by their first bytes, and logs them with a rate limit."""

from __future__ import annotations

import re

from twisted_p2p.net.boundedlog import BoundedLog, Recent

AGAIN = 3_600.0
"""Seconds until the same address is logged again for the same protocol."""

# No pattern can match a frame, which starts with optional whitespace and a brace.
_PROTOCOLS = (
    ("HTTP, not p2p", re.compile(rb"(?:GET|HEAD|POST|PUT|DELETE|OPTIONS|PATCH|TRACE|CONNECT|PRI) ")),
    ("TLS, not p2p", re.compile(rb"\x16\x03")),
    ("SSH, not p2p", re.compile(rb"SSH-")),
    # A ten-character length prefix, followed by JSON.
    ("the first version of p2p, which is no longer supported", re.compile(rb"(?= *\d)[ \d]{10}(?:\{|\Z)")),
)


def what_it_spoke(first: bytes) -> str:
    """Return a description of the protocol that starts with these bytes, or "" if it is not recognised."""
    return next((words for words, beginning in _PROTOCOLS if beginning.match(first)), "")


class StrangerLog:
    """Logs wrong-protocol clients with a rate limit. A recurring client, such as a health check, is logged hourly."""

    def __init__(self) -> None:
        self._recent = Recent(AGAIN)
        self._lines = BoundedLog("Further such clients", "more connections from non-p2p clients were closed.")

    def met(self, host: str, port: int, spoke: str, now: float) -> None:
        """Log that a client used another protocol and was disconnected."""
        if self._recent.has(host, spoke, now):
            return
        said = "Closed the connection from {host} port {port}: the client used {spoke}."
        if self._lines.say(now, said, host=host, port=port, spoke=spoke):
            self._recent.add(host, spoke, now)
