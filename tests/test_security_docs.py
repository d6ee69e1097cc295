"""Checks that the security documentation matches the tests and attacks that exist."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.fuzz.targets import TARGETS
from twisted_p2p.sim.hostile import KINDS

ROOT = Path(__file__).resolve().parents[1]
ATTACKS = ROOT / "docs" / "development/security-tests.md"
PAGES = (
    ROOT / "SECURITY.md",
    ATTACKS,
    ROOT / "docs" / "reference/security.md",
    ROOT / "docs" / "guides/deployment.md",
)


class SecurityPageTests(SynchronousTestCase):
    """A reader can find the test behind each claim."""

    def setUp(self) -> None:
        self.text = "".join(page.read_text(encoding="utf-8") for page in PAGES)

    def test_mentioned_paths_exist_and_all_fuzz_targets_are_listed(self) -> None:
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

    def test_hostile_member_section_lists_exactly_the_simulated_attacks(self) -> None:
        page = ATTACKS.read_text(encoding="utf-8")
        section = page.partition("\n### A hostile member\n")[2].partition("\n#")[0]
        cells = [line.rstrip(" |").rpartition(" | ")[2] for line in section.splitlines() if line.startswith("| ")]
        named = re.findall(r"`([a-z-]+)`", re.sub(r"\([^)]*\)", "", " ".join(cells)))
        self.assertEqual(sorted(named), sorted(KINDS))

    def test_every_simulated_attack_has_a_test(self) -> None:
        source = (ROOT / "tests" / "sim" / "long_hostile.py").read_text(encoding="utf-8")
        self.assertEqual([kind for kind in KINDS if f'"{kind}"' not in source], [])

    def test_every_live_attack_is_documented(self) -> None:
        source = (ROOT / "tests" / "live" / "security" / "live_attacks.py").read_text(encoding="utf-8")
        played = re.findall(r"run=attacks\.(\w+)", source)
        self.assertGreater(len(played), 20)
        self.assertEqual([name for name in played if f"`{name}`" not in self.text], [])
