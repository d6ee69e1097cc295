"""Which network a peer is in: none yet, one of its own, or one with others. It joins one, merges two, or gives up."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from twisted_p2p.core.actions import Changed, Kind, Renew
from twisted_p2p.core.links.link import Address

if TYPE_CHECKING:
    from twisted_p2p.core.peer import PeerCore


class Belonging:
    """Begins the steps of a join, and tells the application when they have led into a network."""

    def __init__(self, core: PeerCore) -> None:
        self._core = core
        self.member_since: float | None = None
        """When we joined: the contract holds from then on. For a genesis this is its start."""

    def join(self, addresses: Sequence[Address], genesis: bool) -> None:
        """Join through any of these addresses; a genesis is ready at once, and meets the others when they are there.

        A newcomer that has found nobody may become a genesis. If somebody is just letting it in, it goes on joining.
        """
        core = self._core
        core.detection.look_for(addresses)
        if genesis:
            if not core.baseline.is_there and core.join_steps.is_let_in:
                return
            self.be_alone(wanted=True)
            self._become_ready()
            core.detection.meet_genesis()
        elif not core.baseline.is_member:
            core.baseline.give_up()
            self.member_since = None
            core.membership.withdraw()
            core.join_steps.start([*addresses, *core.lives.former])
        elif self.member_since is None:
            core.join_steps.start([*addresses])
        else:
            # A new key has to be proven by a known member, so its address is dialled, too.
            dials_all = bool(core.screening.unverified_keys)
            core.meeting.start([each for each in addresses if dials_all or not core.membership.where.at(*each)])

    def withdraw(self, address: Address) -> None:
        """Join through this address no more. A newcomer is to begin anew."""
        core = self._core
        core.screening.withdraw(address)
        if core.join_steps.joining and not core.baseline.is_member:
            self._forget_others()
            core.turn.tell(Renew())
            return
        core.detection.withdraw(address)
        core.links.withdraw(address)
        core.join_steps.withdraw(address)
        core.meeting.withdraw(address)

    def _forget_others(self) -> None:
        """Forget all other peers: in the log, and in the directory that the application sees."""
        core = self._core
        core.overlay.forget_anchors()
        for peer in core.membership.entries:
            if peer != core.peer:
                core.log.forget_peer(peer)
            if peer != core.peer and core.membership.is_alive(peer):
                core.turn.tell(Changed(Kind.FORGOTTEN, peer))

    def be_alone(self, wanted: bool) -> None:
        """Begin a network of one peer, unless we are in one. `wanted`: our user wants that, so we are ready now."""
        core = self._core
        if not core.baseline.is_there:
            core.membership.enter()
            core.baseline.be_alone()
            if wanted:
                self._become_ready()

    # --- on the way in

    def has_baseline(self) -> bool:
        """Whether we can give the directory, and the positions of all streams, to a newcomer."""
        return self._core.baseline.is_there

    def baseline_there(self) -> None:
        """We have a baseline from now on, our own or one that we have taken over."""
        self._core.antientropy.compare_all()

    def met(self) -> None:
        """A member that was told to join another network has met a peer there, or has neighbours anyway."""
        self._core.turn.tell(Changed(Kind.READY, self._core.peer))

    def baseline_adopted(self) -> None:
        """We have taken over a neighbour's whole directory, and its positions: we are in its network now."""
        core = self._core
        if core.peer not in core.membership.entries:
            core.reach.renew()
            core.membership.enter()
        core.join_steps.done()

    def live(self) -> None:
        """A neighbour and we have compared what we have."""
        core = self._core
        if core.baseline.is_there and core.peer in core.membership.entries:
            self._become_ready()
            core.meeting.joined()

    def _become_ready(self) -> None:
        core = self._core
        core.join_steps.done()
        if self.member_since is None:
            self.member_since = core.turn.now
            core.turn.tell(Changed(Kind.READY, core.peer))
            core.shuffles.enter()
