"""Checks that the generated reference pages match the source, and that all pages are wrapped."""

from twisted.trial.unittest import SynchronousTestCase

from tests.pages.api import SUBJECTS, members_of, subject_page
from tests.pages.configuration import settings
from tests.pages.http_api import http_api_page
from tests.pages.made import PAGES, is_up_to_date, unwrapped
from tests.pages.wrapping import WIDTH, wrapped
from twisted_p2p import Network
from twisted_p2p.core.config import Config
from twisted_p2p.web.routing_table import ROUTES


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

    def test_method_tables_mark_coroutines_deferreds_and_missing_members(self):
        for subject, row in (
            ("requests", "[`ask`](#networkask) | **coroutine** | **Deferred** |"),
            ("access", "[`members`](#networkmembers) | **coroutine** | method |"),
            ("requests", "[`ask_stream`](#networkask_stream) | async iterator | async iterator |"),
            ("peers", "[`stop`](#networkstop) | **coroutine** | – |"),
            ("dictionaries", "[`set`](#dictionaryset) | **coroutine** | **Deferred** |"),
        ):
            self.assertIn(row, subject_page(subject))

    def test_shared_method_is_documented_once_with_its_differences(self):
        pages = "".join(map(subject_page, SUBJECTS))
        self.assertEqual({pages.count(f"# `Network.{member}`\n") for member in members_of(Network)}, {1})
        self.assertEqual((pages.count("# `AsyncNetwork."), pages.count("# `Node.ask`")), (0, 0))
        self.assertIn("**On `Node`:** Cancelling the Deferred cancels the request.", pages)

    def test_each_route_is_documented_once(self):
        page = http_api_page()
        self.assertEqual({page.count(f"### `{route.method} {route.path}`\n") for route in ROUTES}, {1})
