"""All connections: the handshake that proves a peer's key, writing to links, and how they end."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count

import attrs
import msgspec

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Hangup, Objection, Pause, Reason, Refused, Within
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.groups import in_zone, is_this_machine, zone_of
from twisted_p2p.core.interfaces import ISigner, IVerifier
from twisted_p2p.core.links.access import Access, Role, admission
from twisted_p2p.core.links.arrivals import Arrivals
from twisted_p2p.core.links.dials import Dials, Ration
from twisted_p2p.core.links.link import Address, Attempt, Link, Purpose
from twisted_p2p.core.links.penalties import Conduct
from twisted_p2p.core.links.pings import Pings
from twisted_p2p.core.links.screening import Screening
from twisted_p2p.core.links.seeds import Hints
from twisted_p2p.core.links.throttle import Pace
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Bye, Frame, Hello, Proof, Record

IS_THERE = (Reason.TOO_MANY, Reason.LEAVING, Reason.BANNED, Reason.WRONG_CLOCK)
"""If the other end gives one of these reasons before a link is open, a peer is there, though not for us."""
NOT_TRIED = (Reason.NO_RESOURCES, Reason.NO_NAME_SERVER)
"""A dial that fails for one of these reasons says nothing about the peer that was to be reached."""
_SCREENED = {Reason.FOREIGN_LAN: Objection.FOREIGN_LAN, Reason.UNVERIFIED_KEY: Objection.UNVERIFIED_KEY}
"""The refusals by our `Screening` that are reported to the user."""
_REFUSED_US = {Reason.NOT_ADMITTED: Objection.REFUSES_US, Reason.FOREIGN_LAN: Objection.FOREIGN_TO_IT}
"""The refusals by the other end that are reported to the user."""


@attrs.define(eq=False, repr=False)
class Links:
    """All links and dials of one core."""

    turn: Turn
    network: str
    membership: Membership
    signer: ISigner
    verifier: IVerifier
    arrivals: Arrivals
    conduct: Conduct
    has_baseline: Callable[[], bool]
    on_open: Callable[[Link], None]
    on_lost: Callable[[Link, Reason], None]
    on_dial_failed: Callable[[Attempt, Reason], None]
    on_late: Callable[[Link], None]
    access: Access
    screening: Screening = attrs.field(factory=Screening)
    is_known: Callable[[str], bool] = lambda peer: False
    by_id: dict[int, Link] = attrs.field(factory=dict)
    hints: Hints = attrs.field(factory=Hints)
    dials: Dials = attrs.field(init=False)
    pings: Pings = attrs.field(init=False)
    _is_crowded: bool = False
    """Whether more bytes may wait for slow readers than when we last looked."""
    _stuck: list[Link] = attrs.field(factory=list)
    """Links that end with this turn, since more bytes wait for them than one link may have."""
    _attempts: dict[int, Attempt] = attrs.field(factory=dict)
    _ids: count[int] = attrs.field(factory=lambda: count(1))
    _zone: str = ""
    """The network card in the last link-local address that our user has given."""

    def __attrs_post_init__(self) -> None:
        self.dials = Dials(self.turn, Ration(self.turn, lambda: self.membership.own.ip_addr))
        self.pings = Pings(self.turn, self.send, self.hang_up, self.on_late)

    # --- connecting

    def may_dial(self, record: Record) -> bool:
        """Whether a peer's address is to be dialled now."""
        is_open = self.membership.where.can_dial(record)
        return is_open and self.dials.may((record.ip_addr, record.port)) and self.may_connect(record)

    def may_connect(self, record: Record) -> bool:
        """Whether our lists may let this peer in. If not we do not dial it, nor judge whether it is there."""
        return self.access.may_connect(record.peer, record.ip_addr)

    def dial(
        self, purpose: Purpose, address: Address, peer: str = "", call: str = "", source: int | None = None
    ) -> None:
        """Connect to `address`; ends in `on_open`, `on_lost` or `on_dial_failed`.

        Args:
            peer: the one that is expected there; "" for an address that our own user has told us.
            call, source: see `Attempt`.
        """
        attempt = Attempt(purpose, address, peer, self.turn.now, call=call, source=source)
        if not (peer or self.access.may_connect("", address[0])):
            self.on_dial_failed(attempt, Reason.NOT_ADMITTED)
            return
        if not peer:
            self._connect(attempt, self.hints.besides(attempt))
            return
        if self.dials.begin(attempt):
            self._connect(attempt)
        else:
            self.turn.timers.after(0.0, lambda: self._not_reached(attempt, Reason.UNREACHABLE))

    def dial_discovered(self, address: Address) -> None:
        """Probe an address from LAN discovery. In an open network, only a known peer is accepted there."""
        if self.access.may_connect("", address[0]):
            self._connect(Attempt(Purpose.PROBE, address, began=self.turn.now, is_known_only=True))

    def dial_at_once(self, purpose: Purpose, address: Address, peer: str, source: int, call: str = "") -> None:
        """Dial a peer that dials us at this moment, so that the two connections become one.

        Args:
            purpose: INBOUND: the peer plays the part of the one who dials.
            source: the local port to which it dials us.
            call: see `Attempt`.
        """
        attempt = Attempt(purpose, address, peer, self.turn.now, call=call, source=source, is_arranged=True)
        self.dials.begin(attempt)
        self._connect(attempt)

    def go_on_within(self, link: Link, purpose: Purpose, peer: str) -> None:
        """From now on our link with a door carries nothing but a link with a peer behind this door.

        Args:
            purpose: INBOUND: the peer plays the part of the one who dials.
        """
        number = next(self._ids)
        self._attempts[number] = Attempt(purpose, ("", 0), peer, self.turn.now, is_arranged=True)
        self.turn.connect(Within(link.id, number, answers=purpose is Purpose.INBOUND))
        self._forget(link, Reason.REPLACED)

    def _connect(self, attempt: Attempt, besides: tuple[str, ...] = ()) -> None:
        number, (host, port) = next(self._ids), attempt.address
        self._attempts[number] = attempt
        if attempt.peer:
            host = in_zone(host, zone_of(self.membership.own.ip_addr) or self._zone)
        else:
            self._zone = zone_of(host) or self._zone
        answers, timeout = attempt.purpose is Purpose.INBOUND, self.turn.config.dial_timeout
        if attempt.is_arranged and attempt.call:
            timeout /= 2  # the other one has heard at this moment, too, that it is to dial us
        self.turn.connect(Dial(number, host, port, timeout, besides, attempt.source, answers))

    def withdraw(self, address: Address) -> None:
        """Our user does not want us to go to this address any more: end what has not led to a peer there yet."""
        for attempt in self._attempts.values():
            attempt.is_over |= attempt.address == address and not attempt.peer
        for link in [*self.by_id.values()]:
            if link.attempt.address == address and not (link.attempt.peer or link.is_open):
                link.attempt.is_over = True
                self.hang_up(link, Reason.DONE)

    def dial_failed(self, dial: int, reason: Reason) -> None:
        """The shell could not connect."""
        attempt = self._attempts.pop(dial, None)
        if attempt is not None:
            self._not_reached(attempt, self.hints.why(attempt, reason))

    def _not_reached(self, attempt: Attempt, reason: Reason) -> None:
        if attempt.peer:
            self.dials.end(attempt, found=reason in NOT_TRIED)
        self.on_dial_failed(attempt, reason)

    def up(self, number: int, dial: int | None, host: str, proves: bool, ports: tuple[int, int] = (0, 0)) -> None:
        """The shell has a new connection, which it knows by `number`, with this host at its other end."""
        attempt = Attempt(Purpose.INBOUND, ("", 0)) if dial is None else self._attempts.pop(dial)
        link = Link(number, attempt, host, ports, self.turn.now)
        link.handshake.nonce = f"{self.turn.rng.getrandbits(128):032x}"
        self.by_id[number] = link
        if attempt.is_over:
            self.hang_up(link, Reason.DONE)
            return
        why = self._rule_objection(link)
        if why is not None:
            self._refuse(link, why)
            return
        if dial is None and not self._let_in(link):
            return
        link.handshake.deadline = self.turn.timers.after(
            self.turn.config.handshake_timeout, lambda: self.hang_up(link, Reason.HANDSHAKE_TIMEOUT), judges=True
        )
        if link.purpose is not Purpose.INBOUND and not proves:
            self._send_hello(link)

    def _let_in(self, link: Link) -> bool:
        """Whether a connection that another peer has made may stay. One that is refused unheard costs us no more."""
        if self.conduct.is_banned(link.host) or self.arrivals.is_too_often(link.host):
            self.turn.counts["arrivals_refused"] += 1
            del self.by_id[link.id]
            self.turn.connect(Hangup(link.id, Reason.TOO_MANY, abort=True))
            return False
        surplus = self.arrivals.came(link)
        if surplus is None and len(self.by_id) > self.turn.config.max_links:
            surplus = self.arrivals.make_room(link)
        if surplus is not None:
            self.hang_up(surplus, Reason.TOO_MANY)
        return surplus is not link

    def end_banned(self) -> None:
        """End all links with banned peers and addresses."""
        for link in [*self.by_id.values()]:
            if self.conduct.is_banned(link.peer) or self.conduct.is_banned(link.host):
                self.hang_up(link, Reason.BANNED)

    def secured(self, number: int, peer: str, binding: bytes) -> None:
        """The connection has proven which peer is at its other end; without an id: that it is none that we know."""
        link = self.by_id.get(number)
        if link is None:
            return
        if not peer or (self.access.keys and not binding):
            self.hang_up(link, Reason.NO_TLS)
            return
        link.proven, link.handshake.exporter = peer, f"exporter {binding.hex()}"
        if link.purpose is Purpose.INBOUND:
            if self.conduct.is_banned(peer):
                self.hang_up(link, Reason.BANNED)
            return
        why = self.access.listed_against(peer, link.host) if peer != self.signer.peer else None
        if why is not None:
            self._refuse(link, why)
        elif self._passes_screening(link, peer):
            # Screening comes first, because the other end adds us to its directory as soon as it has our HELLO.
            self._send_hello(link)

    def down(self, number: int, reason: Reason) -> None:
        """The shell lost a connection."""
        link = self.by_id.get(number)
        if link is not None:
            self._forget(link, reason)

    # --- sending and ending

    def send(self, link: Link, frame: Frame) -> None:
        """Write one control frame; to a link that has ended, nothing.

        No link ends here, so that a loop over the links may send to each. One that does not read does so soon.
        """
        if link.end is not None:
            return
        line = wire.encode(frame)
        link.timing.unread += len(line)
        self._is_crowded |= link.timing.unread > self.turn.config.burst
        if link.timing.unread > self.turn.config.control_max:
            self.give_up(link)
        else:
            self.turn.write(link.id, line)

    def give_up(self, link: Link) -> None:
        """End this link with the turn: more waits to be written to it than the limit allows."""
        self._stuck.append(link)

    def relieve(self) -> None:
        """End links with too much waiting for them; if all together have too much, the one with the most."""
        stuck, self._stuck = self._stuck, []
        for link in stuck:
            self.hang_up(link, Reason.STUCK)
        while self._is_crowded:
            slow = [link for link in self.by_id.values() if link.congested]
            self._is_crowded = sum(link.timing.unread for link in slow) > self.turn.config.control_total
            if self._is_crowded:
                self.hang_up(max(slow, key=lambda link: link.timing.unread), Reason.STUCK)

    def hang_up(self, link: Link, reason: Reason) -> None:
        """End a link, telling the other end why. One on which there is something to say is not done."""
        if link.end is not None or (reason is Reason.DONE and link.talks):
            return
        self.conduct.ended(link, reason)
        silent = reason in (Reason.PING_TIMEOUT, Reason.STUCK)
        if not silent:
            self.send(link, Bye(reason.value))
        self.turn.connect(Hangup(link.id, reason, abort=silent))
        self._forget(link, reason)

    def closed_by_peer(self, link: Link, reason: Reason) -> None:
        """The other end has said that it ends the link."""
        if reason in _REFUSED_US:
            self.turn.tell(Refused(link.proven or link.peer or link.attempt.peer, link.host, _REFUSED_US[reason]))
        self.turn.connect(Hangup(link.id, reason))
        self._forget(link, reason)

    def _forget(self, link: Link, reason: Reason) -> None:
        if self.by_id.pop(link.id, None) is None:
            return
        link.end = reason
        self.arrivals.gone(link)
        if link.attempt.peer and not link.is_open:
            self.dials.end(link.attempt, found=reason in IS_THERE, has_answered=link.has_answered(reason))
        self.hints.ended(link, reason)
        self.turn.counts[f"link_end_{reason.value}"] += 1
        self.pings.forget(link)
        for timer in (link.handshake.deadline, link.linger):
            if timer is not None:
                timer.cancel()
        self.on_lost(link, reason)
        if link.attempt.leads_on:
            link.attempt.leads_on = False
            self._connect(link.attempt, self.hints.besides(link.attempt))

    # --- the handshake

    def _send_hello(self, link: Link) -> None:
        record = self.membership.own
        is_sample = self.membership.is_sample
        proof = self._admission(link) if link.proven else ""
        # A peer that we only dial back may have given up its join: then this link must not make it a member.
        baseline = self.has_baseline() and link.purpose is not Purpose.BACK
        nonce = link.handshake.nonce
        hello = Hello(wire.VERSION, self.network, record, nonce, baseline, is_sample, proof, link.host)
        if not (self.access.keys or is_this_machine(link.host)) and self.screening.is_intended(link):
            hello = msgspec.structs.replace(hello, intended=True)
        self.send(link, hello)

    def on_hello(self, link: Link, frame: Hello) -> None:
        """The other end has introduced itself."""
        why = self._objection(link, frame)
        if isinstance(why, Objection):
            self._refuse(link, why, frame.record.peer)
            return
        if why is not None:
            self.hang_up(link, why)
            return
        # Without TLS, the dialler shows only in its PROOF which key it uses.
        awaits_key = link.purpose is Purpose.INBOUND and bool(self.access.keys) and not link.proven
        if not (awaits_key or self._passes_screening(link, frame.record.peer, frame.intended is True)):
            return
        link.peer, link.record, link.handshake.their_nonce = frame.record.peer, frame.record, frame.nonce
        link.baseline, link.seen = frame.baseline, frame.seen
        if link.purpose is Purpose.INBOUND:
            self._send_hello(link)
        if link.proven:
            self._open(link)
        elif not awaits_key:
            self._send_proof(link)

    def _send_proof(self, link: Link) -> None:
        ours, theirs = link.handshake.nonce, link.handshake.their_nonce
        data = wire.proof_bytes(self.network, self.signer.peer, link.peer, theirs, ours)
        self.send(link, Proof(self.signer.sign(data), self._admission(link)))

    def _objection(self, link: Link, frame: Hello) -> Reason | Objection | None:
        if link.peer:
            return Reason.BAD_FRAME
        if frame.version != wire.VERSION:
            return Reason.WRONG_VERSION
        if frame.network != self.network:
            return Reason.WRONG_NETWORK
        if frame.record.peer == self.signer.peer:
            return Reason.OWN_ADDRESS
        record = frame.record
        why = self._key_objection(link, link.proven, frame.admission) if link.proven else None
        why = why or self.access.listed_against(link.proven or record.peer, link.host)
        if why is not None:
            return why
        if frame.sample != self.membership.is_sample:
            return Reason.OTHER_DIRECTORY
        if self.membership.is_ahead(record.incarnation):
            return Reason.WRONG_CLOCK
        is_another = link.proven not in ("", record.peer)
        if is_another or not self.verifier.verify(record.peer, record.signed_bytes(self.network), record.sig):
            return Reason.BAD_SIGNATURE
        if link.purpose is Purpose.INBOUND and self.conduct.is_banned(record.peer):
            return Reason.BANNED
        return None

    def on_proof(self, link: Link, frame: Proof) -> None:
        """The other end proves that it holds its key; from now on the link is open."""
        if not link.peer or link.is_open:
            self.hang_up(link, Reason.BAD_FRAME)
            return
        ours, theirs = link.handshake.nonce, link.handshake.their_nonce
        data = wire.proof_bytes(self.network, link.peer, self.signer.peer, ours, theirs)
        if not self.verifier.verify(link.peer, data, frame.sig):
            self.hang_up(link, Reason.BAD_SIGNATURE)
            return
        why = self._key_objection(link, link.peer, frame.admission)
        if why is not None:
            self._refuse(link, why)
            return
        if self.access.keys and not self._passes_screening(link, link.peer):
            return
        if link.purpose is Purpose.INBOUND and self.access.keys:
            self._send_proof(link)
        self._open(link)

    # --- who is admitted

    def _passes_screening(self, link: Link, peer: str, is_wanted: bool = False) -> bool:
        """Return whether the peer is known or `Screening` accepts it. Otherwise end the link."""
        if peer == self.signer.peer or self.is_known(peer):
            return True
        reason = self.screening.refusal(link, peer, self._key_for(link), is_wanted)
        if reason is not None:
            if reason in _SCREENED:
                self.turn.tell(Refused(peer, link.host, _SCREENED[reason]))
            self.hang_up(link, reason)
        return reason is None

    def _key_for(self, link: Link) -> bytes:
        """Return the key that the other end has proven, or else our first key; b"" in an open network."""
        return link.key or next(iter(self.access.keys), b"")

    def _admission(self, link: Link) -> str:
        """Return our proof of the network key for this link."""
        key = self._key_for(link)
        role = Role.DIALLED if link.purpose is Purpose.INBOUND else Role.DIALLER
        return admission(key, role, self.signer.peer, link.proven or link.peer, link.binding) if key else ""

    def _key_objection(self, link: Link, peer: str, proof: str) -> Objection | None:
        """What is wrong with the other end's proof that it has a key of the network."""
        role = Role.DIALLER if link.purpose is Purpose.INBOUND else Role.DIALLED
        key = self.access.proven_key(proof, role, peer, self.signer.peer, link.binding)
        if isinstance(key, Objection):
            return key
        link.key = key
        return None

    def _refuse(self, link: Link, why: Objection, peer: str = "") -> None:
        """Do not admit the other end. What it is told is the same whatever the reason; our own user hears more."""
        if link.end is None:
            self.turn.tell(Refused(link.proven or link.peer or peer, link.host, why))
            self.hang_up(link, Reason.NOT_ADMITTED)

    def admit(self, access: Access) -> None:
        """Use new rules for who may join, and end the links that these do not admit."""
        self.access = access
        self.dials.forgive()
        for link in list(self.by_id.values()):
            why = self._rule_objection(link)
            if why is not None:
                self._refuse(link, why)

    def _rule_objection(self, link: Link) -> Objection | None:
        """What our rules have against a link, as far as is known who is at its other end."""
        peer = link.proven or link.peer
        if not (peer or self.access.may_connect("", link.host)):
            return self.access.listed_against("", link.host)
        why = self.access.listed_against(peer, link.host) if peer else None
        if why is None and link.is_open and not self.access.accepts_key(link.key):
            if not self.access.keys:
                return Objection.KEY_UNWANTED
            return Objection.KEY_RETIRED if link.key else Objection.NO_KEY
        return why

    def _open(self, link: Link) -> None:
        link.is_open = True
        self.arrivals.opened(link)
        self.screening.opened(link)
        if link.attempt.peer:
            self.dials.end(link.attempt, found=link.attempt.peer == link.peer)
        if link.handshake.deadline is not None:
            link.handshake.deadline.cancel()
        link.handshake.deadline = None
        if link.baseline and link.record is not None and link.purpose is not Purpose.BACK:
            self.membership.merge([link.record])
        self.pings.watch(link)
        link.linger = self.turn.timers.after(self.turn.config.linger, lambda: self._end_idle(link))
        self.on_open(link)

    def _end_idle(self, link: Link) -> None:
        """End a link that nobody uses. It stays while there is a conversation on it, and some seconds longer."""
        if link.end is not None or link.is_neighbour:
            return
        kept = self.turn.config.linger if link.talks else link.kept_until - self.turn.now
        if kept > 0:
            link.linger = self.turn.timers.after(kept, lambda: self._end_idle(link))
        else:
            self.hang_up(link, Reason.DONE)

    # --- watching

    def heard(self, link: Link, lines: Sequence[bytes]) -> None:
        """Count lines that have arrived. If there were too many, we pause before we read more from this link."""
        size, now = sum(map(len, lines)), self.turn.now
        self.pings.heard(link)
        link.wrote(size)
        if link.pace is None:
            link.pace = Pace.of(self.turn.config, now)
        talk = control = control_size = 0
        for line in lines:
            if not line.startswith(wire.BUNDLE):
                if line.startswith(wire.TALK):
                    talk += 1
                else:
                    control += 1
                    control_size += len(line)
        rest = link.pace.read(len(lines), size, now)
        if talk:
            rest = max(rest, link.pace.talk(talk, now))
        if control:
            weight = 1 if link.is_neighbour else self.turn.config.stranger_weight
            rest = max(rest, link.pace.control(weight * control, weight * control_size, now))
        if rest:
            self.turn.counts["pauses"] += 1
            link.rests_until = now + rest
            self.turn.connect(Pause(link.id, rest))

    def is_too_much(self, link: Link, frame: Frame | None) -> bool:
        """Whether the other end has sent too many frames like this one; then the link is ended."""
        is_flooding = link.pace is not None and link.pace.is_flooding(frame, self.turn.now)
        if is_flooding:
            self.hang_up(link, Reason.FLOODING)
        return is_flooding

    def needless(self, link: Link) -> None:
        """The other end has sent a frame that no peer needs to send. Some of them may be chance; more end the link."""
        if link.pace is not None and link.pace.is_flooding(None, self.turn.now):
            self.hang_up(link, Reason.FLOODING)

    def set_congested(self, link: Link, congested: bool) -> None:
        """Note whether the link's buffer is full, as the shell says."""
        link.congested = congested
        if congested:
            self.pings.congested(link)
        self._is_crowded |= congested
