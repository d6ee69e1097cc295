"""Mutation testing: plants a seeded sample of one-line bugs, one at a time, and lists those that no unit test notices.

cosmic-ray supplies the mutations, apart from two kinds: deleting a statement, and dropping one operand of a compound
condition. A first run records which tests reach the mutated statements, and each mutant then runs only those. Mutants
exist only in the memory of a forked process, except in the second pass (`mutation_live`).

A mutant changes an operator or a constant, deletes a statement, or drops one operand of a compound condition: `a and b`
becomes `a`, or `a < b < c` becomes `b < c`. Tests miss the last kind most often, and `--operands` plants only that.
`--endings` only deletes statements that expire, reset or renew state.

`--then` adds a second pass, in any mode. It writes each survivor to a copy of the checkout, and runs those of the named
live and long tests that reach its line in any process, the fastest first, for about `--seconds`.
"""

import argparse
import ast
import builtins
import copy
import difflib
import gc
import importlib
import itertools
import mmap
import multiprocessing
import os
import random
import re
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Container, Iterator
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple

import parso
from cosmic_ray.ast import ast_nodes
from cosmic_ray.plugins import get_operator, operator_names
from hypothesis import Phase, settings
from twisted.logger import globalLogBeginner
from twisted.trial.reporter import TestResult
from twisted.trial.runner import TestLoader
from twisted.trial.unittest import SynchronousTestCase

from tests import mutation_guards
from tests.mutation_live import TreeCopy
from tests.seeding import hooks, seed

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "twisted_p2p"
CRITICAL = ["core/broadcast", "core/memberlist", "net", "store/log"]
CRITICAL += ["nodes/archive", "nodes/services", "nodes/groups", "nodes/files", "nodes/folders"]
"""The code that protects data and access."""
MORE_TESTS = {
    "core/broadcast": [
        "sim/broadcast",
        *(
            f"core/test_{name}.py"
            for name in ("clock_set", "housekeeping", "resume", "routine_turns", "synced_commits")
        ),
        *(f"nodes/test_{name}.py" for name in ("bootstrap", "sender_order", "unsent", "validators", "who_has")),
        *("core/links/test_inbound_throttle.py", "nodes/test_large_messages.py"),
    ],
    "core/direct": ["nodes/direct"],
    "core/memberlist": ["nodes/members"],
    "core/overlay": ["core/links", "core/memberlist", "nodes/members", "sim/overlay"],
    "net": [
        *(f"nodes/log/test_{name}.py" for name in ("log_limits", "restored_log")),
        *("nodes/test_wiring.py", "run/test_nat_status.py", "test_faults.py", "test_regressions.py"),
    ],
    "nodes/archive": [
        *(f"released/test_{name}.py" for name in ("archive", "archive_protocol")),
        *(f"run/test_archive_{name}.py" for name in ("command", "passwords")),
        *("nodes/members/test_expelled_peer.py", "nodes/test_sender_order.py"),
    ],
    "nodes/files": ["nodes/test_wiring.py"],
    "store/log": ["nodes/log/test_restored_log.py"],
}
"""A folder's unit tests are in the folder of the same name below `tests`, and in these."""
OPERATORS = [operator() for operator in map(get_operator, operator_names()) if not operator.arguments()]
ENDING = re.compile(
    r"del |[\w.]*\.\w*(pop|popleft|discard|remove|clear|cancel|reset|forget|expire|release|renew)\w*\("
    r"|self[\w.]* = (None|False|0|0\.0|\{\}|\[\]|now|self\.turn\.now)$"
)
"""The start of a statement that looks like an expiry, a reset or a renewal of state."""
MAX_MEMORY = 4 << 30
DEADLOCK_TIMEOUT = 60
"""Seconds after which a test counts as deadlocked. The tests' own waits for threads are shorter."""


class Mutant(NamedTuple):
    path: Path
    source: str
    line: int
    first_line: int | None
    """Where the mutated statement starts, or None if it runs when the module is imported."""
    needs_import: bool
    """Whether `replace_functions` cannot install it: it is outside functions, or changes the closure of one."""

    @property
    def place(self) -> str:
        return f"{self.path}:{self.first_line}"


