"""The access rules of `p2p serve`, `p2p connect` and a configuration file: whole ids, and names on the member list.

A name stands for the members that have it at the moment, so it is looked up for each connection.
"""

import re
from collections.abc import Callable, Iterable

from twisted_p2p.core import queries
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import PeerAway, TunnelRefused
from twisted_p2p.nodes.members import MemberAdministration, name_key
from twisted_p2p.nodes.user_text import sanitise_text

WEB_UI_WARNING = "That port is this peer's web UI, so the allowed peers can control this peer."
OPEN_PORT_WARNING = "Every machine that can reach this port can use the tunnel, as this peer."
UNENFORCED_LIST = (
    "This peer does not enforce the network's member list, so its tunnels know no names, and still admit expelled "
    "peers.",
    "Start it once with --join - and the line from a plain p2p invite.",
)
"""A warning, and its remedy."""


def whole_id(word: str) -> str:
    """Return the peer id that a word spells, or "" if it is not a whole id."""
    return word.strip().lower() if re.fullmatch("[0-9a-fA-F]{64}", word.strip()) else ""


def is_closed_network(shell: IPeerShell) -> bool:
    """Return whether a network key or a member list keeps strangers out."""
    return bool(queries.network_keys(shell.core)) or queries.roster_of(shell.core).is_enforcing


def find_ids(shell: IPeerShell, word: str) -> list[str]:
    """Return the peers with this whole id or this name. An open invitation of that name is returned as ""."""
    if peer := whole_id(word):
        return [peer]
    key = name_key(word.strip())
    return [each.peer for each in MemberAdministration(shell).members() if name_key(each.name) == key]


def find_server(shell: IPeerShell, word: str) -> str:
    """Return the one peer with this whole id or this name. Raises PeerAway, TunnelRefused."""
    if not (ids := [each for each in find_ids(shell, word) if each]):
        raise PeerAway(f"No member has the name {sanitise_text(word[:80])!r} at the moment. See p2p members.")
    if len(ids) > 1:
        raise TunnelRefused(f"{len(ids)} members have that name. Give the whole id of one, from p2p id.")
    return ids[0]


def missing_names_warning(shell: IPeerShell, words: Iterable[str]) -> str:
    """Return a warning of the names that neither a member nor an open invitation has, or ""."""
    if not (missing := [sanitise_text(word[:80]) for word in words if not find_ids(shell, word)]):
        return ""
    warning = f"Not in p2p members, and ignored until a member has that name: {', '.join(missing)}."
    if any("," in name for name in missing):
        return f'{warning} A comma is part of a name. List several peers as in ["laptop", "phone"].'
    return warning


def unenforced_list_warning(shell: IPeerShell) -> str:
    """Return a warning if an expulsion would not end a peer's access, or "". Only the founder's key can prove one."""
    return queries.holder_of_missing_list(shell.core) and " ".join(UNENFORCED_LIST)


def make_allow(shell: IPeerShell, words: list[str], allows_all: bool) -> Callable[[str], bool]:
    """Return the function that decides on a peer."""
    if allows_all:  # A peer that is still joining has no member list yet.
        return lambda peer: is_closed_network(shell)
    ids = {whole_id(word) for word in words} - {""}
    names = {name_key(word.strip()) for word in words if not whole_id(word)} - {""}
    return lambda peer: peer in ids or name_key(MemberAdministration(shell).name_of(peer)) in names
