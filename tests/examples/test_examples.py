"""The example programs stay out of each other's networks, and the recipes show them unchanged."""

import ast
import re
import runpy
import time
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.testing import MemoryNetwork, make_message

EXAMPLES = Path(__file__).resolve().parents[2] / "docs" / "examples"
COMPANIONS = {EXAMPLES / "collector.py", EXAMPLES / "durable_jobs.py", EXAMPLES / "office.py"}
"""These programs join the network of another example."""


def name_on_a_lan(value: ast.expr) -> str:
    """Return the network name that an example's `network=` argument selects with `--lan`."""
    is_choice = isinstance(value, ast.IfExp) and ast.unparse(value.test) == "is_lan"
    return ast.literal_eval(value.body if is_choice else value)


class OldMessageTests(SynchronousTestCase):
    """After an absence, a program receives messages that are weeks old."""

    def setUp(self) -> None:
        self.new, self.old = (make_message("!echo hi", time=time.time() - days * 86_400) for days in (0, 21))

    def test_bot_ignores_an_old_command(self) -> None:
        reply_to = runpy.run_path(str(EXAMPLES / "bot.py"))["reply_to"]
        self.assertEqual((reply_to(self.new), reply_to(self.old)), ("Echo: hi", None))

    def test_chat_marks_an_old_line(self) -> None:
        age_of = runpy.run_path(str(EXAMPLES / "chat.py"))["age_of"]
        self.assertEqual((age_of(self.new), age_of(self.old)), ("", "(21 d ago) "))


class NetworkNameTests(SynchronousTestCase):
    """Peers with the same network name on one LAN merge."""

    def test_each_example_has_its_own_network(self) -> None:
        """Two different examples, or an example and `p2p run`, do not receive each other's messages."""
        names = []
        for path in sorted({*EXAMPLES.glob("*.py")} - COMPANIONS):
            for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
                if isinstance(node, ast.Call) and ast.unparse(node.func) in ("Network", "AsyncNetwork", "Node"):
                    given = [name_on_a_lan(keyword.value) for keyword in node.keywords if keyword.arg == "network"]
                    names += given or ["p2p"]
        self.assertIn("chat", names)
        self.assertNotIn("p2p", names)
        self.assertEqual(sorted(names), sorted({*names}))


class RecipeTests(SynchronousTestCase):
    """The live tests run the example files, so a recipe must show exactly their text."""

    def test_recipes_show_each_linked_example_whole(self) -> None:
        shown = {}
        for page in sorted(EXAMPLES.with_name("recipes").glob("*.md")):
            text = page.read_text(encoding="utf-8")
            blocks = re.findall(r"(?ms)^```\w+\n(.*?)^```$", text)
            for name in re.findall(r"]\(\.\./examples/(\w+\.py)\)", text):
                shown[name] = (EXAMPLES / name).read_text(encoding="utf-8") in blocks
        names = "cache.py", "collector.py", "durable_jobs.py", "jobs.py", "leader.py", "sensor.py"
        self.assertEqual(shown, dict.fromkeys((*names, "consensus.py", "fleet.py", "office.py", "till.py"), True))


class LeaderTests(SynchronousTestCase):
    def test_partition_gives_two_leaders_until_it_heals(self) -> None:
        leader_of = runpy.run_path(str(EXAMPLES / "leader.py"))["leader_of"]
        network = MemoryNetwork()
        first, *rest = nodes = sorted((network.node(about={"role": "candidate"}) for _ in range(3)), key=lambda n: n.id)
        network.settle()
        network.partition([first], rest)
        network.advance(30)
        self.assertEqual([*map(leader_of, nodes)], [first.id, rest[0].id, rest[0].id])
        network.heal()
        network.settle()
        self.assertEqual({*map(leader_of, nodes)}, {first.id})
