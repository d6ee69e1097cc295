"""Failure detection: a peer is first suspected, then others are asked, and only then is it declared failed.

SWIM (Das, Gupta, Motivala, DSN 2002) with Lifeguard's restraint (arXiv 1707.00788). Differs: a probe is a short
connection, which also compares directory and positions; a link that breaks makes a suspicion at once; and the suspicion
itself is not gossiped, since a peer that any witness reaches is cleared.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain

import attrs

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import standing_of
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose
from twisted_p2p.core.links.links import IS_THERE, Links
from twisted_p2p.core.overlay.overlay import Overlay
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Record, Suspect, Verdict

_ASKED_MAX = 100
"""At most so many suspects are probed for others at the same time, or suspected after one failed dial."""
_RELAY_SEARCH_MAX = 100
"""At most this many records are followed from a peer behind NAT, so that invented records cost little CPU."""
_CALM = 5
"""While nothing goes wrong, a peer probes so many times more rarely: the others' neighbours watch them, too."""
_UNREST = 30
"""For so many intervals after a suspicion it probes often: a peer may have failed together with its neighbours."""
_HARMLESS_ENDS = (Reason.DONE, Reason.DISPLACED, Reason.REPLACED, Reason.LEAVING, Reason.NOT_ADMITTED)
"""Ends of a neighbour link that say nothing against the peer."""


@attrs.define(eq=False, repr=False)
class Suspicion:
    """A peer that we could not reach.

    Attributes:
        ours: failed dials of our own.
        silent: whether it was a neighbour, and did not answer our pings: that is a failed attempt, and one time-out.
        asked: the neighbours that we have asked to reach it, our witnesses.
        theirs: the witnesses that could not reach it either.
        waited: time-outs that have passed.
        began: when it arose.
    """

    incarnation: int
    ours: int = 0
    silent: bool = False
    asked: dict[str, None] = attrs.field(factory=dict)
    theirs: dict[str, None] = attrs.field(factory=dict)
    waited: int = 0
    began: float = 0.0


