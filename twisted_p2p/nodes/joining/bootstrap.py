"""Finds the first peers to join.

`Contacts` tracks the seed addresses, and the calls that wait for the join. Without an address, `NetworkBootstrap`
discovers peers on this machine or the LAN, or else creates the network. A genesis with seed addresses
uses `SeedSearch` instead.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.address_parsing import DEFAULT_ADDRESS, address_text, in_port_ranges
from twisted_p2p.core.directory.peer_entry import FAILED, LEFT, PeerEntry
from twisted_p2p.core.directory.reachability_format import NO_ADDRESS
from twisted_p2p.core.joining.view import (
    check_may_create,
    has_links_or_dials,
    has_member_at,
    has_met_peers,
    has_seed_contact,
    is_join_hurried,
    is_returning,
    may_find_peers,
    seed_failure,
)
from twisted_p2p.core.links.network_check import is_ambiguous
from twisted_p2p.core.queries import directory_of, is_expelled, is_founder, is_unreachable, neighbour_ids
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import JoinError, LogError, NotRunning
from twisted_p2p.net.logs.failure_log import RetryLog
from twisted_p2p.nodes.joining.join_deadline import limit_history_search
from twisted_p2p.nodes.joining.seed_search import (
    POLL_INTERVAL,
    SeedSearch,
    explain_failures,
    explain_seeds,
    wait_for_slow_peer,
)
from twisted_p2p.nodes.members import explain_unconfirmed_list
from twisted_p2p.nodes.user_text import explain_alone, explain_join_failure

Address = tuple[str, int]
GRACE_PERIOD = 3.0
"""Seconds to wait for discovered or previously known peers before continuing alone."""
_TRANSFER_PERIOD = 20.0
"""Further seconds to wait while a neighbour's directory is in transit, or is delayed by its rate limit."""
REDIAL_DELAY = 0.5
"""Seconds before discovered peers are dialled again."""
_DIAL_GROWTH = 4
"""The factor by which each round dials more of the discovered addresses. Usually the first one leads to the network."""
DISCOVERY_INTERVAL = 5.0
"""Seconds between the discovery rounds of a peer that is alone.

A connected peer also repeats discovery, with exponential backoff from this interval: other peers may have formed a
separate network at the same time, or their connection may have been down.
"""
MAX_DISCOVERY_INTERVAL, DISCOVERY_INTERVAL_PER_PEER = 600.0, 6.0
"""The longest discovery interval of a connected peer, in seconds, and the same per live member, whichever is greater.

The interval grows with the network because every peer on the LAN responds.
"""
_REFUSALS = {
    reason.value
    for reason in (
        Reason.WRONG_VERSION,
        Reason.NOT_ADMITTED,
        Reason.NO_TLS,
        Reason.OTHER_DIRECTORY,
        Reason.WRONG_CLOCK,
        Reason.BANNED,
        Reason.TOO_MANY,
    )
}
"""The reasons for which a running peer rejects a join. They indicate a misconfiguration, so they are reported.

A peer of another network is not such a case, because one machine may host several networks.
"""


DISCOVERY_DELAY = 1.0
"""Seconds for which given addresses are tried alone, before discovery starts in addition."""
JoinAddresses = str | Sequence[tuple[str, int | range] | str] | None
"""The first argument of `join_network`: an address, a list of addresses, an invitation, or None for discovery."""

_log = Logger()


def store_role(shell: IPeerShell, creates_network: bool) -> None:
    """Store whether this peer creates a network or joins one, unless it has already met another peer."""
    if creates_network != is_founder(shell.core) and not has_met_peers(shell.core):
        with contextlib.suppress(LogError):  # reported by the shell
            shell.run(lambda core, now: core.store_role(creates_network, now))


