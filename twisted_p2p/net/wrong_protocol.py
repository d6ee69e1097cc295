"""Detects clients of other protocols by their first bytes, and logs them with a rate limit."""

import re

from twisted_p2p.net.logs.log_limits import BoundedLog

REPEAT_INTERVAL = 3_600.0
"""Seconds until the same address is logged again for the same protocol."""

# No pattern can match a frame, which starts with optional whitespace and a brace.
_PROTOCOLS = (
    ("HTTP, not p2p", re.compile(rb"(?:GET|HEAD|POST|PUT|DELETE|OPTIONS|PATCH|TRACE|CONNECT|PRI) ")),
    ("TLS, not p2p", re.compile(rb"\x16\x03")),
    ("SSH, not p2p", re.compile(rb"SSH-")),
    # A ten-character length prefix, followed by JSON.
    ("the first version of p2p, which is no longer supported", re.compile(rb"(?= *\d)[ \d]{10}(?:\{|\Z)")),
)


def detect_protocol(first: bytes) -> str:
    """Return a description of the protocol that starts with these bytes, or "" if it is not recognised."""
    return next((description for description, pattern in _PROTOCOLS if pattern.match(first)), "")


class WrongProtocolLog:
    """Logs wrong-protocol clients with a rate limit. A recurring client, such as a health check, is logged hourly."""

    def __init__(self) -> None:
        self._lines = BoundedLog(
            "Further such clients", "more connections from non-p2p clients were closed.", REPEAT_INTERVAL
        )

    def record(self, host: str, port: int, spoke: str, now: float) -> None:
        """Log that a client used another protocol and was disconnected."""
        text = "Closed the connection from {host} port {port}: the client used {spoke}."
        self._lines.emit(now, text, (host, spoke), host=host, port=port, spoke=spoke)