class Recording(NamedTuple):
    seconds: dict[str, float]
    """The CPU time of each test."""
    tests: dict[str, list[str]]
    """The tests that reach each `Mutant.place`."""


class Probes(ast.NodeTransformer):
    """Makes the mutated statements of a module record that they run. A tracer would make the tests three times slower.

    A mutation outside functions counts as reached once any function of its module is called.
    """

    def __init__(self, mutants: list[Mutant]) -> None:
        self._places = {mutant.first_line: mutant.place for mutant in mutants}

    def visit(self, node: ast.AST) -> ast.AST | list[ast.AST]:
        self.generic_visit(node)
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and None in self._places:
            node.body.insert(ast.get_docstring(node) is not None, self._probe(None))
        if isinstance(node, ast.stmt):
            line = min(each.lineno for each in [node, *getattr(node, "decorator_list", [])])
            if line in self._places:
                return [self._probe(line), node]
        return node

    def _probe(self, line: int | None) -> ast.stmt:
        return ast.parse(f"mutation_reached({self._places[line]!r})").body[0]


def find_files(root: Path, names: list[str], pattern: str) -> list[Path]:
    paths = [root / name for name in names]
    return sorted({file for path in paths for file in ([path] if path.is_file() else path.rglob(pattern))})


def git(*arguments: str) -> str:
    result = subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, encoding="utf-8", check=False)
    if result.returncode:
        sys.exit(f"git {' '.join(arguments)} failed with exit code {result.returncode}.")
    return result.stdout


def changed_lines(commit: str) -> dict[Path, Container[int]]:
    """Return the new and changed lines of each Python file since `commit`, including uncommitted work."""
    untracked = git("ls-files", "--others", "--exclude-standard", "*.py").splitlines()
    changed = {ROOT / name: range(sys.maxsize) for name in untracked}
    options = ["--unified=0", "--find-renames", "--no-prefix", "--no-color", "--no-ext-diff", "--diff-filter=d"]
    for diff in git("diff", *options, commit, "--", "*.py").split("\ndiff --git "):
        if name := re.search(r"^\+\+\+ (.+)$", diff, re.MULTILINE):
            hunks = re.findall(r"^@@ \S+ \+(\d+),?(\d*) @@", diff, re.MULTILINE)
            changed[ROOT / name[1]] = {int(first) + n for first, count in hunks for n in range(int(count or 1))}
    return changed


def find_tests(paths: list[Path], changed: Container[Path] | None) -> list[Path]:
    """Return the test modules of the folders of `paths`.

    With `changed`, return only the test modules that have changed or are named after one of `paths`, which is quicker.
    """
    if changed is None:
        folders = {path.parent.relative_to(PACKAGE).as_posix() for path in paths}
        names = [name for folder in folders for name in [folder, *MORE_TESTS.get(folder, [])]]
        return find_files(ROOT / "tests", names, "test_*.py")
    prefixes = tuple(f"test_{path.stem}" for path in paths)
    modules = find_files(ROOT, ["tests"], "test_*.py")
    return [path for path in modules if path in changed or path.stem.startswith(prefixes)]


def is_for_type_checker(node) -> bool:
    """Return whether `node` is part of an annotation, or of an assertion, which only narrows a type."""
    while node.parent is not None:
        is_annotation = node.parent.type in ("tfpdef", "annassign") and node.get_previous_sibling() == ":"
        if is_annotation or node.type == "assert_stmt" or node.get_previous_sibling() == "->":
            return True
        node = node.parent
    return False


def is_deletable(node) -> bool:
    """Return whether `node` is a statement in a function, other than a docstring or the assignment of a local name."""
    if node.parent is None or node.parent.type != "simple_stmt" or node.search_ancestor("funcdef") is None:
        return False
    if node.type == "expr_stmt":
        return node.children[0].type == "atom_expr" or node.children[1].get_first_leaf().value not in ("=", ":")
    kinds = "atom_expr", "del_stmt", "raise_stmt", "return_stmt", "yield_expr"
    return node.type in kinds or node in ("break", "continue", "yield")


def is_ending(node) -> bool:
    return (
        is_deletable(node)
        and node.search_ancestor("funcdef").name.value not in ("__init__", "__attrs_post_init__")
        and bool(ENDING.match(node.get_code(include_prefix=False)))
    )


