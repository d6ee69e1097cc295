"""The metrics of a peer for Prometheus: https://prometheus.io/docs/instrumenting/exposition_formats/

No label has the name of a peer, a topic or an address, because other peers could make thousands of them.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import accumulate

import attrs
from twisted.web.server import Request

from twisted_p2p.nodes.pull.health import EVENTS
from twisted_p2p.nodes.version import installed_version
from twisted_p2p.system import machine
from twisted_p2p.web.monitor.findings import CODES, Findings
from twisted_p2p.web.monitor.vitals import BUCKETS

CONTENT_TYPE = b"text/plain; version=0.0.4; charset=utf-8"
_FEATURES = ("archive", "dictionary", "file")
Labels = tuple[tuple[str, str], ...]
"""Names and unescaped values."""
Samples = Mapping[Labels, float]
"""The values of a metric by their labels."""


@attrs.frozen
class Metric:
    """One metric with its values. The samples of a histogram are its buckets, and `totals` has its sum and count."""

    name: str
    kind: str
    text: str
    samples: Samples
    totals: Mapping[str, float] = attrs.field(factory=dict)

    def lines(self) -> Iterator[str]:
        """The lines that Prometheus reads."""
        yield f"# HELP {self.name} {self.text}"
        yield f"# TYPE {self.name} {self.kind}"
        suffix = "_bucket" if self.kind == "histogram" else ""
        for labels, value in self.samples.items():
            text = ",".join(f'{name}="{_escaped(label)}"' for name, label in labels)
            yield f"{self.name}{suffix}{f'{{{text}}}' if text else ''} {float(value)!r}"
        for suffix, value in self.totals.items():
            yield f"{self.name}_{suffix} {float(value)!r}"


def by_label(name: str, values: Mapping[str, float]) -> Samples:
    """Return samples that differ in one label."""
    return {((name, label),): value for label, value in values.items()}


def gauge(name: str, text: str, value: float | None) -> Metric:
    """A metric with one value, which can go up and down. It is left out if the value is None."""
    return Metric(name, "gauge", text, {} if value is None else {(): value})


def counter(name: str, text: str, samples: float | Samples) -> Metric:
    """A metric that only grows, and begins at 0 when the peer starts."""
    return Metric(name, "counter", text, samples if isinstance(samples, Mapping) else {(): samples})


def answer(findings: Findings, request: Request) -> bytes:
    """Answer `GET /metrics`."""
    request.setHeader(b"Content-Type", CONTENT_TYPE)
    return page(findings)


def page(findings: Findings) -> bytes:
    """All metrics of a peer, as text."""
    version = installed_version()
    metrics = (
        *_network(findings),
        *_messages(findings),
        *_jobs(findings),
        *_log(findings),
        *_machine(findings, version),
        *_process(),
    )
    return "".join(f"{line}\n" for metric in metrics if metric.samples for line in metric.lines()).encode()


def _network(findings: Findings) -> Iterator[Metric]:
    node = findings.vitals.node
    state = findings.vitals.state
    codes = findings.codes()
    yield Metric(
        "p2p_warning",
        "gauge",
        "Whether something is wrong, by its code.",
        by_label("code", {code: code in codes for code in CODES}),
    )
    yield gauge("p2p_ready", "Whether the peer is in a network.", state.is_member)
    yield gauge("p2p_peers", "Peers in the network, this one included.", len(node.nodes_in_network))
    yield gauge("p2p_neighbours", "Peers that this one is linked with.", len(state.neighbours))
    yield gauge("p2p_reachable", "Whether others can connect.", not state.is_hidden)
    ended = by_label("reason", state.links_ended)
    yield counter("p2p_links_ended_total", "Links that have ended, by the reason in the protocol.", ended)
    refused = by_label("reason", {why.name.lower(): count for why, count in node.shell.tally.refused.items()})
    yield counter("p2p_refused_total", "Links that one of the two ends did not admit.", refused)


def _messages(findings: Findings) -> Iterator[Metric]:
    vitals, node = findings.vitals, findings.vitals.node
    state, tally = vitals.state, node.shell.tally
    yield gauge("p2p_behind_messages", "Bundles of messages that others have, and this peer has not yet.", state.behind)
    yield gauge("p2p_behind_seconds", "For how long the first of them has been missing.", state.behind_for)
    yield counter("p2p_gaps_total", "Gaps: messages that are lost for this peer.", findings.gaps)
    yield counter("p2p_forks_total", "Peers that were found to have two processes with one key.", findings.forks)
    yield counter("p2p_streams_refused_total", "Streams not taken: there are too many.", state.streams_refused)
    messages = by_label("direction", {"in": vitals.figures.heard, "out": node.said})
    yield counter("p2p_messages_total", "Messages that were received and broadcast.", messages)
    sizes = by_label("direction", {"in": tally.bytes_in, "out": tally.bytes_out})
    yield counter("p2p_link_bytes_total", "Bytes on links, without encryption.", sizes)
    yield counter("p2p_relayed_bytes_total", "Bytes carried between others that nobody can dial.", tally.relayed)
    yield gauge("p2p_waiting_messages", "Own messages that the network can't take yet.", node.waiting)
    yield gauge("p2p_clock_offset_seconds", "By how much the clock is ahead of those of others.", vitals.ahead)


def _jobs(findings: Findings) -> Iterator[Metric]:
    health = findings.vitals.node.puller.health
    stalled = Counter(problem.feature for problem in health.problems())
    text = "Transfers from other peers that are stalled or fail repeatedly."
    yield Metric(
        "p2p_sync_stalled_jobs", "gauge", text, by_label("feature", {each: stalled[each] for each in _FEATURES})
    )
    events: Samples = {
        (("feature", feature), ("event", event)): health.counts[feature, event]
        for feature in _FEATURES
        for event in EVENTS
        if event != "verified_bytes"
    }
    yield counter("p2p_sync_events_total", "Requests and outcomes of transfers from other peers.", events)
    sizes = by_label("feature", {each: health.counts[each, "verified_bytes"] for each in _FEATURES})
    yield counter("p2p_sync_bytes_total", "New, verified bytes of transfers from other peers.", sizes)


def _log(findings: Findings) -> Iterator[Metric]:
    vitals = findings.vitals
    yield gauge("p2p_log_bytes", "Bytes of messages that are kept.", vitals.node.shell.core.log.size)
    yield gauge("p2p_log_span_seconds", "Age of the oldest message that is kept.", vitals.span)
    yield gauge("p2p_disk_free_bytes", "Bytes that are free where the data directory is.", vitals.disk.free)


def _machine(findings: Findings, version: str) -> Iterator[Metric]:
    lag = findings.vitals.lag
    counts = dict(zip((*map(str, BUCKETS), "+Inf"), accumulate(lag.counts), strict=True))
    totals = {"sum": lag.total, "count": counts["+Inf"]}
    text = "By how much the event loop is late."
    yield Metric("p2p_loop_lag_seconds", "histogram", text, by_label("le", counts), totals)
    labels = ("version", version), ("network", findings.vitals.state.network)
    yield Metric("p2p_info", "gauge", "Which version runs, in which network.", {labels: 1})


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def _process() -> Iterator[Metric]:
    """Metrics that all programs have, by their usual names.

    Source: https://prometheus.io/docs/instrumenting/writing_clientlibs/#process-metrics
    """
    used = time.process_time()
    yield counter("process_cpu_seconds_total", "Seconds of a processor that were used.", used)
    found = machine.usage()
    yield gauge("process_max_fds", "Descriptors that may be open.", found.get("max_fds"))
    yield gauge("process_open_fds", "Descriptors that are open.", found.get("open_fds"))
    yield gauge("process_resident_memory_bytes", "Bytes of memory that are in use.", found.get("resident_memory"))
