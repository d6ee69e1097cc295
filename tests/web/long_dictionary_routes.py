"""The tests of `test_dictionary_routes.py` that take too long for the unit suite."""

from tests.web.test_dictionary_routes import DictionaryRouteCase
from twisted_p2p.nodes.dictionary.registry import BLANK_MAX


class DictionaryRouteTests(DictionaryRouteCase):
    """The requests go to ann; bob also has the dictionary."""

    def test_reading_unknown_dictionaries_keeps_a_bounded_number(self) -> None:
        """A key look-up keeps none; reading the whole dictionary keeps the latest ones."""
        self.assertEqual(self.request("GET", "/api/dictionaries/visitor/basket").status, 404)
        self.assertEqual((self.ann.dictionaries._opened, self.ann.shell.dictionaries.names()), ({}, []))
        for number in range(BLANK_MAX + 5):
            self.request("GET", f"/api/dictionaries/{number:03}", wait=0.2)
        self.assertEqual(self.ann.shell.dictionaries.names(), [f"{n:03}" for n in range(4, BLANK_MAX + 5)])
