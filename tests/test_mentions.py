"""Checks that the modules, names and links mentioned in docstrings, comments and the docs exist."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.syntaxtrees import nodes_of, parse_file

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = ROOT / "twisted_p2p"
IMPORT_ROOTS = (ROOT, PACKAGE, PACKAGE / "core")
"""The roots from which module names are resolved, as in `tests.pages`, `net.link` and `broadcast.tree`."""
SOURCES = [
    path
    for folder in ("twisted_p2p", "twisted", "tests", "docs/examples")
    for path in sorted((ROOT / folder).rglob("*.py"))
    if ROOT / "tests" / "released" not in path.parents[1:]
]
FILES = "".join(f"/{path.relative_to(ROOT).as_posix()}\n" for path in SOURCES)
PAGES = [
    *sorted(ROOT.glob("*.md")),
    *sorted(page for page in ROOT.glob("docs/**/*.md") if "newsfragments" not in page.parts),
]
FOREIGN = ("benchlib.py", "run.py")
"""Scripts of the external benchmark suite that measures other systems."""
DOTTED = re.compile(r"(?<![\w./@-])([a-z]\w*(?:\.\w+)+)(?![\w/])")
FILE = re.compile(r"(?<![\w./-])((?:\w+/)*\w+\.py)\b")
MEMBER = re.compile(r"`([A-Z]\w+)\.(\w+)")
SUFFIXES = ("md", "py", "sqlite")


def prose_of(path: Path) -> str:
    """Return the text of a Markdown page, or the docstrings and comments of a Python file."""
    source = path.read_text(encoding="utf-8")
    if path.suffix == ".md":
        return source
    return "\n".join(re.findall(r'#(?<!\S#) .*|"""(?s:.*?)"""', source))


@cache
def names_in(module: Path) -> set[str]:
    """Return all names that a module uses or defines."""
    fields = {"id", "attr", "name", "asname", "arg"}
    nodes = nodes_of(parse_file(module))
    return {str(getattr(node, field)) for node in nodes for field in node._fields if field in fields}


@cache
def name_exists(dotted: str) -> bool:
    """Return whether a dotted name is a module or a name in one. Names outside our packages are accepted."""
    first, *rest = dotted.split(".")
    places = [place for place in IMPORT_ROOTS if (place / first / "__init__.py").exists()]
    return not places or any(resolves_in(place / first, rest) for place in places)


def resolves_in(at: Path, rest: list[str]) -> bool:
    """Return whether the rest of a dotted name resolves within a module or package."""
    if at.with_suffix(".py").exists():
        return {*rest} <= names_in(at.with_suffix(".py"))
    if not at.is_dir():
        return False
    if not rest or resolves_in(at / rest[0], rest[1:]):
        return True
    return (at / "__init__.py").exists() and {*rest} <= names_in(at / "__init__.py")


@cache
def members() -> dict[str, set[str]]:
    """Return the possible members of each class: all names in the modules of the class and of its bases."""
    found: dict[str, set[str]] = {}
    bases: dict[str, list[str]] = {}
    for path in SOURCES:
        if PACKAGE in path.parents:
            for node in nodes_of(parse_file(path)):
                if isinstance(node, ast.ClassDef):
                    found.setdefault(node.name, set()).update(names_in(path))
                    bases.setdefault(node.name, []).extend(ast.unparse(base).rpartition(".")[2] for base in node.bases)
    for _ in range(2):  # a base class may have bases of its own
        for name, above in bases.items():
            found[name].update(*(found.get(base, set()) for base in above))
    return found


def missing_in(path: Path) -> Iterator[str]:
    """Yield the modules, members and files that a file mentions but that do not exist."""
    words = prose_of(path)
    for dotted in DOTTED.findall(words):
        if dotted.rpartition(".")[2] not in SUFFIXES and not name_exists(dotted):
            yield dotted
    for owner, name in MEMBER.findall(words):
        if owner in members() and name not in members()[owner]:
            yield f"{owner}.{name}"
    for name in FILE.findall(words):
        if name not in FOREIGN and f"/{name}\n" not in FILES:
            yield name


@cache
def anchors(page: Path) -> set[str]:
    """Return the link anchors of a page's headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(page: Path) -> Iterator[str]:
    """Yield the links of a page whose target file or heading does not exist."""
    for target in re.findall(r"\]\(([^)\s]+)\)", page.read_text(encoding="utf-8")):
        name, _, heading = target.partition("#")
        file = page.parent / name if name else page
        if "://" not in target and not (file.exists() and (not heading or heading in anchors(file))):
            yield target


class MentionTests(SynchronousTestCase):
    """References in prose can be followed."""

    def test_every_mentioned_module_member_and_file_exists(self) -> None:
        named = {path.relative_to(ROOT).as_posix(): [*missing_in(path)] for path in (*SOURCES, *PAGES)}
        self.assertEqual({path: missing for path, missing in named.items() if missing}, {})

    def test_name_resolution_accepts_only_existing_names(self) -> None:
        for name in ("core.wire", "wire.frames", "tests.pages", "net.link.LinkProtocol", "broadcast.tree", "os.path"):
            self.assertTrue(name_exists(name), name)
        for name in ("core.flow", "core.access", "tests.none", "net.link.Nothing", "twisted_p2p.core.runs"):
            self.assertFalse(name_exists(name), name)
        self.assertIn("broadcast", members()["Node"])
        self.assertNotIn("answer_everything", members()["Node"])

    def test_every_linked_file_and_heading_exists(self) -> None:
        broken = {page.name: [*broken_links(page)] for page in PAGES}
        self.assertEqual({name: links for name, links in broken.items() if links}, {})

    def test_index_calls_each_page_by_its_title(self) -> None:
        docs = ROOT / "docs"
        rows = re.findall(r"^\| \[(.+?)\]\((\w[\w/-]+\.md)\)", (docs / "README.md").read_text(encoding="utf-8"), re.M)
        titles = {link: (docs / link).read_text(encoding="utf-8").partition("\n")[0] for _, link in rows}
        self.assertIn("reference/configuration.md", titles)
        self.assertEqual({link: f"# {name}" for name, link in rows}, titles)

    def test_every_page_and_example_is_reachable_from_readme(self) -> None:
        seen, ahead = set[Path](), [ROOT / "README.md"]
        while ahead:
            page = ahead.pop()
            if page in seen or not page.is_file():
                continue
            seen.add(page)
            if page.suffix == ".md":
                links = re.findall(r"\]\(([^)\s#]+)", page.read_text(encoding="utf-8"))
                ahead += [(page.parent / link).resolve() for link in links if "://" not in link]
        wanted = {*PAGES, *(ROOT / "docs" / "examples").glob("*.py")}
        self.assertEqual(sorted(str(path.relative_to(ROOT)) for path in wanted - seen), [])