def is_droppable(node) -> bool:
    """Return whether `node` is an operand of `and` or `or`, or one end of a chained comparison such as `a < b < c`."""
    if node.parent is None or node.parent.type not in ("and_test", "or_test", "comparison"):
        return False
    operands = node.parent.children[::2]
    if node.parent.type == "comparison":
        operands = [operands[0], operands[-1]] if len(operands) > 2 else []
    return any(node is operand for operand in operands) and not is_for_type_checker(node)


def drop_operand(operand) -> str:
    """Return the code of the condition that contains `operand`, without it and its operator, on as many lines."""
    condition = operand.parent
    index = next(index for index, child in enumerate(condition.children) if child is operand)
    kept = condition.children[: index - 1] + condition.children[index + 1 :] if index else condition.children[2:]
    code = kept[0].get_code(include_prefix=False) + "".join(child.get_code() for child in kept[1:])
    padding = "\n" * (condition.end_pos[0] - condition.start_pos[0] - code.count("\n"))
    return condition.get_first_leaf().prefix + (f"({code}{padding})" if padding else code)


def mutate(node, rng: random.Random | None) -> Iterator[str]:
    """Yield the code of each mutation of `node`, or with `rng` that of a random one."""
    if is_deletable(node):
        first = node.get_first_leaf()
        yield first.prefix + ("yield from ()" if first == "yield" else "pass")  # A generator must remain one.
        return
    options = [(operator, index) for operator in OPERATORS for index, _ in enumerate(operator.mutation_positions(node))]
    if not options or is_for_type_checker(node):
        return
    for operator, index in options if rng is None else [rng.choice(options)]:
        mutated = operator.mutate(copy.deepcopy(node, {id(node.parent): node.parent}), index)
        yield "" if mutated is None else mutated.get_code()


def index_functions(source: str, path: Path) -> dict[tuple[int, str, tuple[str, ...]], CodeType]:
    """Return the code of the named functions and classes of a module, by first line, name and free variables."""
    codes = [compile(source, path, "exec", dont_inherit=True)]
    for code in codes:
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
    return {(code.co_firstlineno, code.co_name, code.co_freevars): code for code in codes if code.co_name[0] != "<"}


def draw_mutants(
    paths: list[Path], changed: dict[Path, Container[int]] | None, rng: random.Random, only: str | None
) -> Iterator[Mutant]:
    """Yield mutants in random order, or guards in the source's. With `changed`, mutate only code on those lines.

    Each place in the code is equally likely, however many mutations it has. Dropping an operand is a place of its own.
    """
    sources = {path: path.read_text(encoding="utf-8") for path in paths}
    nodes = [(path, node) for path, source in sources.items() for node in ast_nodes(parso.parse(source))]
    if changed is not None:
        nodes = [(path, node) for path, node in nodes if node.start_pos[0] in changed[path]]
    places = [(path, node, True) for path, node in nodes if is_droppable(node)]
    if only == "endings":
        places = [(path, node, False) for path, node in nodes if is_ending(node)]
    elif only == "guards":
        places = [place for place in places if mutation_guards.is_in_condition(place[1])]
        places += [(path, node, False) for path, node in nodes]
    elif only in (None, "all"):
        places += [(path, node, False) for path, node in nodes]
    if only != "guards":
        rng.shuffle(places)

    def changes_at(place, is_dropped: bool):
        if is_dropped:
            return [(place.parent, drop_operand(place))]
        if only == "guards":
            return [(place, mutation_guards.disable(place))]
        return [(place, code) for code in mutate(place, None if only == "all" else rng)]

    changes = ((path, place, *each) for path, place, is_dropped in places for each in changes_at(place, is_dropped))
    for path, place, node, code in changes:
        if code is None:
            continue
        lines = sources[path].splitlines(keepends=True)
        start = sum(map(len, lines[: node.start_pos[0] - 1])) + node.start_pos[1] - len(node.get_first_leaf().prefix)
        if is_deletable(node):  # keep the line numbers, by which `replace_functions` finds a function
            code += "\n" * (node.end_pos[0] - node.start_pos[0])
        source = sources[path][:start] + code + sources[path][start + len(node.get_code()) :]
        try:
            has_same_closures = index_functions(source, path).keys() == index_functions(sources[path], path).keys()
        except SyntaxError:
            continue
        statement = node
        while statement.parent.type not in ("suite", "file_input"):
            statement = statement.parent
        is_in_function = statement.search_ancestor("funcdef") is not None
        first_line = statement.start_pos[0] if is_in_function else None
        yield Mutant(path, source, place.start_pos[0], first_line, not (is_in_function and has_same_closures))


