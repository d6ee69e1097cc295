"""Formats benchmark results as tables and charts, and writes them into documents.

A row is a dict with `scenario`, `system`, `round`, and the scenario's measurements by name.
"""

import math
import os
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

from tests.pages.wrapping import wrapped

Row = dict[str, Any]

COLUMNS = {
    "a_second": "deliveries/s",
    "cpu_us": "CPU µs",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "wire": "wire bytes",
    "rmr": "RMR",
    "a_bundle": "messages/bundle",
    "seconds": "s",
    "core_percent": "% of a core",
    "bytes_a_second": "bytes/s",
    "frames_a_second": "frames/s",
    "pss_mib": "MiB",
    "join_s": "join s",
    "lost": "lost",
    "wrong": "wrong",
}
"""The column title of each measurement. CPU, wire bytes and memory are per delivery or per peer."""
COMPARED = ("a_second", "cpu_us", "p50_ms", "p99_ms", "wire", "seconds", "core_percent", "pss_mib", "join_s")
"""The measurements that are also shown as a ratio to the baseline."""


def medians_of(rows: Sequence[Row], scenario: str, system: str) -> dict[str, float]:
    """Return the medians over all rounds."""
    found = [row for row in rows if row["scenario"] == scenario and row["system"] == system]
    names = [name for name in COLUMNS if found and name in found[0]]
    return {name: median(row[name] for row in found) for name in names}


def spread(rows: Sequence[Row], scenario: str, system: str, name: str) -> float:
    """Return the range of a measurement, relative to its median."""
    values = [row[name] for row in rows if row["scenario"] == scenario and row["system"] == system]
    return (max(values) - min(values)) / (median(values) or 1)


def in_order(rows: Sequence[Row], key: str) -> list[str]:
    """Return the distinct values of a key, in order of appearance."""
    return [*dict.fromkeys(row[key] for row in rows)]


def figure(value: float) -> str:
    """Format a number with at least three significant digits."""
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.3g}"


def format_ratio(value: float) -> str:
    """Format a ratio with two digits, which is all that repeats between runs. NaN means not measured."""
    if math.isnan(value):
        return "–"
    return f"{value:.2f}" if round(value, 2) < 1 else f"{value:.1f}" if round(value, 1) < 10 else f"{value:,.0f}"


