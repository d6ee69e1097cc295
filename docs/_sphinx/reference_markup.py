"""A Sphinx extension that adds what Markdown cannot express: search targets for names, and hints for the layout."""

import re
from collections.abc import Iterator

from docutils import nodes
from sphinx.application import Sphinx

PROSE_WORDS = 20
"""A cell with more words gets a minimum width, so that its table scrolls on a phone instead of becoming very tall."""


def add_search_targets(app: Sphinx, doctree: nodes.document) -> None:
    """Make a search for a class, method, error, setting or option lead to its definition first."""
    page, python = app.env.docname, app.env.get_domain("py")
    if page.startswith("reference/api/"):
        for section in doctree.findall(nodes.section):
            title = section[0]
            if len(title) == 1 and isinstance(title[0], nodes.literal):
                python.note_object(title.astext(), kind_of(section), section["ids"][0])
        for name, anchor in table_keys(doctree, "error"):
            python.note_object(name, "exception", anchor)
    elif page == "internals/settings":
        for name, anchor in table_keys(doctree, "setting"):
            python.note_object(f"Config.{name}", "attribute", anchor)
    elif page == "reference/cli":
        for name, anchor in table_keys(doctree, "option"):
            app.env.get_domain("std").add_program_option(None, name, page, anchor)


def kind_of(section: nodes.section) -> str:
    """Return the type of the object that a section describes. Only a callable has a signature."""
    name = section[0].astext()
    if "." in name:
        return "method" if isinstance(section[1], nodes.literal_block) else "property"
    return "data" if name.isupper() else "function" if name.islower() else "class"


def table_keys(doctree: nodes.document, header: str) -> Iterator[tuple[str, str]]:
    """Yield each name in the first column of the tables that start with `header`, once, with a new anchor."""
    seen = set()
    for table in doctree.findall(nodes.table):
        first, *cells = (row[0] for row in table.findall(nodes.row))
        if first.astext().lower() != header:
            continue
        for code in (code for cell in cells for code in cell.findall(nodes.literal)):
            if (name := code.astext().split()[0]) not in seen:
                seen.add(name)
                anchor = nodes.make_id(f"{header} {name}")
                code.parent["ids"].append(anchor)
                yield name, anchor


def mark_prose_cells(app: Sphinx, doctree: nodes.document) -> None:
    for cell in doctree.findall(nodes.entry):
        if len(cell.astext().split()) > PROSE_WORDS:
            cell["classes"].append("prose")


def mark_stacked_tables(app: Sphinx, doctree: nodes.document) -> None:
    """Label the cells of tables with prose in three or more columns, so that a phone can show each row as a block."""
    for table in doctree.findall(nodes.table):
        header, *rows = table.findall(nodes.row)
        if len(header) > 2 and any("prose" in cell["classes"] for row in rows for cell in row):
            table["classes"].append("stacked")
            for row in rows:
                for title, cell in zip(header[1:], row[1:], strict=True):
                    if cell.astext():
                        cell[0].insert(0, nodes.inline(text=f"{title.astext()}: ", classes=["column"]))
                    else:
                        cell["classes"].append("empty")


def mark_aligned_blocks(app: Sphinx, doctree: nodes.document) -> None:
    """Keep code blocks with columns from wrapping. Aligned comments are no columns."""
    for block in doctree.findall(nodes.literal_block):
        if re.search(r"\S {2,}[^ #]", block.astext()):
            block["classes"].append("aligned")


def keep_options_whole(app: Sphinx, page: str, template: str, context: dict[str, str], doctree: object) -> None:
    """Mark the options in all text, because a browser would break a line after their dashes."""

    def marked(text: re.Match[str]) -> str:
        return re.sub(r"(?<![\w-])--?[a-z][\w-]*", r'<span class="option">\g<0></span>', text[0])

    if "body" in context:
        context["body"] = re.sub(r"(?<=>)[^<]+", marked, context["body"])


def keep_percentages_whole(app: Sphinx, page: str, template: str, context: dict[str, str], doctree: object) -> None:
    """Keep each percent sign in the prose on the line of its number. Code stays as it is, because it gets copied."""
    if "body" in context:
        pattern = r"(?s)(<pre\b.*?</pre>|<code\b.*?</code>)|(?<=\d)\s%"
        context["body"] = re.sub(pattern, lambda found: found[1] or "&nbsp;%", context["body"])


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("doctree-read", add_search_targets)
    app.connect("doctree-read", mark_prose_cells)
    app.connect("doctree-read", mark_stacked_tables)
    app.connect("doctree-read", mark_aligned_blocks)
    app.connect("html-page-context", keep_options_whole)
    app.connect("html-page-context", keep_percentages_whole)
    return {"parallel_read_safe": True}