@attrs.define(eq=False, repr=False)
class Detection:
    """Probes, suspicions, and claims of failure."""

    turn: Turn
    membership: Membership
    links: Links
    overlay: Overlay
    on_reached: Callable[[Link], None]
    """Called with the link of a successful probe, to compare what we know with the peer at the other end."""
    genesis: list[Address] = attrs.field(factory=list)
    suspicions: dict[str, Suspicion] = attrs.field(factory=dict)
    _askers: dict[str, list[tuple[Link, int]]] = attrs.field(factory=dict)
    _met: dict[Address, str] = attrs.field(factory=dict)
    """For each genesis address the peer that answered there: the address may be a name, or differ from the one in that
    peer's record."""
    _probed: dict[str, Link] = attrs.field(factory=dict)
    """The open links of probes, by peer. If another peer asks us whether one of these peers is alive, we need not dial
    it."""
    _calm_from: float = 0.0
    """When the last suspicion will be long ago."""
    _next_probe: Timer | None = None
    _refuted: int = 0
    """How often we had refuted a claim about ourselves when we last looked."""

    def start(self) -> None:
        """Probe from now on."""
        self._probe_later()
        self.turn.timers.after(self.turn.jitter(self.turn.config.alone_interval), self._seek_genesis)
        self.turn.timers.after(self.turn.jitter(self.turn.config.departed_probe_interval), self._probe_departed)

    # --- probing

    def _probe_next(self) -> None:
        """Probe one directory entry, drawn uniformly; a neighbour is watched by its link already."""
        was_missed = self._had_to_refute()
        if was_missed:
            self.turn.health.worse()
        self._probe_later()
        record = next(filter(self.links.may_connect, self.membership.where.anybody()), None)
        if was_missed or record is None:
            return
        neighbour = self.overlay.active.get(record.peer)
        if neighbour is not None:
            if not self.turn.health.stood_still_since(neighbour.timing.answered_at):
                self.turn.health.better()
        elif not self.membership.where.can_dial(record):
            self._look_at_doors(record)
        elif self._probe(record):
            self.turn.timers.after(self.turn.config.probe_timeout, lambda: self._judge_probe(record), judges=True)

    def doubt(self) -> None:
        """Something goes wrong: probe often for a while."""
        was_calm, self._calm_from = self._is_calm, self.turn.now + _UNREST * self.turn.config.probe_interval
        if was_calm and self._next_probe is not None:
            self._next_probe.cancel()
            self._probe_later()

    @property
    def _is_calm(self) -> bool:
        return self.turn.now >= self._calm_from and not self.turn.health.score

    def _probe_later(self) -> None:
        """Not together with something else: all peers would do it at the same moment, and then nobody for long."""
        interval = self.turn.config.probe_interval * (_CALM if self._is_calm else 1)
        self._next_probe = self.turn.timers.after(self.turn.jitter(interval), self._probe_next)

    def _judge_probe(self, record: Record) -> None:
        """A probe that has no result yet is late: let others try. It goes on meanwhile."""
        if self.links.dials.is_dialling(record):
            self._suspect(record.peer)

    def _had_to_refute(self) -> bool:
        """Whether we had to refute a claim that we have failed: others could not reach us.

        That says nothing about a hidden peer.
        """
        before, self._refuted = self._refuted, self.turn.counts["refuted"]
        return self._refuted > before and not self.membership.standing.is_hidden

    def _probe_departed(self) -> None:
        """Probe one departed peer, and one genesis address at which nobody is known to live."""
        self.turn.timers.after(self.turn.jitter(self.turn.config.departed_probe_interval), self._probe_departed)
        departed = [record for record in self.membership.departed() if self.links.may_dial(record)]
        if departed:
            self._probe(self.turn.rng.choice(departed))
        self.meet_genesis()
        self._miss_guests()

    def look_for(self, addresses: Iterable[Address]) -> None:
        """Meet whoever is at these addresses, whenever somebody is."""
        self.genesis = [*addresses]

    def withdraw(self, address: Address) -> None:
        """Do not look for peers at this address any more."""
        self.genesis = [other for other in self.genesis if other != address]

    def _seek_genesis(self) -> None:
        """A peer without neighbours also dials the genesis addresses that its user has given, however often that was in
        vain."""
        self.turn.timers.after(self.turn.jitter(self.turn.config.alone_interval), self._seek_genesis)
        others = [address for address in self.genesis if address not in self.links.hints.own]
        if others and not self.overlay.active and self.membership.where.living:
            self.links.dial(Purpose.PROBE, self.turn.rng.choice(others))

    # --- peers that nobody can dial

    def _look_at_doors(self, record: Record) -> None:
        """Look whether a peer behind a router may be alive: its doors would notice its end. Without any living door it
        is suspected."""
        doors = self.membership.where.doors(standing_of(record.more))
        if any(door.peer in self.overlay.active for door in doors):
            self.turn.health.better()
        elif not doors or self._has_only_hidden_relays(record):
            self._suspect(record.peer)

    def _has_only_hidden_relays(self, record: Record) -> bool:
        """Return whether no chain of relays leads from a peer behind NAT to a peer that we can monitor.

        Peers behind NAT that have lost their relays name each other. If they then fail together, no peer notices.
        Such a cycle is normal only while no peer of the network can be dialled.
        """
        if self.membership.standing.is_hidden and not self.overlay.view:
            return False
        where, seen, pending = self.membership.where, {record.peer}, [record]
        while pending:
            for relay in where.doors(standing_of(pending.pop().more)):
                if where.can_dial(relay) or relay.peer in self.overlay.active or len(seen) >= _RELAY_SEARCH_MAX:
                    return False
                if relay.peer not in seen:
                    seen.add(relay.peer)
                    pending.append(relay)
        return True

    def _miss_guests(self) -> None:
        """A peer that names us as a door, and has no link with us, may have died while we were away."""
        for peer in [peer for peer in self.membership.where.guests if peer not in self.overlay.active]:
            self._suspect(peer)

    def _is_missed(self, peer: str, suspicion: Suspicion) -> bool:
        """Whether a peer behind a router has surely failed: it has not come back, and we are not cut off ourselves."""
        has_answer = any(link.timing.answered_at > suspicion.began for link in self.overlay.active.values())
        is_alone_in_it = bool(suspicion.theirs) or not self._witnesses(peer)
        return has_answer and is_alone_in_it and suspicion.waited >= self.turn.health.factor

    def meet_genesis(self) -> bool:
        """Dial one genesis address at which nobody is known to live; whether there is one."""
        vacant = [
            address
            for address in self.genesis
            if not (self.membership.where.at(*address) or address in self.links.hints.own)
            and not self.membership.is_alive(self._met.get(address, ""))
        ]
        if vacant:
            self.links.dial(Purpose.PROBE, self.turn.rng.choice(vacant))
        return bool(vacant)

    def miss(self, origin: str) -> None:
        """Our neighbours do not give us what there is of this origin: others may hold it, so look for them."""
        self.doubt()
        self.seek(origin)

    def seek(self, origin: str) -> None:
        """Probe this peer, or one of its doors, or else anybody: somebody who is no neighbour."""
        entry, where = self.membership.entries.get(origin), self.membership.where
        own = [entry.record] if entry is not None and self.membership.is_alive(origin) else []
        own += [door for record in own for door in where.doors(standing_of(record.more))]
        for record in chain(own, where.drawn() if self.links.dials.may_any() else ()):
            if record.peer not in (*self.overlay.active, self.overlay.own) and self.links.may_dial(record):
                self._probe(record)
                return

    def _probe(self, record: Record) -> bool:
        """Dial this peer, unless its address is being dialled or left alone; whether we do."""
        may = self.links.may_dial(record)
        if may:
            self.links.dial(Purpose.PROBE, (record.ip_addr, record.port), record.peer)
        return may

    def opened(self, link: Link) -> None:
        """Any link of ours or to us has opened: its peer is there. A dial that found another peer has failed.

        That we failed to reach others while we reached nobody says nothing any more.
        """
        if not self.overlay.active:
            self.suspicions = {}
        expected = link.attempt.peer
        if expected and expected != link.peer:
            self._unreachable(expected)
        if link.attempt.address in self.genesis:
            self._met[link.attempt.address] = link.peer
        self._clear(link.peer)
        if link.purpose is Purpose.PROBE:
            self.turn.health.better()
            self._probed[link.peer] = link
            self.on_reached(link)
            if link.baseline and self.membership.has_failed(link.peer):
                # We had lost each other, and perhaps the overlay is in two pieces.
                self.overlay.bridge(link)
            elif link.baseline and not self.overlay.active:
                self.overlay.ask(link, urgent=True)
        self.membership.acquit(link.peer)

    def failed(self, attempt: Attempt, is_ours: bool = False) -> None:
        """A dial has failed. One during which we stood still speaks against nobody, and nobody is told of it.

        Args:
            is_ours: we could not even try; the same holds for that.
        """
        if is_ours or self.turn.health.stood_still_since(attempt.began):
            self._askers.pop(attempt.peer, None)
        else:
            self._unreachable(attempt.peer)

    def _unreachable(self, peer: str) -> None:
        """A peer was not found at its address: suspect it, and all others that are said to be at this address."""
        for link, incarnation in self._askers.pop(peer, []):
            if link.end is None:
                self.links.send(link, Verdict(peer, incarnation, reached=False))
        for other in (peer, *self._said_to_be_with(peer)):
            self._suspect(other, ours=1)

    def _said_to_be_with(self, peer: str) -> list[str]:
        """Other peers with the same address: former lives of one that has started anew without its key."""
        entry = self.membership.entries.get(peer)
        if entry is None:
            return []
        there, met = self.membership.where.at(entry.record.ip_addr, entry.record.port), set[str]()
        if len(there) > 1:
            met = {link.peer for link in self.links.by_id.values()}
        return [other for other in there if other != peer and other not in met][:_ASKED_MAX]

    def link_lost(self, link: Link, reason: Reason) -> None:
        """A link has ended: a failed dial if it was not open yet; suspicious if a neighbour's, without good reason."""
        if self._probed.get(link.peer) is link:
            del self._probed[link.peer]
        if not link.is_open:
            if link.attempt.peer and link.has_answered(reason):
                self._not_admitted(link)
            elif link.attempt.peer and reason not in IS_THERE:
                self.failed(link.attempt)
            return
        if link.is_neighbour:
            self._askers.pop(link.peer, None)
        if link.is_neighbour and reason not in _HARMLESS_ENDS:
            if reason is Reason.PING_TIMEOUT:
                self.turn.health.worse()
            self._suspect(link.peer, silent=reason is Reason.PING_TIMEOUT)
            entry = self.membership.entries.get(link.peer)
            if entry is not None and link.peer in self.suspicions:
                self._probe(entry.record)

    def _not_admitted(self, link: Link) -> None:
        """A dial found a peer that does not admit us, or that we do not admit: it is there, if that is proven."""
        if link.proven:
            self._clear(link.proven)
        else:
            self._askers.pop(link.attempt.peer, None)

    def late(self, link: Link) -> None:
        """A neighbour does not answer a ping in time: have others try, if there are others, and try to dial it."""
        entry = self.membership.entries.get(link.peer)
        if link.is_neighbour and entry is not None and self._witnesses(link.peer):
            self._suspect(link.peer)
            self._probe(entry.record)
            self.links.pings.ask(link, lambda: self._clear(link.peer))

    # --- suspecting

    def _suspect(self, peer: str, ours: int = 0, silent: bool = False) -> None:
        """Suspect a peer, unless our lists leave it out: of those we judge none.

        Args:
            ours: failed dials of our own.
            silent: it has not answered our pings.
        """
        if not (self.membership.is_alive(peer) and self.links.may_connect(self.membership.entries[peer].record)):
            return
        suspicion = self.suspicions.get(peer)
        if suspicion is None:
            incarnation = self.membership.entries[peer].record.incarnation
            suspicion = self.suspicions[peer] = Suspicion(
                incarnation, silent=silent, waited=int(silent), began=self.turn.now
            )
            self.turn.counts["suspicions"] += 1
            self.doubt()
            self._ask_round(peer, suspicion)
        suspicion.ours += ours

    def _ask_round(self, peer: str, suspicion: Suspicion) -> None:
        factor, witnesses = self.turn.health.factor, self._witnesses(peer)
        for link in witnesses:
            suspicion.asked[link.peer] = None
            self.links.send(link, Suspect(peer, suspicion.incarnation))
        left = factor**factor - suspicion.waited
        # Where there is nobody to ask, the last round is no longer than it has to be.
        waits = left if 0 < left < factor and not witnesses else factor
        timeout = self.turn.config.suspicion_timeout * waits / factor
        self.turn.timers.after(timeout, lambda: self._decide(peer, suspicion, waits), judges=True)

    def _witnesses(self, peer: str) -> Sequence[Link]:
        """Neighbours to ask; nobody where each knows others, and forgets for itself whom it can't reach.

        About a hidden peer only its other doors know anything.
        """
        if self.membership.is_sample:
            return []
        links = [link for other, link in self.overlay.active.items() if other != peer and other not in self.suspicions]
        record = self.membership.entries[peer].record
        if not self.membership.where.can_dial(record):
            standing = standing_of(record.more)
            links = [link for link in links if standing.names(link.peer)]
        return self.turn.rng.sample(links, min(self.turn.config.witnesses, len(links)))

    def _decide(self, peer: str, suspicion: Suspicion, waited: int) -> None:
        """After each time-out: claim that the suspect has failed, if that is certain; else ask and dial once more."""
        if self.suspicions.get(peer) is not suspicion:
            return
        entry = self.membership.entries.get(peer)
        if entry is None or not self.membership.is_alive(peer) or entry.record.incarnation > suspicion.incarnation:
            del self.suspicions[peer]
            return
        if not self.links.may_connect(entry.record):
            del self.suspicions[peer]
            return
        suspicion.waited += waited
        if self._is_certain(peer, suspicion):
            del self.suspicions[peer]
            self.membership.accuse(peer)
            return
        self._ask_round(peer, suspicion)
        self._probe(entry.record)

    def _is_certain(self, peer: str, suspicion: Suspicion) -> bool:
        """Whether a suspect has surely failed: we and a witness could not reach it, or, without any witness, we twice.

        Our health may have got worse since the time-out was set. On our own word alone it counts for far more, minutes
        if two neighbours fell silent, and hours if four did: it is rather we who have been cut off.
        """
        factor = self.turn.health.factor
        if not self.membership.where.can_dial(self.membership.entries[peer].record):
            return self._is_missed(peer, suspicion)
        if suspicion.theirs:
            return suspicion.ours > 0 and suspicion.waited >= factor
        return (
            suspicion.ours > 0
            and suspicion.ours + suspicion.silent > 1
            and suspicion.waited >= factor**factor
            and not self._witnesses(peer)
        )

    def _clear(self, peer: str) -> None:
        """Drop the suspicion: the peer has been reached."""
        if self.suspicions.pop(peer, None) is not None:
            self.turn.counts["cleared"] += 1
        for link, incarnation in self._askers.pop(peer, []):
            if link.end is None:
                self.links.send(link, Verdict(peer, incarnation, reached=True))

    # --- being a witness

    def on_suspect(self, link: Link, frame: Suspect) -> None:
        """A neighbour asks us to try a peer: dial it, unless we have just done so, and tell what came of it.

        One that is our neighbour is pinged: if it answers it is there, though it may take no more connections. It is
        not if it has answered a moment ago: else a peer that asks us without end would make us flood it.
        """
        entry = self.membership.entries.get(frame.peer)
        crowded = len(self._askers) >= _ASKED_MAX and frame.peer not in self._askers
        if entry is None or not link.is_neighbour or frame.peer == self.overlay.own or crowded:
            self.turn.counts["suspect_unknown"] += 1
            return
        neighbour, reached = self.overlay.active.get(frame.peer), frame.peer in self._probed
        if neighbour is not None and self.turn.now < neighbour.timing.answered_at + self.turn.config.probe_timeout:
            self.links.send(link, Verdict(frame.peer, frame.incarnation, reached=True))
            return
        if neighbour is not None:
            if frame.peer not in self._askers:
                self.links.pings.ask(neighbour, lambda: self._clear(frame.peer))
        elif not self.membership.where.can_dial(entry.record):
            if standing_of(entry.record.more).names(self.overlay.own):
                self.links.send(link, Verdict(frame.peer, frame.incarnation, reached))
            return
        elif reached or self.links.dials.was_in_vain(entry.record):
            self.links.send(link, Verdict(frame.peer, frame.incarnation, reached))
            return
        else:
            self._probe(entry.record)
        if neighbour is not None or self.links.dials.is_dialling(entry.record):
            askers = self._askers.setdefault(frame.peer, [])
            if all(asker is not link for asker, _ in askers):
                askers.append((link, frame.incarnation))

    def on_verdict(self, link: Link, frame: Verdict) -> None:
        """A neighbour that we have asked about a suspect tells whether it has reached that peer."""
        suspicion = self.suspicions.get(frame.peer)
        if suspicion is None or frame.incarnation != suspicion.incarnation or link.peer not in suspicion.asked:
            self.turn.counts["verdict_unasked"] += 1
            return
        if frame.reached:
            self.turn.health.worse()
            self._clear(frame.peer)
        else:
            suspicion.theirs[link.peer] = None
