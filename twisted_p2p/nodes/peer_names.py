"""Resolves a nickname, an id prefix or an address to a peer id."""

from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.user_text import normalise_name, sanitise_text
lazy from twisted_p2p.core.wire.fields import MORE_MAX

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
    if len(word) > MORE_MAX:
        raise PeerLookupError(f"The name has {len(word):,} characters. No peer's name has more than {MORE_MAX}.")


def find_peer(word: str, peers: Sequence[Mapping[str, Any]], departed: Sequence[Mapping[str, Any]] = ()) -> str:
    """Return the id of the peer that `word` identifies.

    Args:
        peers: a dict for each peer, with its id in "peer". "nick" and "address" may be empty.
        departed: the same for the peers that have gone, with an optional "expelled". They only explain an error.

    Raises:
        PeerLookupError: `word` matches no peer, or several.
    """
    check_name_length(word)
    word = normalise_name(word)
    if len(found := _best_matches(word, peers)) == 1:
        return str(found[0]["peer"])
    if found:
        ids = ", ".join(each["peer"][:12] for each in found[:_MAX_IDS_SHOWN])
        raise PeerLookupError(f"{sanitise_text(word)!r} matches {len(found)} peers. Use one of their ids: {ids}.")
    if found := _best_matches(word, departed):
        state = "was expelled" if all(each.get("expelled") for each in found) else "is offline"
        raise PeerLookupError(f"{short_name(found[0]['peer'], found[0]['nick'])} {state}.")
    nicks = [each["nick"] for each in peers if each["nick"]]
    parts = [nick for nick in nicks if word and word.lower() in normalise_name(nick).lower()]
    close = parts if len(parts) == 1 else get_close_matches(word, nicks, 1)
    hint = f" Did you mean {short_name('', close[0])}?" if close else " Run p2p peers to list all peers."
    raise PeerLookupError(f'No peer is named "{sanitise_text(word)}".{hint}')


def _best_matches(word: str, peers: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the peers that a normalised word identifies in the most exact way."""
    wanted = word.lower()
    is_digits = len(wanted) >= _MIN_ID_PREFIX and not wanted.strip("0123456789abcdef")
    return (
        [each for each in peers if each["peer"] == wanted]
        or [each for each in peers if word and word in (normalise_name(each["nick"]), each["address"])]
        or [each for each in peers if word and word == normalise_name(short_name("", each["nick"]))]
        or [each for each in peers if is_digits and each["peer"].startswith(wanted)]
    )
