"""The field `more` of a record: how the peer can be reached, and which frames it knows.

`more` holds URL-encoded pairs. Names that begin with `p2p` are the protocol's, and come first, in 128 characters at
most; the other 383 are the application's.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

import attrs

from twisted_p2p.core.groups import is_public

PROTOCOL_ROOM = 128
"""Characters of `more` that are the protocol's; `facts` leaves the others to the application."""
DOORS = 3
"""Doors that a record names."""
_DIGITS = 16
"""First digits of an id by which a door is named. Nobody makes a key for so many, nor would gain by it."""
_DOOR = re.compile(rf"[0-9a-f]{{{_DIGITS}}}\Z")
_DOORS, _AT, _LEVEL = "p2p-doors", "p2p-at", "p2p"
TALKS, PUNCHES = 2, 3
"""From which level on a peer knows the frames for questions, letters, waves and pieces; and `#PUNCH`."""
LEVEL = PUNCHES
"""The level of the frames that we know. An older peer ends a link that brings it many unknown ones."""


@attrs.frozen
class Standing:
    """How a peer is reached.

    Attributes:
        doors: None: it can be dialled. Else nobody outside can do so, and these are first digits of the ids of
            neighbours through whom it takes part; there may be none at the moment.
        at: the public address at which its doors see it; "" if they see none.
    """

    doors: tuple[str, ...] | None = None
    at: str = ""

    @property
    def is_hidden(self) -> bool:
        """Whether nobody outside can dial the peer."""
        return self.doors is not None

    def names(self, peer: str) -> bool:
        """Whether this peer is one of the doors."""
        return door_name(peer) in (self.doors or ())


OPEN = Standing()
"""The standing of a peer that can be dialled."""


def door_name(peer: str) -> str:
    """How a record names a door."""
    return peer[:_DIGITS]


def hidden(doors: Iterable[str] = (), at: str = "") -> Standing:
    """The standing of a peer that can't be dialled; `doors` are ids, of which the first few are named."""
    return Standing(tuple(map(door_name, doors))[:DOORS], at if is_public(at) else "")


def _pairs(more: str) -> dict[str, str]:
    """The first pair of each name, as it is written."""
    said = dict[str, str]()
    for pair in more.split("&"):
        name, _, value = pair.partition("=")
        said.setdefault(name, value)
    return said


@lru_cache(maxsize=4096)
def level_of(more: str) -> int:
    """Up to which level the peer knows the frames; 1 where it does not say so."""
    level = _pairs(more).get(_LEVEL, "")
    return int(level) if re.fullmatch("[1-9][0-9]{0,3}", level) else 1


@lru_cache(maxsize=4096)
def standing_of(more: str) -> Standing:
    """What `more` says of how the peer is reached; what is not as it should be counts as not said."""
    said = _pairs(more)
    if _DOORS not in said:
        return OPEN
    doors = dict.fromkeys(filter(_DOOR.match, said[_DOORS].split(".")))
    at = said.get(_AT, "")
    return Standing(tuple(doors)[:DOORS], at if is_public(at) else "")


def more_of(standing: Standing) -> str:
    """The protocol's part of `more`."""
    pairs = [(_LEVEL, str(LEVEL))]
    if standing.doors is not None:
        pairs.append((_DOORS, ".".join(standing.doors)))
        pairs += [(_AT, standing.at)] if standing.at else []
    return "&".join(f"{name}={value}" for name, value in pairs)
