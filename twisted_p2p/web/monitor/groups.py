"""The state of a peer's groups, for its status, its warnings and its metrics."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from twisted_p2p.nodes.node import GroupNode, Node, internals_of
from twisted_p2p.nodes.peer_names import short_name
from twisted_p2p.nodes.user_text import names_text, rejoin_advice
lazy from twisted_p2p.web.monitor.warnings import Finding

GROUP_STATES = ("joining", "joined", "failed", "open", "expelled")
_NOT_PASSED_ON = ("not-joined", "alone", "expelled", "busy", "clock", "disk-full", "group-failed", "group-split")
"""The warnings of a group that its peer reports under another code, or detects itself."""


def group_nodes(node: Node) -> dict[str, GroupNode]:
    """Return the open groups of a peer by name."""
    registry = internals_of(node).open_groups()
    return {name: group for name, group in sorted(registry.items()) if not group.is_stopped}


def overview_of_group(main: Any, group: GroupNode) -> Any:
    """Return the only `NodeOverview` of a running group, given that of its peer."""
    if group.overview is None:
        group.overview = type(main)(group, main.date, None if group.data_dir is None else Path(group.data_dir))
    group.overview.main = main
    group.overview.start()
    return group.overview


def describe_group(group: GroupNode, error: str = "") -> dict[str, Any]:
    """Return an item of `GET /api/groups`."""
    info, error = group.info, str(group.joiner.failure or error)
    return {
        "name": info.name,
        "state": "failed" if error and info.state in ("open", "joining") else info.state,
        "private": info.private,
        "ephemeral": info.ephemeral,
        "members": info.members,
        "unreachable": dict(info.unreachable),
        "error": error,
    }


def describe_groups(node: Node, errors: Mapping[str, str], kinds: Mapping[str, str]) -> list[dict[str, Any]]:
    """Return the response to `GET /api/groups`: the open groups, and those that could not be opened."""
    found: dict[str, dict[str, Any]] = {}
    for name, error in errors.items():
        flags = {kind: kinds.get(name) == kind for kind in ("private", "ephemeral")}
        found[name] = {"name": name, "state": "failed", **flags, "members": 0, "unreachable": {}, "error": error}
    found |= {name: describe_group(group, errors.get(name, "")) for name, group in group_nodes(node).items()}
    return [found[name] for name in sorted(found)]


def check_groups(node: Node, groups: list[dict[str, Any]]) -> Iterator[Finding]:
    """Yield one warning for the groups that are not joined, and one for those that are split."""
    suspended = {name for name, group in group_nodes(node).items() if group.joiner.failure}  # has a warning of its own
    groups = [each for each in groups if each["name"] not in suspended]
    if failed := [each for each in groups if each["error"] or each["state"] == "expelled"]:
        name = failed[0]["name"]
        remedy = rejoin_advice(name) if failed[0]["state"] == "expelled" else "Correct the cause."
        yield (
            "group-failed",
            f"Group {name}: {failed[0]['error'] or 'This peer was expelled.'}{_others(failed)}",
            f"{remedy} To give up the group, run p2p group leave {name}.",
        )
    if split := [each for each in groups if each["unreachable"]]:
        peer, why = next(iter(split[0]["unreachable"].items()))
        name = short_name(peer, node.about(peer).get("nick", ""))
        yield (
            "group-split",
            f"The group {split[0]['name']} is split: {name} advertises it, but {why}.{_others(split)}",
            "Run p2p group list to see all such peers, and p2p doctor on each of them.",
        )


def check_group_health(node: Node) -> Iterator[Finding]:
    """Yield one warning for the groups that have warnings of their own, such as a gap or a log failure."""
    unhealthy = []
    for name, group in group_nodes(node).items():
        warnings = [] if group.overview is None else group.overview.findings.sampled_warnings()
        if texts := [each["text"] for each in warnings if each["code"] not in _NOT_PASSED_ON]:
            unhealthy.append({"name": name, "text": texts[0]})
    if unhealthy:
        name, text = unhealthy[0]["name"], unhealthy[0]["text"]
        yield "group-unhealthy", f"Group {name}: {text}{_others(unhealthy)}", f"Run p2p doctor --group {name}."


def _others(groups: list[dict[str, Any]]) -> str:
    return f" Also affected: {names_text(each['name'] for each in groups[1:])}." if groups[1:] else ""
