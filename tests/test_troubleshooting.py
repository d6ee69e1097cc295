"""The page of messages has the words that the program says."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[1]


class TroubleshootingTests(SynchronousTestCase):
    """Whoever looks for a message finds it as it was printed."""

    def test_messages(self) -> None:
        """Each message on the page is in the source, but for what it is about."""
        page = (ROOT / "docs" / "guides/troubleshooting.md").read_text(encoding="utf-8")
        source = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "twisted_p2p").rglob("*.py"))
        # A sentence may be cut into literals, which Python joins.
        source = re.sub(r'"\s*\n\s*f?"', "", source)
        messages = re.findall(r"^\| `([^`]+)` \|", page, re.MULTILINE)
        self.assertGreater(len(messages), 20)
        for message in messages:
            for part in message.split(" …"):
                self.assertIn(part, source)
