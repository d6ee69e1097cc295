"""Checks that the generated reference pages match the source, and that all pages are wrapped."""

from twisted.trial.unittest import SynchronousTestCase

from tests.pages.configuration import settings
from tests.pages.made import PAGES, is_up_to_date, unwrapped
from tests.pages.wrapping import WIDTH, wrapped
from twisted_p2p.core.config import Config


class PageTests(SynchronousTestCase):
    """Run `python -m tests.pages` to regenerate and wrap the pages."""

    def test_generated_pages_are_up_to_date(self):
        """If this fails, run `python -m tests.pages`."""
        self.assertEqual([name for name in PAGES if not is_up_to_date(name)], [])

    def test_no_page_has_an_overlong_line(self):
        """If this fails, run `python -m tests.pages`."""
        self.assertEqual(unwrapped(), [])

    def test_wrapping_changes_only_overlong_paragraphs_and_items(self):
        """No wrapped line may look like a new item or heading."""
        words = "word " * 23
        kept = f"| {words * 2}|\n\n    {words * 2}\n\n```\n{words * 2}\n```\nshort\nlines"
        self.assertEqual(wrapped(kept), kept)
        self.assertEqual(wrapped(f"- {words}\n  and the others"), f"- {words}\n  and the others")
        self.assertEqual(wrapped(f"- {words}and others\n- next"), f"- {words}and\n  others\n- next")
        for mark in ("-", "4.", "#"):
            lines = wrapped(f"{words}word {mark} and others").splitlines()
            self.assertEqual((len(lines), lines[1].startswith("word ")), (2, True), lines)
            self.assertLessEqual(max(map(len, lines)), WIDTH)

    def test_each_setting_is_documented_once(self):
        named = [name for one in settings() for name in one.names]
        self.assertEqual(named, [field.name for field in Config.__attrs_attrs__])
