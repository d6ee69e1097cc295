"""Runs the experiments, and reports the results that miss their targets."""

import json
from collections.abc import Callable, Sequence
from math import log

import attrs

from twisted_p2p.sim.paper import failure_detection, hyparview, plumtree
from twisted_p2p.sim.paper.network_model import ACTIVE, FLOOD, build, run_forked
from twisted_p2p.sim.paper.tables import ResultTable

MIN_PEERS = 200
"""The minimum network size. With fewer peers, too few survive a 95 % failure to measure anything."""


PARTS = ("overlay", "tree", "detection")
"""The selectable parts: the experiments of HyParView, of Plumtree, and of SWIM and Lifeguard.

The last part uses its own network sizes.
"""
QUICK_THRESHOLD = 1_000
"""Below this number of peers, the "detection" part also uses small networks."""


def run(
    peers: int, seed: int, cycles: int, progress: Callable[[str], None], parts: Sequence[str] = PARTS
) -> list[ResultTable]:
    """Run the experiments in `parts`.

    "overlay" and "tree" share one network of `peers` peers, stabilised for `cycles` cycles.
    """
    tables = list[ResultTable]()
    if "overlay" in parts or "tree" in parts:
        network = build(peers, seed, cycles, FLOOD, progress)
    if "overlay" in parts:
        tables += [
            run_forked(lambda: hyparview.properties(network)),
            *hyparview.reliability(network, progress),
        ]
    if "tree" in parts:
        tables += [
            *plumtree.counts(network, progress),
            plumtree.failures(network, progress),
            plumtree.churn(network, progress),
        ]
    if "detection" in parts:
        tables += failure_detection.tables(seed, peers < QUICK_THRESHOLD, progress)
    return tables


def as_json(tables: Sequence[ResultTable]) -> str:
    """Encode the tables as one JSON object, keyed by name."""
    return json.dumps({table.name: attrs.asdict(table) for table in tables}, indent=1)


def verdicts(tables: Sequence[ResultTable]) -> list[str]:
    """Return a message for each result that misses its target."""
    return [found for table in tables if table.name in _VERDICTS for found in _VERDICTS[table.name](table)]


def _figure(table: ResultTable, row: object, column: str) -> float:
    """Return the number in the given row and column, which must exist."""
    [found] = [cells[table.columns.index(column)] for cells in table.rows if cells[0] == row]
    assert isinstance(found, (int, float)), (table.name, row, column)
    return found


def _graph(table: ResultTable) -> list[str]:
    path = _figure(table, "average shortest path", "ours")
    peers = _figure(table, "payload received a flood", "ours") / (ACTIVE - 1)
    found = list[str]()
    if not 0.93 <= path / (log(peers) / log(ACTIVE - 1)) <= 1:
        found.append(f"average shortest path {path:.3f}: the overlay is not a random graph")
    if _figure(table, "payload received a flood", "ours") != _figure(table, "twice the links, less the others", "ours"):
        found.append("a flood did not cross each link once in each direction, less its tree")
    return found


def _reliability(table: ResultTable) -> list[str]:
    found = list[str]()
    for row in table.rows:
        percent, rest = row[0], _figure(table, row[0], "ours: at rest, of the connected")
        assert isinstance(percent, int)
        short = _figure(table, percent, "paper: HyParView") - _figure(table, percent, "ours: mean of 1,000")
        if percent <= 80 and short > 0.5:
            found.append(f"{percent} % failed: reliability is {short:.2f} below the paper's")
        if percent <= 90 and rest < 100:
            found.append(f"{percent} % failed: at rest {rest:.4f} % of the connected have everything, not all")
    return found


def _redundancy(table: ResultTable) -> list[str]:
    found = list[str]()
    for row, most in (("one sender", 0.01), ("many senders", 0.05)):
        redundancy = _figure(table, row, "ours: RMR")
        if redundancy > most:
            found.append(f"{row}: redundancy {redundancy:.4f}, more than {most}")
    return found


def _hops(table: ResultTable) -> list[str]:
    last = _figure(table, "many senders, at most", "ours")
    return [f"many senders: the last delivery after {last:g} hops, more than 20"] if last > 20 else []


def _detection(table: ResultTable) -> list[str]:
    means = [(row[0], _figure(table, row[0], "mean, periods")) for row in table.rows]
    return [
        f"{peers} peers: a failure is suspected after {mean} periods, more than 2" for peers, mean in means if mean > 2
    ]


def _false_positives(table: ResultTable) -> list[str]:
    """Check that, with local health, no healthy peer is notified that another healthy peer has failed."""
    column = table.columns.index("at healthy members")
    wrong = [row for row in table.rows if row[0] != "paper" and row[3] == "with" and row[column]]
    return [f"{row[0]} for {row[1]} s: {row[column]} false positives at healthy members" for row in wrong]


def _losses(table: ResultTable) -> list[str]:
    column = table.columns.index("live peers declared failed")
    wrong = [row for row in table.rows if row[1] == 10 and row[column]]
    return [f"{row[0]} peers, {row[1]} % loss: {row[column]} live peers declared failed" for row in wrong]


_VERDICTS: dict[str, Callable[[ResultTable], list[str]]] = {
    "hyparview_graph": _graph,
    "hyparview_reliability": _reliability,
    "plumtree_counts": _redundancy,
    "plumtree_hops": _hops,
    "first_detection": _detection,
    "false_positives": _false_positives,
    "losses": _losses,
}
