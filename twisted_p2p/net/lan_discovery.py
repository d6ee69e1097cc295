"""Discovers peers of the same network on the LAN with a multicast query.

Queries and replies are authenticated with the network key. Other hosts on the same Wi-Fi therefore cannot misdirect a
peer, and get no reply that reveals one. docs/internals/protocol/extensions.md specifies both messages.

`GroupMemberships` keeps the socket's multicast memberships in line with the machine's interfaces.

Discovery runs on every IPv4 interface that is up, and checks for changes every 5 seconds.
"""

import contextlib
import errno
import hmac
import json
import secrets
import socket
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError, MulticastJoinError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.address_parsing import PORT
from twisted_p2p.core.ip_ranges import is_public
from twisted_p2p.core.token_buckets import TokenBuckets
from twisted_p2p.net.own_address import DISCOVERY_GROUP
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

_HARMLESS_JOIN_ERRORS = (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.ENODEV)
"""Errors of a join which mean that the socket is already a member on that interface, or that the address is gone."""

POLL_INTERVAL, MAX_POLLS = 0.1, 10
"""Seconds between checks for replies, and the number of checks. Wi-Fi delays multicast by up to a third of a second."""
RESEND_AT_POLL = 4
"""The check at which the query is repeated. Wi-Fi loses some multicast packets and never retransmits them."""
MAX_REPLIES = 16
"""The maximum number of replies accepted per query."""
MAX_DATAGRAM_BYTES = 512
"""The maximum size of a query or reply, in bytes."""
RECONCILE_INTERVAL = 5.0
"""Seconds between two checks of the multicast memberships."""
_NONCE_LENGTH = 32
_REPLY_BURST, _REPLY_INTERVAL = 80, 0.05
"""The rate limit for replies: the burst size, and the seconds per further reply. Each search sends two queries."""
_log = Logger()


def _udp_socket() -> socket.socket:
    return socket.socket(socket.AF_INET, socket.SOCK_DGRAM)


class GroupMemberships:
    """The memberships of one listening socket in one multicast group.

    Linux allows a socket 20 memberships (the sysctl `igmp_max_memberships`). Unbound spare sockets hold any further
    ones: by default (`IP_MULTICAST_ALL`) Linux delivers a group's datagrams to every socket bound to their port.

    Args:
        transport: The `IMulticastTransport` that receives the group's datagrams.
        group: The IPv4 address of the group.
        make_socket: Returns a new UDP socket.
    """

    log = Logger()

    def __init__(self, transport: Any, group: str, make_socket: Callable[[], socket.socket] = _udp_socket) -> None:
        self._transport, self._group, self._make_socket = transport, group, make_socket
        self._joined: set[str] = set()
        self._reported: set[str] = set()
        self._spares: list[socket.socket] = []

    def reconcile(self, hosts: Sequence[str]) -> None:
        """Be a member on exactly the interfaces that have these addresses. Log each failure once.

        This repeats every join, because an interface that is recreated with the same address loses its memberships
        without notice.
        """
        # Leave first: two addresses of one interface share a membership, which the remaining address then renews.
        for host in sorted(self._joined.difference(hosts)):
            self._transport.leaveGroup(self._group, host).addErrback(Failure.trap, MulticastJoinError)
        self._joined.intersection_update(hosts)
        self._reported.intersection_update(hosts)
        # The old spares stay open until the new ones have joined, so that no interface leaves the group in between.
        old_spares, self._spares = self._spares, []
        for host in hosts:
            joining = self._transport.joinGroup(self._group, host)
            joining.addCallbacks(self._on_joined, self._on_join_failed, callbackArgs=(host,), errbackArgs=(host,))
        for spare in old_spares:
            spare.close()

    def close(self) -> None:
        """Close the spare sockets. The transport's memberships end when its owner closes it."""
        while self._spares:
            self._spares.pop().close()

    def _on_joined(self, _: object, host: str) -> None:
        self._joined.add(host)
        self._reported.discard(host)

    def _on_join_failed(self, failure: Failure, host: str) -> None:
        failure.trap(MulticastJoinError)
        # Twisted passes the group, the interface, and then the arguments of the OSError.
        error = OSError(*getattr(failure.value, "args", ())[2:])
        if error.errno == errno.ENOBUFS:
            try:
                self._join_on_spare(host)
            except OSError as spare_error:
                self._report(host, spare_error)
        elif host not in self._joined:
            self._report(host, error)

    def _join_on_spare(self, host: str) -> None:
        request = socket.inet_aton(self._group) + socket.inet_aton(host)
        if self._spares:
            try:
                self._spares[-1].setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
        spare = self._make_socket()
        try:
            spare.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        except OSError:
            spare.close()
            raise
        self._spares.append(spare)

    def _report(self, host: str, error: OSError) -> None:
        if error.errno not in _HARMLESS_JOIN_ERRORS and host not in self._reported:
            self._reported.add(host)
            self.log.warn(
                "Cannot join the multicast group {group} on {host}: {error}. Until a retry succeeds, peers on that"
                " network cannot discover this peer; give them its address or an invitation.",
                group=self._group,
                host=host,
                error=error,
            )


