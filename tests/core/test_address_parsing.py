"""Tests for parsing the hosts and ports that users provide."""

import ipaddress

import msgspec
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core import wire
from twisted_p2p.core.address_parsing import (
    address_text,
    as_address,
    canonical_ban_subject,
    check_reachable,
    read_address,
    read_contact,
    read_contacts,
    read_host,
    read_port,
)
from twisted_p2p.errors import BadAddress


class HostTests(SynchronousTestCase):
    """Parsing a host without a port."""

    def test_valid_hosts_are_converted_to_canonical_form(self) -> None:
        for written, plain in (
            ("127.0.0.1", "127.0.0.1"),
            ("127.1", "127.0.0.1"),
            ("0", "0.0.0.0"),
            ("::0", "::"),
            ("[::1]", "::1"),
            ("2001:DB8:0:0:1::1", "2001:db8::1:0:0:1"),
            ("::ffff:192.0.2.7", "192.0.2.7"),
            ("fe80::1%eth0", "fe80::1%eth0"),
            (ipaddress.ip_address("192.0.2.7"), "192.0.2.7"),
            ("localhost", "localhost"),
            ("shop_genesis_1", "shop_genesis_1"),
            ("Peer-1.example.", "Peer-1.example."),
            ("web.1", "web.1"),
            ("１２７.0.0.1", "127.0.0.1"),  # noqa: RUF001  # full-width digits
            ("Zürich.example.", "xn--zrich-kva.example."),
            ("Müller.example", "xn--mller-kva.example"),
            ("shop_1.straße.example", "shop_1.xn--strae-oqa.example"),
        ):
            self.assertEqual(read_host(written), plain)

    def test_invalid_host_error_describes_the_valid_syntax(self) -> None:
        for written, words in (
            ("", "a host name must consist of"),
            (None, "use a string"),
            (5050, "use a string"),
            ("5050", "four numbers"),
            ("010.0.0.1", "without leading zeros"),
            ("000.000.000.000", "without leading zeros"),
            ("0x7f.1", "four numbers"),
            ("192.0.2.256", "four numbers"),
            ("1.2.3.4.5", "four numbers"),
            ("localhost:5050", "without a port"),
            ("http://peer.example", "without a port"),
            ("[::1", "IPv6 address such as ::1"),
            ("[host]", "IPv6 address such as ::1"),
            ("Ann's-PC", "a host name must consist of"),
            ("a..b", "a host name must consist of"),
            ("-x", "a host name must consist of"),
            ("x" * 64, "a host name must consist of"),
            ("a b", "a host name must consist of"),
            ("a\n", "a host name must consist of"),
            (".".join(["x" * 60] * 5), "at most 253"),
            ("fe80::1%a b", "at most 253"),
            ("müller.local", "not every peer can resolve"),
            ("ü ber.example", "not allowed in host names"),
        ):
            error = self.assertRaises(BadAddress, read_host, written)
            self.assertIn(f"{written!r} is not a valid host: ", str(error))
            self.assertIn(words, str(error))

    @settings(deadline=None)
    @given(st.text(max_size=20) | st.from_regex(r"[0-9a-fx.:%\[\]_-]{1,20}", fullmatch=True))
    @example("[2001:DB8:0::1]")
    @example("Peer.Example")
    def test_any_accepted_host_is_valid_on_the_wire_and_canonical(self, text: str) -> None:
        try:
            plain = read_host(text)
        except BadAddress:
            return
        self.assertEqual(msgspec.convert(plain, wire.Host), plain)
        self.assertEqual(read_host(plain), plain)

    def test_ban_subjects_are_converted_to_canonical_form(self) -> None:
        for text, plain in (
            ("AB" * 32, "ab" * 32),
            ("[2001:DB8::0:1]", "2001:db8::1"),
            ("::ffff:192.0.2.7", "192.0.2.7"),
            ("no such", "no such"),
        ):
            self.assertEqual(canonical_ban_subject(text), plain)

    def test_unusable_address_is_rejected_as_unreachable(self) -> None:
        for host in ("0.0.0.0", "::", "224.0.0.1", "255.255.255.255", "ff02::1"):
            self.assertRaises(BadAddress, check_reachable, host)
        for host in ("127.0.0.1", "::1", "192.0.2.7", "peer.example"):
            check_reachable(host)


class PortTests(SynchronousTestCase):
    """Parsing a port."""

    def test_port_is_accepted_as_integer_or_digits(self) -> None:
        self.assertEqual((read_port(5050), read_port("5050"), read_port("0", least=0)), (5050, 5050, 0))

    def test_invalid_port_error_gives_the_valid_range(self) -> None:
        for value in (0, "0", -1, 65536, "65536", "x", "", "٣", "5050\r", "9" * 5000, True, None, 5050.0):
            error = self.assertRaises(BadAddress, read_port, value)
            self.assertIn(f"{value!r} is not a valid port: use a number from 1 to 65535.", str(error))


