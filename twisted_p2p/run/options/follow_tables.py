"""Reads the tables [[follow]] of a configuration file."""

import os
import re
from collections.abc import Collection
from typing import Any

from twisted_p2p.core.trunks.naming import read_group_name
from twisted_p2p.core.unicode_forms import is_printable_path
from twisted_p2p.nodes.folders.fetching import FolderFetchOptions
from twisted_p2p.nodes.folders.following import FollowEntry
from twisted_p2p.nodes.folders.references import check_folder_name
from twisted_p2p.nodes.folders.status_text import PUBLISHER_DIGITS
from twisted_p2p.nodes.members import read_member_name
from twisted_p2p.run.options.table_checks import check_keys, check_path, located, read_bool
from twisted_p2p.run.redaction import has_secret
from twisted_p2p.store.path_validation import full_path

MAX_TIMEOUT = 86_400
"""In seconds, as for `p2p fetch --timeout`."""
_OPTIONAL_KEYS = ["delete", "max-delete", "only", "adopt", "timeout", "group"]
_FOLDER_ADVICE = 'Write folder = "NAME@PUBLISHER", with the id that p2p share prints, or a name from p2p members.'


def read_follow_tables(tables: object, options: Collection[str], path: str) -> list[FollowEntry]:
    """Return the entries. `options` are the top-level keys, and `path` is that of the file. Raises ValueError."""
    if not (isinstance(tables, list) and all(isinstance(each, dict) for each in tables)):
        raise ValueError("Each followed folder needs the header [[follow]], with double brackets.")
    entries, numbers = list[FollowEntry](), dict[str, int]()
    for number, table in enumerate(tables, 1):
        with located(follow_label(number)):
            check_keys(table, ["folder", "target"], _OPTIONAL_KEYS, options)
            entry = _read_entry(table, os.path.dirname(path))
            if (first := numbers.setdefault(os.path.normcase(entry.target), number)) != number:
                raise ValueError(f"Number {first} has the same target. Give each folder a target of its own.")
            entries.append(entry)
    return entries


def follow_label(number: int) -> str:
    """Return how errors refer to an entry. The first has the number 1."""
    return f"[[follow]] number {number}"


def _read_entry(table: dict[str, Any], directory: str) -> FollowEntry:
    name, publisher, is_member_name = _read_folder(table["folder"])
    entry = FollowEntry(
        name,
        publisher,
        _read_target(table["target"], directory),
        is_member_name=is_member_name,
        group=_read_group(table),
        delete=read_bool(table, "delete"),
        max_delete=_read_max_delete(table),
        only=_read_only(table),
        adopt=read_bool(table, "adopt"),
        timeout=_read_timeout(table),
    )
    if entry.max_delete is not None and not entry.delete:
        raise ValueError("max-delete requires delete = true.")
    return entry


def _read_folder(value: object) -> tuple[str, str, bool]:
    """Return the folder's name, its publisher, and whether that is a member name."""
    if not isinstance(value, str):
        raise ValueError(_FOLDER_ADVICE)
    try:
        return _split_folder(value.strip().removesuffix("/"))
    except ValueError as error:
        raise ValueError(_FOLDER_ADVICE if has_secret(value) else str(error)) from None


def _split_folder(text: str) -> tuple[str, str, bool]:
    # Both kinds of name may contain "@". An id does not, and `p2p share` prints it last.
    if match := re.fullmatch(r"(.+)@([0-9a-fA-F]{8,})", text, re.DOTALL):
        if not PUBLISHER_DIGITS <= len(match[2]) <= 64:
            raise ValueError(f"The publisher's id has {len(match[2])} digits, but needs {PUBLISHER_DIGITS} to 64.")
        return check_folder_name(match[1]), match[2].lower(), False
    name, _, publisher = text.partition("@")
    if not publisher.strip():
        raise ValueError(f"The publisher is missing, so any peer could fill the target. {_FOLDER_ADVICE}")
    return check_folder_name(name), read_member_name(publisher), True


def _read_target(value: object, directory: str) -> str:
    if not isinstance(value, str) or not value.strip():
        raise ValueError('target must be the path of a folder, in quotes, such as "/srv/releases".')
    check_path("target", value)
    if not is_printable_path(value):
        raise ValueError("target contains an invisible character. Type the path instead of pasting it.")
    with located("target"):
        return full_path(value if value.startswith("~") else os.path.join(directory, value))


def _read_group(table: dict[str, Any]) -> str:
    if "group" not in table:
        return ""
    if not isinstance(name := table["group"], str) or has_secret(name):
        raise ValueError("group must be the name of a group, in quotes.")
    return read_group_name(name)


def _read_max_delete(table: dict[str, Any]) -> int | None:
    limit: int | None = table.get("max-delete")
    if limit is not None and (type(limit) is not int or limit < 0):
        raise ValueError("max-delete must be a number of files, 0 or more, without quotes.")
    return limit


def _read_only(table: dict[str, Any]) -> tuple[str, ...] | None:
    if "only" not in table:
        return None
    patterns = table["only"] if isinstance(table["only"], list) else [table["only"]]
    if not patterns or not all(isinstance(each, str) and each for each in patterns):
        raise ValueError('only must be a list of patterns, such as ["*.deb", "/docs"].')
    for pattern in patterns:
        check_path("only", pattern)
    with located("only"):
        return FolderFetchOptions(only=(*patterns,)).only


def _read_timeout(table: dict[str, Any]) -> float:
    seconds = table.get("timeout", 60.0)
    if type(seconds) not in (int, float) or not 1 <= seconds <= MAX_TIMEOUT:
        raise ValueError(f"timeout must be a number of seconds from 1 to {MAX_TIMEOUT}, without quotes.")
    return float(seconds)
