"""Tests for user-facing text."""

import unicodedata

from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Reason
from twisted_p2p.nodes.user_text import (
    MAX_SHOWN_CHARACTERS,
    explain_join_failure,
    invitation_notice,
    sanitise_text,
    shortened,
)
from twisted_p2p.system import machine


class InvitationScopeTests(SynchronousTestCase):
    """`p2p invite` states from where an invitation can be used."""

    def test_dns_name_is_not_described_as_local(self):
        self.assertNotIn("local network", invitation_notice(["peer.example:5050", "127.0.0.1:5050"]))

    def test_private_address_and_mdns_name_are_described_as_local(self):
        self.assertIn("local network", invitation_notice(["192.168.1.2:5050", "laptop.local:5050", "localhost:5050"]))


class SanitiseTextTests(SynchronousTestCase):
    """Untrusted text cannot control a terminal or a log."""

    def test_ordinary_text_in_any_script_is_unchanged(self) -> None:
        for text in ("", "hello", "naïve – 漢字", "שלום", "🙂"):
            self.assertEqual(sanitise_text(text), text)

    def test_line_breaks_are_made_visible_and_control_characters_are_removed(self) -> None:
        self.assertEqual(sanitise_text("a\nb\tc"), "a⏎b c")
        self.assertEqual(sanitise_text("\x1b[31mred\x07\x7f\x9b2J\r"), "[31mred2J")
        self.assertEqual(sanitise_text("a\u202eb\u2066c\u2028d\u200fe"), "abc⏎de")

    def test_long_text_is_truncated_with_the_omitted_count(self) -> None:
        self.assertEqual(shortened("x" * MAX_SHOWN_CHARACTERS), "x" * MAX_SHOWN_CHARACTERS)
        self.assertEqual(shortened("x" * 133_000), "x" * MAX_SHOWN_CHARACTERS + "… (129,000 more characters)")
        self.assertEqual(shortened("x" * 133_000, None), "x" * 133_000)

    @settings(deadline=None)
    @given(st.text())
    @example("".join(map(chr, [*range(0x100), *range(0x2000, 0x2070)])))
    def test_no_control_line_break_or_bidi_character_survives(self, text: str) -> None:
        for character in sanitise_text(text):
            self.assertNotIn(unicodedata.category(character), ("Cc", "Zl", "Zp"))
            self.assertNotIn(unicodedata.bidirectional(character), ("LRO", "RLO", "LRE", "RLE", "PDF", "LRI", "RLI"))


class JoinFailureTextTests(SynchronousTestCase):
    """The explanations of failed joins."""

    def test_each_common_reason_has_a_specific_explanation(self) -> None:
        for reason, words in (
            (Reason.UNREACHABLE, "No peer is reachable at h:1; is the genesis running?"),
            (Reason.UNKNOWN_HOST, "Cannot resolve the host name in h:1; check the spelling"),
            (Reason.NO_NAME_SERVER, "no DNS server responds"),
            (Reason.NO_RESOURCES, f"too many open connections{machine.FILES_LIMIT_HINT}."),
            (Reason.WRONG_NETWORK, "not in the network mine, but in a different one"),
            (Reason.WRONG_VERSION, "another version"),
            (Reason.OWN_ADDRESS, "this peer's own address"),
            (Reason.HANDSHAKE_TIMEOUT, "drops large packets"),
            (Reason.BAD_FRAME, "is it the right port?"),
            (Reason.NOT_READY, "has not joined"),
            (Reason.TOO_MANY, "reached its connection limit"),
            (Reason.OTHER_DIRECTORY, "--max-known for both, or for neither"),
            (Reason.CLOSED, "it is not a peer, or"),
        ):
            self.assertIn(words, explain_join_failure("h:1", reason.value, "mine"))

    def test_unreachable_address_is_explained_by_dial_error_and_address_type(self) -> None:
        for host, met, words in (
            ("192.168.7.2", "refused", "start it with --lan"),
            ("192.168.7.2", "silence", "a firewall there or a router drops connections to port 5050"),
            ("192.168.7.2", "no-way", "the Wi-Fi isolates its clients"),
            ("192.168.7.2", "no-network", "is it connected?"),
            ("198.51.100.7", "refused", "the peer behind it needs --map-port"),
            ("198.51.100.7", "silence", "the peer behind it needs --map-port"),
            ("198.51.100.7", "no-way", "No route to 198.51.100.7 across the Internet"),
            ("198.51.100.7", "no-network", "is it connected?"),
            ("127.0.0.1", "refused", "No peer is reachable at 127.0.0.1:5050"),
            ("192.168.7.2", "", "No peer is reachable at 192.168.7.2:5050"),
        ):
            self.assertIn(words, explain_join_failure(f"{host}:5050", Reason.UNREACHABLE.value, "mine", met))
        self.assertIn(" fd00::2, ", explain_join_failure("[fd00::2]:5050", Reason.UNREACHABLE.value, "mine", "refused"))
        self.assertIn("a different one", explain_join_failure("h:1", Reason.WRONG_NETWORK.value, "mine", "refused"))

    def test_reason_from_a_remote_peer_is_sanitised(self) -> None:
        self.assertNotIn("\x1b", explain_join_failure("h:1", "\x1b[2J{address.__class__}", "mine"))