class NetworkBootstrap:
    """Runs discovery for a peer that has no address to join, until it is connected to other peers.

    The peer first tries to join through the default address. If it is not admitted there, it looks for peers on this
    machine and the LAN, creates the network, and immediately dials the peers that it found. They may have created the
    network at the same moment; such peers merge as equals, and each receives the first messages of the rest.

    Attributes:
        is_active: whether the search is running.
        has_created_network: whether this peer has created a network, and is still alone in it.
        is_founder: whether this peer has never met another peer and found none, and so founded the network.
        is_refused: whether the only peer found has rejected this peer.
    """

    def __init__(
        self, shell: IPeerShell, join: Callable[[Sequence[Address], bool], object], done: Callable[[], object]
    ) -> None:
        """Create the search, which is idle until `begin`.

        Args:
            join: makes the peer join through the given addresses. If the second argument is True, the peer creates a
                network and merges with any peers at those addresses.
            done: called once the peer is in a network, together with other peers if there are any.
        """
        self._shell, self._join, self._done = shell, join, done
        self.is_active = self.has_created_network = self.is_refused = self.is_founder = False
        self.default_address = DEFAULT_ADDRESS
        self._discovered: Sequence[Address] = ()
        """The addresses of the discovered peers."""
        self._dialled = 0
        """How many of those addresses have been dialled at once."""
        self._reason: str | None = None
        """Why the join through the default address failed; None until it has failed."""
        self._grace_deadline = 0.0
        """The time at which the grace period ends."""
        self._timer: Any = None
        self._transfer_timer: Any = None
        self._is_known_only = False
        """Whether discovery runs in addition to given addresses, and must not merge open networks."""

    @property
    def is_surely_alone(self) -> bool:
        """Whether all other known peers have certainly stopped.

        This is uncertain if the machine of any of them does not respond, since it may only be slow or partitioned.
        """
        core = self._shell.core
        if not self.has_created_network or self._discovered or has_links_or_dials(core):
            return False
        return all(
            self.is_gone(entry)
            for peer, entry in directory_of(core).entries.items()
            if peer != core.peer and entry.status != LEFT
        )

    @property
    def has_unmet_peers(self) -> bool:
        """Whether this peer is alone although discovery has found other peers."""
        return self.is_active and bool(self._discovered)

    def is_gone(self, entry: PeerEntry) -> bool:
        """Return whether a peer is absent from its address although its machine is running."""
        core, record = self._shell.core, entry.record
        is_local = directory_of(core).is_local(record.ip_addr)
        return is_unreachable(core, entry) and (is_local or self._shell.was_refused((record.ip_addr, record.port)))

    def skip_default_address(self) -> None:
        """Leave the default port to other programs. A dial to port 0 fails at once, so the search proceeds as usual."""
        self.default_address = DEFAULT_ADDRESS[0], 0

    def begin(self) -> None:
        """Start the search. A peer that is already alone in its own network runs discovery again at once."""
        if self.has_created_network:
            self._set_timer(0.0, self._discover)
        elif not self.is_active:
            self.stop()
            self.is_active, self.is_refused, self._reason = True, False, None
            # A closed port refuses the connection at once. A peer that is listening may be busy, so wait for it.
            self._join([self.default_address], False)

    def discover_members(self, delay: float) -> None:
        """Run discovery in addition to given addresses, from `delay` seconds on.

        The user has specified the network, so in an open network only known peers are accepted.
        """
        self._is_known_only = True
        self._schedule_discovery(delay)

    def stop(self) -> None:
        """Stop the search and its timer."""
        self._set_timer(None)
        if self._transfer_timer is not None and self._transfer_timer.active():
            self._transfer_timer.cancel()
        self._transfer_timer = None
        self.is_active = self.has_created_network = self._is_known_only = False

    def end(self) -> None:
        """Stop the search, and withdraw all discovered addresses except the default address."""
        if self.has_created_network:
            self._join([self.default_address], True)
        self.stop()
        self._withdraw(self._discovered)

    def on_change(self, changed: Changed) -> None:
        """Handle a membership change. Any action is deferred to the next turn, because the shell is not reentrant."""
        if not self.is_active:
            if changed.kind is Kind.LINK_DOWN and self._timer is not None:
                self._shell.clock.callLater(0.0, self._rediscover_if_alone)
            return
        if changed.kind in (Kind.READY, Kind.LINK_UP):
            if self._transfer_timer is None:
                self._transfer_timer = self._shell.clock.callLater(0.0, self._watch_transfer)
        elif (
            changed.kind is Kind.RETRY
            and (changed.ip_addr, changed.port) == self.default_address
            and not self.has_created_network
        ):
            if self._reason is None:
                self._grace_deadline = self._shell.clock.seconds() + GRACE_PERIOD
                self._set_timer(0.0, self._discover)
            self._reason = changed.reason

    def _set_timer(self, seconds: float | None, call: Callable[[], object] = bool) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None if seconds is None else self._shell.clock.callLater(seconds, call)

    def _finish_if_connected(self) -> bool:
        """End the search if this peer is in a network with other peers, and return whether it did."""
        core = self._shell.core
        has_company = self.is_active and core.has_company and core.member_since is not None
        if has_company:
            self.end()
            self._schedule_discovery(DISCOVERY_INTERVAL)
            self._done()
        return has_company

    def _watch_transfer(self) -> None:
        """End the search as soon as a neighbour's directory has arrived. A peer that was ready alone gets no event."""
        self._transfer_timer = None
        if not self._finish_if_connected() and self.is_active and neighbour_ids(self._shell.core):
            self._transfer_timer = self._shell.clock.callLater(POLL_INTERVAL, self._watch_transfer)

    def _rediscover_if_alone(self) -> None:
        """Reset the discovery interval if this peer has lost all its neighbours."""
        if not self.is_active and self._timer is not None and not self._shell.core.has_company:
            self._schedule_discovery(DISCOVERY_INTERVAL)

    def _schedule_discovery(self, pause: float) -> None:
        """After `pause` seconds, discover and dial peers that are not members yet. Each round doubles the pause."""

        def meet(others: Sequence[Address]) -> None:
            if self.is_active or self._timer is None:
                return
            if self._is_known_only:
                self._probe(others)
                return
            self._withdraw(self._discovered)
            self._discovered = [address for address in others if not has_member_at(self._shell.core, address)]
            if self._discovered:
                self._dial_discovered()
                # They are being dialled now. For later retries, keep only the default address.
                self._join([self.default_address], True)

        def look() -> None:
            core = self._shell.core
            longest = (
                max(MAX_DISCOVERY_INTERVAL, directory_of(core).living * DISCOVERY_INTERVAL_PER_PEER)
                if core.has_company
                else DISCOVERY_INTERVAL
            )
            self._schedule_discovery(min(2 * pause, longest))
            self._shell.look_around().addCallback(meet)

        self._set_timer(pause, look)

    def _probe(self, addresses: Sequence[Address]) -> None:
        """Dial discovered addresses once. A connected peer skips those that its directory has."""
        known = self._shell.core
        fresh = [each for each in addresses if not (known.has_company and has_member_at(known, each))]
        if fresh:
            with contextlib.suppress(LogError):  # reported by the shell; the next round tries again
                self._shell.run(lambda core, now: core.meet_discovered(fresh, now))

    def _withdraw(self, addresses: Iterable[Address]) -> None:
        """Withdraw discovered addresses, which different peers may be using by now."""
        for address in addresses:
            if address != self.default_address:
                self._shell.withdraw(address)

    # --- discovery

    def _discover(self) -> None:
        """Run one discovery round, unless this peer is already connected."""
        if not self._finish_if_connected():
            self._shell.run(lambda core, now: core.be_equal(now))
            self._set_timer(DISCOVERY_INTERVAL, self._discover)
            self._shell.look_around().addCallback(self._on_discovered)

    def _on_discovered(self, others: Sequence[Address]) -> None:
        """Handle the addresses at which discovery has just found peers of this network."""
        if not self.is_active:
            return
        gone, self._discovered = {*self._discovered} - {*others}, others
        self._dialled = 0
        if self._reason == Reason.NOT_READY.value:
            self._discovered = [*others, self.default_address]
        if self.has_created_network:
            self._withdraw(gone)
            self._dial_discovered()
        elif self._discovered or self._reason not in _REFUSALS:
            self._create_or_merge()
        else:
            self.is_refused = True

    def _add_discovered(self, others: Sequence[Address]) -> None:
        """Add the result of a repeated query. The first one ends soon after the earliest reply, and may miss peers."""
        if self.is_active:
            self._discovered = [*dict.fromkeys([*self._discovered, *others])]

    def _dial_discovered(self, count: int = 1) -> None:
        """Create the network if necessary, and dial the default address and `count` of the discovered peers."""
        self._join([self.default_address], True)
        for _ in self._discovered[:count]:
            self._join(self._discovered, True)  # each call dials another of the addresses

    def _create_or_merge(self) -> None:
        """Create the network, and dial the discovered peers until one responds.

        The peer continues alone once the grace period has ended, and it has dialled every discovered address.
        """
        if self._finish_if_connected():
            return
        core, is_late = self._shell.core, self._shell.clock.seconds() >= self._grace_deadline
        if neighbour_ids(core) and is_late and self._shell.clock.seconds() < self._grace_deadline + _TRANSFER_PERIOD:
            self._set_timer(REDIAL_DELAY, self._create_or_merge)
            return
        has_untried = self._dialled < len(self._discovered)
        # A discovered peer that ends during the join stays in the directory, and must not delay the remaining dials.
        is_interrupted = has_untried and self._dialled > 0 and not neighbour_ids(core)
        # A former peer's machine may be off for good, so its silence must not make the join time out.
        awaits_former = is_returning(core) and may_find_peers(core) and not is_join_hurried(core)
        if (directory_of(core).living or awaits_former) and not (is_late or is_interrupted):
            # The core is still dialling the peers that it knows from an earlier run.
            self._set_timer(POLL_INTERVAL if awaits_former else REDIAL_DELAY, self._create_or_merge)
            return
        if has_untried:
            self._dialled = min(_DIAL_GROWTH * self._dialled or 1, len(self._discovered))
        elif self._discovered and not is_late:
            self._shell.look_around().addCallback(self._add_discovered)
        self._dial_discovered(self._dialled if has_untried else 1)
        # The core does not create a network while another peer is in the middle of admitting it.
        self.has_created_network = core.member_since is not None
        if not self.has_created_network or has_untried or (self._discovered and not is_late):
            self._set_timer(REDIAL_DELAY, self._create_or_merge)
            return
        self.is_founder |= not has_met_peers(core)
        store_role(self._shell, self.is_founder)
        known = directory_of(core).living or len(directory_of(core).departed())
        said = explain_alone(core.network, None if self._shell.address == NO_ADDRESS else self._shell.address, known)
        if not known and self._discovered and has_seed_contact(core):
            said = "Another peer was found, but does not respond yet. This peer continues alone, and keeps trying."
        elif not known and self._reason == Reason.WRONG_NETWORK.value:
            said += f" The peer at {address_text(*self.default_address)} belongs to a different network."
        if not is_expelled(core):
            # Logged as a warning, because by default Python hides a library's lower levels.
            _log.warn("{said}", said=said, is_news=True)
        self._set_timer(DISCOVERY_INTERVAL, self._discover)
        self._done()


