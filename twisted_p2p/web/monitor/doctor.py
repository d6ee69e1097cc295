"""Runs the health checks of `p2p doctor` and `GET /api/doctor`."""

from collections.abc import Iterator

from twisted_p2p.core.address_parsing import address_text
from twisted_p2p.core.queries import directory_of, is_list_unconfirmed
from twisted_p2p.nodes.consumer_text import CONSUMERS_SHOWN, consumer_text
from twisted_p2p.nodes.node import GroupNode, internals_of
from twisted_p2p.nodes.user_text import count, ipv6_advice, is_local, size_text
from twisted_p2p.system import machine
from twisted_p2p.web.monitor.consumers import list_consumers
from twisted_p2p.web.monitor.overview import JsonObject
from twisted_p2p.web.monitor.warnings import HealthMonitor

CHECKS = {
    "joined": ("not-joined", "alone", "expelled", "banned", "list-unconfirmed"),
    "app": ("app-failed",),
    "messages": (
        "behind",
        "sender-awaited",
        "gap",
        "unsent-dropped",
        "limit-reached",
        "dictionary-dropped",
        "sync-stalled",
        "send-stalled",
    ),
    "consumers": ("consumer-stalled", "consumer-unopened"),
    "clock": ("clock",),
    "reachable": ("unreachable",),
    "mapping": ("not-mapped",),
    "disk": ("log-failed", "disk-full", "disk-slow", "archive-stuck"),
    "machine": ("busy",),
    "keys": ("no-key", "key-copied", "wrong-key"),
    "members": ("list-not-enforced", "list-lost"),
    "groups": ("group-failed", "group-split", "group-unhealthy"),
    "folders": ("folder-paused", "folder-incomplete"),
    "follow": ("folder-stale",),
}
"""The warning codes that each check covers."""
_AT_ONCE = ("not-joined", "list-not-enforced", "folder-stale")
"""The warnings that are reported without their usual delay, so that a peer that has just started does not pass."""


def run_checks(findings: HealthMonitor) -> list[JsonObject]:
    """Run all checks, and return objects with "check", "ok", "text" and "do". A check may have several results."""
    findings.vitals.measure()
    warnings = {warning["code"]: warning for warning in findings.warnings(at_once=_AT_ONCE)}
    passing = [*_passing_texts(findings)]
    checks = []
    for check, codes in CHECKS.items():
        found = [warnings[code] for code in codes if code in warnings]
        checks += [{"check": check, "ok": False, "text": each["text"], "do": each["do"]} for each in found]
        if not found:
            checks += [{"check": check, "ok": True, "text": text, "do": ""} for name, text in passing if name == check]
    return checks


def _passing_texts(findings: HealthMonitor) -> Iterator[tuple[str, str]]:
    """Yield each check that applies to this peer, with each text to show if it passes."""
    vitals, node = findings.vitals, findings.vitals.node
    state, others = vitals.state, len(node.nodes_in_network) - 1
    membership = f"{count(others, 'other peer')}, {count(len(state.neighbours), 'neighbour')}"
    if internals_of(node).is_stopping:
        return
    if not state.is_member:
        membership = "suspended until the log is writable again"
    elif not others:
        membership = "no other peers in the network"
    yield "joined", membership
    if not (findings.member_list.expulsion() or is_list_unconfirmed(node.shell.core)):
        yield "messages", "up to date"
        if (summary := findings.member_list.summary()) and summary.version:
            yield "members", f"list version {summary.version} admits {count(summary.members, 'member')}"
    consumers = internals_of(node).describe_consumers()
    for each in list_consumers(consumers)[:CONSUMERS_SHOWN]:
        yield "consumers", consumer_text(each)
    if consumers[CONSUMERS_SHOWN:]:
        yield "consumers", f"and {len(consumers) - CONSUMERS_SHOWN} more"
    if groups := findings.list_groups():
        joined = sum(each["state"] == "joined" for each in groups)
        yield "groups", f"{joined} of {count(len(groups), 'group')} joined, and no split detected"
    ahead = vitals.clock_offset
    yield (
        "clock",
        "no neighbour has reported its time yet"
        if ahead is None
        else f"offset from the neighbours' clocks {abs(ahead):.2f} s",
    )
    address = address_text(*node.address)
    if state.is_reached and internals_of(node).port_mapping is not None:
        own = directory_of(node.shell.core).own
        address = address_text(own.ip_addr, own.port)
    if isinstance(node, GroupNode):
        reach = "through the connections of the main network"
    elif advice := ipv6_advice(internals_of(node).settings, node.address[0], ""):
        reach = f"only from this machine. {advice}"
    elif state.other_address is not None:
        other = address_text(*state.other_address)
        reach = f"so far only through {other}, and not at {address}"
        reach += f"; if that remains so, use --advertise {machine.quoted(other)}"
    elif state.is_hidden:
        reach = f"through {count(state.relays, 'relay')}; other peers cannot connect to {address}"
    elif is_local(address):
        reach = "only from this machine (listening on loopback); start the peer with --lan to accept other machines"
    elif state.is_reached:
        reach = f"other peers have connected to {address}"
    elif any(each.has_dialled for each in state.neighbours.values()):
        reach = f"other peers have connected, but none has confirmed that it dialled {address}"
    else:
        reach = f"no incoming connection to {address} has been observed yet"
    yield "reachable", reach
    if (mapping := internals_of(node).port_mapping) is not None:
        yield "mapping", f"{mapping.report.text} {mapping.advice}".strip()
    free = "nothing is stored on disk" if vitals.disk.free is None else f"{size_text(vitals.disk.free)} free"
    yield "disk", free + (f", {vitals.commit_time * 1000:.1f} ms per commit" if vitals.disk.free is not None else "")
    lag = vitals.lag.recent
    yield (
        "machine",
        f"event loop lag {lag * 1000:.0f} ms" if lag < 1 else "the event loop stalled in the last few minutes",
    )
    yield (
        "keys",
        "no other process is using this peer's key"
        if not state.access.keys
        else "the network key is set, and no client has used a wrong key",
    )
