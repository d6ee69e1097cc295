"""The pages on security name what there is."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.fuzz.targets import TARGETS
from twisted_p2p.sim.hostile import KINDS

ROOT = Path(__file__).resolve().parents[1]
SECURITY = ROOT / "docs" / "reference/security.md"
PAGES = (
    ROOT / "SECURITY.md",
    SECURITY,
    *(ROOT / "docs" / name for name in ("internals/security-tests.md", "guides/deployment.md")),
)


class SecurityPageTests(SynchronousTestCase):
    """Whoever looks for the test that shows something finds it."""

    def setUp(self) -> None:
        self.text = "".join(page.read_text(encoding="utf-8") for page in PAGES)

    def test_tests(self) -> None:
        """Each test that is named is there, each fuzz target, too, and none is left out."""
        paths = re.findall(r"`((?:tests|docs|\.ci|twisted_p2p)/[\w./-]+)`", self.text)
        self.assertGreater(len(paths), 20)
        for path in paths:
            self.assertTrue((ROOT / path).exists(), path)
        named = {word for words in re.findall(r"^\| (`[a-z-]+`(?:, `[a-z-]+`)*) \|", self.text, re.MULTILINE)
                 for word in re.findall(r"`([a-z-]+)`", words)}  # fmt: skip
        self.assertLessEqual(set(TARGETS), named)
        for words in re.findall(r"`tests/fuzz` \(([^)]*)\)", self.text):
            for word in re.findall(r"`([\w-]+)`", words):
                self.assertIn(word, TARGETS)

    def test_attacks_by_members(self) -> None:
        """What a hostile member may do names each attack that the simulator plays, and no other one."""
        page = SECURITY.read_text(encoding="utf-8")
        section = page.partition("\n## A hostile member\n")[2].partition("\n## ")[0]
        cells = [line.rstrip(" |").rpartition(" | ")[2] for line in section.splitlines() if line.startswith("| ")]
        named = re.findall(r"`([a-z-]+)`", re.sub(r"\([^)]*\)", "", " ".join(cells)))
        self.assertEqual(sorted(named), sorted(KINDS))

    def test_attacks_are_played(self) -> None:
        """The tests of the simulator play each of them."""
        source = (ROOT / "tests" / "sim" / "long_hostile.py").read_text(encoding="utf-8")
        self.assertEqual([kind for kind in KINDS if f'"{kind}"' not in source], [])

    def test_attacks_on_sockets(self) -> None:
        """The table of what they cost has each one."""
        source = (ROOT / "tests" / "live" / "live_attacks.py").read_text(encoding="utf-8")
        played = re.findall(r"run=attacks\.(\w+)", source)
        self.assertGreater(len(played), 20)
        self.assertEqual([name for name in played if f"`{name}`" not in self.text], [])