def choose_addresses(first: JoinAddresses, alias: JoinAddresses) -> JoinAddresses:
    """Return the first argument of `join_network`, which is named both `ip` and `host`. Raises TypeError."""
    if first is not None and alias is not None:
        raise TypeError("ip and host are two names for the first argument of join_network(). Give only one.")
    return alias if first is None else first


class Contacts:
    """Joins through the configured seed addresses, and through the addresses of pending `join_network` calls.

    Args:
        addresses: the seed addresses from the settings.
        discovers: whether LAN discovery is on.
    """

    def __init__(self, shell: IPeerShell, addresses: Iterable[Address], discovers: bool = False) -> None:
        self._shell, self._discovers = shell, discovers
        self._invited = set[Address]()
        """Addresses of an accepted invitation that are not yet in use. Any other address counts as the user's own."""
        self._retries = RetryLog()
        self._failures: dict[Address, str] = {}
        """Why the latest attempt failed, for each address that the user has given."""
        self.is_muted = False
        """Whether failed attempts are not logged, because a caller reports them."""
        self._seeds = dict.fromkeys(addresses)
        """The seed addresses that stay in use for as long as the node runs."""
        self._joining: dict[Deferred[None], Address | None] = {}
        """The pending calls, each with its address or None. The address of a cancelled call is withdrawn."""
        self._is_stopped = False
        self._default: list[Address] = []
        """Holds the default address once `join_network` has been called without an address."""
        self.search = NetworkBootstrap(shell, self._join, self._on_search_done)
        """Runs discovery for calls without an address."""
        self._seed_search: SeedSearch | None = None
        """Serves those calls instead, if this peer is a genesis with seed addresses."""
        self._may_meet_at_stop = False
        self._leaving: Deferred[None] | None = None

    def __bool__(self) -> bool:
        """Return whether there is a seed address or a pending join."""
        return bool(self._seeds or self._joining)

    def find_unreached(self) -> dict[str, str]:
        """Return the peers whose state a lone peer lacks although they have not left, with the reason."""
        core = self._shell.core
        entries = directory_of(core).entries.items()
        found = {
            peer: "unreachable" for peer, entry in entries if entry.status == FAILED and not self.search.is_gone(entry)
        }
        own = (each for each in self._seeds if (met := seed_failure(core, each)) and met[0] is Reason.OWN_ADDRESS)
        others = self._seeds.keys() - {*own, self._shell.address, *in_port_ranges(self._seeds)}
        if others and not has_met_peers(core):
            found[core.peer] = f"it has never reached a peer, such as the one at {address_text(*min(others))}"
        return found

    def begin(self, genesis: bool) -> None:
        """Start joining. Called when the node has started."""
        if genesis or self._seeds:
            store_role(self._shell, not self._seeds)
            self._classify(self._seeds)
            self._shell.join([*self._seeds], genesis=genesis)
            self._discover_members()
        if genesis and self._seeds:
            self._seed_search = SeedSearch(self._shell, [*self._seeds], self._on_seeds_tried, self._on_seeds_refused)
            self._seed_search.start()

    def accepted(self, addresses: Iterable[Address]) -> None:
        """Note that the next join through each of these addresses is by invitation."""
        self.search.stop()
        self._invited = set(addresses)

    def _classify(self, addresses: Collection[Address]) -> None:
        self._shell.core.screening.add_explicit(each for each in addresses if each not in self._invited)
        self._invited.difference_update(addresses)

    def _discover_members(self) -> None:
        if self._discovers or self._shell.core.screening.is_provisional:
            self.search.discover_members(DISCOVERY_DELAY)

    def end(self) -> None:
        """Stop discovery and fail all pending joins, because the node is stopping."""
        self._is_stopped = True
        self._may_meet_at_stop |= self.search.has_unmet_peers or self._seed_search is not None
        self.search.stop()
        if self._seed_search is not None:
            self._seed_search.stop()
        while self._joining:
            self._joining.popitem()[0].errback(NotRunning())

    def leave(self, is_volatile: bool) -> Deferred[None]:
        """Leave the network, after `end`. A lone peer whose messages would be lost first waits for a slow peer."""
        core = self._shell.core
        if self._leaving is None:
            has_only_copy = is_volatile and not (core.is_unused or core.has_company or has_met_peers(core))
            if not (has_only_copy and self._may_meet_at_stop):
                return self._shell.leave()
            self._leaving = wait_for_slow_peer(self._shell).addCallback(lambda _: self._shell.leave())
        return self._leaving

    def join(self, address: Address) -> Deferred[None]:
        """Add a seed address, and join through it.

        Returns:
            A Deferred that fires once the node is in a network. Cancelling it withdraws the address.
        """
        store_role(self._shell, False)
        self._classify([address])
        self._failures.pop(address, None)
        return self._join_and_wait(address)

    def _join_and_wait(self, address: Address) -> Deferred[None]:
        if self.search.is_active:
            self.search.end()
        self.search.stop()
        joined: Deferred[None] = Deferred(self._give_up)
        # Pending calls without an address now wait for this address too.
        for other in (*self._joining, joined):
            self._joining[other] = self._joining.get(other) or address
        self._join(self._default)
        self._discover_members()
        return joined

    def join_any(self, addresses: Sequence[Address]) -> Deferred[None]:
        """Join through any of `addresses`, and return a Deferred like that of `join`."""
        attempts = [self.join(address) for address in addresses]

        def give_up(_: object) -> None:
            for attempt in attempts:
                attempt.cancel()

        def on_joined(_: object) -> None:
            if not joined.called:
                joined.callback(None)

        def on_failure(failure: Failure) -> None:
            if failure.check(NotRunning) and not joined.called:
                joined.errback(failure)

        joined: Deferred[None] = Deferred(give_up)
        for attempt in attempts:
            attempt.addCallbacks(on_joined, on_failure)
        return joined

    def find(self) -> Deferred[None]:
        """Join a discovered network, or create one.

        Returns:
            A Deferred that fires once the node is in a network, even if it is alone there. Cancelling it restores the
            node's previous state.

        Raises:
            JoinError: The new network would be open to the Internet without `open`.
        """
        if self._seed_search is not None and self._shell.core.member_since is not None:
            searched: Deferred[None] = Deferred(self._forget_call)
            self._joining[searched] = None
            self._seed_search.search()
            return searched
        if self._given():
            # The user has given seed addresses, so do not create a network.
            return self._join_and_wait(self.search.default_address)
        if self.search.has_created_network:
            self.search.begin()
            return succeed(None)
        check_may_create(self._shell.core)
        self._default = [self.search.default_address]
        joined: Deferred[None] = Deferred(self._give_up)
        self._joining[joined] = None
        self.search.begin()
        return joined

    def limit(self, joined: Deferred[None], timeout: float | None) -> Deferred[None]:
        """Cancel a pending join after `timeout` seconds, and fail it with a JoinError that gives the cause."""
        if timeout is None:
            return joined
        addresses = self._given()

        def on_timeout(*_: object) -> None:
            causes = explain_failures({each: self._failures[each] for each in addresses if each in self._failures})
            if self._seed_search is not None:
                causes = causes or explain_seeds(self._shell.core, addresses)
            causes = explain_unconfirmed_list(self._shell.core) or causes
            raise JoinError(f"Could not join within {timeout:g} s. {causes or 'No peer has responded yet.'}")

        limit_history_search(self._shell, joined, timeout)
        return joined.addTimeout(timeout, self._shell.clock, on_timeout)

    def _given(self) -> list[Address]:
        """Return the addresses that the user has given."""
        return [*dict.fromkeys([*self._seeds, *filter(None, self._joining.values())])]

    def _join(self, addresses: Sequence[Address], genesis: bool = False) -> None:
        self._shell.join([*dict.fromkeys([*self._given(), *addresses])], genesis=genesis)

    def _forget_call(self, joined: Deferred[None]) -> None:
        del self._joining[joined]
        if self._seed_search is not None and None not in self._joining.values():
            self._seed_search.cancel_search()

    def _give_up(self, joined: Deferred[None]) -> None:
        address = self._joining.pop(joined)
        if self._is_stopped or address in self._seeds or address in self._joining.values():
            return
        if address is None:
            self._default = []
            self.search.end()
        self._shell.withdraw(address or self.search.default_address)

    def on_change(self, changed: Changed) -> None:
        """Handle a membership change: log a failed attempt, or fire the pending calls once the node has joined."""
        self.search.on_change(changed)
        if changed.kind is Kind.RETRY and (why := self.explain(changed)):
            is_usual = self._is_usual_failure(changed)
            failures = self._failures | {(changed.ip_addr, changed.port): why}
            self._failures = {each: failures[each] for each in self._given() if each in failures}
            if not (self.is_muted or is_usual):
                self._retries.on_failure(why, changed.after, self._shell.clock.seconds())
        elif changed.kind is Kind.READY:
            self._retries.on_joined()
            if not self._discovers and self._given():
                self.search.stop()
            self._seeds.update(dict.fromkeys(self._given()))
            self._fire([joined for joined, address in self._joining.items() if address is not None])

    def _is_usual_failure(self, retry: Changed) -> bool:
        """Return whether a failure is the usual one in a port range, or in an invitation to a peer behind NAT.

        Its private address fails from afar, and its public one on its LAN, where the first round then succeeds.
        The end of each round is still logged.
        """
        if retry.after or retry.reason != Reason.UNREACHABLE.value:
            return False
        invited = [host for host, _ in filter(self._shell.core.screening.is_invited, self._given())]
        if retry.ip_addr in invited and len({*map(is_ambiguous, invited)}) == 2:
            return is_ambiguous(retry.ip_addr) or (retry.ip_addr, retry.port) not in self._failures
        return (retry.ip_addr, retry.port) in in_port_ranges(self._given())

    def explain(self, retry: Changed) -> str:
        """Return why a join attempt has failed; "" for the expected failures of a search without an address."""
        core, address = self._shell.core, (retry.ip_addr, retry.port)
        if address not in self._given() and not self.search.is_refused:
            return ""
        is_invited = core.screening.is_invited(address)
        return explain_join_failure(address_text(*address), retry.reason, core.network, retry.met, is_invited)

    def _on_search_done(self) -> None:
        """Fire all pending calls, because the search has found or created a network."""
        self._fire([*self._joining])

    def _on_seeds_tried(self) -> None:
        self._fire([joined for joined, address in self._joining.items() if address is None])

    def _on_seeds_refused(self, cause: str) -> None:
        """Fail the calls of the threaded APIs, which give up early. Those of a `Node` last until their timeout."""
        for joined in [each for each, address in self._joining.items() if address is None and self.is_muted]:
            self._forget_call(joined)
            joined.errback(JoinError(cause))

    def _fire(self, calls: Iterable[Deferred[None]]) -> None:
        for joined in calls:
            # The callback of one call may have cancelled another call.
            if joined in self._joining:
                del self._joining[joined]
                joined.callback(None)
