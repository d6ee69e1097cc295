"""Resolves a nickname, an id prefix or an address to a peer id."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from difflib import get_close_matches

from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.user_text import normalise_name, sanitise_text

_MIN_ID_PREFIX = 4
"""The minimum length of an id prefix that identifies a peer, provided that it is unique."""
_MAX_IDS_SHOWN = 5
_MAX_NICK_LENGTH = 24
"""The maximum number of characters of a nickname that are shown."""


class PeerLookupError(P2PError, ValueError):
    __doc__ = "The name matches no peer, or more than one."


def short_name(peer: str, nick: str) -> str:
    """Return a peer's display name: its nickname, sanitised for a terminal, or else the first digits of its id."""
    name = sanitise_text(nick).strip()
    return (name if len(name) <= _MAX_NICK_LENGTH else f"{name[: _MAX_NICK_LENGTH - 1]}…") or peer[:8]


def check_name_length(word: str) -> None:
    """Raise PeerLookupError if `word` is too long for any name. Normalising such a text could take very long."""
    from twisted_p2p.core.wire.fields import MORE_MAX  # imported lazily: the `p2p` command must start quickly

    if len(word) > MORE_MAX:
        raise PeerLookupError(f"The name has {len(word):,} characters. No peer's name has more than {MORE_MAX}.")


def find_peer(word: str, peers: Sequence[Mapping[str, str]]) -> str:
    """Return the id of the peer that `word` identifies.

    Args:
        peers: a dict for each peer, with its id in "peer". "nick" and "address" may be empty.

    Raises:
        PeerLookupError: `word` matches no peer, or several.
    """
    check_name_length(word)
    word = normalise_name(word)
    wanted = word.lower()
    is_digits = len(wanted) >= _MIN_ID_PREFIX and not wanted.strip("0123456789abcdef")
    for found in (
        [each for each in peers if each["peer"] == wanted],
        [each for each in peers if word and word in (normalise_name(each["nick"]), each["address"])],
        [each for each in peers if word and word == normalise_name(short_name("", each["nick"]))],
        [each for each in peers if is_digits and each["peer"].startswith(wanted)],
    ):
        if len(found) == 1:
            return found[0]["peer"]
        if found:
            ids = ", ".join(each["peer"][:12] for each in found[:_MAX_IDS_SHOWN])
            raise PeerLookupError(f"{sanitise_text(word)!r} matches {len(found)} peers. Use one of their ids: {ids}.")
    nicks = [each["nick"] for each in peers if each["nick"]]
    parts = [nick for nick in nicks if wanted and wanted in normalise_name(nick).lower()]
    close = parts if len(parts) == 1 else get_close_matches(word, nicks, 1)
    hint = f" Did you mean {short_name('', close[0])}?" if close else " Run p2p peers to list all peers."
    raise PeerLookupError(f'No peer is named "{sanitise_text(word)}".{hint}')
