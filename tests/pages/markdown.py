"""Formats the Markdown elements that several generated pages use."""

import re
from collections.abc import Iterable, Sequence


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a table, without the columns that are empty in every row."""
    columns = [(title, "---", *cells) for title, *cells in zip(header, *rows, strict=True) if any(cells)]
    return "".join(f"| {' | '.join(row)} |\n" for row in zip(*columns, strict=True))


def anchor_of(heading: str) -> str:
    """Return the anchor that GitHub gives a heading, with its `#`."""
    return "#" + re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def link_to(name: str, text: str = "", page: str = "") -> str:
    """Return a link to the heading `name` on this or another page."""
    return f"[`{text or name}`]({page}{anchor_of(name)})"
