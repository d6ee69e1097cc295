"""Runs one peer on a reactor from start to shutdown, and replaces its core after a failure."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from zope.interface import implementer

from twisted_p2p.core.actions import (
    Action,
    Actions,
    Banned,
    Changed,
    Dial,
    Finished,
    HandOver,
    Hangup,
    Kind,
    Objection,
    Pause,
    Reason,
    Refused,
    Relay,
    Renew,
    Within,
    Write,
)
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.core.links.screening import is_on_lan
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.shell import IPeerShell, Tally, Told
from twisted_p2p.errors import DataDirError, JoinError, LogError, P2PError
from twisted_p2p.net.admission import Admission
from twisted_p2p.net.banlist import BanList
from twisted_p2p.net.children import in_children, is_left_behind, keep_for_ever
from twisted_p2p.net.clocks import PeerClock
from twisted_p2p.net.connections import Connections
from twisted_p2p.net.discovery import Surroundings
from twisted_p2p.net.listenaddress import Place
from twisted_p2p.net.pieces import PieceLinks
from twisted_p2p.net.recovery import Recovery
from twisted_p2p.net.refusals import RefusalLog
from twisted_p2p.net.sharedports import can_share
from twisted_p2p.net.storage import Kept
from twisted_p2p.net.tls import Credentials
from twisted_p2p.net.turns import Turns
from twisted_p2p.settings import Settings
from twisted_p2p.store.identity import Ed25519Verifier

OTHERS_NAMED = 2
"""How many other peers' addresses an invitation includes, in case the inviter is offline."""
OTHER_IDS = 3
"""How many ids of other members an invitation has. A returning member needs to know one to accept a new key."""


