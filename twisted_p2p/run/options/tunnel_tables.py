"""Reads the tables [serve.NAME] and [[forward]] of a configuration file."""

from collections.abc import Collection
from typing import Any

import attrs

from twisted_p2p.core.invitation import is_invitation
from twisted_p2p.nodes.members import read_member_name
from twisted_p2p.nodes.tunnels.access import whole_id
from twisted_p2p.nodes.tunnels.arguments import read_local_address, read_name
from twisted_p2p.run.options.table_checks import check_keys, located, read_bool, shown


@attrs.frozen
class ServeEntry:
    """The arguments of `p2p serve`. `label` names the entry in errors."""

    label: str
    name: str
    target: int | str
    allow: list[str]
    allows_all: bool


@attrs.frozen
class ForwardEntry:
    """The arguments of `p2p connect --listen`."""

    label: str
    peer: str
    name: str
    listen: int | str


TunnelEntry = ServeEntry | ForwardEntry


def read_tunnel_tables(served: object, forwarded: object, options: Collection[str]) -> list[TunnelEntry]:
    """Return the entries of both tables. `options` are the top-level keys. Raises ValueError."""
    if not (isinstance(served, dict) and all(isinstance(each, dict) for each in served.values())):
        raise ValueError("Each served tunnel needs a table with its name, such as [serve.ssh].")
    if not (isinstance(forwarded, list) and all(isinstance(each, dict) for each in forwarded)):
        raise ValueError("Each forwarded port needs the header [[forward]], with double brackets.")
    entries = list[TunnelEntry]()
    for name, table in served.items():
        with located(label := f"[serve.{shown(name)}]"):
            check_keys(table, ["port"], ["allow", "allow-all"], options)
            entries.append(ServeEntry(label, _read_name(name), _read_address(table, "port"), *_read_access(table)))
    for number, table in enumerate(forwarded, 1):
        with located(label := f"[[forward]] number {number}"):
            check_keys(table, ["peer", "name", "listen"], [], options)
            peer, name = _read_peer("peer", table["peer"]), _read_name(table["name"])
            entries.append(ForwardEntry(label, peer, name, _read_address(table, "listen")))
    return entries


def _read_name(name: object) -> str:
    if not isinstance(name, str):
        raise ValueError("name must be a string.")
    try:
        return read_name(name)
    except ValueError as error:
        raise ValueError(str(error).replace(repr(name), repr(shown(name)))) from None


def _read_address(table: dict[str, Any], key: str) -> int | str:
    if not isinstance(value := table[key], int | str):
        raise ValueError(f'{key} must be a port number, or "HOST:PORT".')
    with located(key):
        read_local_address(value, least_port=0 if key == "listen" else 1)
    return value


def _read_access(table: dict[str, Any]) -> tuple[list[str], bool]:
    allow, allows_all = table.get("allow", []), read_bool(table, "allow-all")
    words = [_read_peer("allow", each) for each in (allow if isinstance(allow, list) else [allow])]
    if bool(words) == allows_all:
        raise ValueError('Give either the peers that may connect, as in allow = ["laptop"], or allow-all = true.')
    return words, allows_all


def _read_peer(key: str, word: object) -> str:
    error = ValueError(f"{key} takes a whole id from p2p id, or a name from p2p members, in quotes.")
    if not isinstance(word, str) or is_invitation(word):
        raise error
    try:
        return whole_id(word) or read_member_name(word.strip())
    except ValueError:
        raise error from None