def discovery_mac(key: bytes, *fields: str) -> str:
    """Return the HMAC of the fields, which proves that the sender has the network key."""
    return hmac.digest(key, "\n".join(("p2p nearby", *fields)).encode(), "sha256").hex()


def parse_datagram(data: bytes) -> tuple[Any, str]:
    """Return the first two items of a query or reply; newer versions may send more. Raises ValueError."""
    fields = json.loads(data[:MAX_DATAGRAM_BYTES]) if len(data) <= MAX_DATAGRAM_BYTES else None
    if not (isinstance(fields, list) and len(fields) > 1 and isinstance(fields[1], str) and fields[1].isascii()):
        raise ValueError("The datagram is not a discovery query or reply.")
    return fields[0], fields[1]


def _multicast(transport: Any, data: bytes, hosts: Sequence[str]) -> None:
    """Send a datagram to the discovery group from each of these local addresses."""
    for host in hosts:
        # The address may have gone since it was listed.
        with contextlib.suppress(OSError):
            transport.setTTL(1)
            transport.setOutgoingInterface(host).addErrback(lambda _: None)
            transport.write(data, (DISCOVERY_GROUP, PORT))


class _DiscoveryResponder(DatagramProtocol):
    """Receives on the discovery port: replies to queries, and passes replies to `on_reply`.

    Attributes:
        hosts: The addresses of this machine.
    """

    noisy = False
    transport: Any

    def __init__(
        self,
        keys: Callable[[], Sequence[bytes]],
        port: int,
        seconds: Callable[[], float],
        on_reply: Callable[[bytes, tuple[str, int]], object],
    ) -> None:
        self._keys, self._port, self._seconds, self._on_reply = keys, port, seconds, on_reply
        self._reply_limiter = TokenBuckets(_REPLY_BURST, _REPLY_INTERVAL)
        self.hosts: Sequence[str] = ()

    def logPrefix(self) -> str:
        """Name this socket in Twisted's "starting on" log line."""
        return "LAN discovery (UDP)"

    def datagramReceived(self, data: bytes, addr: tuple[str, int]) -> None:
        if is_public(addr[0]):
            return
        with contextlib.suppress(ValueError, RecursionError, OSError):
            nonce, received_mac = parse_datagram(data)
            if not isinstance(nonce, str):
                self._on_reply(data, addr)
            elif len(nonce) == _NONCE_LENGTH:
                for key in self._keys():
                    if hmac.compare_digest(discovery_mac(key, "who", nonce), received_mac):
                        self._reply(key, nonce, addr)
                        return

    def _reply(self, key: bytes, nonce: str, addr: tuple[str, int]) -> None:
        if not self._reply_limiter.try_take("", self._seconds()):
            return
        reply = json.dumps([self._port, discovery_mac(key, "here", nonce, str(self._port))]).encode()
        if addr[1] == PORT and self.hosts and addr[0] not in self.hosts:
            # All peers on the sender's machine share that port, and a unicast datagram reaches only one of them.
            # The local address with the longest common prefix is the one in the sender's subnet.
            nearest = min(self.hosts, key=lambda host: int(IPv4Address(host)) ^ int(IPv4Address(addr[0])))
            _multicast(self.transport, reply, [nearest])
        self.transport.write(reply, addr)


class _DiscoveryClient(DatagramProtocol):
    """Collects the replies to queries. One socket serves all queries, since Twisted logs each new one.

    Attributes:
        pending: The addresses that have replied to each pending query, by its nonce.
    """

    noisy = False
    transport: Any

    def __init__(self, keys: Callable[[], Sequence[bytes]]) -> None:
        self._keys = keys
        self.pending: dict[str, dict[tuple[str, int], None]] = {}

    def logPrefix(self) -> str:
        """Name this socket in Twisted's "starting on" log line."""
        return "LAN discovery client (UDP)"

    def datagramReceived(self, data: bytes, addr: tuple[str, int]) -> None:
        with contextlib.suppress(ValueError, RecursionError):
            port, received_mac = parse_datagram(data)
            if not isinstance(port, int) or not 0 < port < 65_536:
                return
            for nonce, found in self.pending.items():
                expected = (discovery_mac(key, "here", nonce, str(port)) for key in self._keys())
                if len(found) < MAX_REPLIES and any(hmac.compare_digest(each, received_mac) for each in expected):
                    found[addr[0], port] = None


