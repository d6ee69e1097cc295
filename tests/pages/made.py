"""Lists the generated pages with their generators, and finds the pages that need wrapping."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.pages.api import SUBJECTS, index_page, subject_page
from tests.pages.configuration import all_settings_page, configuration_page
from tests.pages.http_api import http_api_page, http_schemas_page
from tests.pages.wrapping import wrapped

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES: dict[str, Callable[[], str]] = {
    "reference/api.md": index_page,
    **{f"reference/api/{name}.md": partial(subject_page, name) for name in SUBJECTS},
    "reference/configuration.md": configuration_page,
    "reference/http-api.md": http_api_page,
    "reference/http-schemas.md": http_schemas_page,
    "internals/settings.md": all_settings_page,
}


def is_up_to_date(name: str) -> bool:
    """Return whether a generated page is up to date."""
    page = DOCS / name
    return page.exists() and page.read_text(encoding="utf-8") == wrapped(PAGES[name]())


def write(name: str) -> None:
    """Regenerate a page."""
    (DOCS / name).write_text(wrapped(PAGES[name]()), encoding="utf-8")


def unwrapped() -> list[Path]:
    """Return the pages that have prose with an overlong line."""
    pages = [
        *sorted(ROOT.glob("*.md")),
        *sorted(page for page in DOCS.rglob("*.md") if "newsfragments" not in page.parts),
    ]
    return [page for page in pages if (text := page.read_text(encoding="utf-8")) != wrapped(text)]
