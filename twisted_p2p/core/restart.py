"""What a peer writes to its log for its next start, and how it then continues.

A *life* of a peer is the time from one start to the next end of its process, or of its core.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs
import msgspec

from twisted_p2p.core.broadcast.baseline import Baseline
from twisted_p2p.core.broadcast.positions import Positions
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.downtime import Absence
from twisted_p2p.core.interfaces import IMessageLog, Saved, Stream
from twisted_p2p.core.links.link import Address
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Number, Position
from twisted_p2p.errors import LogError

HOUSEKEEPING = 60.0
"""Seconds between two searches for what is old enough to be forgotten."""
_KEPT = ("epoch", "unproven", "member")
_FORMER = 8
"""How many addresses of former peers are tried, beside those that the user has given, if we were away for too long."""
_RESTS = "rests "
"""Begins the name under which the log keeps since when a stream rests. The origin and the epoch follow."""
_ANCHOR = "anchor "
"""Begins the name under which the log keeps a former neighbour. Its id follows. The latest neighbour has the highest
value."""
_HAD_KEY = "had a key"
"""The name under which the log keeps that the network had a key. The key itself is not kept there."""
_BEGUN = "begun"
"""The name under which the log keeps when it was begun."""
_NETWORK = "network "
"""Begins the name under which the log keeps to which network it belongs. The name of the network follows."""


def _check(saved: Saved) -> None:
    """Raise msgspec.ValidationError if other peers would refuse these values."""
    msgspec.convert([(*stream, position) for stream, position in saved.positions.items()], list[Position])
    msgspec.convert(saved.values, dict[str, Number])


@attrs.define(eq=False, repr=False)
class Lives:
    """Continues from the log at the start of a life, and writes to it what the next life needs.

    Attributes:
        former: addresses of peers of the last life, if we were away for so long that we had to forget these peers.
        anchors: the neighbours of the last life, the latest one at the end.
        had_key: whether the network had a key in this life, or in an earlier one.
        begun: when the log was begun, in ms since 1970; 1: earlier than this was kept.
    """

    turn: Turn
    network: str
    log: IMessageLog
    membership: Membership
    positions: Positions
    spread: EagerPush
    baseline: Baseline
    former: list[Address] = attrs.field(factory=list)
    anchors: dict[str, None] = attrs.field(factory=dict)
    had_key: bool = False
    begun: int = 0
    _kept: tuple[int, int, int] = (0, 0, 0)
    """What the log has of us: our epoch, `unproven`, and whether we are a member."""
    _outdated: dict[Stream, None] = attrs.field(factory=dict)
    """Streams that the log is to drop once we know that our clock is right."""
    absence: Absence = attrs.field(default=attrs.Factory(lambda self: Absence(self.turn, self.log), takes_self=True))

    def resume(self, address: Address, boot: int = 0) -> bool:
        """Continue from the log; whether we were a member, and only need to find the others again.

        Args:
            boot: identifies the start of the machine from which the shell counts its seconds; 0: unknown.

        Raises:
            LogError: the log fails, is damaged, or is of another network.
        """
        saved = self.log.load()
        try:
            _check(saved)
            return self._resume(saved, address, boot)
        except (ValueError, msgspec.MsgspecError) as error:
            raise LogError(
                "The log is damaged, it holds what no peer has kept: move its files away, and a new one is begun."
            ) from error

    def _resume(self, saved: Saved, address: Address, boot: int) -> bool:
        self._claim_log(saved)
        self.had_key = bool(saved.values.get(_HAD_KEY))
        self._kept = (saved.values.get("epoch", 0), saved.values.get("unproven", 0), saved.values.get("member", 0))
        places = {name: place for name, place in saved.values.items() if name.startswith(_ANCHOR)}
        self.anchors = dict.fromkeys(name.removeprefix(_ANCHOR) for name in sorted(places, key=places.__getitem__))
        is_forgotten = self._is_too_long(self.absence.begin(saved.values, boot))
        had_company = bool(saved.values.get("member"))
        was_member = had_company and not is_forgotten
        if not was_member:
            # Nobody can have forgotten what we have broadcast if we have never met anybody: it is still to be sent.
            self._drop_positions(saved.positions, own=is_forgotten and had_company)
        self.positions.tombstones.load(saved.values)
        self.spread.events.log_loaded(saved.values)
        self.positions.restore(saved.positions, self._resting(saved.values))
        if is_forgotten:
            incarnation, addresses = self.membership.give_up(saved.peers)
            anchors = [addresses.pop(peer) for peer in reversed(self.anchors) if peer in addresses]
            others = list(addresses.values())
            self.former = [*anchors, *self.turn.rng.sample(others, min(_FORMER, len(others)))][:_FORMER]
        else:
            incarnation = self.membership.restore(saved.peers)
        self.membership.introduce(*address, above=incarnation)
        is_whole = saved.is_whole and not is_forgotten
        self.spread.resume(saved.values.get("epoch", 0), is_whole, saved.values.get("unproven", 0))
        self.begun = saved.values.get(_BEGUN, 0)
        if not self.begun:
            self.begun = 1 if self.log.last else int(self.turn.date * 1000)
            self.log.keep(_BEGUN, self.begun)
        if was_member:
            self.spread.resume_replay(saved.values)
            self.membership.enter()
            self.baseline.resume()
        return was_member

    def _resting(self, values: Mapping[str, int]) -> dict[Stream, float]:
        """Since when each resting stream has rested."""
        found = dict[Stream, float]()
        for name, since in values.items():
            if name.startswith(_RESTS):
                origin, epoch = name.removeprefix(_RESTS).split()
                found[origin, int(epoch)] = since / 1000
        return found

    def clock_set(self, ahead: float) -> None:
        """The date is ahead of the shell's seconds by so much from now on."""
        self.absence.clock_set(ahead)
        if self.absence.has_begun:
            self.absence.note_up()
            self.membership.renew()

    def is_outdated(self, now: float) -> bool:
        """Whether a new core must continue from our log.

        That is so if we stood still for so long that others have forgotten us. It is also so if our clock was set, and
        we were away for longer or shorter than we had thought at the start of this life.

        Args:
            now: the shell's seconds.
        """
        return self.absence.is_misjudged or self._is_too_long(self.absence.stands_still(now))

    def _is_too_long(self, absence: float) -> bool:
        """Whether others may have forgotten streams that we know, also our own, after so many seconds.

        If we told them of such streams they would take them for new ones, and deliver old messages again. So we come
        back as a newcomer, which may join through the peers that it knew.
        """
        # Others are not as exact: they look each minute.
        spare = 2 * HOUSEKEEPING
        if absence <= spare:
            return False
        kept = max(self.turn.config.departed_keep + 2 * self.turn.config.retention_age - spare, spare)
        return not self.membership.is_sample and absence > kept

    def _drop_positions(self, positions: dict[Stream, int], own: bool) -> None:
        """Drop the positions of other peers' streams. They are of no use to a newcomer.

        Args:
            own: whether to drop those of our own streams, too.
        """
        for stream in [stream for stream in positions if own or stream[0] != self.spread.own[0]]:
            del positions[stream]
            self.forget(stream)

    def forget(self, stream: Stream) -> None:
        """Drop an old stream from the log; if our clock may be wrong, later."""
        if self.absence.is_believed:
            self._forget(stream)
        else:
            self._outdated[stream] = None

    def _forget(self, stream: Stream) -> None:
        self.spread.forget(stream)
        self.log.forget(stream)

    def meet(self) -> None:
        """A peer with which we have a link has nearly the same date as we. So our clock is right, and so was our
        absence."""
        if not self.absence.has_met:
            self.absence.believe()
            outdated, self._outdated = self._outdated, {}
            for stream in outdated:
                self._forget(stream)

    def _claim_log(self, saved: Saved) -> None:
        """Bind the log to the network's name, which all signatures in it cover.

        A log without messages and members can still move to another network, as after a failed invitation.
        """
        name = f"{_NETWORK}{self.network}"
        others = [kept for kept in saved.values if kept.startswith(_NETWORK) and kept != name]
        if others and (self.log.last or len(saved.peers) > 1 or saved.values.get("member")):
            raise LogError(
                f"The log is of the network {others[0].removeprefix(_NETWORK)}, not of {self.network}: "
                "give that name, or another data directory."
            )
        for other in others:
            self.log.keep(other, None)
        if name not in saved.values:
            self.log.keep(name, 1)

    def note_key(self) -> None:
        """The network has a key. Note that, so that a later start without a key can warn that it opens the network."""
        if not self.had_key:
            self.had_key = True
            self.log.keep(_HAD_KEY, 1)

    def keep(self) -> None:
        """Write to the log what has changed in this turn."""
        for stream in self.positions.take_moved():
            self.log.move(stream, self.positions.of(stream))
        is_member = self.baseline.is_member
        if self.absence.is_believed:
            self._keep_rest()
        else:
            # The next life may find that this one was wrong about the date.
            is_member = bool(self._kept[-1])
        values = (self.spread.epoch, self.spread.unproven, int(is_member))
        if values != self._kept:
            self._kept = values
            for name, value in zip(_KEPT, values, strict=True):
                self.log.keep(name, value)

    def _keep_rest(self) -> None:
        """Write what depends on the date. It is written only once the date is known to be right."""
        self.positions.tombstones.save(self.log)
        for stream in self.positions.take_rested():
            since = self.positions.rests_since(stream)
            self.log.keep(f"{_RESTS}{stream[0]} {stream[1]}", None if since is None else int(since * 1000))
        for peer in self.membership.take_changed():
            kept = self.membership.kept(peer)
            if kept is None:
                self.log.forget_peer(peer)
            else:
                self.log.keep_peer(peer, *kept)

    def keep_anchors(self, anchors: dict[str, None]) -> None:
        """Write to the log which peers the next life is to ask first."""
        if anchors is not self.anchors:
            for peer in self.anchors:
                if peer not in anchors:
                    self.log.keep(f"{_ANCHOR}{peer}", None)
            for place, peer in enumerate(anchors, 1):
                self.log.keep(f"{_ANCHOR}{peer}", place)
            self.anchors = anchors
