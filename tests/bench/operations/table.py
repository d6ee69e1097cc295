"""Collects the figures of the trials, and formats them as a Markdown table."""

from collections.abc import Iterable, Sequence
from statistics import median

from tests.bench.operations.areas import AREAS
from tests.bench.operations.trial import Figure
from tests.bench.results.report import figure

THIS, RIVAL = "this version", "rival"
MAX_GROWTH = 2
DASH = "–"

RowKey = tuple[str, str, str]
"""The area, the operation and the unit."""


class Results:
    """The figures of all rounds.

    Args:
        others: What to compare this version with: a version's name, and `RIVAL`.

    Attributes:
        failed: The area, the contestant and whether it was the large size, for each trial that failed.
    """

    def __init__(self, others: Sequence[str]) -> None:
        self._others = others
        self._sizes: dict[RowKey, int] = {}
        self._values: dict[tuple[RowKey, str, bool], list[float]] = {}
        self.failed: list[tuple[str, str, bool]] = []

    def add(self, area: str, contestant: str, is_large: bool, figures: Iterable[Figure]) -> None:
        """Add the figures of a trial."""
        for found in figures:
            row = area, found.operation, found.unit
            if contestant != RIVAL:
                self._sizes[row] = max(found.size, self._sizes.get(row, 0))
            if found.value is not None:
                self._values.setdefault((row, contestant, is_large), []).append(found.value)

    def _median(self, row: RowKey, contestant: str, is_large: bool = True) -> float | None:
        values = self._values.get((row, contestant, is_large))
        return median(values) if values else None

    def _cost(self, row: RowKey, contestant: str) -> str:
        if (value := self._median(row, contestant)) is not None:
            return figure(value) + (f" ({AREAS[row[0]].rival})" if contestant == RIVAL else "")
        return "failed" if (row[0], contestant, True) in self.failed else DASH

    def _growth(self, row: RowKey, contestant: str) -> str:
        large, small = self._median(row, contestant), self._median(row, contestant, False)
        if large is None or not small:
            return "failed" if (row[0], contestant, False) in self.failed else DASH
        return f"**{large / small:.2f} (!)**" if large / small > MAX_GROWTH else f"{large / small:.2f}"

    def _ratio(self, row: RowKey, other: str) -> str:
        ours, theirs = self._median(row, THIS), self._median(row, other)
        return DASH if ours is None or not theirs else figure(ours / theirs)

    def table(self) -> str:
        """Return the medians at the large size, their growth from the small size, and this version's ratios."""
        head = ["operation", "size", "per item", THIS, "growth"]
        for other in self._others:
            head += [other, "ratio"] if other == RIVAL else [other, "growth", "ratio"]
        lines = [head, ["---"] * len(head)]
        for row, size in sorted(self._sizes.items(), key=lambda item: [*AREAS].index(item[0][0])):
            area, operation, unit = row
            cells = [f"{area}: {operation}", f"{size:,}", unit, self._cost(row, THIS), self._growth(row, THIS)]
            for other in self._others:
                growth = [] if other == RIVAL else [self._growth(row, other)]
                cells += [self._cost(row, other), *growth, self._ratio(row, other)]
            lines.append(cells)
        return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
