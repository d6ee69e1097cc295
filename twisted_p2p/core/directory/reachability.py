"""Encodes a peer's reachability and protocol level in the `more` field of its record.

`more` holds URL-encoded pairs. Keys that start with `p2p` belong to the protocol, come first and take at most 128
characters. The remaining 383 characters belong to the application.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

import attrs

from twisted_p2p.core.groups import is_public

PROTOCOL_ROOM = 128
"""The characters of `more` that are reserved for the protocol. The rest are for application metadata."""
DOORS = 3
"""The maximum number of relays that a record names."""
_DIGITS = 16
"""The length of the id prefix that names a relay. Forging a matching key is impractical and gains nothing."""
_DOOR = re.compile(rf"[0-9a-f]{{{_DIGITS}}}\Z")
_DOORS, _AT, _LEVEL = "p2p-doors", "p2p-at", "p2p"
TALKS, PUNCHES = 2, 3
"""The levels that introduce the frames for requests, relayed messages, waves and pieces; and `#PUNCH`."""
LEVEL = PUNCHES
"""Our protocol level. An older peer closes a link on which it receives many unknown frames."""


@attrs.frozen
class Standing:
    """How a peer can be reached.

    Attributes:
        relays: None if the peer can be dialled. Otherwise it is not publicly reachable, and these are the id prefixes
            of its relays, of which it may currently have none.
        public_ip: The peer's public address as observed by its relays; "" if they observe none.
    """

    doors: tuple[str, ...] | None = None
    at: str = ""

    @property
    def is_hidden(self) -> bool:
        """Whether the peer is not publicly reachable."""
        return self.doors is not None

    def names(self, peer: str) -> bool:
        """Return whether `peer` is one of the relays."""
        return door_name(peer) in (self.doors or ())


OPEN = Standing()
"""The reachability of a peer that can be dialled."""


def door_name(peer: str) -> str:
    """Return the id prefix by which records name a relay."""
    return peer[:_DIGITS]


def hidden(doors: Iterable[str] = (), at: str = "") -> Standing:
    """Return the reachability of a peer that cannot be dialled, naming the first few of the ids in `relays`."""
    return Standing(tuple(map(door_name, doors))[:DOORS], at if is_public(at) else "")


def _pairs(more: str) -> dict[str, str]:
    """Return the first value of each key, without URL-decoding it."""
    said = dict[str, str]()
    for pair in more.split("&"):
        name, _, value = pair.partition("=")
        said.setdefault(name, value)
    return said


@lru_cache(maxsize=4096)
def level_of(more: str) -> int:
    """Return the protocol level advertised in `more`, or 1 if there is none."""
    level = _pairs(more).get(_LEVEL, "")
    return int(level) if re.fullmatch("[1-9][0-9]{0,3}", level) else 1


@lru_cache(maxsize=4096)
def standing_of(more: str) -> Standing:
    """Parse the reachability in `more`, ignoring malformed values."""
    said = _pairs(more)
    if _DOORS not in said:
        return OPEN
    doors = dict.fromkeys(filter(_DOOR.match, said[_DOORS].split(".")))
    at = said.get(_AT, "")
    return Standing(tuple(doors)[:DOORS], at if is_public(at) else "")


def more_of(standing: Standing) -> str:
    """Encode the protocol's part of `more`."""
    pairs = [(_LEVEL, str(LEVEL))]
    if standing.doors is not None:
        pairs.append((_DOORS, ".".join(standing.doors)))
        pairs += [(_AT, standing.at)] if standing.at else []
    return "&".join(f"{name}={value}" for name, value in pairs)
