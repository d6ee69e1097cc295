"""Which pages are made from the source, and by what; and the pages whose text is wrapped."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from tests.pages.api import api_page
from tests.pages.configuration import configuration_page
from tests.pages.wrapping import wrapped

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES: dict[str, Callable[[], str]] = {
    "reference/api.md": api_page,
    "reference/configuration.md": configuration_page,
}


def is_written(name: str) -> bool:
    """Whether a page is as the source would have it."""
    page = DOCS / name
    return page.exists() and page.read_text(encoding="utf-8") == wrapped(PAGES[name]())


def write(name: str) -> None:
    """Write a page."""
    (DOCS / name).write_text(wrapped(PAGES[name]()), encoding="utf-8")


def unwrapped() -> list[Path]:
    """The pages that have a text with a line that is too long."""
    pages = [
        *sorted(ROOT.glob("*.md")),
        *sorted(page for page in DOCS.rglob("*.md") if page.parent.name != "newsfragments"),
    ]
    return [page for page in pages if (text := page.read_text(encoding="utf-8")) != wrapped(text)]
