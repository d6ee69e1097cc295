"""Tests for dialling addresses and host names, and for dialling from a shared port, without sockets."""

import errno
import socket
from typing import Any

from twisted.internet.error import ConnectBindError, ConnectError, ConnectionRefusedError
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import START_TIME, Transport
from twisted_p2p.core.actions import Changed, Dial, Kind, Reason
from twisted_p2p.net.dial_errors import ADDRESSES_MAX as MISSES_MAX
from twisted_p2p.net.dial_errors import DialErrorHistory
from twisted_p2p.net.dialer import ADDRESSES_MAX, ATTEMPT_DELAY, MAX_CONCURRENT_DIALS, Dialer, SharedPort, can_share
from twisted_p2p.net.resolver import LOOKUP_TIMEOUT, Resolver
from twisted_p2p.system import machine


class Reactor(MemoryReactorClock):
    """An in-memory reactor that supports `callFromThread`. These tests start no threads."""

    def callFromThread(self, function: Any, *arguments: Any) -> None:  # type: ignore[override]
        """Make the call in the next iteration."""
        self.callLater(0, function, *arguments)


class DialerTests(SynchronousTestCase):
    """`Dialer`, on an in-memory reactor."""

    def setUp(self) -> None:
        self.reactor = Reactor()
        self.reactor.rightNow = START_TIME
        self.failed: list[tuple[int, Reason]] = []
        self.names: dict[str, Any] = {}
        self.asked: list[str] = []
        resolver = Resolver(self.reactor, self.look_up, lambda run: run())
        self.misses = DialErrorHistory()
        self.dialer = Dialer(
            self.reactor,
            lambda dial, answers: Factory.forProtocol(Protocol),
            self.fail_dial,
            resolver,
            self.misses.record_failure,
            lambda hosts: None,
        )

    def look_up(self, name: str) -> list[str]:
        """Return the addresses of a name, or raise the configured getaddrinfo error."""
        self.asked.append(name)
        found = self.names[name]
        if isinstance(found, Exception):
            raise found
        return list(found)

    def hosts(self) -> list[str]:
        """Return the hosts of all connection attempts so far."""
        return [host for host, *_ in self.reactor.tcpClients]

    def refuse(self, number: int, error: Exception | None = None) -> None:
        """Fail the connection attempt with this index."""
        self.reactor.tcpClients[number][2].clientConnectionFailed(None, Failure(error or OSError()))

    def fail_dial(self, dial: int, reason: Reason) -> None:
        """Record a failed dial."""
        self.failed.append((dial, reason))

    def test_dials_beyond_the_concurrency_limit_are_queued(self) -> None:
        for number in range(MAX_CONCURRENT_DIALS + 3):
            self.dialer.dial(Dial(number, "10.0.0.1", 5050, 4.0))
        self.assertEqual(len(self.reactor.tcpClients), MAX_CONCURRENT_DIALS)
        for number in range(3):
            factory = self.reactor.tcpClients[number][2]
            factory.clientConnectionFailed(None, Failure(OSError()))
        self.assertEqual(len(self.reactor.tcpClients), MAX_CONCURRENT_DIALS + 3)
        self.assertEqual(self.failed, [(number, Reason.UNREACHABLE) for number in range(3)])

    def test_four_kinds_of_dial_error_are_recorded_per_address(self) -> None:
        met = {errno.ECONNREFUSED: "refused", errno.EHOSTUNREACH: "no-way", errno.ENETUNREACH: "no-network"}
        errors: list[Exception] = [ConnectError(number, "no") for number in met]
        for number, error in enumerate([*errors, TimeoutError()]):
            self.dialer.dial(Dial(number, "10.0.0.1", 5050 + number, 4.0))
            self.refuse(number, error)
        told = [Changed(Kind.RETRY, "", "10.0.0.1", 5050 + number, Reason.UNREACHABLE.value) for number in range(5)]
        explained = [self.misses.add_dial_error(each).met for each in told]
        self.assertEqual(explained, [*met.values(), "silence", ""])
        other = Changed(Kind.RETRY, "", "10.0.0.1", 5050, Reason.WRONG_NETWORK.value)
        self.assertEqual(self.misses.add_dial_error(other), other)
        refused = [self.misses.was_refused((each.ip_addr, each.port)) for each in told]
        self.assertEqual(refused, [met == "refused" for met in explained])

    def test_dial_error_history_evicts_the_oldest_address(self) -> None:
        for number in range(MISSES_MAX + 1):
            self.misses.record_failure(
                Failure(ConnectError(errno.ECONNREFUSED)), Dial(number, "10.0.0.1", number + 1, 4.0)
            )
        kept = [Changed(Kind.RETRY, "", "10.0.0.1", port, Reason.UNREACHABLE.value) for port in (1, 2)]
        self.assertEqual([self.misses.add_dial_error(each).met for each in kept], ["", "refused"])

    def test_lack_of_local_resources_is_distinguished_from_an_unreachable_peer(self) -> None:
        ours = [ConnectBindError(number, "no") for number in (errno.EMFILE, errno.EADDRINUSE)]
        for number, error in enumerate((*ours, ConnectionRefusedError(111, "no"))):
            self.dialer.dial(Dial(number, "10.0.0.1", 5050, 4.0))
            self.reactor.tcpClients[number][2].clientConnectionFailed(None, Failure(error))
        self.assertEqual([why for _, why in self.failed], [Reason.NO_RESOURCES] * 2 + [Reason.UNREACHABLE])

    def test_ipv4_and_ipv6_literals_are_dialled_directly_with_the_given_timeout(self) -> None:
        self.dialer.dial(Dial(1, "10.0.0.1", 5050, 4.0))
        self.dialer.dial(Dial(2, "::1", 5051, 5.0))
        dialled = [(host, port, timeout) for host, port, _, timeout, _ in self.reactor.tcpClients]
        self.assertEqual(dialled, [("10.0.0.1", 5050, 4.0), ("::1", 5051, 5.0)])

    def test_stop_cancels_all_dials_and_reports_no_failures(self) -> None:
        for number in range(MAX_CONCURRENT_DIALS + 1):
            self.dialer.dial(Dial(number, "10.0.0.1", 5050, 4.0))
        self.dialer.stop()
        self.dialer.dial(Dial(99, "10.0.0.1", 5050, 4.0))
        self.assertEqual((len(self.reactor.tcpClients), self.failed), (MAX_CONCURRENT_DIALS, []))
        self.assertTrue(all(connector.stoppedConnecting for connector in self.reactor.connectors))

    # --- host names

    def dial(self, number: int, name: str, besides: tuple[str, ...] = ()) -> None:
        """Dial a host name, and let the lookup complete."""
        self.dialer.dial(Dial(number, name, 5050, 4.0, besides))
        self.reactor.advance(0)

    def test_addresses_of_a_name_are_raced_and_the_first_to_connect_wins(self) -> None:
        self.names["shop_genesis_1"] = ["10.0.0.1", "::1", "10.0.0.3"]
        self.dial(1, "shop_genesis_1")
        self.assertEqual(self.hosts(), ["10.0.0.1"])
        self.reactor.advance(ATTEMPT_DELAY)
        self.assertEqual(self.hosts(), ["10.0.0.1", "::1"])
        self.reactor.tcpClients[1][2].buildProtocol(None).makeConnection(Transport())
        self.assertTrue(self.reactor.connectors[0].stoppedConnecting)
        self.reactor.advance(60)
        self.assertEqual((len(self.hosts()), self.failed), (2, []))

    def test_failed_attempt_starts_the_next_and_the_dial_fails_only_after_the_last(self) -> None:
        self.names["peers"] = ["10.0.0.1", "10.0.0.2"]
        self.dial(1, "peers")
        self.refuse(0, ConnectionRefusedError(111, "no"))
        self.assertEqual((self.hosts(), self.failed), (["10.0.0.1", "10.0.0.2"], []))
        self.refuse(1, ConnectError(errno.EADDRNOTAVAIL, "no IPv6 here"))
        self.assertEqual(self.failed, [(1, Reason.UNREACHABLE)])

    def test_dial_waits_for_a_slow_attempt_after_the_last_one_has_failed(self) -> None:
        self.names["peers"] = ["10.0.0.1", "10.0.0.2"]
        self.dial(1, "peers")
        self.reactor.advance(ATTEMPT_DELAY)
        self.refuse(1)
        self.assertEqual(self.failed, [])
        self.refuse(0)
        self.assertEqual(self.failed, [(1, Reason.UNREACHABLE)])

    def test_each_dial_resolves_the_name_again(self) -> None:
        """Its address may have changed."""
        for number, host in enumerate(["10.0.0.1", "10.0.0.2"]):
            self.names["peers"] = [host]
            self.dial(number, "peers")
            self.refuse(number)
        self.assertEqual((self.hosts(), self.asked), (["10.0.0.1", "10.0.0.2"], ["peers", "peers"]))

    def test_excluded_addresses_are_skipped_for_names_and_literals(self) -> None:
        self.names["peers"] = ["10.0.0.1", "10.0.0.2"]
        self.dial(1, "peers", ("10.0.0.1",))
        self.assertEqual(self.hosts(), ["10.0.0.2"])
        self.dial(2, "peers", ("10.0.0.2", "10.0.0.1"))
        self.dial(3, "10.0.0.1", ("10.0.0.1",))
        self.assertEqual(self.failed, [(2, Reason.NO_OTHER_ADDRESS), (3, Reason.NO_OTHER_ADDRESS)])

    def test_dial_tries_a_bounded_number_of_addresses(self) -> None:
        self.names["peers"] = [f"10.0.0.{number}" for number in range(100)]
        self.dial(1, "peers")
        for number in range(ADDRESSES_MAX):
            self.refuse(number)
        self.assertEqual((len(self.hosts()), self.failed), (ADDRESSES_MAX, [(1, Reason.UNREACHABLE)]))

    def test_unknown_host_dns_failure_and_lack_of_resources_have_distinct_reasons(self) -> None:
        for number, (error, reason) in enumerate(
            [
                (socket.gaierror(socket.EAI_NONAME, "no"), Reason.UNKNOWN_HOST),
                (UnicodeError("label empty or too long"), Reason.UNKNOWN_HOST),
                (socket.gaierror(socket.EAI_AGAIN, "no"), Reason.NO_NAME_SERVER),
                (socket.gaierror(socket.EAI_FAIL, "no"), Reason.NO_NAME_SERVER),
                *(
                    (socket.gaierror(getattr(socket, name), "no"), Reason.NO_RESOURCES)
                    for name in ("EAI_MEMORY", "EAI_SYSTEM")
                    if hasattr(socket, name)  # Windows has only EAI_MEMORY
                ),
            ]
        ):
            self.names["x"] = error
            self.dial(number, "x")
            self.assertEqual(self.failed[-1], (number, reason))

    def test_hanging_lookup_times_out(self) -> None:
        hangs = Resolver(self.reactor, start=lambda run: None)
        dialer = Dialer(
            self.reactor,
            lambda dial, answers: Factory.forProtocol(Protocol),
            self.fail_dial,
            hangs,
            self.misses.record_failure,
        )
        dialer.dial(Dial(1, "peers", 5050, 4.0))
        self.reactor.advance(LOOKUP_TIMEOUT)
        self.assertEqual(self.failed, [(1, Reason.NO_NAME_SERVER)])
        dialer.dial(Dial(2, "peers", 5050, 4.0))
        dialer.stop()
        self.assertEqual((len(self.failed), self.reactor.getDelayedCalls()), (1, []))


class SharedPortTests(SynchronousTestCase):
    """Which reactors and ports can be shared."""

    def test_reactor_that_is_not_posix_based_cannot_share_ports(self) -> None:
        self.assertFalse(can_share(MemoryReactorClock()))

    def test_agreed_port_with_another_listener_is_not_bound(self) -> None:
        """Some systems would allow the bind."""
        asked: list[int] = []
        self.patch(machine, "is_shareable", lambda port: bool(asked.append(port)))
        shared = SharedPort(MemoryReactorClock(), 20_000)
        self.assertRaises(ConnectBindError, shared.connectTCP, "198.51.100.1", 20_000, None)
        self.assertEqual(asked, [20_000])
