"""Type-checks the manual's Python and JavaScript examples, as a user's editor would."""

import importlib.util
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

ROOT = Path(__file__).resolve().parents[1]
LENIENT = "# mypy: allow-untyped-defs, allow-incomplete-defs, allow-any-generics, disable-error-code=var-annotated\n"
"""Examples need no annotations. The flags are set per file, so that mypy can reuse its cache of the package."""
UNTYPED = '# mypy: allow-untyped-decorators, allow-subclassing-any, disable-error-code="import-untyped,var-annotated"\n'
"""pytest-twisted, PySyncObj and Channels have no type information."""
DECLARED_TYPES = """
from typing import Any, assert_type

from twisted.internet import reactor

from twisted_p2p import AsyncNetwork, Direct, Message, MonitoredNode, Network, Node
from twisted_p2p.testing import make_message

MonitoredNode(reactor, Node(reactor))
peer = Network(port=5050)
assert_type(peer.id, str)
assert_type(peer.peers[0].nick, str)
assert_type(peer.nodes_in_network[0]["peer"], str)
assert_type(peer.connections[0]["port"], int)
assert_type(peer.fetch("id"), bytes)
assert_type(make_message(1), Message[int])
peer.fetch("id", "folder", delete=True)
peer.messages().close()
peer.all_messages().close()


def double(request: Direct[int]) -> int:
    return 2 * request.value


peer.on_direct(double, type=int)
peer.on_direct(double, type=str)  # type: ignore[arg-type]
peer.on_direct(print, type=int | None)
assert_type(peer.ask("id", 1), Any)
assert_type(peer.ask("id", 1, type=list[int]), list[int])
assert_type(peer.ask_all(1, type=int), dict[str, int])
assert_type(next(peer.ask_stream("id", 1, type=int)), int)


@peer.on_message
def show(message: Message[int]) -> str:
    return ""


@peer.on_message(topic="a", own=True)
def count(message: Message) -> int:
    return 1


assert_type((show(make_message(1)), count(make_message(1))), tuple[str, int])
assert_type(next(peer.subscribe("a", type=list[int])).value, list[int])
assert_type(next(peer.subscribe("a", type=int | None)).value, Any)
assert_type(next(peer.subscribe("a")).value, Any)
peer.subscribe("a", lambda message: message.value.hex(), type=bytes)
peer.subscribe("a", lambda message: message.value.item, type=bytes)  # type: ignore[attr-defined]
peer.subscribe("a", show, type=int)
peer.subscribe("a", show, type=str)  # type: ignore[arg-type]
peer.on_message(lambda message: message.value.hex(), type=bytes)
peer.on_message(lambda message: message.value.item, type=bytes)  # type: ignore[attr-defined]
peer.on_message(show, type=str)  # type: ignore[arg-type]
peer.on_message(show, type=int | None)
peer.on_message(topic="a", type=int)(show)
peer.validate(lambda message: message.value.item, type=bytes)  # type: ignore[attr-defined]
peer.validate(show, "a", type=int)
peer.validate(show, type=int | None)


async def main(other: AsyncNetwork) -> None:
    assert_type((await anext(other.subscribe("a", type=int))).value, int)
    assert_type(await other.fetch("id"), bytes)
    assert_type(await other.ask("id", 1, type=int), int)
    assert_type(await other.ask_all(1, type=int), dict[str, int])
    assert_type(await anext(other.ask_stream("id", 1, type=int)), int)


async def with_twisted(node: Node) -> None:
    assert_type(await node.ask("id", 1, type=int), int)
    assert_type(await node.ask_all(1, type=int), dict[str, int])
    assert_type(await anext(node.ask_stream("id", 1, type=int)), int)
"""


def examples() -> Iterator[tuple[str, str]]:
    """Yield a module name and the source of each example. Blank lines give it the line numbers of its page."""
    guides = sorted([*ROOT.glob("docs/guides/*.md"), *ROOT.glob("docs/recipes/*.md")])
    for page in (ROOT / "README.md", *guides, ROOT / "docs/reference/processes.md"):
        text = page.read_text(encoding="utf-8")
        for found in re.finditer(r"(?ms)^```python\n(.*?)^```", text):
            line = text.count("\n", 0, found.start(1))
            flags = UNTYPED if re.search("import pytest_twisted|from pysyncobj|from channels", found[1]) else "\n"
            yield f"{page.stem.replace('-', '_')}_md_{line}", LENIENT + flags + "\n" * (line - 2) + found[1]


class ManualTypeTests(SynchronousTestCase):
    """One run of each type checker covers all examples in its language."""

    def test_examples_and_declared_types_pass_mypy(self) -> None:
        if importlib.util.find_spec("mypy") is None:
            raise SkipTest("mypy is not installed")
        folder, sources = Path(self.mktemp()).absolute(), dict(examples())
        self.assertGreater(len(sources), 10)
        folder.mkdir()
        for name, source in {**sources, "declared_types": DECLARED_TYPES}.items():
            (folder / f"{name}.py").write_text(source, encoding="utf-8")
        command = [sys.executable, "-m", "mypy", "--follow-imports=silent", str(folder)]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)  # our own files
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_javascript_examples_pass_tsc(self) -> None:
        tsc = shutil.which("tsc")
        # npm links the command to node_modules/typescript/bin/tsc.
        if tsc is None or not (types := Path(tsc).resolve().parent.parent / "../@types").joinpath("node").is_dir():
            raise SkipTest("tsc is not installed (npm install --global typescript @types/node)")
        scripts = sorted(ROOT.glob("docs/examples/*.mjs"))
        self.assertGreater(len(scripts), 1)
        options = "--noEmit --allowJs --checkJs --strict --skipLibCheck --target es2022 --module nodenext --types node"
        command = [tsc, *options.split(), "--typeRoots", str(types), *map(str, scripts)]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