def in_child(function, *arguments):
    """Return the result of a call in a forked process, or None if that process dies."""
    receiver, sender = multiprocessing.Pipe(duplex=False)

    def run() -> None:
        os.chdir(folder)
        tempfile.tempdir = folder
        sys.__stdin__ = sys.stdin  # multiprocessing has closed the original, which the console uses
        globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)  # it would print the failures that tests log
        if not 0 <= resource.getrlimit(resource.RLIMIT_AS)[0] <= MAX_MEMORY:  # a lower `ulimit -v` cannot be raised
            resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY, MAX_MEMORY))
        sender.send(function(*arguments))
        os._exit(0)  # without waiting for the threads of a failed test

    with tempfile.TemporaryDirectory() as folder, receiver:
        child = multiprocessing.get_context("fork").Process(target=run)
        child.start()
        sender.close()
        try:
            return receiver.recv()
        except EOFError:
            return None
        finally:
            child.join()


def passes(test: SynchronousTestCase) -> bool:
    result = TestResult()
    test.run(result)
    return result.wasSuccessful()


def replace_modules(sources: dict[Path, str | ast.AST]) -> None:
    """Make later imports use these sources instead of the files."""
    get_code = SourceFileLoader.get_code
    codes = {str(path): compile(source, path, "exec", dont_inherit=True) for path, source in sources.items()}
    SourceFileLoader.get_code = lambda self, name: codes.get(self.path) or get_code(self, name)


def replace_functions(mutant: Mutant, functions: list[FunctionType]) -> None:
    """Give the functions of an imported module the mutant's code. Importing the package again would take a second."""
    by_position = index_functions(mutant.source, mutant.path)
    for function in functions:
        old = function.__code__
        if old.co_filename == str(mutant.path):
            function.__code__ = by_position.get((old.co_firstlineno, old.co_name, old.co_freevars), old)


def import_all(mutants: list[Mutant], tests: list[str]) -> list[FunctionType]:
    """Import the mutated modules and the tests, and return the functions of those modules."""
    paths = {mutant.path for mutant in mutants}
    for name in [*map(module_name, paths), *{test.rsplit(".", 2)[0] for test in tests}]:
        importlib.import_module(name)
    files = set(map(str, paths))
    return [each for each in gc.get_objects() if type(each) is FunctionType and each.__code__.co_filename in files]


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts)


def with_probes(mutants: list[Mutant]) -> dict[Path, ast.AST]:
    by_path = {path: [each for each in mutants if each.path == path] for path in {each.path for each in mutants}}
    return {path: Probes(own).visit(ast.parse(path.read_bytes())) for path, own in by_path.items()}


def record(mutants: list[Mutant], modules: list[Path]) -> Recording:
    """Run the tests without a mutation. A test that fails already is reported and left out."""
    places = {place: index for index, place in enumerate({mutant.place for mutant in mutants})}
    reached = mmap.mmap(-1, len(places) + 1)  # shared with the processes that a test forks
    builtins.mutation_reached = lambda place: reached.__setitem__(places[place], True)
    replace_modules(with_probes(mutants))
    loader, tests, recording = TestLoader(), [], Recording({}, defaultdict(list))
    for path in modules:
        module = importlib.import_module(module_name(path))
        for case in loader.findTestClasses(module):
            name = next(name for name, value in vars(module).items() if value is case)
            tests += [
                (f"{module.__name__}.{name}.test{end}", case(f"test{end}")) for end in loader.getTestCaseNames(case)
            ]
    for name, test in tests:
        reached[:] = bytes(len(reached))
        start = time.process_time()
        if not passes(test):
            print(f"Fails without a mutation: {name}", flush=True)
            continue
        recording.seconds[name] = time.process_time() - start
        for place, index in places.items():
            if reached[index]:
                recording.tests[place].append(name)
    return recording


