"""Checks the package for import cycles, duplicate class names, unreadable module names and error-prone calls."""

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterable
from graphlib import CycleError, TopologicalSorter

from twisted.trial.unittest import SynchronousTestCase

from tests.syntaxtrees import nodes_of
from tests.test_layers import PACKAGE, ROOT, Module, imports_of, modules_below

PLATFORM_MODULES = {f"{PACKAGE}.system.posix", f"{PACKAGE}.system.windows"}
"""These modules implement one interface, and a process uses only one of them, so they may share class names."""
MAX_UNBROKEN_LETTERS = 14
LOG_METHODS = "debug", "info", "warn", "error", "critical", "failure", "emit"
ERROR_HIDING_METHODS = "exists", "is_file", "is_dir"


def find_import_cycle(modules: Iterable[Module]) -> list[str]:
    """Return the modules of one cycle, or [] if there is none. Lazy imports and those in functions count.

    The imports of the package's `__init__` do not count, because it loads the public names lazily.
    """
    by_name = {module.name: module for module in modules}
    graph: dict[str, list[str]] = {}
    for module in by_name.values():
        # An imported name is either a module or a member of one.
        names = [found.name for found in imports_of(module) if module.name != PACKAGE]
        imported = {name if name in by_name else name.rpartition(".")[0] for name in names}
        graph[module.name] = sorted(imported & by_name.keys())
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return [*reversed(error.args[1])]
    return []


def find_class_name_clashes(modules: Iterable[Module]) -> dict[str, list[str]]:
    """Return each class name that is defined more than once, ignoring leading underscores, with its modules."""
    defined_in: dict[str, list[str]] = defaultdict(list)
    for module in modules:
        for node in nodes_of(module.tree):
            if isinstance(node, ast.ClassDef):
                defined_in[node.name.lstrip("_")].append(module.name)
    return {name: found for name, found in defined_in.items() if len(found) > 1 and {*found} != PLATFORM_MODULES}


def find_unreadable_names(modules: Iterable[Module]) -> list[str]:
    """Return the modules and packages whose name has too many letters without a break."""
    too_long = re.compile(f"[A-Za-z]{{{MAX_UNBROKEN_LETTERS + 1}}}")
    return [module.name for module in modules if too_long.search(module.name)]


def find_reserved_log_fields(modules: Iterable[Module]) -> list[str]:
    """Return the log calls with the field `warning`. Trial takes the event for a Python warning, and fails."""
    return [
        f"{module.path}:{node.lineno}"
        for module in modules
        for node in nodes_of(module.tree)
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in LOG_METHODS
        if any(keyword.arg == "warning" for keyword in node.keywords)
    ]


def find_hidden_errors(modules: Iterable[Module]) -> list[str]:
    """Return the calls in `store` of the methods of `Path` that return False for every OSError."""
    return [
        f"{module.path}:{node.lineno}"
        for module in modules
        if module.name.startswith(f"{PACKAGE}.store.")
        for node in nodes_of(module.tree)
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ERROR_HIDING_METHODS and not node.args
    ]


def sample(sources: dict[str, str]) -> list[Module]:
    """Return modules of the package with these names and sources."""
    return [
        Module(f"{PACKAGE}.{name}", name.replace(".", "/") + ".py", ast.parse(source))
        for name, source in sources.items()
    ]


class PackageTests(SynchronousTestCase):
    """Applies the checks to the real source."""

    def test_package_has_no_import_cycle_and_no_class_name_twice(self) -> None:
        modules = [*modules_below(ROOT)]
        self.assertIn(PACKAGE, [module.name for module in modules])
        self.assertEqual(find_import_cycle(modules), [], "Each of these modules imports the next one.")
        self.assertEqual(find_class_name_clashes(modules), {})

    def test_module_names_are_readable(self) -> None:
        modules = [*modules_below(ROOT)]
        self.assertIn(f"{PACKAGE}/core/peer.py", [module.path for module in modules])
        self.assertEqual(find_unreadable_names(modules), [], "Shorten these names, or add underscores.")

    def test_no_log_event_has_the_field_warning(self) -> None:
        self.assertEqual(find_reserved_log_fields(modules_below(ROOT)), [], "Rename the field.")

    def test_store_takes_no_error_for_an_absent_file(self) -> None:
        self.assertEqual(find_hidden_errors(modules_below(ROOT)), [], "Use twisted_p2p.store.presence.")


class CheckerTests(SynchronousTestCase):
    """Tests the checks on small samples."""

    def test_cycle_is_found_through_every_kind_of_import(self) -> None:
        for source in (
            "import twisted_p2p.a",
            "from twisted_p2p import a",
            "from .a import A",
            "lazy from twisted_p2p.a import A",
            "def load():\n    from twisted_p2p.a import A",
        ):
            cycle = find_import_cycle(sample({"a": "from twisted_p2p.b import B", "b": source}))
            self.assertEqual({*cycle}, {"twisted_p2p.a", "twisted_p2p.b"}, source)

    def test_shared_dependency_is_not_a_cycle(self) -> None:
        self.assertEqual(find_import_cycle(sample({"a": "from . import b, c", "b": "from .c import C", "c": ""})), [])

    def test_private_class_clashes_with_public_class_of_the_same_name(self) -> None:
        clashes = find_class_name_clashes(sample({"a": "class Call: ...", "b": "class _Call: ..."}))
        self.assertEqual(clashes, {"Call": ["twisted_p2p.a", "twisted_p2p.b"]})

    def test_only_the_platform_modules_may_share_a_class_name(self) -> None:
        sources = dict.fromkeys(("system.posix", "system.windows"), "class Lock: ...")
        self.assertEqual(find_class_name_clashes(sample(sources)), {})
        self.assertIn("Lock", find_class_name_clashes(sample(sources | {"a": "class Lock: ..."})))

    def test_field_warning_is_reported_only_in_a_log_call(self) -> None:
        source = 'respond(warning=text)\nlog.warn("{text}", text=text)\nlog.warn("{warning}", warning=text)'
        self.assertEqual(find_reserved_log_fields(sample({"a": source})), ["a.py:3"])

    def test_methods_that_hide_errors_are_reported_only_in_store(self) -> None:
        source = "is_present(file)\nfile.exists()\n(folder / name).is_file()\nfolder.is_dir(follow_symlinks=False)"
        found = find_hidden_errors(sample({"store.a": source, "cli.a": source}))
        self.assertEqual(sorted(found), ["store/a.py:2", "store/a.py:3", "store/a.py:4"])

    def test_name_with_15_unbroken_letters_is_reported(self) -> None:
        names = "net." + "a" * 14, "net." + "a" * 14 + "_" + "b" * 14, "net.x_" + "c" * 15, "d" * 15 + ".link"
        found = find_unreadable_names(sample(dict.fromkeys(names, "")))
        self.assertEqual(found, [f"{PACKAGE}.{name}" for name in names[2:]])


class ScriptNameTests(SynchronousTestCase):
    def test_no_benchmark_hides_a_standard_module_from_the_scripts_beside_it(self) -> None:
        names = {path.stem for path in (ROOT / "tests" / "bench").rglob("*.py")}
        self.assertIn("sizes", names)
        self.assertEqual(names & sys.stdlib_module_names, set())
