"""Describes the status of shared, fetched and followed folders, for the `p2p` command and the log."""

import time
from collections.abc import Mapping
from typing import Any

from twisted_p2p.nodes.user_text import span_text

PUBLISHER_DIGITS = 32
"""The length of the peer id prefix in a printed name. It is too long for another peer to generate a matching key."""
_MAX_NAMED_PATHS = 3


def folder_problems(status: Mapping[str, Any]) -> list[str]:
    """Return a sentence for each reason why a folder may not be up to date."""
    problems = path_summary("Not fetched:", status["failed"]) or [status["error"]] * bool(status["error"])
    if problems and status["updated"]:
        problems.append(f"Last success: {date_text(status['updated'])}.")
    return problems + ["The publisher has not confirmed this version."] * (not status["confirmed"])


def path_summary(title: str, reasons: Mapping[str, str]) -> list[str]:
    """Return a sentence that names the first paths with their reasons, or nothing if there are none."""
    named = [f"{path} ({reasons[path]})" for path in sorted(reasons)[:_MAX_NAMED_PATHS]]
    more = len(reasons) - len(named)
    return [f"{title} {', '.join(named)}{f' and {more:,} more' if more else ''}."] if named else []


def follower_text(follower: Mapping[str, Any]) -> str:
    """Describe an item of the status field `followed`."""
    group = f" of the group {follower['group']}" if follower["group"] else ""
    target = f" in {follower['target']}" if "target" in follower else ""
    parts = [_publication_text(follower) if follower["version"] else "no version yet"]
    if follower["confirmed"] is not None:
        parts.append(f"confirmed {span_text(follower['confirmed_ago'])} ago")
    elif follower["version"]:
        parts.append("never confirmed")
    if follower["fetching"]:
        parts.append("updating")
    state = with_publisher_state(parts, follower)
    return f"{follower['name']}@{follower['publisher'][:PUBLISHER_DIGITS]}{group}{target}: {state}"


def with_publisher_state(parts: list[str], item: Mapping[str, Any]) -> str:
    """Join the parts that describe an item of the status field `followed` or `fetches`, and add its problems."""
    text = ", ".join(parts + ["the publisher is offline"] * item.get("publisher_offline", False))
    return f"{text}. {item['error']}" if item.get("error") else text


def _publication_text(follower: Mapping[str, Any]) -> str:
    return f"published {span_text(follower['published_ago'])} ago"


def conflict_text(path: str, copy: str, is_dry_run: bool = False) -> str:
    """Return the sentence that reports a conflict copy."""
    return f"Conflict: the local {path} {'would be' if is_dry_run else 'was'} kept as {copy}."


def date_text(date: float) -> str:
    """Format a Unix time."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(date))
