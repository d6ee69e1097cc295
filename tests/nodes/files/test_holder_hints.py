"""Index hints: their size, and what a requester accepts."""

from hashlib import sha256

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.files.holder_hints import ENTRIES_BEFORE, MAX_INDEX_ENTRIES, PEERS_MAX, IndexCache, encode_index

FILES = [sha256(b"%d" % number).hexdigest() for number in range(1_000)]


class IndexTests(SynchronousTestCase):
    """A holder of a thousand files."""

    def listed(self, hint: object) -> list[str]:
        indexes = IndexCache()
        indexes.store("a", hint)
        return [file for file in FILES if indexes.listing(file, ["a"])]

    def test_index_lists_files_around_requested_one(self) -> None:
        """The index is full at both ends of the list and in between."""
        for position, start in ((0, 0), (500, 500 - ENTRIES_BEFORE), (999, 1_000 - MAX_INDEX_ENTRIES)):
            self.assertEqual(
                self.listed(encode_index(FILES, FILES[position])), FILES[start : start + MAX_INDEX_ENTRIES]
            )

    def test_invalid_index_is_empty(self) -> None:
        """A wrong type, invalid Base64 or an oversized text lists no file."""
        for hint in (None, 5, [], "é", "A", encode_index(FILES[:3], FILES[0]) * 100):
            self.assertEqual(self.listed(hint), [])

    def test_oldest_index_is_forgotten(self) -> None:
        """Memory does not grow with the number of holders."""
        indexes = IndexCache()
        for number in range(PEERS_MAX + 1):
            indexes.store(str(number), "")
        self.assertEqual(("0" in indexes, "1" in indexes), (False, True))
