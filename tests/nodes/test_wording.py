"""What a user reads of the network."""

import unicodedata

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Reason
from twisted_p2p.nodes.wording import LONGEST, readable, shortened, who_can_use, why_not_joined
from twisted_p2p.system import machine


class InvitationScopeTests(SynchronousTestCase):
    """`p2p invite` says from where an invitation can be used."""

    def test_dns_name_is_not_described_as_local(self):
        self.assertNotIn("local network", who_can_use(["peer.example:5050", "127.0.0.1:5050"]))

    def test_private_address_and_mdns_name_are_described_as_local(self):
        self.assertIn("local network", who_can_use(["192.168.1.2:5050", "laptop.local:5050", "localhost:5050"]))


class ReadableTests(SynchronousTestCase):
    """Text from the network can't do anything to a terminal or a log."""

    def test_plain(self) -> None:
        """Ordinary text of any language stays as it is."""
        for text in ("", "hello", "naïve – 漢字", "שלום", "🙂"):
            self.assertEqual(readable(text), text)

    def test_marks(self) -> None:
        """Line ends can be seen, tabs are spaces, and what could control or reorder is gone."""
        self.assertEqual(readable("a\nb\tc"), "a⏎b c")
        self.assertEqual(readable("\x1b[31mred\x07\x7f\x9b2J\r"), "[31mred2J")
        self.assertEqual(readable("a\u202eb\u2066c\u2028d\u200fe"), "abc⏎de")

    def test_long(self) -> None:
        """A long text does not push all else off a terminal."""
        self.assertEqual(shortened("x" * LONGEST), "x" * LONGEST)
        self.assertEqual(shortened("x" * 133_000), "x" * LONGEST + "… (129,000 more characters)")
        self.assertEqual(shortened("x" * 133_000, None), "x" * 133_000)

    @settings(deadline=None)
    @given(st.text())
    def test_any(self, text: str) -> None:
        """Whatever comes, no control character, line end or change of direction is left."""
        for character in readable(text):
            self.assertNotIn(unicodedata.category(character), ("Cc", "Zl", "Zp"))
            self.assertNotIn(unicodedata.bidirectional(character), ("LRO", "RLO", "LRE", "RLE", "PDF", "LRI", "RLI"))


class WhyTests(SynchronousTestCase):
    """Why one could not join."""

    def test_why(self) -> None:
        """The usual reasons have a sentence that says what to do; the others are named."""
        for reason, words in (
            (Reason.UNREACHABLE, "Nobody answers at h:1; is the genesis running?"),
            (Reason.UNKNOWN_HOST, "Nobody has the name in h:1"),
            (Reason.NO_NAME_SERVER, "no name server answers"),
            (Reason.NO_RESOURCES, f"too many are open{machine.FILES_LIMIT}."),
            (Reason.WRONG_NETWORK, "not in the network mine, but in another one"),
            (Reason.WRONG_VERSION, "another version"),
            (Reason.OWN_ADDRESS, "this peer's own address"),
            (Reason.HANDSHAKE_TIMEOUT, "loses large packets"),
            (Reason.BAD_FRAME, "is it the right port?"),
            (Reason.NOT_READY, "has not joined"),
            (Reason.TOO_MANY, "no room"),
            (Reason.OTHER_DIRECTORY, "--max-known for both, or none"),
            (Reason.CLOSED, "it is no peer, or"),
        ):
            self.assertIn(words, why_not_joined("h:1", reason.value, "mine"))

    def test_why_unreachable(self) -> None:
        """What a dial has met tells what is wrong; at a public address it may be another thing than at home."""
        for host, met, words in (
            ("192.168.7.2", "refused", "start it with --lan"),
            ("192.168.7.2", "silence", "a firewall there or a router drops connections to port 5050"),
            ("192.168.7.2", "no-way", "the Wi-Fi keeps its guests apart"),
            ("192.168.7.2", "no-network", "is it connected?"),
            ("198.51.100.7", "refused", "the peer behind it needs --map-port"),
            ("198.51.100.7", "silence", "the peer behind it needs --map-port"),
            ("198.51.100.7", "no-way", "The Internet has no way to 198.51.100.7"),
            ("198.51.100.7", "no-network", "is it connected?"),
            ("127.0.0.1", "refused", "Nobody answers at 127.0.0.1:5050"),
            ("192.168.7.2", "", "Nobody answers at 192.168.7.2:5050"),
        ):
            self.assertIn(words, why_not_joined(f"{host}:5050", Reason.UNREACHABLE.value, "mine", met))
        self.assertIn(" fd00::2, ", why_not_joined("[fd00::2]:5050", Reason.UNREACHABLE.value, "mine", "refused"))
        self.assertIn("another one", why_not_joined("h:1", Reason.WRONG_NETWORK.value, "mine", "refused"))

    def test_why_from_the_network(self) -> None:
        """A reason that a stranger made up can't control the terminal."""
        self.assertNotIn("\x1b", why_not_joined("h:1", "\x1b[2J{address.__class__}", "mine"))
