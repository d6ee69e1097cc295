"""Tests for admission by network keys and access lists, with TLS and real files but without sockets."""

from pathlib import Path
from typing import Any

import msgspec
from twisted.internet.address import IPv4Address
from twisted.internet.protocol import Factory
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.net.access.test_tls import Raw
from tests.net.memory import Net, Wire, encoded
from tests.systems import write_secret
from twisted_p2p.core.actions import Deliver, Kind
from twisted_p2p.errors import AccessError
from twisted_p2p.net.service import PeerService
from twisted_p2p.net.tls import TLSCredentials, TLSFactory, binding
from twisted_p2p.store.identity import Ed25519Signer

OLD, NEW = "0123456789abcdef" * 4, "fedcba9876543210" * 4


class AccessCase(SynchronousTestCase):
    """Creates services with access files."""

    def setUp(self) -> None:
        """Create an empty network, and capture the log."""
        self.net = Net()
        self.logged: list[str] = []
        globalLogPublisher.addObserver(self.keep)
        self.addCleanup(globalLogPublisher.removeObserver, self.keep)

    def keep(self, event: LogEvent) -> None:
        """Record a log line together with all fields of its event."""
        self.logged.append(f"{formatEvent(event)} {event}")

    def file(self, *lines: str) -> Path:
        """Create a file with these lines."""
        path = Path(self.mktemp()).absolute()
        self.write(path, *lines)
        return path

    def write(self, path: Path, *lines: str) -> None:
        """Replace the content of a file."""
        write_secret(path, "".join(f"{line}\n" for line in lines).encode())

    def service(self, port: int, *keys: str, plaintext: bool = False, **settings: Any) -> PeerService:
        """Create a service with these network keys."""
        file = self.file(*keys) if keys else None
        return self.net.service(port, plaintext=plaintext, network_key_file=file, **settings)

    def join(self, genesis: PeerService, newcomer: PeerService) -> bool:
        """Join the newcomer through the genesis, and return whether it succeeds."""
        genesis.start()
        genesis.join([], genesis=True)
        newcomer.start()
        newcomer.join([("127.0.0.1", genesis.port)])
        self.net.run(3)
        return Kind.READY in self.net.kinds(newcomer)

    def assert_no_key_logged(self) -> None:
        """Assert that no key appears in the log."""
        for secret in (OLD, NEW):
            self.assertFalse([line for line in self.logged if secret in line])