class AddressTests(SynchronousTestCase):
    """Parsing and formatting HOST:PORT."""

    def test_valid_addresses_round_trip(self) -> None:
        for text, address in (
            ("localhost:5050", ("localhost", 5050)),
            ("10.0.0.1:1", ("10.0.0.1", 1)),
            ("[::1]:65535", ("::1", 65535)),
        ):
            self.assertEqual(read_address(text), address)
            self.assertEqual(address_text(*address), text)

    def test_invalid_address_error_describes_the_valid_syntax(self) -> None:
        for text in (
            "", ":", "host", "host:", ":5050", "host:0", "host:65536", "host:x", "host:-1", "host:5 ", "host:٣",
            "::1:5050", "[::1]", "[::1]:", "[]:", "host:5050\r",
        ):  # fmt: skip
            error = self.assertRaises(BadAddress, read_address, text)
            self.assertIn("HOST:PORT", str(error))
        for text in ("[host]:1", "[]:1", "a b:1", "a/b:1", "user@host:1", "a\n:1", "[[::1]]:1", "010.0.0.1:1"):
            error = self.assertRaises(BadAddress, read_address, text)
            self.assertIn(f"{text!r} is not a valid address", str(error))

    def test_optional_port_may_be_omitted(self) -> None:
        for text, address in (
            ("host", ("host", None)),
            ("[::1]", ("::1", None)),
            ("[::1]:7", ("::1", 7)),
            ("2001:DB8::7", ("2001:db8::7", None)),
            ("::ffff:192.0.2.7", ("192.0.2.7", None)),
            ("host:7", ("host", 7)),
        ):
            self.assertEqual(read_address(text, port_needed=False), address)
        for text in ("", "::1:", "a:b:c", "host:", "host:x", "[host]", "a b"):
            self.assertRaises(BadAddress, read_address, text, port_needed=False)

    @settings(deadline=None)
    @given(st.text(max_size=20), st.booleans())
    @example("[::1]:65535", True)
    @example("peer:65536", True)
    @example("peer", False)
    def test_any_text_is_parsed_or_raises_bad_address(self, text: str, port_needed: bool) -> None:
        try:
            host, port = read_address(text, port_needed)
        except BadAddress:
            return
        self.assertTrue(host)
        self.assertTrue(1 <= port <= 65535 if port_needed else port is None or 1 <= port <= 65535)


class AddressArgumentTests(SynchronousTestCase):
    """Addresses passed as arguments to the API."""

    def test_address_is_accepted_as_pair_or_string(self) -> None:
        for value in (("::1", 7), ["::1", "7"], "[::1]:7"):
            self.assertEqual(as_address(value), ("::1", 7))
        self.assertEqual((as_address(("h", None)), as_address("h")), (("h", None), ("h", None)))
        for value in (None, 7, ("h",), ("h", 1, 2), {"h": 1}, (7, "h")):
            self.assertRaises(BadAddress, as_address, value)

    def test_contact_port_may_be_separate_embedded_or_default(self) -> None:
        for arguments, contact in (
            (("h", 7), ("h", 7)),
            (("h", "7"), ("h", 7)),
            (("h:7",), ("h", 7)),
            (("[::1]:7",), ("::1", 7)),
            (("h",), ("h", 5050)),
            (("::1",), ("::1", 5050)),
            (("[::1]",), ("::1", 5050)),
        ):
            self.assertEqual(read_contact(*arguments), contact)
        for arguments in ((7, "h"), (7,), ("h:7", 7), ("h", "x"), ("h:x",), (None,), ("",)):
            self.assertRaises(BadAddress, read_contact, *arguments)

    def test_two_ports_raise_an_error_with_the_callers_advice(self) -> None:
        for host in ("127.0.0.1:5050", "[::1]:5050", ("peer", 5050)):
            error = self.assertRaises(BadAddress, read_contact, host, 7, " Or do.")
            self.assertEqual(
                str(error), f"{host!r} already includes a port, but port 7 was also given. Give only one. Or do."
            )

    def test_contacts_are_a_list_or_single_address_and_need_ports(self) -> None:
        self.assertEqual(read_contacts([("h", 7), "g:8"]), [("h", 7), ("g", 8)])
        self.assertEqual(read_contacts(()), [])
        for alone in ("h:7", ("h", 7)):
            self.assertEqual(read_contacts(alone), [("h", 7)])
        for addresses in (["h"], [("h", None)], ("h", "g"), None, 7):
            self.assertRaises(BadAddress, read_contacts, addresses)