def ratio_with_range(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Format the median and the range of the rounds' ratios. If the range includes 1, the result is a tie."""
    if not (ours and theirs and all(theirs)):
        return "–"
    ratios = sorted(one / other for one, other in zip(ours, theirs, strict=True))
    if len(ratios) == 1:
        return format_ratio(ratios[0])
    middle = "tie" if ratios[0] <= 1 <= ratios[-1] else format_ratio(median(ratios))
    return f"{middle} ({format_ratio(ratios[0])}–{format_ratio(ratios[-1])})"


def rounds_of(rows: Sequence[Row], name: str, **conditions: object) -> list[float]:
    """Return a measurement of each row that has the given values, in the order of the rounds."""
    return [row[name] for row in rows if conditions.items() <= row.items()]


def tables(rows: Sequence[Row], baseline: str) -> str:
    """Return a table for each scenario, in which a row is followed by its ratios to the system `baseline`.

    Lost and wrong messages get a column only if a round had any, and the spread only if there are several rounds.
    """
    lines = []
    for scenario in in_order(rows, "scenario"):
        mine = [row for row in rows if row["scenario"] == scenario]
        systems = in_order(mine, "system")
        medians = {system: medians_of(mine, scenario, system) for system in systems}
        unused = {name for name in ("lost", "wrong") if not any(row.get(name) for row in mine)}
        names = [name for name in medians[systems[0]] if name not in unused]
        has_spread = len(in_order(mine, "round")) > 1
        head = ["system", *(COLUMNS[name] for name in names), *["spread"] * has_spread]
        lines += ["", f"**{scenario}**", "", f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
        for system, found in medians.items():
            cells = [figure(found[name]) for name in names]
            judged = next((name for name in ("p50_ms", "cpu_us", "core_percent") if name in found), names[0])
            if has_spread:
                cells.append(f"{spread(mine, scenario, system, judged) * 100:.0f} %")
            lines.append(f"| {system} | " + " | ".join(cells) + " |")
            if any(ratios := [_ratio_cell(mine, name, system, baseline) for name in names]):
                lines.append(f"| *ratio to {baseline}* | " + " | ".join(ratios + [""] * has_spread) + " |")
    return "\n".join(lines[1:])


def _ratio_cell(rows: Sequence[Row], name: str, system: str, baseline: str) -> str:
    theirs = [row.get(name, 0) for row in rows if row["system"] == baseline]
    if name not in COMPARED or system == baseline or not (theirs and all(theirs)):
        return ""
    return ratio_with_range(rounds_of(rows, name, system=system), theirs)


def comparison(rows: Sequence[Row], first: str, second: str) -> str:
    """Return a table of the second system relative to the first, paired by round."""
    lines = [f"| scenario | figure | {first} | {second} | ratio | lowest to highest |", "|---|---|---|---|---|---|"]
    for scenario in in_order(rows, "scenario"):
        pairs = _pairs(rows, scenario, first, second)
        for name in [name for name in COMPARED if pairs and name in pairs[0][0]]:
            ratios = sorted(b[name] / a[name] for a, b in pairs if a[name])
            if ratios:
                sides = (figure(median(pair[side][name] for pair in pairs)) for side in (0, 1))
                cells = (
                    scenario,
                    COLUMNS[name],
                    *sides,
                    f"{median(ratios):.3f}",
                    f"{ratios[0]:.3f} to {ratios[-1]:.3f}",
                )
                lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines)


def _pairs(rows: Sequence[Row], scenario: str, first: str, second: str) -> list[tuple[Row, Row]]:
    by = {(row["system"], row["round"]): row for row in rows if row["scenario"] == scenario}
    rounds = sorted({number for _, number in by})
    return [(by[first, n], by[second, n]) for n in rounds if (first, n) in by and (second, n) in by]


def write(place: str, text: str, run: str) -> None:
    """Write `text` between <!-- NAME: begin --> and <!-- NAME: end --> in a document.

    Args:
        place: PATH:NAME. The path is the document, or a folder in which exactly one page has these markers.
        run: The rounds, the release and the machine, which go below the text.
    """
    name, _, mark = place.rpartition(":")
    path, begin, end = Path(name), f"<!-- {mark}: begin -->\n", f"<!-- {mark}: end -->\n"
    if path.is_dir():
        pages = [page for page in path.rglob("*.md") if begin in page.read_text(encoding="utf-8")]
        if len(pages) != 1:
            raise ValueError(f"{len(pages)} pages in {path} have markers for {mark}; exactly one must have them")
        [path] = pages
    before, _, rest = path.read_text(encoding="utf-8").partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{path} has no markers for {mark}")
    text = wrapped(f"{text.strip()}\n\n{run}").strip()
    path.write_text(f"{before}{begin}\n{text}\n\n{end}{after}", encoding="utf-8")


def plot(rows: Sequence[Row], path: str | os.PathLike[str]) -> None:
    """Plot the CPU per delivery by scenario and system, with error bars for the range over the rounds."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    costly = [row for row in rows if "cpu_us" in row]
    scenarios, systems = in_order(costly, "scenario"), in_order(costly, "system")
    figure_, axes = pyplot.subplots(1, len(scenarios), figsize=(3 * len(scenarios), 4), squeeze=False)
    for axis, scenario in zip(axes[0], scenarios, strict=True):
        for place, system in enumerate(systems):
            values = [r["cpu_us"] for r in costly if r["scenario"] == scenario and r["system"] == system]
            if values:
                level = median(values)
                axis.bar(place, level, yerr=[[level - min(values)], [max(values) - level]], capsize=3)
        axis.set_title(scenario)
        axis.set_xticks(range(len(systems)), systems, rotation=60, ha="right")
    axes[0][0].set_ylabel("CPU per delivery, µs")
    figure_.tight_layout()
    figure_.savefig(path)
    pyplot.close(figure_)
