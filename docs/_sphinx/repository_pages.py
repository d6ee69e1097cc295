"""A Sphinx extension that builds the site from plain GitHub Markdown, so that the pages need no directives.

The project's README becomes the start page, and the tables of docs/README.md become the navigation. Each linked file
that is not a page of the manual, such as an example or CONTRIBUTING.md, gets a page too. Sphinx reads only files in its
source folder, so the start page and these pages exist there as temporary `.myst` files during the build.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
INDEX = DOCS / "README.md"
OVERVIEW = ROOT / "README.md"
START_PAGE = DOCS / "index.myst"
TEMPORARY = DOCS / "repository"
LINK = re.compile(r"(?<=\]\()[^)\s#:]+(?=[)#])")
"""Matches the path of a relative link."""
OUTSIDE_SEARCH = ("development/", "repository/CONTRIBUTING", "repository/docs/newsfragments/")
"""The pages, by the start of their names, that are linked but not indexed."""
OUTSIDE_SIDEBAR = ("internals/", "repository/", *OUTSIDE_SEARCH)
"""The pages that need no entry in the sidebar. For any other page, a missing entry causes a warning."""
IMAGES = (".png", ".svg")
LANGUAGES = {
    ".conf": "nginx",
    ".html": "html",
    ".js": "js",
    ".json": "json",
    ".mjs": "js",
    ".py": "python",
    ".service": "ini",
    ".tac": "python",
    ".yaml": "yaml",
    ".yml": "yaml",
}


def source_of(file: Path) -> Path:
    """Return the file that Sphinx reads for a file of the repository."""
    if file == OVERVIEW:
        return START_PAGE
    if file.suffix in (".md", *IMAGES) and DOCS in file.parents and file.name != "README.md":
        return file
    return TEMPORARY / f"{file.relative_to(ROOT).as_posix().removesuffix('.md')}.myst"


def site_path(file: Path) -> str:
    """Return the target of a link to a file of the repository, from any page."""
    return "/" + source_of(file).relative_to(DOCS).as_posix()


def linked_files(text: str, folder: Path) -> list[Path]:
    """Return the existing files, apart from images, to which a page in `folder` links."""
    files = [(folder / path).resolve() for path in LINK.findall(text)]
    return [file for file in files if file.is_file() and file.suffix not in IMAGES]


def reachable_files() -> list[Path]:
    """Return the files that a reader can reach from the index."""
    files = [INDEX]
    for file in files:  # the list grows
        if file.suffix == ".md":
            files += sorted({*linked_files(file.read_text(encoding="utf-8"), file.parent)} - {*files})
    return files


def toctree(entries: list[str], caption: str = "") -> str:
    """Return the directive that adds entries to the sidebar."""
    return "\n".join(
        ["\n```{toctree}", ":hidden:", *([f":caption: {caption}"] if caption else []), "", *entries, "```\n"]
    )


def navigation() -> Iterator[tuple[Path, str]]:
    """Yield the directives of the sidebar, each with the page to which it belongs.

    Each section of the index is a section of the sidebar, and each row an entry. The pages that are linked from the
    rest of a row, and have no row of their own, are nested under that entry.
    """
    index = INDEX.read_text(encoding="utf-8")
    row = re.compile(r"^\| \[(.+?)\]\(([^)#]+)\)(.*)", re.MULTILINE)
    listed = {(DOCS / path).resolve() for _, path, _ in row.findall(index)}
    for section in index.split("\n## ")[1:]:
        entries = []
        for title, path, rest in row.findall(section):
            page = (DOCS / path).resolve()
            entries.append(f"{title.replace('`', '')} <{'self' if page == OVERVIEW else site_path(page)}>")
            if nested := [file for file in linked_files(rest, DOCS) if file not in listed]:
                listed.update(nested)
                yield page, toctree([site_path(file) for file in nested])
        if entries:
            yield OVERVIEW, toctree(entries, caption=section.partition("\n")[0])


def converted(page: Path) -> str:
    """Return a Markdown page with its links adapted to the site, and with its part of the navigation."""

    def adapted(link: re.Match[str]) -> str:
        file = (page.parent / link[0]).resolve()
        return site_path(file) if file.is_file() else link[0]  # Sphinx reports a broken link

    text = LINK.sub(adapted, page.read_text(encoding="utf-8"))
    return text + "".join(directive for parent, directive in navigation() if parent == page)


def listing(file: Path) -> str:
    """Return a page that shows a text file."""
    path = file.relative_to(ROOT).as_posix()
    return (
        f"# {path.removeprefix('docs/')}\n\n{{download}}`Download {file.name} </../{path}>`\n\n"
        f"```{{literalinclude}} /../{path}\n:language: {LANGUAGES.get(file.suffix, 'text')}\n```\n"
    )


def write_temporary_pages(app: Sphinx) -> None:
    """Write the start page, and a page for each linked file that is not a page of the manual."""
    remove_temporary_pages(app, None)
    for file in reachable_files():
        if (source := source_of(file)) != file:
            source.parent.mkdir(parents=True, exist_ok=True)
            source.write_text(converted(file) if file.suffix == ".md" else listing(file), encoding="utf-8")


def remove_temporary_pages(app: Sphinx, error: Exception | None) -> None:
    START_PAGE.unlink(missing_ok=True)
    shutil.rmtree(TEMPORARY, ignore_errors=True)


def on_source_read(app: Sphinx, name: str, source: list[str]) -> None:
    if (page := DOCS / f"{name}.md").is_file():
        source[0] = converted(page)


def mark_unlisted_page(app: Sphinx, doctree: nodes.document) -> None:
    """Set the metadata that exempts the current page from the navigation or the search."""
    name = app.env.docname
    for key, prefixes in ("orphan", OUTSIDE_SIDEBAR), ("no-search", OUTSIDE_SEARCH):
        if name.startswith(prefixes):
            app.env.metadata[name][key] = ""


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("builder-inited", write_temporary_pages)
    app.connect("source-read", on_source_read)
    app.connect("doctree-read", mark_unlisted_page)
    # A change of the index changes the navigation in other pages, so every build reads all pages.
    app.connect("env-get-outdated", lambda app, env, added, changed, removed: env.found_docs - added)
    app.connect("build-finished", remove_temporary_pages)
    return {"parallel_read_safe": True}
