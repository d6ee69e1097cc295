"""Client side of NAT traversal: reaches a peer behind NAT by TCP hole punching, or through a relay circuit.

Both peers dial one of the target's relays, which sends each the observed address of the other. They then dial each
other simultaneously from the observed ports, so that each NAT takes the incoming SYN for a response (RFC 5128, section
3.4). The two attempts become one connection (simultaneous open, RFC 9293, section 3.5). If the NATs prevent this, the
relay can join its two existing connections into a circuit.

The result is an ordinary link with its own handshake and encryption, so the relay can neither read nor modify the
traffic. libp2p's DCUtR works similarly, but here the relay itself supplies the addresses.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import PUNCHES, level_of, standing_of
from twisted_p2p.core.links.link import FOR_PIECES, Attempt, Link, Purpose
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.overlay.relayserver import ASKED_BURST, ASKED_INTERVAL, PATIENCE
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Punch, Record

_AGAIN = 0.1
"""The seconds to wait before dialling a relay while another dial to it is in progress."""
_PAUSE, _PAUSE_MAX = 15.0, 3600.0
"""The initial and maximum backoff, in seconds, after a failed hole punch to a peer. It doubles with each failure."""
_HOPELESS = 3
"""After this many consecutive failed hole punches, assume that our own NAT does not allow them."""


@attrs.define(eq=False, repr=False)
class _Try:
    """An attempt to connect to a peer through a relay, started by either end.

    Attributes:
        n: The id by which the relay knows the attempt.
        purpose: The purpose of the resulting link. INBOUND means that the remote peer started the attempt.
        relay_record: The record of the coordinating relay.
        until: The deadline.
        relay: Whether to use a relay circuit instead of hole punching.
        link: Our link to the relay, while it is open.
        is_dialling: Whether we are dialling the remote peer itself.
    """

    n: str
    peer: str
    purpose: Purpose
    door: Record
    until: float
    relay: bool
    link: Link | None = None
    is_dialling: bool = False


@attrs.define(eq=False, repr=False)
class Punching:
    """Runs the NAT traversal attempts in which the local peer is an endpoint.

    Attributes:
        on_failed: Called with the peer that could not be reached, and the purpose.
        wants: Returns whether to accept a direct link that a peer has requested.
        is_supported: Whether the shell can dial several addresses from one local port.
    """

    turn: Turn
    membership: Membership
    links: Links
    on_vain: Callable[[str, Purpose], None]
    wants: Callable[[str], bool] = lambda peer: False
    is_able: bool = False
    _tries: dict[str, _Try] = attrs.field(factory=dict)
    _called: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(ASKED_BURST, ASKED_INTERVAL))
    """The rate limit on how often each relay may ask us to dial it."""
    _pauses: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """For each peer, the end and the length of the current backoff."""
    _in_vain: int = _HOPELESS
    """The number of failed hole punches since the last success. Until the first success, file transfers use a relay
    circuit immediately; a peer behind NAT soon learns from its neighbour links whether hole punching works.
    """

    # --- initiator

    def _doors(self, record: Record) -> list[Record]:
        """Return the relays of a peer that we can dial and that support hole punching."""
        where, doors = self.membership.where, self.membership.where.doors(standing_of(record.more))
        able = [door for door in doors if level_of(door.more) >= PUNCHES and not where.is_hidden(door)]
        return [door for door in able if self.links.may_connect(door) and not self.links.dials.was_in_vain(door)]

    def may_meet(self, peer: str) -> bool:
        """Return whether `peer` has a relay through which we can reach it."""
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer):
            return False
        is_able = level_of(entry.record.more) >= PUNCHES and self.links.access.admits_letters(peer)
        return is_able and bool(self._doors(entry.record))

    def may_dial(self, record: Record) -> bool:
        """Return whether to try hole punching: the peer is behind another NAT, and no attempt has failed recently."""
        at = standing_of(record.more).at
        is_elsewhere = at not in ("", self.membership.where.home)
        is_due = self._pauses.get(record.peer, (0.0, 0.0))[0] <= self.turn.now
        return self.is_able and is_elsewhere and is_due and self.links.may_connect(record)

    def meet(self, peer: str, purpose: Purpose) -> None:
        """Connect to `peer` through one of its relays. The result is an open link or a call to `on_failed`."""
        record = self.membership.entries[peer].record if self.may_meet(peer) else None
        if record is None:
            self.on_vain(peer, purpose)
            return
        n, door = f"{self.turn.rng.getrandbits(128):032x}", self.turn.rng.choice(self._doors(record))
        relay = purpose in FOR_PIECES and (self._in_vain >= _HOPELESS or not self.may_dial(record))
        self._begin(_Try(n, peer, purpose, door, self.turn.now + PATIENCE, relay))

    # --- both endpoints

    def _begin(self, wanted: _Try) -> None:
        self._tries[wanted.n] = wanted
        self.turn.timers.after(PATIENCE, lambda: self._fail(wanted.n))
        self._dial_door(wanted)

    def _dial_door(self, wanted: _Try) -> None:
        """Dial the relay as soon as no other dial to it is in progress."""
        address = wanted.door.ip_addr, wanted.door.port
        if wanted.n not in self._tries:
            return
        if self.links.dials.is_dialling(wanted.door):
            self.turn.timers.after(_AGAIN, lambda: self._dial_door(wanted))
        elif self.links.dials.may(address):
            source = None if wanted.relay else 0
            self.links.dial(Purpose.DOOR, address, wanted.door.peer, call=wanted.n, source=source)
        else:
            self._fail(wanted.n)

    def _end(self, wanted: _Try) -> None:
        """Forget an attempt, and close its link to the relay."""
        self._tries.pop(wanted.n, None)
        if wanted.link is not None:
            self.links.hang_up(wanted.link, Reason.DONE)

    def _fail(self, n: str) -> None:
        """Report an attempt as failed, unless it has already ended."""
        wanted = self._tries.get(n)
        if wanted is not None:
            self.turn.counts["punched_in_vain"] += 1
            self._end(wanted)
            self.on_vain(wanted.peer, wanted.purpose)

    def opened(self, link: Link) -> None:
        """Send the PUNCH request on a newly opened link to the relay."""
        wanted = self._tries.get(link.attempt.call)
        if wanted is None or link.peer != wanted.door.peer:
            self.links.hang_up(link, Reason.DONE)
            return
        wanted.link = link
        self.links.pings.forget(link)
        link.keep(wanted.until)
        is_neighbour = wanted.purpose is Purpose.NEIGHBOUR
        self.links.send(link, Punch(wanted.n, wanted.peer, wanted.relay, is_neighbour))

    def lost(self, n: str) -> None:
        """Handle a closed link or failed dial to the relay of attempt `n`."""
        wanted = self._tries.get(n)
        if wanted is not None:
            wanted.link = None
            if not wanted.is_dialling:
                self._fail(n)

    def answered(self, link: Link, frame: Punch) -> None:
        """Handle the relay's response: dial the peer, use the circuit, or fail."""
        wanted = self._tries.get(frame.n)
        if wanted is None or wanted.link is not link or frame.peer != wanted.peer:
            return
        if frame.relay and wanted.purpose is not Purpose.NEIGHBOUR:
            self._go_on_within(link, wanted)
        elif frame.host and not (frame.relay or wanted.is_dialling):
            self._dial(link, wanted, (frame.host, frame.port))
        else:
            self._fail(frame.n)

    def _go_on_within(self, link: Link, wanted: _Try) -> None:
        """Switch to the relay circuit. The target notifies the initiator, which then starts the handshake."""
        if wanted.purpose is Purpose.INBOUND:
            self.links.send(link, Punch(wanted.n, self.membership.own.peer, relay=True))
        del self._tries[wanted.n]
        self.links.go_on_within(link, wanted.purpose, wanted.peer)

    # --- hole punching

    def _dial(self, link: Link, wanted: _Try, address: tuple[str, int]) -> None:
        """Dial the remote peer, which is dialling us at the same moment.

        The host must match the peer's signed record and differ from our own public address, so that a relay cannot make
        us dial arbitrary hosts. The dial counts against the usual limits on failed dials.
        """
        entry = self.membership.entries.get(wanted.peer)
        is_signed = entry is not None and standing_of(entry.record.more).at == address[0]
        is_elsewhere = address[0] != self.membership.where.home and address[1] > 0
        wanted.is_dialling = True
        if self.is_able and is_signed and is_elsewhere and self.links.dials.may(address):
            self.links.dial_at_once(wanted.purpose, address, wanted.peer, link.ports[0], wanted.n)
        else:
            self._not_through(wanted)

    def met(self, link: Link) -> None:
        """Finish an attempt whose link has opened and reached the expected peer."""
        wanted = self._tries.get(link.attempt.call)
        if link.attempt.address[0]:
            self.turn.counts["punched"] += 1
            self._pauses.pop(link.peer, None)
            self._in_vain = 0
        if wanted is not None:
            self._end(wanted)

    def not_met(self, attempt: Attempt) -> None:
        """Handle a punched or relayed link that failed to open or reached a different peer."""
        wanted = self._tries.get(attempt.call)
        if wanted is not None:
            self._not_through(wanted)
        elif not attempt.address[0]:
            self.on_vain(attempt.peer, attempt.purpose)

    def _not_through(self, wanted: _Try) -> None:
        """Handle a failed hole punch, which raises no suspicion. The initiator may fall back to a relay circuit."""
        if wanted.purpose is Purpose.INBOUND:
            wanted.is_dialling = False
            if wanted.link is None:
                self._end(wanted)
            return
        _, before = self._pauses.get(wanted.peer, (0.0, _PAUSE / 2))
        pause = min(2 * before, _PAUSE_MAX)
        self._pauses[wanted.peer] = self.turn.now + self.turn.jitter(pause), pause
        self._in_vain += 1
        if wanted.purpose in FOR_PIECES and wanted.link is not None:
            wanted.is_dialling, wanted.relay = False, True
            self.links.send(wanted.link, Punch(wanted.n, wanted.peer, relay=True))
        else:
            self._fail(wanted.n)

    # --- target

    def called(self, link: Link, frame: Punch) -> None:
        """Handle a relay's notice that a peer wants to connect to us."""
        entry = self.membership.entries.get(link.peer)
        is_welcome = self.links.access.admits_letters(frame.peer) and not self.links.conduct.is_banned(frame.peer)
        is_wanted = (self.is_able and self.wants(frame.peer)) if frame.neighbour else True
        if entry is None or frame.n in self._tries or not self.membership.standing.is_hidden:
            return
        if is_welcome and is_wanted and self._called.try_take(link.peer, self.turn.now):
            relay, until = frame.relay or not self.is_able, self.turn.now + PATIENCE
            self._begin(_Try(frame.n, frame.peer, Purpose.INBOUND, entry.record, until, relay))
        else:
            self.turn.counts["punch_declined"] += 1
            self.links.send(link, Punch(frame.n, frame.peer))

    def expire(self) -> None:
        """Drop expired rate-limit and backoff state."""
        self._called.expire(self.turn.now)
        self._pauses = {peer: pause for peer, pause in self._pauses.items() if pause[0] + pause[1] > self.turn.now}
