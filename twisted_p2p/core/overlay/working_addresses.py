"""Working addresses: where the local peer has reached peers that advertise another address.

A peer behind a published container port, a one-to-one NAT, a forwarder or a tunnel does not know the address that leads
to it. A peer that has joined through that address therefore keeps dialling it there. It does so only until a dial to
the advertised address succeeds, because a seed address may also be that of a load balancer, and lead to any peer.
"""

from collections.abc import Mapping

import attrs

from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability_format import parse_reachability
from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.invitation import group_of
from twisted_p2p.core.links.link_manager import LinkManager
from twisted_p2p.core.links.link_state import DialAttempt, Link, LinkPurpose
from twisted_p2p.core.wire import Record

MAX_WORKING_ADDRESSES = 64
"""Beyond this number, the oldest working address is dropped, and its peer is dialled at the advertised address."""
_PREFIX = "reached "
"""Log key prefix: the port of a working address. The peer and the host follow."""


@attrs.define(eq=False, repr=False)
class WorkingAddresses:
    """Maintains and stores `LivePeerIndex.working`."""

    membership: Membership
    links: LinkManager
    log: IMessageLog

    def load(self, values: Mapping[str, int]) -> None:
        """Restore the working addresses from the log's values."""
        for name in sorted(name for name in values if name.startswith(_PREFIX)):
            peer, host = name.removeprefix(_PREFIX).split(" ", 1)
            self.membership.live_peers.working[peer] = host, values[name]

    def on_link_opened(self, link: Link) -> None:
        """Learn from a link that we have dialled: at the advertised address, or at a seed or discovered address."""
        record, attempt, working = link.record, link.attempt, self.membership.live_peers.working
        if record is None or link.purpose is LinkPurpose.INBOUND or group_of(self.membership.network):
            return
        host, port = link.host or attempt.address[0], attempt.address[1]
        if (record.ip_addr, record.port) in (attempt.address, (host, port)):
            self._forget(link.peer)
        elif link.baseline and not attempt.peer and working.get(link.peer) != (host, port):
            self._forget(link.peer)
            if len(working) >= MAX_WORKING_ADDRESSES:
                self._forget(next(iter(working)))
            working[link.peer] = host, port
            self.log.keep(f"{_PREFIX}{link.peer} {host}", port)
            self.test_advertised(record)
        if attempt.peer not in ("", link.peer):
            self.on_dial_failed(attempt)

    def on_dial_failed(self, attempt: DialAttempt) -> None:
        """Look for another path to a peer that was not at its working address: its relays or its advertised address."""
        entry = self.membership.entries.get(attempt.peer)
        if entry is None or self.membership.live_peers.working.get(attempt.peer) != attempt.address:
            return
        if self.membership.live_peers.relays_of(parse_reachability(entry.record.more)):
            self._forget(attempt.peer)
        else:
            self.test_advertised(entry.record)

    def test_advertised(self, record: Record) -> None:
        """Dial the advertised address of a peer that has a working address. A failure has no consequences."""
        address, is_hidden = (record.ip_addr, record.port), parse_reachability(record.more).is_hidden
        if record.peer in self.membership.live_peers.working and not is_hidden and self.links.dials.allows(address):
            self.links.dial(LinkPurpose.BACK, address, record.peer)

    def _forget(self, peer: str) -> None:
        if (address := self.membership.live_peers.working.pop(peer, None)) is not None:
            self.log.keep(f"{_PREFIX}{peer} {address[0]}", None)
