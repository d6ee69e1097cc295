"""Answers `p2p doctor`: what was checked, and what to do if something is wrong."""

from __future__ import annotations

from collections.abc import Iterator

from twisted_p2p.core.hosts import address_text
from twisted_p2p.nodes.wording import count, is_local, size_text
from twisted_p2p.web.monitor.findings import Findings
from twisted_p2p.web.monitor.overview import Facts

CHECKS = {
    "joined": ("not-joined", "alone"),
    "messages": ("behind", "gap", "sync-stalled"),
    "clock": ("clock",),
    "reachable": ("unreachable",),
    "disk": ("log-failed", "disk-full", "disk-slow", "archive-stuck"),
    "machine": ("busy",),
    "keys": ("no-key", "key-copied", "wrong-key"),
}
"""The checks, each with the codes of the problems that it can find."""


def examine(findings: Findings) -> list[Facts]:
    """The results of all checks, as objects with "check", "ok", "text" and "do". A check may have several results."""
    findings.vitals.look()
    # Other problems count only after some seconds. This one counts at once: a peer that has just started is not "ok"
    # without a network.
    wrong = {warning["code"]: warning for warning in findings.warnings(at_once=("not-joined",))}
    well = dict(_well(findings))
    checks = []
    for check, codes in CHECKS.items():
        found = [wrong[code] for code in codes if code in wrong]
        checks += [{"check": check, "ok": False, "text": each["text"], "do": each["do"]} for each in found]
        if not found:
            checks.append({"check": check, "ok": True, "text": well[check], "do": ""})
    return checks


def _well(findings: Findings) -> Iterator[tuple[str, str]]:
    """For each check, the text that is shown if it finds no problem."""
    vitals, node = findings.vitals, findings.vitals.node
    state, others = vitals.state, len(node.nodes_in_network) - 1
    standing = f"{count(others, 'other')}, {count(len(state.neighbours), 'neighbour')}"
    if not state.is_member:
        standing = "not now: it waits until its log can be written"
    elif not others:
        standing = "alone: nobody else is in the network"
    yield "joined", standing
    yield "messages", "it has all"
    ahead = vitals.ahead
    yield (
        "clock",
        "no neighbour has told its time yet" if ahead is None else f"{abs(ahead):.2f} s from the others'",
    )
    address = address_text(*node.address)
    if is_local(address):
        reach = "by this machine only, since it listens at 127.0.0.1; for others, start it with --lan"
    elif any(each.has_dialled for each in state.neighbours.values()):
        reach = f"others have connected to {address}"
    else:
        reach = f"nobody has tried {address} yet, as far as is known"
    yield "reachable", reach
    free = "it keeps nothing on disk" if vitals.disk.free is None else f"{size_text(vitals.disk.free)} free"
    yield "disk", free + (f", {vitals.commit_time * 1000:.1f} ms a write" if vitals.disk.free is not None else "")
    late = vitals.lag.recent
    yield (
        "machine",
        f"late by {late * 1000:.0f} ms" if late < 1 else "it stood still for a while within the last minutes",
    )
    yield (
        "keys",
        "one key, one process" if not state.access.keys else "the network has a key, and nobody came with another",
    )
