"""Tests for invitations, including text mangled in transit and formats of later versions."""

import base64
import random
import textwrap

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.address_parsing import read_address, read_contacts, read_host, read_port
from twisted_p2p.core.invitation import MARK, Invitation, _hash, day_after, is_invitation, read_invitation
from twisted_p2p.errors import BadAddress

KEY, FOUNDER = bytes(range(32)), bytes(range(16))
TYPICAL = Invitation([("192.168.7.2", 43017)], key=KEY, founder=FOUNDER, last_day=20_000)


def line_with_sections(*sections: tuple[int, bytes], version: int = 1) -> str:
    """Return an invitation line with these sections and a valid checksum."""
    data = bytes([version]) + b"".join(bytes([kind, len(content)]) + content for kind, content in sections)
    return MARK + base64.b32encode(data + _hash(data)).decode().rstrip("=").lower()


ADDRESS = (2, b"\x13\xba\x04\x0a\x00\x00\x01")


class InvitationTests(SynchronousTestCase):
    """Encoding and parsing an `Invitation`."""

    def test_typical_invitation_round_trips_and_fits_a_small_qr_code(self) -> None:
        """It fits a text message and, in capitals, a QR code of 37 columns."""
        line = TYPICAL.line()
        self.assertEqual(read_invitation(line), TYPICAL)
        self.assertLessEqual(len(line), 122)
        self.assertRegex(line.upper(), "^P2P:[A-Z2-7]+$")

    @given(
        st.lists(
            st.tuples(
                st.ip_addresses().map(str) | st.sampled_from(["peer.example", "a", "abc", "pod_1"]),
                st.integers(1, 65_535),
            ),
            min_size=1,
            max_size=4,
        ),
        st.from_regex("[!-~]{1,64}", fullmatch=True),
        st.sampled_from([b"", KEY]),
        st.sampled_from([b"", FOUNDER]),
        st.integers(0, 65_535),
    )
    @example([("10.0.0.1", 1), ("2001:db8::1", 65_535), ("peer.example", 5050)], "net", KEY, FOUNDER, 65_535)
    def test_any_invitation_round_trips(
        self, addresses: list[tuple[str, int]], network: str, key: bytes, founder: bytes, day: int
    ) -> None:
        invitation = Invitation(addresses, network, key, founder, day)
        read = read_invitation(invitation.line())
        self.assertEqual((read.network, read.key, read.founder, read.last_day), (network, key, founder, day))
        self.assertEqual([port for _, port in read.addresses], [port for _, port in addresses])

    def test_case_white_space_and_mail_quoting_are_ignored(self) -> None:
        line = TYPICAL.line()
        for copied in (
            line.upper(),
            f"  {line}\r\n",
            f"> {line[:40]}\n> {line[40:80]}=\n> {line[80:]}",
            " ".join(line),
            f'"{line}".',
            f"{line[:9]}\u200b{line[9:]}\ufeff",
        ):
            self.assertTrue(is_invitation(copied))
            self.assertEqual(read_invitation(copied), TYPICAL)

    def test_is_found_in_a_mail(self) -> None:
        """Typographic quotes, wrapping, encodings and text before and after an invitation do not matter."""
        line = TYPICAL.line()
        for text in (
            f"\u201c{line}\u201d",
            f"\u00ab\u00a0{line}\u00a0\u00bb",
            f"Hi Bob, this is for twisted_p2p: paste\n\n({line[:72]}\n{line[72:]})\n\nsee you\nAnn",
            f"p2p run --join {line} --lan",
            f"{line[:60]}=20\r\n{line[60:]}",
            f"> {line[:50]}\n\nThat was cut off. Again: {line}",
            line.encode("utf-16-le").decode(),
            line.replace(":", "\uff1a"),
            line.removeprefix(MARK),
        ):
            self.assertTrue(is_invitation(text), text)
            self.assertEqual(read_invitation(text), TYPICAL)

    def test_member_ids_survive_the_round_trip(self) -> None:
        """The id prefixes are in a section that release 1.1.0 skips."""
        invitation = Invitation([("10.0.0.1", 5050)], members=("ab" * 8, "cd" * 8))
        self.assertEqual(invitation.line(), line_with_sections(ADDRESS, (132, b"\xab" * 8 + b"\xcd" * 8)))
        self.assertEqual(read_invitation(invitation.line()), invitation)

    def test_address_errors_do_not_quote_a_key(self) -> None:
        """An invitation, a part of one or a key that is given as an address does not appear in the error."""
        line = TYPICAL.line()
        for text in (line, f"\u201c{line[:50]}", " ".join(textwrap.wrap(line, 20)), f"{line[10:]}!", f"{KEY.hex()} "):
            for read in (read_address, read_host, read_port, read_contacts, lambda each: read_contacts([[each]])):
                message = str(self.assertRaises(BadAddress, read, text))
                self.assertNotIn(line[24:36], message)
                self.assertNotIn(KEY.hex()[:12], message)
        self.assertIn("'p2p:505000'", str(self.assertRaises(BadAddress, read_address, "p2p:505000")))

    def test_damaged_invitation_is_rejected(self) -> None:
        line, rng = TYPICAL.line(), random.Random(1)
        damaged = [line[:-1], line[:60], line + "a", line[:30] + line[31:], MARK + "é" * 30, line * 50, f"{MARK}0189"]
        for _ in range(500):
            place = rng.randrange(len(MARK), len(line))
            damaged.append(line[:place] + rng.choice("abcdefghijklmnopqrstuvwxyz234567") + line[place + 1 :])
        for each in damaged:
            if each != line:
                error = self.assertRaises(BadAddress, read_invitation, each)
                self.assertIn("Copy all of it again", str(error))

    def test_host_named_p2p_is_not_an_invitation(self) -> None:
        for text in (
            "p2p",
            "p2p:",
            "p2p:5050",
            "P2P:65535",
            "peer:5050",
            "my-p2p:5050",
            "127.0.0.1",
            "",
            None,
            5,
            ("p2p", 5050),
        ):
            self.assertFalse(is_invitation(text), text)

    def test_unknown_optional_section_is_skipped_but_other_changes_need_an_upgrade(self) -> None:
        self.assertEqual(read_invitation(line_with_sections(ADDRESS, (200, b"new"))), Invitation([("10.0.0.1", 5050)]))
        for line in (
            line_with_sections(ADDRESS, (3, b"ticket")),
            line_with_sections(ADDRESS, (127, b"")),
            line_with_sections(ADDRESS, version=2),
            line_with_sections((2, b"\x13\xba\x09onion")),
            line_with_sections((1, KEY)),
            line_with_sections(ADDRESS, (1, b"short")),
            line_with_sections(ADDRESS, (129, b"a b")),
            line_with_sections((2, b"\x13")),
        ):
            self.assertIn("requires a newer version", str(self.assertRaises(BadAddress, read_invitation, line)))

    def test_invitation_expires_with_one_day_of_grace(self) -> None:
        invitation = Invitation([("10.0.0.1", 1)], last_day=day_after(0.0, 7))
        invitation.check_expiry(8.9 * 86_400)
        self.assertIn("has expired", str(self.assertRaises(BadAddress, invitation.check_expiry, 9 * 86_400)))
        Invitation([("10.0.0.1", 1)], last_day=day_after(0.0, 0)).check_expiry(1e9)