def choose_tests(mutant: Mutant, recording: Recording) -> list[str]:
    """Return the tests that reach the mutation: those named after its module first, and then the fastest."""
    names = recording.tests[mutant.place]
    return sorted(names, key=lambda name: (f".test_{mutant.path.stem}" not in name, recording.seconds[name], name))


def find_failure(mutant: Mutant, names: list[str], seconds: dict[str, float], functions: list[FunctionType]) -> str:
    """Install a mutant, and return the first test that fails, or "" if all pass."""
    if mutant.needs_import:
        replace_modules({mutant.path: mutant.source})
    else:
        replace_functions(mutant, functions)
    for name in names:
        # Both signals end the process: the first in an endless loop, and the second in a deadlock.
        signal.setitimer(signal.ITIMER_PROF, 5 + 5 * seconds[name])
        signal.alarm(DEADLOCK_TIMEOUT)
        module, case, method = name.rsplit(".", 2)
        try:
            if not passes(getattr(importlib.import_module(module), case)(method)):
                return name
        except Exception:  # noqa: BLE001 - a mutant can raise anything when it is imported
            return module
    return ""


def report(number: int, mutant: Mutant, outcome: str, detail: str) -> None:
    print(f"{number:3} {outcome:9} {mutant.path.relative_to(PACKAGE)}:{mutant.line} {detail}")
    if outcome != "caught":
        original = mutant.path.read_text(encoding="utf-8").splitlines()
        for line in list(difflib.unified_diff(original, mutant.source.splitlines(), n=0))[3:]:
            if not line.startswith("@@"):
                print(f"      {line[0]} {line[1:].strip()}")
    sys.stdout.flush()


def judge(number: int, mutant: Mutant, recording: Recording, budget: float, run) -> str:
    """Report and return a mutant's outcome. `run` takes tests, and returns one that fails, "", or None for a crash."""
    reaching = choose_tests(mutant, recording)
    starts = itertools.accumulate((recording.seconds[name] for name in reaching), initial=0)
    names = [name for name, start in zip(reaching, starts, strict=False) if start < budget]
    failure = run(names) if names else ""
    outcome = "caught" if failure != "" else "survived" if names else "unreached"
    detail = "by a timeout or crash" if failure is None else failure or f"{len(names)} of {len(reaching)} tests"
    report(number, mutant, outcome, detail)
    return outcome