class NetworkKeyTests(AccessCase):
    """Networks with a key, with and without TLS."""

    def test_peers_with_the_same_key_join_and_exchange_messages(self) -> None:
        for plaintext in (False, True):
            self.net = Net()
            one, two = self.service(5050, OLD, plaintext=plaintext), self.service(5051, OLD, plaintext=plaintext)
            self.assertTrue(self.join(one, two))
            one.broadcast([encoded("a")])
            self.net.run()
            self.assertTrue(any(isinstance(told, Deliver) for told in self.net.events[two]))
        self.assert_no_key_logged()

    def test_mismatched_or_missing_key_is_refused_and_both_ends_log_the_reason(self) -> None:
        for plaintext in (False, True):
            for keys, others, why in (
                ([OLD], [NEW], "its network key does not match any of this peer's keys"),
                ([OLD], [], "it has no network key, but this peer requires one"),
                ([], [OLD], "it uses a network key, but this peer has none"),
            ):
                self.net = Net()
                self.logged.clear()
                one, two = (
                    self.service(5050, *keys, plaintext=plaintext),
                    self.service(5051, *others, plaintext=plaintext),
                )
                self.assertFalse(self.join(one, two))
                self.assertEqual(self.net.reasons(two), {"not-admitted"})
                self.assertEqual((self.net.kinds(one), len(one.core.membership.entries)), ([Kind.READY], 1))
                refusals = [line for line in self.logged if f"No link with {two.peer}" in line]
                self.assertEqual(len(refusals), 1, (plaintext, why, self.logged))
                self.assertIn(why, refusals[0])
                self.assertEqual({reason.value for reason, count in one.tally.refused.items() if count}, {why})
                [theirs] = [line for line in self.logged if f"No link with {one.peer}" in line][:1] or [""]
                self.assertTrue("it does not admit this peer" in theirs or plaintext, theirs)
        self.assert_no_key_logged()

    def test_client_without_the_key_receives_only_a_bye_frame(self) -> None:
        one = self.service(5050, OLD)
        one.start()
        one.join([], genesis=True)
        port = next(factory for port, factory, _, _ in self.net.reactor.tcpServers if port == 5050)
        two = self.net.service(5051, plaintext=False)
        two.start()
        heard = Raw()
        credentials: Any = two.connections._credentials
        factory = TLSFactory(self.net.reactor, credentials, True, Factory.forProtocol(lambda: heard), print)
        client = factory.buildProtocol(None)
        self.net.wires.append(Wire(client, port.buildProtocol(None)))
        client.write(
            b'{"title":"#HELLO","version":1,"network":"p2p","nonce":"%b","record":%b}\n'
            b'{"title":"#ASK_RANDOM_NODE"}\n{"title":"#GIVE_NODES_IN_NETWORK"}\n'
            % (b"0" * 32, msgspec.json.encode(two.core.membership.own))
        )
        self.net.run(1)
        self.assertEqual(heard.received, b'{"title":"#BYE","reason":"not-admitted"}\n')

    def test_channel_binding_is_shared_by_both_ends_and_unique_per_connection(self) -> None:
        values = []
        for _ in range(2):
            ends = []
            for is_client in (True, False):
                factory = TLSFactory(
                    self.net.reactor, TLSCredentials(Ed25519Signer()), is_client, Factory.forProtocol(Raw), print
                )
                ends.append(factory.buildProtocol(None))
            self.net.wires.append(Wire(*ends))
            self.net.run(1)
            mine, theirs = map(binding, ends)
            self.assertEqual(mine, theirs)
            values.append(mine)
        self.assertEqual({len(value) for value in values}, {32})
        self.assertNotEqual(*values)

    def test_link_survives_key_rotation_and_reconnects_when_its_key_is_dropped(self) -> None:
        one, two = self.service(5050, OLD), self.service(5051, OLD)
        self.assertTrue(self.join(one, two))
        for keys in ((OLD, NEW), (NEW, OLD)):
            for service in (two, one):
                self.write(Path(str(service.settings.network_key_file)), *keys)
                service.reload()
                self.net.run(10)
                self.assertNotIn(Kind.LINK_DOWN, self.net.kinds(one) + self.net.kinds(two))
        for service in (two, one):
            self.write(Path(str(service.settings.network_key_file)), NEW)
            service.reload()
            self.net.run(10)
            self.assertEqual(([*one.core.overlay.active], [*two.core.overlay.active]), ([two.peer], [one.peer]))
        self.assertEqual(self.net.reasons(one) | self.net.reasons(two), {"not-admitted"})
        self.assertNotIn(Kind.FAILED, self.net.kinds(one) + self.net.kinds(two))
        one.broadcast([encoded("a")])
        self.net.run()
        self.assertTrue(any(isinstance(told, Deliver) for told in self.net.events[two]))
        self.assert_no_key_logged()

    def test_key_appended_without_a_newline_is_refused_and_the_link_stays_up(self) -> None:
        one, two = self.service(5050, OLD), self.service(5051, OLD)
        self.assertTrue(self.join(one, two))
        self.write(Path(str(one.settings.network_key_file)), OLD + NEW)
        self.assertIn(
            "line 1: a previously valid key is joined to other text", str(self.assertRaises(AccessError, one.reload))
        )
        self.net.run(5)
        self.assertEqual([*one.core.overlay.active], [two.peer])
        self.assert_no_key_logged()

    def test_reload_of_an_invalid_key_file_changes_nothing(self) -> None:
        one, two = self.service(5050, OLD), self.service(5051, OLD)
        self.assertTrue(self.join(one, two))
        self.write(Path(str(one.settings.network_key_file)), "short")
        error = self.assertRaises(AccessError, one.reload)
        self.assertIn("line 1", str(error))
        self.net.run(5)
        self.assertEqual([*one.core.overlay.active], [two.peer])
        self.assertRaises(AccessError, self.net.service, 5052, network_key_file="/does/not/exist")


class AccessListTests(AccessCase):
    """Allow and deny lists."""

    def test_denied_neighbour_is_disconnected_until_removed_from_the_list(self) -> None:
        """Neither peer claims that the other has failed."""
        deny = self.file("# nobody yet")
        one, two = self.service(5050, deny_file=deny), self.service(5051)
        self.assertTrue(self.join(one, two))
        self.write(deny, two.peer)
        one.reload()
        self.net.run(60)
        self.assertEqual(([*one.core.overlay.active], [*two.core.overlay.active]), ([], []))
        self.assertEqual(self.net.reasons(two), {"not-admitted", "cut-off"})
        self.assertFalse(one.core.membership.departed() + two.core.membership.departed())
        self.assertTrue([line for line in self.logged if f"{two.peer} at" in line and "on the deny list" in line])
        self.write(deny)
        one.reload()
        self.net.run(40)
        self.assertEqual([*one.core.overlay.active], [two.peer])
        self.assertEqual(
            [len(each.core.membership.departed()) + each.core.turn.counts["refuted"] for each in (one, two)], [0, 0]
        )

    def test_only_peers_on_the_allow_list_are_admitted(self) -> None:
        one, two, three = (self.service(5050 + n) for n in range(3))
        one = self.service(5053, allow_file=self.file(two.peer))
        self.assertTrue(self.join(one, two))
        three.start()
        three.join([("127.0.0.1", 5053)])
        self.net.run(5)
        self.assertEqual(self.net.reasons(three), {"not-admitted"})

    def test_denied_address_is_closed_before_tls_and_logged_once(self) -> None:
        for plaintext in (False, True):
            self.net = Net()
            self.logged.clear()
            one = self.service(5050, deny_file=self.file("192.0.2.0/24"), plaintext=plaintext)
            one.start()
            [(_, factory, _, _)] = self.net.reactor.tcpServers
            for number in range(100):
                self.assertIsNone(factory.buildProtocol(IPv4Address("TCP", "192.0.2.9", number + 1024)))
            self.assertIsNotNone(factory.buildProtocol(IPv4Address("TCP", "192.0.3.9", 1024)))
            self.assertEqual(one.connections.links, {})
            lines = [line for line in self.logged if "No link with an unidentified peer at 192.0.2.9" in line]
            self.assertEqual(len(lines), 1)
