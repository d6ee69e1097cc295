"""Code for a protocol level is found by one search, so it can be deleted when that level's support ends."""

import ast
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

import twisted_p2p
from twisted_p2p.core.directory import reachability_format

LIMITS = "LEVEL", "MIN_LEVEL"
EXEMPT = "is_other_run"
"""It compares two records of the directory, which can have any level."""


def other_uses(source: str) -> list[int]:
    """Return the lines that use `level_of` for anything but a direct comparison with one of `LIMITS`."""
    nodes, allowed = [*ast.walk(ast.parse(source))], set[ast.AST]()
    for node in nodes:
        if isinstance(node, ast.FunctionDef) and node.name == EXEMPT:
            allowed.update(ast.walk(node))
        elif isinstance(node, ast.Compare) and all(ast.unparse(each) in LIMITS for each in node.comparators):
            allowed.update(ast.iter_child_nodes(node.left))
    names = (node for node in nodes if isinstance(node, ast.Name | ast.Attribute) and node not in allowed)
    return [node.lineno for node in names if ast.unparse(node).rpartition(".")[2] == "level_of"]


class LevelTests(SynchronousTestCase):
    def test_level_of_a_peer_is_compared_only_with_our_level_or_the_minimum(self) -> None:
        paths = Path(twisted_p2p.__file__).parent.rglob("*.py")
        sources = {path: text for path in paths if "level_of" in (text := path.read_text(encoding="utf-8"))}
        self.assertNotEqual(sources, {})
        self.assertEqual([f"{path}:{line}" for path, text in sources.items() for line in other_uses(text)], [])

    def test_other_uses_are_found(self) -> None:
        for source in "level_of(x) >= 13", "level_of(x) < LEVEL - 1", "a = m.level_of(x)", "map(level_of, x)":
            self.assertEqual(other_uses(source), [1], source)

    def test_only_our_level_and_the_one_before_have_names(self) -> None:
        levels = {name: value for name, value in vars(reachability_format).items() if name.endswith("LEVEL")}
        self.assertEqual(levels, {"LEVEL": reachability_format.LEVEL, "MIN_LEVEL": reachability_format.LEVEL - 1})
