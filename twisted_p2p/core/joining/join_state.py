"""Tracks whether a peer has no network, is alone or has joined, and drives joining, merging and withdrawal.

Unless the directory is a sample, a new peer sends its record to the genesis too, followed by a PING. It is ready once
the initial sync is complete on one link, and the genesis has sent its PONG or its link has closed. A bundle, gap or
request that arrives earlier ends the wait for the PONG, so that the application learns of the join first.
"""

from collections.abc import Sequence

from twisted_p2p.core.actions import Changed, Kind, ReplaceCore
from twisted_p2p.core.component_factory import CoreComponents
from twisted_p2p.core.links.link_state import Address, Link


class JoinState:
    """Starts the join procedure, and notifies the application when the peer has become a member."""

    def __init__(self, core: CoreComponents) -> None:
        self._core = core
        self.member_since: float | None = None
        """When this peer joined, or started as a genesis. The delivery guarantee holds from then on."""
        self._introduction: Link | None = None
        """The link to the contacted peer, while that peer has not acknowledged our record."""

    def join(self, addresses: Sequence[Address], genesis: bool) -> None:
        """Join through any of `addresses`. A genesis is ready at once, and merges with those peers later.

        A joining peer that has found no network may become a genesis, unless a member is already admitting it.
        """
        core = self._core
        core.detection.set_genesis_addresses(addresses, genesis)
        if genesis:
            if not core.baseline.is_ready and core.join_steps.is_being_admitted:
                return
            self.create_network(wanted=True)
            self._become_ready()
            core.detection.probe_vacant_genesis()
        elif not core.baseline.is_member:
            core.baseline.discard()
            self.member_since = None
            core.membership.withdraw()
            core.screening.former = core.restart_state.former
            core.join_steps.start([*addresses, *core.restart_state.former], core.baseline.is_returning)
        elif self.member_since is None:
            core.join_steps.start([*addresses])
        else:
            # A new key has to be proven by a known member, so its address is dialled, too.
            dials_all = bool(core.screening.unverified_keys) or self._is_membership_in_doubt
            core.network_merge.start(
                [each for each in addresses if dials_all or not core.membership.live_peers.at(*each)]
            )

    def dial_seeds(self, is_routine: bool) -> None:
        """Dial all vacant seeds of a genesis. The members share routine rounds: about one of them dials each time."""
        core = self._core
        if core.baseline.is_ready and not (is_routine and core.turn.rng.randrange(core.membership.living + 1)):
            core.detection.probe_all_vacant()

    @property
    def _is_membership_in_doubt(self) -> bool:
        """Whether this peer was expelled, or has an invitation that is newer than its member list."""
        roster = self._core.roster
        return self._core.member_enforcer.expulsion is not None or roster.version < roster.enrolment.min_version

    def withdraw(self, address: Address) -> None:
        """Stop joining through `address`. A peer that is still joining starts over with a new core."""
        core = self._core
        core.screening.withdraw(address)
        if core.join_steps.joining and not core.baseline.is_member:
            self._forget_others()
            core.turn.notify(ReplaceCore())
            return
        core.detection.withdraw(address)
        core.redial.withdraw(address)
        core.links.withdraw(address)
        core.join_steps.withdraw(address)
        core.network_merge.withdraw(address)

    def _forget_others(self) -> None:
        """Remove all other peers from the log and from the application's view of the directory."""
        core = self._core
        core.overlay.forget_anchors()
        for peer in core.membership.entries:
            if peer != core.peer:
                core.log.forget_peer(peer)
            if peer != core.peer and core.membership.is_alive(peer):
                core.turn.notify(Changed(Kind.FORGOTTEN, peer))

    def create_network(self, wanted: bool) -> None:
        """Create a single-peer network, unless already in a network. Become ready now if the user `wanted` this."""
        core = self._core
        if not core.baseline.is_ready:
            core.membership.enter()
            core.baseline.start_alone()
            if core.baseline.is_returning:
                core.redial.dial_soon()
            if wanted:
                self._become_ready()

    # --- join progress

    def on_merged(self) -> None:
        """Report READY for a member that was asked to join another network and has reached it, or has neighbours."""
        self._core.turn.notify(Changed(Kind.READY, self._core.peer))

    def on_baseline_adopted(self) -> None:
        """Enter the network, after adopting a neighbour's complete directory and stream positions."""
        core = self._core
        # No other peer knows these positions. A genesis may be a member already, through another neighbour.
        core.log.require_sync()
        if core.peer not in core.membership.entries:
            core.reach.renew()
            core.membership.enter()
        # A sample lists only some peers in any case.
        if self.member_since is None and not core.membership.is_sample:
            self._introduce(core.join_steps.take_genesis_link())
        core.join_steps.finish()

    def _introduce(self, link: Link | None) -> None:
        """Send our record to the contacted peer, so that it lists this peer by the time READY is reported."""
        if link is not None:
            self._introduction = link
            self._core.flood.announce(link)
            self._core.links.pings.ping(link, lambda: self.end_introduction(link))

    def end_introduction(self, link: Link) -> None:
        """Stop waiting for the contacted peer, if this is its link: it has acknowledged our record, or is gone."""
        core = self._core
        if link is self._introduction:
            self._introduction = None
            if link.end is None and not link.is_neighbour:
                core.antientropy.compare_once(link)
            if core.turn.before_delivery is not None and not core.leaving.has_started:
                self._report_synchronised()

    def on_synchronised(self) -> None:
        """Become ready, if possible, after an anti-entropy exchange with a neighbour has completed."""
        core = self._core
        if self._introduction is not None and self.member_since is None:
            # A program may add its callbacks on READY, so a message, gap or request that comes first ends the wait.
            core.turn.before_delivery = self._report_synchronised
        else:
            self._report_synchronised()

    def _report_synchronised(self) -> None:
        core = self._core
        core.turn.before_delivery = None
        if core.baseline.is_ready and core.peer in core.membership.entries:
            self._become_ready()
            core.network_merge.on_neighbour_up()

    def _become_ready(self) -> None:
        core = self._core
        core.join_steps.finish()
        if self.member_since is None:
            self.member_since = core.turn.now
            core.baseline.on_ready()
            core.turn.notify(Changed(Kind.READY, core.peer))
            core.shuffles.start_join_walks()
