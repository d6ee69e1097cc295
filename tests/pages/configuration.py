"""Generates the settings reference from the sections, fields and docstrings of `core/config.py`."""

import ast
import inspect
import math
import re
import tokenize
from collections.abc import Iterable, Iterator
from io import StringIO
from itertools import groupby
from typing import NamedTuple

from tests.pages.markdown import table
from twisted_p2p.core import config
from twisted_p2p.core.config import LAN, METERED, TEST, WAN, WORKERS, Config
from twisted_p2p.core.config_rules import NONZERO, RULES, Rule

PROFILES = {"`LAN`": LAN, "`WAN`": WAN, "`METERED`": METERED, "`WORKERS`": WORKERS, "`TEST`": TEST}
INTRODUCTION = """\
# Settings

`Network` and `Node` accept a profile of settings as `config=`: `LAN` (the default), `WAN` for peers that communicate
over the Internet, `METERED` for little idle traffic, `WORKERS` for web workers, or `TEST` for fast tests
on one machine. To override individual settings:

    import attrs
    from twisted_p2p import LAN, Network

    peer = Network(config=attrs.evolve(LAN, retention_age=3600.0))

On the command line, use `--profile` and the table `[protocol]` of a
[configuration file](config-file.md).

Settings are not sent to other peers, and peers of one network may use different values unless noted otherwise. If
the two ends of a link have different timeouts or intervals, the shorter ones take effect.

## Common settings

Most networks need only these; another page lists [all settings](../internals/settings.md). Durations are in seconds and
sizes in bytes.
"""
COMMON = {
    "retention_age": "Keep messages for peers that are [offline for longer](guarantees.md#offline-peers).",
    "retention_bytes": "Give the log more or less space (`--retention`).",
    "retention_count": "Keep more [bundles](glossary.md), if more than this are sent within `retention_age`.",
    "keep_unsent": "Set it to 0 to let a sender drop its own old messages although no other peer has them.",
    "kept_dictionary_bytes": "Give more space, or none, to the dictionaries that this peer has never opened.",
    "message_max": "Send larger messages, of up to 8 MiB.",
    "pieces_rate": "Limit the upload of files (`--upload-rate`), in bytes per second; 0 means unlimited.",
    "relay_rate": "Limit the traffic that a relay forwards (`--relay-rate`), in bytes per second.",
    "tunnel_resume_timeout": "Let [tunnel connections](../guides/tunnels.md) survive a longer outage, in seconds.",
    "confirm_growth": "Raise it if [`send` stalls](requests.md#replying-with-send) when you call it under a lock.",
    "max_known": "Know only a sample of the peers (`--max-known`), in a network of many thousands.",
}
"""The settings that users change, each with the reason."""
UNITS = {"retention_age": (86_400, "days"), "retention_bytes": (2**20, "MiB"), "message_max": (2**10, "KiB")}
"""The units in which the defaults of common settings are easier to read."""
CONVENTIONS = """\
# All settings

Most networks need only the [common settings](../reference/configuration.md); that page also shows how to change one.
Durations are in seconds and sizes in bytes.

The columns in capitals are *profiles*, the predefined sets of values. `LAN` is the default, and another profile has the
same value unless the table shows a different one. If a row has several settings, semicolons separate their values.

Each rate limit is a token bucket. It allows `…_burst` events at once, and then either one event per `…_interval`
seconds or `…_rate` events per second."""
CORRECTIONS = """
## Relations between settings

Three settings adapt to others, as long as you leave them at their default:

- `early_bytes` rises to twice `message_max`, if that is more.
- `active_max` rises to twice `active_target`, if `active_target` exceeds it.
- `active_target` falls to `active_max`, if it would exceed that.

A peer logs a warning if you raise `message_max` above both its default and `retention_bytes`.

A peer replaces a value outside the following ranges by the nearest bound, and logs a warning that names the setting.
"Derived" means that the bound depends on another setting.
"""


class Settings(NamedTuple):
    """A group of settings that share a docstring."""

    section: str
    names: list[str]
    what: str


def settings() -> Iterator[Settings]:
    """Yield all groups of settings in source order."""
    source = inspect.getsource(config)
    sections = {
        token.start[0]: token.string.removeprefix("# --- ")
        for token in tokenize.generate_tokens(StringIO(source).readline)
        if token.type == tokenize.COMMENT and token.string.startswith("# --- ")
    }
    (body,) = (node.body for node in ast.parse(source).body if isinstance(node, ast.ClassDef))
    section, names = "", []
    for node in body[1:]:
        section = next((text for line, text in sections.items() if line in (node.lineno - 1, node.lineno - 2)), section)
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            names.append(node.target.id)
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            yield Settings(section, names, re.sub(r"\s+", " ", str(node.value.value)).strip())
            names = []
    assert not names, f"{names} have no docstring"


def value(number: float) -> str:
    """Format a number with thousands separators and without trailing zeros."""
    return f"{number:,}".removesuffix(".0")


def values(profile: Config, names: list[str]) -> str:
    """Format the profile's values, or return "" if they equal those of LAN."""
    theirs, usual = ([getattr(each, name) for name in names] for each in (profile, LAN))
    return "; ".join(map(value, theirs)) if profile is LAN or theirs != usual else ""


def common_default(name: str) -> str:
    number = getattr(LAN, name)
    if name not in UNITS:
        return value(number)
    size, unit = UNITS[name]
    return f"{value(number)} ({value(number / size)} {unit})"


def listed(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def bounds(rule: Rule) -> str:
    """Format the range of a rule."""
    if callable(rule.least) or callable(rule.most):
        return "derived"
    words = [f"at least {value(rule.least)}"] if rule.least else []
    return ", ".join(words + ([f"at most {value(rule.most)}"] if rule.most < math.inf else []))


def configuration_page() -> str:
    """Return the page of the common settings as Markdown."""
    common = [(f"`{name}`", common_default(name), why) for name, why in COMMON.items()]
    return f"{INTRODUCTION}\n{table(('Name', 'Default', 'Purpose'), common)}"


def all_settings_page() -> str:
    """Return the page of all settings as Markdown."""
    parts = [CONVENTIONS]
    for section, group in groupby(settings(), lambda one: one.section):
        rows = [
            (listed(one.names), *(values(each, one.names) for each in PROFILES.values()), one.what) for one in group
        ]
        title = section[:1].upper() + section[1:]
        parts += [f"\n## {title}\n", table(("Setting", *PROFILES, "Description"), rows).rstrip()]
    parts += [CORRECTIONS, "| Setting | Range | Reason |", "| --- | --- | --- |"]
    parts += [f"| {listed(NONZERO)} | not 0 | The default is used instead. A configuration file refuses 0. |"]
    parts += [f"| {listed(rule.names)} | {bounds(rule)} | {rule.why[0].upper()}{rule.why[1:]}. |" for rule in RULES]
    return "\n".join(parts) + "\n"
