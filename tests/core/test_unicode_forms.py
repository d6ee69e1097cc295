"""Text from outside cannot make Unicode normalisation expensive."""

import ast
import contextlib
import unicodedata
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.syntaxtrees import nodes_of
from tests.test_layers import PACKAGE, ROOT, modules_below
from twisted_p2p import BadAddress
from twisted_p2p.core.address_parsing import read_host
from twisted_p2p.core.invitation import is_invitation
from twisted_p2p.core.unicode_forms import normalise
from twisted_p2p.nodes.dictionary.registry import read_name
from twisted_p2p.nodes.members import name_key
from twisted_p2p.nodes.peer_names import PeerLookupError, find_peer
from twisted_p2p.nodes.user_text import is_same_name
from twisted_p2p.store.folders.path_rules import PathRules
from twisted_p2p.store.safe_filenames import safe_name
from twisted_p2p.web.access_control import host_of, read_origin, site_of

READERS: dict[str, Any] = {
    "recipient": lambda text: find_peer(text, []),
    "dictionary name": read_name,
    "member name": name_key,
    "search word": lambda text: is_same_name(text, "other"),
    "file name": lambda text: safe_name(text, "fallback"),
    "folder path": PathRules(ignores_normalisation=True).key,
    "invitation": is_invitation,
    "host": read_host,
    "Host header": host_of,
    "Origin header": lambda text: site_of(f"http://{text}"),
    "origin option": lambda text: read_origin(f"http://{text}"),
}


def accents(count: int) -> str:
    """Return a letter with combining marks in the order that takes longest to sort."""
    return "a" + "\u0301" * (count // 2) + "\u0316" * (count // 2)


class NormalisationTests(SynchronousTestCase):
    @given(st.lists(st.text("ae/\u00e9\u0301\u0316\u1100\u1161\u11a8\uff41", max_size=200), max_size=8))
    @example(["e\u0301\u0316", "\u00e9\uff41", "\u1100\u1161\u11a8"])
    def test_path_is_normalised_exactly(self, names: list[str]) -> None:
        path = "/".join(["padding" * 40, *names])
        for form in ("NFC", "NFD", "NFKC"):
            self.assertEqual(normalise(form, path), unicodedata.normalize(form, path))

    def test_no_reader_normalises_a_long_run_of_accents(self) -> None:
        lengths, original = list[int](), unicodedata.normalize

        def record(form: Any, text: str) -> str:
            lengths.append(len(text))
            return original(form, text)

        self.patch(unicodedata, "normalize", record)
        for name, read in READERS.items():
            for count in (1_200, 17_000):
                with contextlib.suppress(ValueError, BadAddress):
                    read(accents(count))
                self.assertLess(max(lengths, default=0), 1_000, name)
        self.assertNotEqual(lengths, [])

    def test_overlong_recipient_is_refused_without_repeating_it(self) -> None:
        error = self.assertRaises(PeerLookupError, find_peer, accents(60_000), [])
        self.assertEqual(str(error), "The name has 60,001 characters. No peer's name has more than 512.")

    def test_overlong_file_name_keeps_its_extension(self) -> None:
        self.assertTrue(safe_name(accents(60_000) + ".txt", "fallback").endswith(".txt"))

    def test_only_one_module_calls_unicodedata_normalize(self) -> None:
        callers = {
            module.name
            for module in modules_below(ROOT)
            for node in nodes_of(module.tree)
            if (isinstance(node, ast.Attribute) and node.attr == "normalize")
            or (isinstance(node, ast.alias) and node.name == "normalize")
        }
        self.assertEqual(callers, {f"{PACKAGE}.core.unicode_forms"})
