"""Parses and checks the values of the options of `p2p run`: sizes, rates, ages, addresses and paths."""

import contextlib
import re
from collections.abc import Iterator
from typing import Any

from twisted.logger import LogLevel
from twisted.python import usage

from twisted_p2p.core.address_parsing import read_host, read_port
from twisted_p2p.core.config import LAN
from twisted_p2p.core.redaction import is_credential
from twisted_p2p.core.wire import History
from twisted_p2p.nodes.argument_checks import read_rate
from twisted_p2p.nodes.user_text import sanitise_text
from twisted_p2p.run.app_loader import EntryPoint
from twisted_p2p.store.path_validation import find_data_dir, full_path

_WEB_HOST = "127.0.0.1"
_SECONDS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_UNITS = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}
_SIZE = re.compile(r"([0-9]+) ?([KMG])(?:I?B)?")
AMBIGUOUS_UNIT = re.compile(r"(?:(?<=[KMGkmg])|(?<=[KMGkmg][Ii]))b\b")
"""The last letter of a unit such as Mb, which could mean bits or bytes."""
_MIN_SIZE, _MAX_SIZE = 1 << 20, 1000 << 30
_MIN_RATE = 1 << 14


def _parse_number(text: str) -> int:
    """Parse a decimal number of up to nine digits. Return -1 for anything else."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 9 else -1


@contextlib.contextmanager
def as_usage_error(option: str) -> Iterator[None]:
    """Turn a ValueError into a UsageError that names the option."""
    try:
        yield
    except ValueError as error:
        raise usage.UsageError(f"{option}: {error}") from None


def parse_path(option: str, text: str) -> str:
    """Return an absolute path, because twistd may change its working directory. Raises UsageError."""
    with as_usage_error(f"--{option}"):
        reject_secret(text)
        return find_data_dir(text) if option == "data-dir" else full_path(text)


def parse_application(text: str, folder: str) -> EntryPoint:
    """Parse the value of --app, whose relative path starts at `folder`. Raises UsageError."""
    with as_usage_error("--app"):
        reject_secret(text)
        return EntryPoint.parse(text, folder)


def reject_secret(text: str) -> None:
    """Raise ValueError for a secret that is given as a name or path, which logs and later errors would show."""
    if is_credential(text):
        raise ValueError("the value is an invitation or a URL with a password. An invitation belongs after --join.")


def parse_web(text: str) -> tuple[str, int]:
    """Parse [HOST:]PORT. Raises ValueError."""
    host, colon, port = text.rpartition(":")
    if not port.isdigit() and text.strip(":"):
        raise ValueError(
            f"{sanitise_text(text)!r} has no port. Write {sanitise_text(text).rstrip(':')}:8080, or only the port."
        )
    return (read_host(host) if colon else _WEB_HOST), read_port(port, least=0)


def parse_log_level(text: str) -> Any:
    """Return the `LogLevel` for --log-level. The name in Python's `logging` is accepted too. Raises ValueError."""
    name = {"warning": "warn"}.get(text.lower(), text.lower())
    if name not in ("debug", "info", "warn", "error", "critical"):
        raise ValueError(f"{text!r} is not one of debug, info, warn and error.")
    return LogLevel.levelWithName(name)


def parse_compression(text: str) -> int:
    """Return the setting `compression` for the name of a mode. Raises ValueError."""
    modes = "off", "auto", "all", "broadcasts"
    if text.lower() not in modes:
        raise ValueError(f"{text!r} is not one of off, auto, broadcasts and all.")
    return modes.index(text.lower())


def parse_max_known(text: str) -> int:
    """Parse the size of the sample of peers; 0 means all peers. Raises ValueError."""
    least = 2 * LAN.active_max
    if not (_parse_number(text) == 0 or least <= _parse_number(text) <= LAN.max_peers):
        raise ValueError(f"{sanitise_text(text)!r} is neither 0 nor a number from {least} to {LAN.max_peers}.")
    return int(text)


def parse_size(text: str) -> int:
    """Parse a size such as 16M, 2G, 16 MB or 2 GiB into bytes. Raises ValueError."""
    found = _SIZE.fullmatch(text.strip().upper())
    size = _parse_number(found[1]) * _UNITS[found[2]] if found is not None else -1
    if not _MIN_SIZE <= size <= _MAX_SIZE:
        raise ValueError(f"{sanitise_text(text)!r} is not a size from 1M to 1000G. Examples: 16M, 2G.")
    return size


def parse_rate(text: str) -> int:
    """Parse --relay-rate like --upload-rate, except that a unit such as Mb means bytes. Raises ValueError."""
    return read_rate(AMBIGUOUS_UNIT.sub("B", text), _MIN_RATE)


def parse_history(text: str) -> History:
    """Parse an age (90s, 5m, 1h, 2d), a number of bundles, "all" or "none". Raises ValueError."""
    if text in ("all", "none"):
        return History() if text == "all" else History(age=0, count=0)
    number, unit = (text[:-1], text[-1:]) if text[-1:] in _SECONDS else (text, "")
    if _parse_number(number) < 0:
        raise ValueError(f"{sanitise_text(text)!r} is not an age (90s, 5m, 1h, 2d), a count, or all.")
    return History(age=float(int(number) * _SECONDS[unit])) if unit else History(count=int(number))
