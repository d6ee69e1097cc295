"""Checks that text files are read and written with an encoding. The default is the locale's, such as cp1252.

Ruff's rule PLW1514 finds only the calls whose receiver it knows to be a Path, which is a small part of them.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.syntaxtrees import nodes_of, parse_file

ROOT = Path(__file__).resolve().parents[1]
LIVE = ROOT / "tests" / "live"
"""The live tests run only on Linux."""
ENCODING_POSITIONS = {"read_text": 0, "write_text": 1, "open": 3, "fdopen": 3}
TEXT_MODES = {"r", "w", "a", "x", "r+", "w+", "a+", "rt", "wt"}


def calls_without_encoding(tree: ast.AST) -> Iterator[ast.Call]:
    """Yield the calls that open a text file in the default encoding."""
    for node in nodes_of(tree):
        if isinstance(node, ast.Call) and not any(each.arg in ("encoding", None) for each in node.keywords):
            name = getattr(node.func, "attr", None) or getattr(node.func, "id", "")
            if name in ENCODING_POSITIONS and len(node.args) <= ENCODING_POSITIONS[name] and _is_text(name, node):
                yield node


def _is_text(name: str, call: ast.Call) -> bool:
    if name.endswith("_text"):
        return True
    # Many classes have a method `open`. That of a Path is recognised by its mode.
    is_method = name == "open" and isinstance(call.func, ast.Attribute)
    modes = [*call.args[0 if is_method else 1 :][:1], *(each.value for each in call.keywords if each.arg == "mode")]
    if is_method and len(call.args) > 1:
        return False
    return getattr(modes[0], "value", None) in TEXT_MODES if modes else not is_method


class EncodingTests(SynchronousTestCase):
    def test_package_examples_and_tests_give_the_encoding_of_text_files(self) -> None:
        files = [path for folder in ("twisted_p2p", "docs", "tests") for path in (ROOT / folder).rglob("*.py")]
        self.assertIn(Path(__file__).resolve(), files)
        found = [
            f"{path.relative_to(ROOT)}:{call.lineno}"
            for path in files
            if LIVE not in path.parents
            for call in calls_without_encoding(parse_file(path))
        ]
        self.assertEqual(found, [], f'Add encoding="utf-8" at {", ".join(found)}')

    def test_only_text_calls_without_an_encoding_are_found(self) -> None:
        wrong = "p.read_text()", "p.write_text(t)", "open(p)", "open(p, mode='w')", "p.open('a')", "os.fdopen(f, 'w')"
        right = "p.read_text('ascii')", "p.write_text(t, encoding=e)", "open(p, 'rb')", "log.open()", "os.open(p, 0)"
        found = [source for source in (*wrong, *right) if any(calls_without_encoding(ast.parse(source)))]
        self.assertEqual(found, [*wrong])
