"""Plots the result tables. Requires matplotlib, which the `plots` extra installs."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs

from twisted_p2p.sim.paper.hyparview import RIVALS
from twisted_p2p.sim.paper.tables import ResultTable


class NoMatplotlib(Exception):
    """Plotting requires matplotlib. Install it with: pip install matplotlib."""


@attrs.frozen
class PlotSpec:
    """The columns of a table to plot against its first column. `x` and `y` are the axis labels."""

    table: str
    lines: Sequence[str]
    x: str
    y: str


PLOTS = (
    PlotSpec(
        "hyparview_reliability",
        (*RIVALS, "ours: first message", "ours: mean of 1,000"),
        "peers failed, %",
        "of the living reached by push, %",
    ),
    PlotSpec("hyparview_healing", ("paper", "ours"), "peers failed, %", "cycles until healed"),
    PlotSpec("plumtree_by_cycle", ("paper: RMR", "ours: RMR, one", "ours: RMR, many"), "broadcast", "RMR"),
    PlotSpec("plumtree_by_cycle", ("ours: LDH, one", "ours: LDH, many"), "broadcast", "LDH, hops"),
)


def draw(tables: Sequence[ResultTable], folder: Path) -> list[Path]:
    """Write an SVG file for each plot whose table is in `tables`, and return the paths.

    Raises:
        NoMatplotlib: matplotlib is not installed.
        OSError: The folder is not writable.
    """
    try:
        import matplotlib
    except ImportError as error:
        raise NoMatplotlib from error
    matplotlib.use("svg")
    matplotlib.rcParams["svg.hashsalt"] = "twisted_p2p"
    folder.mkdir(parents=True, exist_ok=True)
    drawn = list[Path]()
    for plot in PLOTS:
        for table in tables:
            if table.name == plot.table:
                unit = plot.y.partition(",")[0].lower().replace(" ", "_")
                path = folder / f"{table.name}_{unit}.svg"
                _draw(table, plot, path)
                drawn.append(path)
    return drawn


def _draw(table: ResultTable, plot: PlotSpec, path: Path) -> None:
    from matplotlib.figure import Figure

    figure: Any = Figure(figsize=(7, 4.5), layout="constrained")
    axes = figure.subplots()
    for line in plot.lines:
        column = table.columns.index(line)
        points = [(row[0], row[column]) for row in table.rows if isinstance(row[column], (int, float))]
        is_ours = line.startswith("ours")
        width, alpha = (2.0, 1.0) if is_ours else (1.0, 0.6)
        axes.plot([x for x, _ in points], [y for _, y in points], "o-", label=line, linewidth=width, alpha=alpha)
    axes.set(title=table.title, xlabel=plot.x, ylabel=plot.y)
    axes.grid(alpha=0.3)
    axes.legend(fontsize="small")
    figure.savefig(path, metadata={"Date": None})
