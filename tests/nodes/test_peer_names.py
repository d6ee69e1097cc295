"""Tests for resolving names to peers."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.peer_names import PeerLookupError, find_peer, short_name

PRECOMPOSED, DECOMPOSED = "Jos\u00e9", "Jose\u0301"
"""The same name, with a precomposed and with a combining accent."""


class FindPeerTests(SynchronousTestCase):
    """Two peers, of which the first has an accent in its nickname."""

    def test_nickname_matches_regardless_of_unicode_normalisation(self) -> None:
        for nick in (PRECOMPOSED, DECOMPOSED):
            peers = [{"peer": digit * 64, "nick": name, "address": ""} for digit, name in (("a", nick), ("b", "Jose"))]
            for word in (PRECOMPOSED, DECOMPOSED):
                self.assertEqual(find_peer(word, peers), "a" * 64)
            self.assertRaisesRegex(PeerLookupError, "Did you mean Jos", find_peer, "jos\u00c9", peers)

    def test_id_prefix_needs_four_digits_and_a_shortened_nickname_matches(self) -> None:
        peers = [{"peer": "a" * 64, "nick": "worker-" * 10, "address": ""}]
        for word in "aaaa", "AAAAA", short_name("", peers[0]["nick"]):
            self.assertEqual(find_peer(word, peers), "a" * 64)
        self.assertRaises(PeerLookupError, find_peer, "aaa", peers)
