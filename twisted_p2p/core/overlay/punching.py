"""Reaches peers that nobody can dial, by way of a door that they name.

Both dial the door, which sees from where each of them comes, and tells each where the other one is. Then both dial each
other at once, from the port that the door has seen, so that each router takes what comes for an answer (RFC 5128,
section 3.4). The two connections are one (RFC 9293, section 3.5). Where routers do not let that through, the door can
join the two connections that both still have with it.

What comes of it is a link as any other, with a handshake and encryption of its own: a door can neither read nor change
what goes through it. libp2p's DCUtR does likewise. Differs: the door itself says where the two are.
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
"""Seconds to wait before a door is dialled while another dial to it is under way."""
_PAUSE, _PAUSE_MAX = 15.0, 3600.0
"""Seconds for which no direct link is tried with a peer after it was in vain; each time twice as long."""
_HOPELESS = 3
"""After so many direct links in a row that were tried in vain our own router is taken to let none through."""


@attrs.define(eq=False, repr=False)
class _Try:
    """An attempt to reach a peer, or of that peer to reach us.

    Attributes:
        n: by which name the door knows it.
        purpose: what the link with the peer is for; INBOUND: the peer has asked for it.
        door: through which it goes.
        until: when it is given up.
        relay: the door is to join the connections.
        link: ours with the door, while there is one.
        is_dialling: we dial the peer itself.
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
    """All such attempts in which this peer is one of the two ends.

    Attributes:
        on_vain: called with the peer that could not be reached, and the purpose.
        wants: whether we want a direct link with a peer that wants one with us.
        is_able: whether our shell can dial several addresses from one port.
    """

    turn: Turn
    membership: Membership
    links: Links
    on_vain: Callable[[str, Purpose], None]
    wants: Callable[[str], bool] = lambda peer: False
    is_able: bool = False
    _tries: dict[str, _Try] = attrs.field(factory=dict)
    _called: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(ASKED_BURST, ASKED_INTERVAL))
    """Limits how often each door may have us dial it."""
    _pauses: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """Until when no direct link is tried with a peer, and how long that is in all."""
    _in_vain: int = _HOPELESS
    """How many direct links were tried in vain since the last one that we had. Before we have had any, files go through
    a door at once: a peer at home soon finds out by its neighbours whether direct links work."""

    # --- the peer that begins

    def _doors(self, record: Record) -> list[Record]:
        """The doors of a peer that we can dial, and that know how to bring us together."""
        where, doors = self.membership.where, self.membership.where.doors(standing_of(record.more))
        able = [door for door in doors if level_of(door.more) >= PUNCHES and not where.is_hidden(door)]
        return [door for door in able if self.links.may_connect(door) and not self.links.dials.was_in_vain(door)]

    def may_meet(self, peer: str) -> bool:
        """Whether there is a door through which this peer can be reached."""
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer):
            return False
        is_able = level_of(entry.record.more) >= PUNCHES and self.links.access.admits_letters(peer)
        return is_able and bool(self._doors(entry.record))

    def may_dial(self, record: Record) -> bool:
        """Whether to try a direct link with a peer: it is in another home, and that was not in vain lately."""
        at = standing_of(record.more).at
        is_elsewhere = at not in ("", self.membership.where.home)
        is_due = self._pauses.get(record.peer, (0.0, 0.0))[0] <= self.turn.now
        return self.is_able and is_elsewhere and is_due and self.links.may_connect(record)

    def meet(self, peer: str, purpose: Purpose) -> None:
        """Reach a peer for this purpose. It ends with an open link, or with `on_vain`."""
        record = self.membership.entries[peer].record if self.may_meet(peer) else None
        if record is None:
            self.on_vain(peer, purpose)
            return
        n, door = f"{self.turn.rng.getrandbits(128):032x}", self.turn.rng.choice(self._doors(record))
        relay = purpose in FOR_PIECES and (self._in_vain >= _HOPELESS or not self.may_dial(record))
        self._begin(_Try(n, peer, purpose, door, self.turn.now + PATIENCE, relay))

    # --- both

    def _begin(self, wanted: _Try) -> None:
        self._tries[wanted.n] = wanted
        self.turn.timers.after(PATIENCE, lambda: self._fail(wanted.n))
        self._dial_door(wanted)

    def _dial_door(self, wanted: _Try) -> None:
        """Dial the door, once no other dial to it is under way."""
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
        """An attempt is over."""
        self._tries.pop(wanted.n, None)
        if wanted.link is not None:
            self.links.hang_up(wanted.link, Reason.DONE)

    def _fail(self, n: str) -> None:
        """An attempt has come to nothing, unless it is over."""
        wanted = self._tries.get(n)
        if wanted is not None:
            self.turn.counts["punched_in_vain"] += 1
            self._end(wanted)
            self.on_vain(wanted.peer, wanted.purpose)

    def opened(self, link: Link) -> None:
        """A link with a door is open: say whom we want to reach there."""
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
        """The link with the door has ended, or could not be made, for the attempt of this name."""
        wanted = self._tries.get(n)
        if wanted is not None:
            wanted.link = None
            if not wanted.is_dialling:
                self._fail(n)

    def answered(self, link: Link, frame: Punch) -> None:
        """The door says what has come of an attempt."""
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
        """The door has joined the connections. Who was called tells that to the other one, which begins the link."""
        if wanted.purpose is Purpose.INBOUND:
            self.links.send(link, Punch(wanted.n, self.membership.own.peer, relay=True))
        del self._tries[wanted.n]
        self.links.go_on_within(link, wanted.purpose, wanted.peer)

    # --- a direct link

    def _dial(self, link: Link, wanted: _Try, address: tuple[str, int]) -> None:
        """Dial the other one, which dials us at this moment.

        We go only where it says itself, in its record, that it is, and that is never at home with us. So a door can't
        have us dial what it likes. Such a dial counts as all others do that may be in vain.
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
        """A link that a door has arranged is open, and the right peer is at its other end."""
        wanted = self._tries.get(link.attempt.call)
        if link.attempt.address[0]:
            self.turn.counts["punched"] += 1
            self._pauses.pop(link.peer, None)
            self._in_vain = 0
        if wanted is not None:
            self._end(wanted)

    def not_met(self, attempt: Attempt) -> None:
        """Such a link could not be made, or has led to somebody else."""
        wanted = self._tries.get(attempt.call)
        if wanted is not None:
            self._not_through(wanted)
        elif not attempt.address[0]:
            self.on_vain(attempt.peer, attempt.purpose)

    def _not_through(self, wanted: _Try) -> None:
        """The two have not got through to each other. That speaks against nobody. Who has asked decides what now."""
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

    # --- the peer that is called

    def called(self, link: Link, frame: Punch) -> None:
        """A neighbour says that somebody wants to reach us through it."""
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
        """Forget which doors have called us lately, and whom we have not reached long ago."""
        self._called.expire(self.turn.now)
        self._pauses = {peer: pause for peer, pause in self._pauses.items() if pause[0] + pause[1] > self.turn.now}