@implementer(IPeerShell)
class PeerService(MultiService):
    """The shell of one peer on real sockets. `TurnRunner` calls its core, and `ConnectionManager` owns its links.

    Args:
        reactor: Provides timers and TCP. The global reactor is never imported.
        date: Returns wall clock time. The default is the system clock.
        surroundings: Discovers peers on this machine and on the LAN.

    Raises:
        AccessError: The access rules cannot be read.
        DataDirError: The data directory is unusable, or another process has locked it.
    """

    log = Logger()

    def __init__(
        self,
        reactor: Any,
        settings: Settings,
        date: Callable[[], float] | None = None,
        surroundings: Surroundings | None = None,
    ) -> None:
        super().__init__()
        self._reactor, self._time = reactor, PeerClock(reactor, date)
        self.clock, self.settings, self.config = self._time.timers, settings, settings.config
        self._admission = Admission(settings)
        self._kept = Kept(settings)
        try:
            if self._kept.path is not None:
                self._admission.open(self._kept.path)
            self._bans = BanList(self._kept.bans, self.config.bans_max)
        except P2PError:
            self._kept.close()
            raise
        self.offers = self._kept.offers
        """The files that this peer shares, persisted across restarts."""
        self.dictionaries = self._kept.dictionaries
        """The persisted entries of its dictionaries."""
        self.message_log = self._kept.log
        self._signer, self._verifier = self._kept.signer, Ed25519Verifier()
        self.peer = self._signer.peer
        self._about = ""
        """The application's metadata for this peer."""
        self._mapped: tuple[str, int] | None = None
        """The public address of the router's port mapping."""
        self.tally = Tally()
        self._turns = Turns(
            self._make_core(),
            self.message_log,
            self._time,
            self.tally,
            prepare=self._prepare,
            perform=self._perform,
            failed=self._fail,
        )
        self._joins: dict[tuple[str, int], bool] = {}
        """The seed addresses, each with whether this peer also acts as a genesis when it joins through that address."""
        self._genesis = False
        self._joins_before: tuple[dict[tuple[str, int], bool], bool] | None = None
        """The previous values of `_joins` and `_genesis`, while a new peer tries an invitation to another network."""
        self._recovery = Recovery(self.clock, self._recover)
        self.listeners: list[Callable[[Told], object]] = []
        self.pieces = PieceLinks(self.run, self.clock, self.config.pieces_rate)
        """The dedicated links for file pieces."""
        self.connections = Connections(
            self.clock,
            self.config,
            None if settings.plaintext else Credentials(self._signer),
            self._turns,
            self.tally,
            self.pieces,
            may_connect=self._may_connect,
            made=lambda: self._place.look(),
        )
        around = surroundings or Surroundings()
        self._place = Place(
            reactor, self.clock, settings, around, self.connections.transports, self._moved, self._admission.state
        )
        self._admission.screening.is_on_link = self._place.is_on_link
        if settings.discovers:
            self._admission.screening.is_foreign_lan = self._place.is_foreign
            self._admission.screening.on_link_open = self._place.on_link_open
        self._performers: dict[type[Action], Callable[[Any], object]] = {
            Write: self.connections.write,
            Dial: self.connections.dial,
            Hangup: self.connections.hang_up,
            Pause: self.connections.pause,
            HandOver: self.connections.hand_over,
            Relay: self.connections.relay,
            Within: self.connections.go_on_within,
            Banned: self._ban,
            Refused: self._refuse,
            Renew: self._renew,
            Finished: self._close,
        }
        """The handler for each type of action. All other actions go to the listeners."""
        self._refusals = RefusalLog()
        self._leaving: Deferred[None] | None = None
        in_children(self, PeerService._forsake)

    @property
    def core(self) -> PeerCore:
        """The current core of this peer. It is replaced after a failure."""
        return self._turns.core

    @property
    def address(self) -> tuple[str, int]:
        """The advertised (host, port) of this peer."""
        return self._place.address

    @property
    def port(self) -> int:
        """The listening port."""
        return self._place.port

    @property
    def failure(self) -> LogError | None:
        """The last error of the log while it is unwritable, or None. The peer is suspended while this is set."""
        return self._turns.failure

    # --- application interface

    def start(self) -> None:
        """Start listening, as the only member of a network.

        Raises:
            CannotListen: The port is in use, or the interface does not belong to this machine.
            LogError: The log cannot be opened.
            DataDirError: The process id cannot be written to the data directory.
            JoinError: An invitation that was accepted before the start is for a different network than the log.
        """
        try:
            self._place.open(self.connections.listener)
            self._time.begin()
            self._kept.say_pid()
            self._start_core(is_first=True)
        except P2PError:
            self._let_go()
            raise
        self._appear()
        if self.core.lacks_key:
            self.log.warn(
                "OPEN TO EVERYBODY: this data directory's network had a key, but the peer was started without one. "
                "Anyone can join and read all stored messages. Start it with --network-key-file FILE (in Python: "
                "network_key_file), or use a new --data-dir if the network should be open."
            )

    def _moved(self) -> None:
        """Notify the core that the advertised address has changed."""
        self._turns.run(lambda core, now: core.moved(self.address, now))

    def _make_core(self) -> PeerCore:
        return PeerCore(
            config=self.config,
            network=self._admission.network,
            signer=self._signer,
            verifier=self._verifier,
            log=self.message_log,
            # Nonces and random choices of peers must be unpredictable.
            rng=random.SystemRandom(),
            history=self.settings.history,
            access=self._admission.access,
            about=self._about,
            has_piece_links=True,
            shares_ports=can_share(self._reactor),
            screening=self._admission.screening,
        )

    def _start_core(self, is_first: bool = False) -> None:
        """Start the core from the state in the log. Raises LogError."""
        self.core.clock_set(self._time.ahead)
        actions = self.core.start(self.address, self._time.seconds(), self._time.boot)
        self.message_log.commit()
        if is_first:
            self._admission.check_start(self.core)
            self.core.links.access = self._admission.access
        self._turns.run(lambda core, now: actions)
        self._tell_bans()

    def _appear(self) -> None:
        self._place.appear(self._admission.network, lambda: self._admission.access.keys)

    def invitation(self, last_day: int, is_founder: bool) -> Invitation:
        """Create an invitation to this peer's network. Raises DataDirError."""
        own, *others = self.core.reachable(OTHERS_NAMED)
        addresses = [*dict.fromkeys([own, *self._place.lan_addresses(), *others])]
        return self._admission.invitation(addresses, last_day, is_founder, self.core.some_members(OTHER_IDS))

    def has_joined(self, invitation: Invitation) -> bool:
        """Return whether this peer has already had the name and key of an invitation."""
        return self._admission.has_joined(invitation)

    def adopt(self, invitation: Invitation) -> None:
        """Use the name and key of an invitation provisionally: see `IPeerShell.adopt`.

        Raises:
            JoinError: this peer belongs to another network, or is joining one.
        """
        admission, is_running = self._admission, self._place.is_open
        before, pending = (admission.network, admission.access.keys), admission.pending
        is_joining = pending is not None and not self._joins.keys().isdisjoint(pending.addresses)
        if is_joining and pending and (pending.network, pending.key) != (invitation.network, invitation.key):
            raise JoinError("This peer is still joining by an invitation to another network. Cancel that join first.")
        admission.accept(invitation, self.core if is_running else None)
        if not is_running:
            self._turns.core = self._make_core()
        elif (admission.network, admission.access.keys) != before:
            if self.core.is_unused:
                self._joins_before = self._joins_before or (self._joins, self._genesis)
                self._joins, self._genesis = {}, False
            self._apply_admission(renews=self.core.is_unused)

    def _roll_back(self) -> None:
        """Return to the state before the pending invitation, because its join was abandoned."""
        self._admission.roll_back()
        before, self._joins_before = self._joins_before, None
        if before is not None:
            self._joins, self._genesis = before[0] | self._joins, before[1]
        self._apply_admission(renews=before is not None or self.core.network != self._admission.network)

    def _settle(self) -> None:
        """Store the pending invitation once its join has succeeded. This precedes the commit of the log."""
        try:
            if not self._admission.settle(self.core):
                return
        except DataDirError as error:
            self.log.error("Cannot store the invitation, so the next start needs it again. {error}", error=error)
        self._joins_before = None
        self._apply_admission()

    def _apply_admission(self, renews: bool = False) -> None:
        """Pass a changed name, key or list on to the core and to discovery. `renews`: continue with a new core."""
        self._turns.run(lambda core, now: [Renew()] if renews else core.admit(self._admission.access, now))
        if self._place.is_open:
            self._appear()

    def look_around(self) -> Deferred[list[tuple[str, int]]]:
        """Discover addresses at which peers of the network may listen, on this machine and on the LAN."""
        # The inviter may have a new address, so a peer that is not on the LAN itself still queries it for that.
        pending = self._admission.pending
        return self._place.look_around(queries_lan=pending is not None and is_on_lan(pending))

    def join(self, addresses: Sequence[tuple[str, int]], genesis: bool = False) -> None:
        """Join through any of `addresses`, retrying until the join succeeds."""
        self._joins |= {address: genesis or self._joins.get(address, False) for address in addresses}
        self._genesis |= genesis
        self._turns.run(lambda core, now: core.join(addresses, now, genesis))

    def withdraw(self, address: tuple[str, int]) -> None:
        """Stop joining through this address. A peer that has not joined yet returns to its previous state."""
        self._joins.pop(address, None)
        self._turns.run(lambda core, now: core.withdraw(address, now))
        pending = self._admission.pending
        if pending is not None and address in pending.addresses and self._joins.keys().isdisjoint(pending.addresses):
            self._roll_back()

    def broadcast(self, encoded: Sequence[bytes]) -> None:
        """Broadcast encoded groups of messages, in order.

        Raises:
            LogError: The messages were neither stored nor sent.
        """
        self._turns.run(lambda core, now: core.broadcast(list(encoded), now))
        if self.failure is not None:
            raise self.failure

    def mapped(self, address: tuple[str, int] | None) -> None:
        """Set the public address that the router forwards to this peer's port; None if the mapping is lost."""
        self._mapped = address
        self._turns.run(lambda core, now: core.mapped(address, now))

    def secret(self, purpose: str) -> bytes:
        """Derive a 32-byte secret for a purpose. It reveals nothing about the peer's private key."""
        return self._signer.derive(purpose)

    def describe(self, about: str) -> None:
        """Publish the application's metadata for this peer."""
        self._about = about
        if not self._place.is_open:
            self.core.membership.describe(about)
        else:
            self._turns.run(lambda core, now: core.describe(about, now))

    def run(self, call: Callable[[PeerCore, float], Actions]) -> None:
        """Call into the core, and perform the resulting actions.

        Raises:
            LogError: The log has failed, and the call had no effect.
        """
        self._turns.run(call, is_awaited=True)
        if self.failure is not None:
            raise self.failure

    def reload(self) -> None:
        """Reload the access rules and bans, and close the links that are no longer admitted.

        Raises:
            AccessError, DataDirError: A file cannot be read. Nothing has changed.
        """
        access = self._admission.read()
        bans = self._bans.read()
        self._admission.use(access)
        self._bans.use(bans)
        self._apply_admission()
        self._tell_bans()

    def leave(self) -> Deferred[None]:
        """Leave gracefully and close everything, within the leave timeout plus the close timeout."""
        if not self._place.is_open:
            return succeed(None)
        if self._leaving is None:
            self._leaving = Deferred()
            if self.failure is None:
                self._turns.run(lambda core, now: core.leave(now))
            else:
                self._close()
        return self._leaving

    def _forsake(self) -> None:
        """Release a forked child's copies of the sockets and files, if the reactor runs in the parent process.

        Otherwise, remote peers would not see the links close when the parent is killed.
        """
        if is_left_behind(self._reactor):
            self.connections.forsake()
            self._place.forsake()
            self._kept.forsake()
            keep_for_ever(self)

    def was_refused(self, address: tuple[str, int]) -> bool:
        """Return whether the last failed dial to this address was refused: the host is up, but no peer listens."""
        return self.connections.was_refused(address)

    # --- actions of the core

    def _perform(self, actions: Actions) -> None:
        if self._admission.is_unsettled:
            self._settle()
        for action in actions:
            self._performers.get(type(action), self._tell)(action)

    def _tell(self, told: Told) -> None:
        if isinstance(told, Changed) and told.kind is Kind.RETRY:
            told = self.connections.explain(told)
        for listener in self.listeners:
            listener(told)

    def _ban(self, ban: Banned) -> None:
        self._bans.add(ban, self.core.conduct.banned, self._time.seconds(), self._time.date())

    def _refuse(self, refused: Refused) -> None:
        self.tally.refused[refused.why] += 1
        self._refusals.refused(refused, self._time.seconds())

    # --- replacing the core

    def _prepare(self, now: float) -> bool:
        """Before a turn, handle clock steps and an outdated core. Return False if the peer stops. Raises LogError."""
        was_set = self._time.was_set(now)
        if was_set:
            self._clock_set(was_set)
        return not self.core.is_outdated(now) or self._begin_anew()

    def _clock_set(self, by: float) -> None:
        """Handle a wall clock step of `by` seconds, which is negative for a backward step."""
        how = "forward" if by > 0 else "back"
        self.log.info("The clock was set {how} by {by:.1f} s.", how=how, by=abs(by))
        self.core.clock_set(self._time.ahead)
        self._bans.clock_set(by)
        self._tell_bans()

    def _fail(self, error: LogError, undone: Actions = ()) -> None:
        """Discard the core after a log failure, and start a new one once the log recovers.

        Args:
            undone: The actions of the failed turn.
        """
        self._turns.failure = error
        undone = [*undone, *self._turns.last_words()]
        self.message_log.rollback()
        self._drop_core(Reason.LOG_FAILED, undone)
        if self._leaving is None:
            self._recovery.failed(error, self._time.seconds())
        else:
            self.log.critical("{error} This peer is stopping without a graceful leave.", error=error)
            self._close()

    def _drop_core(self, reason: Reason, undone: Actions = ()) -> None:
        """Abort all connections and abandon the core, but notify the application of the outcome of its requests."""
        neighbours = [*self.core.overlay.active]
        self._recovery.stop()
        self._turns.stop_timer()
        self.connections.cut()
        for peer in neighbours:
            self._tell(Changed(Kind.LINK_DOWN, peer, reason=reason.value))
        for lost in self.core.abandon(undone):
            self._tell(lost)

    def _begin_anew(self) -> bool:
        """Replace an outdated core. Return False if the peer is leaving and closes instead."""
        self.log.info(
            "Rejoining: this peer was suspended for so long that other peers forgot it, or it started with a wrong "
            "clock."
        )
        self._drop_core(Reason.CLOSED)
        if self._leaving is not None:
            self._close()
            return False
        self._make_running()
        return True

    def _renew(self, action: Renew) -> None:
        """Replace the core after an abandoned first join, to restore the state before that join."""
        self._drop_core(Reason.CLOSED)
        try:
            self._make_running()
        except LogError as error:
            self._fail(error)

    def _make_running(self) -> None:
        """Start a new core from the log, and restore the port mapping and the joins. Raises LogError."""
        self._turns.core = self._make_core()
        self._start_core()
        if self._mapped is not None:
            self.mapped(self._mapped)
        if self._joins or self._genesis:
            self.join([*self._joins], self._genesis and all(self._joins.values()))

    def _recover(self) -> None:
        self._turns.failure = None
        try:
            self._make_running()
        except LogError as error:
            self._fail(error)
        if self.failure is None:
            self._recovery.works(self._time.seconds())

    # --- connections

    def _may_connect(self, host: str) -> bool:
        """Return whether connections from a host are allowed. A refusal costs only an accept and a close."""
        if self._admission.access.may_connect("", host):
            return True
        self._refuse(Refused("", host, self._admission.access.listed_against("", host) or Objection.NOT_ALLOWED))
        return False

    # --- bans

    def bans(self) -> list[Banned]:
        """Return the peers and addresses that are temporarily banned for repeated protocol violations."""
        return self._bans.standing(self._time.date())

    def lift(self, subject: str) -> bool:
        """Lift the ban of a peer or an address, and return whether it existed. Raises DataDirError."""
        is_lifted = self._bans.lift(subject)
        if is_lifted:
            self._tell_bans()
        return is_lifted

    def _tell_bans(self) -> None:
        # Read the bans inside the call, because a turn in progress may still add one.
        self._turns.run(lambda core, now: core.set_bans(self._bans.times(), now))

    # --- shutdown

    def _close(self, action: Finished | None = None) -> None:
        """Wait for the connections to flush and close, after the core has left and hung up."""
        self._recovery.stop()
        self._turns.end()
        self.connections.close(self._closed)

    def _closed(self) -> None:
        if self._place.is_open and self._leaving is not None:
            leaving = self._leaving
            maybeDeferred(self._let_go).addBoth(lambda result: leaving.callback(None))

    def _let_go(self) -> Deferred[None] | None:
        """Release the port, the log and the data directory."""
        self.connections.stop()
        self._time.end()
        self._kept.close()
        return self._place.close()
