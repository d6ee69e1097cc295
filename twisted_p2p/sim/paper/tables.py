"""Result tables, formatted as Markdown or JSON."""

from collections.abc import Sequence

import attrs

Cell = float | int | str | None
"""A table cell, or None if it is empty."""


@attrs.frozen
class ResultTable:
    """The results of one experiment.

    Attributes:
        name: The table's key in JSON.
        title: What was measured, and how.
        source: The paper, and the section or figure that the "paper" columns come from.
        columns: The column names, with their units.
        rows: The rows, each with one cell per column.
        notes: Explanations, especially of differences from the paper's experiment.
    """

    name: str
    title: str
    source: str
    columns: Sequence[str]
    rows: Sequence[Sequence[Cell]]
    notes: Sequence[str] = ()

    def text(self) -> str:
        """Format the table as Markdown."""
        lines = [
            f"### {self.title}",
            "",
            f"Source: {self.source}",
            "",
            _line(self.columns),
            _line(["---"] * len(self.columns)),
            *(_line([_text(cell) for cell in row]) for row in self.rows),
        ]
        if self.notes:
            lines += ["", *(f"- {note}" for note in self.notes)]
        return "\n".join(lines)


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _text(cell: Cell) -> str:
    if cell is None:
        return ""
    if isinstance(cell, float):
        return f"{cell:.4g}"
    return str(cell)
