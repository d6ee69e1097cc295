"""Interprets channels_redis's option `hosts`, so that sites on different local Redis databases stay apart."""

import posixpath
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

_DEFAULT_PORT = 6379
_LOCAL_HOSTS = "localhost", "127.0.0.1", "::1"
_SCHEMES = "redis", "rediss", "unix"
"""The schemes that need no host name. With one, any scheme is accepted, such as Valkey's."""
_NOT_LOCAL = (
    "hosts names a Redis server that is not on this machine, and this channel layer does not use it. Remove it. If the "
    'site runs on several machines, list them: "seeds": ["10.0.0.1:5051-5066", "10.0.0.2:5051-5066"]. If another site '
    "has the same SECRET_KEY, give each its own key."
)


def name_databases(hosts: object) -> list[str]:
    """Return the canonical names of the databases in `hosts`, or none if it has only the default database.

    Raises:
        ValueError: An entry is invalid, or is on another machine. It is not quoted, because it may have a password.
    """
    entries = hosts if isinstance(hosts, list | tuple) else [hosts] if hosts else []
    try:
        names = {_name_database(_read_entry(entry)) for entry in entries}
    except TypeError, ValueError:
        raise ValueError("hosts must be a list of Redis URLs, (host, port) pairs or dicts. Remove it.") from None
    if "" in names:
        raise ValueError(_NOT_LOCAL)
    return [] if names == {_name_database({})} else sorted(names)


def _read_entry(entry: object) -> dict[str, Any]:
    """Return the arguments of the connection. As in redis-py, a URL overrides the keywords beside it."""
    if isinstance(entry, Mapping):
        return {**entry, **(_read_entry(entry["address"]) if entry.get("address") else {})}
    if isinstance(entry, list | tuple):
        return dict(zip(("host", "port"), entry, strict=False))
    if not isinstance(entry, str) or not ((url := urlsplit(entry.strip())).hostname or url.scheme in _SCHEMES):
        raise TypeError
    path, query = unquote(url.path), dict(parse_qsl(url.query))
    if url.scheme == "unix":
        return {**query, "path": path}
    number = path.replace("/", "")
    parts = {"host": url.hostname, "port": url.port, "db": query.get("db") or (number.isdecimal() and number)}
    return {**query, **{name: value for name, value in parts.items() if value}}


def _name_database(arguments: Mapping[str, Any]) -> str:
    """Return "" for a database on another machine."""
    database = int(arguments.get("db") or 0)
    if path := arguments.get("path"):
        # Links are not resolved, because all hosts must derive the same name. /var/run is a link to /run.
        path = "/" + posixpath.normpath(path).lstrip("/")
        return f"unix:{path.removeprefix('/var') if path.startswith('/var/run/') else path}/{database}"
    if "sentinels" in arguments or str(arguments.get("host", "localhost")).strip().lower() not in _LOCAL_HOSTS:
        return ""
    return f"tcp:{int(arguments.get('port') or _DEFAULT_PORT)}/{database}"