def second_pass(mutants: dict[int, Mutant], paths: list[str], budget: float) -> dict[int, str]:
    """Run each mutant on those live and long tests in `paths` that reach it, and return the outcomes."""
    files = {file for kind in ("live", "long") for file in find_files(ROOT / "tests", paths, f"{kind}_*.py")}
    if not files:
        sys.exit(f"There are no live or long tests in {' '.join(paths)}.")
    probed = {path: ast.unparse(tree) for path, tree in with_probes([*mutants.values()]).items()}
    places, recording = [*{mutant.place for mutant in mutants.values()}], Recording({}, defaultdict(list))

    def run(mutant: Mutant, names: list[str]) -> str | None:
        with tree.replaced({mutant.path: mutant.source}):
            failed = tree.run(["-x", *names], 20 + 3 * sum(map(recording.seconds.get, names)))
        return None if failed is None else "".join(failed[:1])

    with tempfile.TemporaryDirectory() as folder:
        tree = TreeCopy(Path(folder))
        for name, seconds, reached in tree.record(probed, places, sorted(str(f.relative_to(ROOT)) for f in files)):
            recording.seconds[name] = seconds
            for place in reached:
                recording.tests[place].append(name)
        return {number: judge(number, each, recording, budget, partial(run, each)) for number, each in mutants.items()}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("paths", nargs="*", help=f"folders or modules in twisted_p2p (default: {' '.join(CRITICAL)}; all with --since)")
    add("--since", metavar="COMMIT", help="mutate only the lines that have changed since this commit")
    add("--exclude", nargs="+", default=[], metavar="PATH", help="folders or modules to leave out")
    kinds = {"operands": "drop operands of compound conditions", "endings": "delete expiries, resets and renewals"}
    kinds["guards"] = "disable refusals, resets, waits and limits, and drop the operands of their conditions"
    for kind, text in kinds.items():
        add(f"--{kind}", dest="kind", action="store_const", const=kind, help=f"only {text}")
    add("--all", dest="kind", action="store_const", const="all", help="run every mutation of every place")
    add("--sample", type=int, help="number of mutants (default: 100; all with --guards or --all)")
    add("--then", nargs="+", default=[], metavar="PATH", help="live and long tests in tests to run the survivors on")
    add("--seed", type=int, default=0, help="seed of the sample (default: 0)")
    add("--seconds", type=float, default=20, help="CPU seconds of tests after which a mutant survives (default: 20)")
    add("--only", type=int, nargs="+", metavar="NUMBER", help="run only these mutants of the sample")
    add(
        "--tests",
        nargs="+",
        metavar="PATH",
        help="folders or modules in tests (default: those of the mutated folders; "
        "with --since, the modules that have changed or are named after a mutated module)",
    )
    arguments = parser.parse_args()
    arguments.sample = arguments.sample or (None if arguments.kind in ("guards", "all") else 100)
    arguments.paths = arguments.paths or (["."] if arguments.since else CRITICAL)
    for root, names in (
        (PACKAGE, arguments.paths + arguments.exclude),
        (ROOT / "tests", [*(arguments.tests or ()), *arguments.then]),
    ):
        for name in names:
            if not (root / name).exists():
                parser.error(f"{root / name} does not exist")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    if "PYTHONHASHSEED" not in os.environ:
        os.environ["PYTHONHASHSEED"] = seed.hash_seed_for(seed.SEED)
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
    hooks.install()
    settings.register_profile(
        "mutation", settings(), phases=[Phase.explicit, Phase.generate], report_multiple_bugs=False
    )
    settings.load_profile("mutation")  # shrinking a failure would take seconds
    assert "twisted_p2p" not in sys.modules, "a module that is already imported cannot be mutated"

    excluded = find_files(PACKAGE, arguments.exclude, "*.py")
    paths = [path for path in find_files(PACKAGE, arguments.paths, "*.py") if path not in excluded]
    changed = changed_lines(arguments.since) if arguments.since else None
    if changed is not None:
        paths = [path for path in paths if path in changed]
    tests = find_files(ROOT / "tests", arguments.tests, "test_*.py") if arguments.tests else find_tests(paths, changed)
    drawn = draw_mutants(paths, changed, random.Random(arguments.seed), arguments.kind)
    sample = enumerate(itertools.islice(drawn, arguments.sample), 1)
    mutants = {number: mutant for number, mutant in sample if not arguments.only or number in arguments.only}
    if not mutants:
        print("There is nothing to mutate.")
        return 0
    recording = in_child(record, [*mutants.values()], tests)
    if recording is None or not recording.seconds:
        sys.exit(f"No test passed in {len(tests)} test modules. Name the tests with --tests.")
    print(f"{len(recording.seconds)} tests pass in {sum(recording.seconds.values()):.0f} CPU seconds.", flush=True)

    outcomes, functions = {}, []
    # The mutants that take effect at import must run before this process imports the package.
    for number, mutant in sorted(mutants.items(), key=lambda item: not item[1].needs_import):
        if not mutant.needs_import and not functions:
            functions = import_all([*mutants.values()], [*recording.seconds])
            gc.freeze()
        run = partial(in_child, partial(find_failure, mutant, seconds=recording.seconds, functions=functions))
        outcomes[number] = judge(number, mutant, recording, arguments.seconds, run)
    survivors = {number: mutant for number, mutant in mutants.items() if outcomes[number] != "caught"}
    if survivors and arguments.then:
        print(f"Second pass, for {len(survivors)} of {len(mutants)} mutants:", flush=True)
        second = second_pass(survivors, arguments.then, arguments.seconds)
        outcomes |= {number: outcome for number, outcome in second.items() if outcome != "unreached"}
    counts = Counter(outcomes.values())
    print(", ".join(f"{counts[outcome]} {outcome}" for outcome in ("caught", "survived", "unreached")))
    return int(counts["caught"] < counts.total())


if __name__ == "__main__":
    sys.exit(main())