class LanDiscovery:
    """Sends and answers LAN discovery queries for one peer.

    Args:
        reactor: Provides timers and UDP sockets.
        keys: Returns the network keys. Queries are authenticated with the first.
        port: The peer's TCP listen port; None if it only sends queries, and answers none.
    """

    def __init__(self, reactor: IPeerReactor, keys: Callable[[], Sequence[bytes]], port: int | None) -> None:
        self._reactor, self._keys, self._port = reactor, keys, port
        self._hosts: Sequence[str] = ()
        self._client = _DiscoveryClient(keys)
        self._client_port: Any = None
        self._responder = _DiscoveryResponder(keys, port or 0, reactor.seconds, self._client.datagramReceived)
        self._responder_port: Any = None
        self._memberships: GroupMemberships | None = None
        self._has_warned = False
        self._timer: IDelayedCall | None = None
        self._polls: dict[str, IDelayedCall] = {}
        """The timer of each pending query, by its nonce."""
        if port is not None:
            self._reconcile()

    def set_hosts(self, hosts: Sequence[str]) -> None:
        """Update the addresses of this machine, and the multicast memberships."""
        self._hosts = self._responder.hosts = [*hosts]
        if self._memberships is not None:
            self._memberships.reconcile(self._hosts)

    def _reconcile(self) -> None:
        """Open the discovery port if that has failed so far, and renew the multicast memberships."""
        self._timer = self._reactor.callLater(RECONCILE_INTERVAL, self._reconcile)
        if self._responder_port is None:
            self._listen()
        self.set_hosts(self._hosts)

    def _listen(self) -> None:
        try:
            self._responder_port = self._reactor.listenMulticast(PORT, self._responder, listenMultiple=True)
        except CannotListenError as error:
            if not self._has_warned:
                self._has_warned = True
                _log.warn(
                    "Cannot open UDP port {port} for LAN discovery: {error}. Until a retry succeeds, other machines"
                    " cannot discover this peer; give them its address or an invitation.",
                    port=PORT,
                    error=error.socketError,
                )
        else:
            self._memberships = GroupMemberships(self._responder_port, DISCOVERY_GROUP)

    def _query(self, nonce: str) -> None:
        """Send a query on each interface, from both sockets.

        Replies go to the query's source port. The discovery port is the one that users open in a firewall. The
        client's own port is the only one if the discovery port cannot be opened.
        """
        query = json.dumps([nonce, discovery_mac(self._keys()[0], "who", nonce)]).encode()
        for port in (self._client_port, self._responder_port):
            if port is not None:
                _multicast(port, query, self._hosts)

    def find(self) -> Deferred[list[tuple[str, int]]]:
        """Send a query. The Deferred fires with the addresses of the other peers that have replied.

        Raises:
            CannotListenError: No socket is available for the query.
        """
        if self._client_port is None:
            self._client_port = self._reactor.listenMulticast(0, self._client)
        nonce = secrets.token_hex(_NONCE_LENGTH // 2)
        found = self._client.pending[nonce] = {}
        done: Deferred[list[tuple[str, int]]] = Deferred()

        def poll(polls: int, is_answered: bool) -> None:
            """Check for replies. After the first reply, wait one more interval for further peers."""
            others = [each for each in found if each[0] not in self._hosts or each[1] != self._port]
            if is_answered or polls == MAX_POLLS or self._client_port is None:
                del self._client.pending[nonce], self._polls[nonce]
                done.callback(others)
                return
            if polls == RESEND_AT_POLL:
                self._query(nonce)
            self._polls[nonce] = self._reactor.callLater(POLL_INTERVAL, poll, polls + 1, bool(others))

        self._query(nonce)
        self._polls[nonce] = self._reactor.callLater(POLL_INTERVAL, poll, 1, False)
        return done

    def stop(self) -> None:
        """Stop discovery and close its sockets."""
        if self._timer is not None:
            self._timer.cancel()
        if self._memberships is not None:
            self._memberships.close()
        self._timer = self._memberships = None
        for port in (self._responder_port, self._client_port):
            if port is not None:
                port.stopListening()
        self._responder_port = self._client_port = None
        for poll in self._polls.values():
            poll.reset(0)  # it reports the replies so far
