"""The facts that an application publishes about its peer: converts them for the record, and back."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import parse_qsl, urlencode

from twisted_p2p.core.directory.reachability import PROTOCOL_ROOM
from twisted_p2p.core.wire.fields import MORE_MAX

ROOM = MORE_MAX - PROTOCOL_ROOM - len("&")
"""Characters that it may take, encoded as in a URL."""
OURS = "p2p"
"""The names that begin so are the protocol's: of facts, and of what peers are asked about."""


def write_about(about: Mapping[str, str] | None) -> str:
    """Facts as they travel. Raises TypeError, ValueError."""
    if about is None:
        return ""
    if not isinstance(about, Mapping) or not all(isinstance(text, str) for pair in about.items() for text in pair):
        raise TypeError(f"about is a dict of texts, like {{'nick': 'ann'}}, and not {about!r}.")
    if any(name.startswith(OURS) for name in about):
        raise ValueError(f"Names in about can't begin with {OURS!r}: those are the protocol's.")
    try:
        written = urlencode(about)
    except UnicodeEncodeError as error:
        raise ValueError(f"about has a character that UTF-8 can't express: {error.reason}.") from None
    if len(written) > ROOM:
        raise ValueError(f"about takes {len(written)} characters, encoded as in a URL; the limit is {ROOM}.")
    return written


def read_about(more: str) -> dict[str, str]:
    """What the application of a peer says, from its record; the first pair of a name counts."""
    said = dict[str, str]()
    for name, value in parse_qsl(more, keep_blank_values=True):
        if not name.startswith(OURS):
            said.setdefault(name, value)
    return said
