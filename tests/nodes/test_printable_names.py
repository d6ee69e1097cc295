"""Every Python accepts the same emoji and ideographs in names, and refuses invisible characters."""

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.test_keeping import KeepingCase
from twisted_p2p.core.folders.signed_versions import is_folder_name
from twisted_p2p.nodes.argument_checks import read_ban_reason, read_patterns, read_topic
from twisted_p2p.nodes.dictionary.registry import read_name
from twisted_p2p.nodes.folders.manager import read_share_options
from twisted_p2p.nodes.members import read_member_name
from twisted_p2p.store.safe_filenames import safe_name

RECENT = "\U0001fa77\U0001faff\U0003fff0"
"""An emoji of Unicode 15, and the places of a future emoji and ideograph, which no Python knows yet."""
INVISIBLE = "\n\x1b\x9b\xa0\u200b\u202e\u2028\u3000\ud800\u2065\ufff0\U000e0080\ufffe\U0001ffff\U00013439"
"""Controls, spaces, a surrogate, unassigned invisible characters, noncharacters and a recent format character."""
READERS = (
    read_topic,
    read_patterns,
    read_name,
    read_member_name,
    read_ban_reason,
    lambda name: read_share_options([name], None, None, None, False),
)


class PrintableNameTests(SynchronousTestCase):
    def test_recent_emoji_and_ideographs_are_valid(self):
        for name in (f"Photos {each}" for each in RECENT):
            for read in READERS:
                read(name)
            self.assertTrue(is_folder_name(name))
            self.assertEqual(safe_name(f"{name}.jpg", "fallback"), f"{name}.jpg")

    def test_invisible_characters_are_refused_also_beside_an_emoji(self):
        for name in (f"a{each}b{emoji}" for each in INVISIBLE for emoji in ("", RECENT)):
            for read in READERS:
                self.assertRaises(ValueError, read, name)
            self.assertFalse(is_folder_name(name))

    def test_path_of_an_exclude_file_may_have_a_japanese_space_but_no_invisible_one(self):
        self.assertTrue(read_share_options(None, "a\u3000b", None, None, False))
        self.assertRaises(ValueError, read_share_options, None, "a\u200bb", None, None, False)


class KeptCopyTests(KeepingCase):
    def test_peer_keeps_a_dictionary_with_a_recent_emoji_in_its_name(self):
        self.write(RECENT, ann=1)
        self.assertEqual(self.stored(), [RECENT])
