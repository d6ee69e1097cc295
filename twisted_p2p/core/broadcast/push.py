"""Signs and publishes our own bundles. Checks those of others, keeps their order, and passes them on.

Plumtree (Leitao, Pereira, Rodrigues, SRDS 2007), section 3. `broadcast.flow` sends bundles to neighbours, and
`broadcast.tree` decides on which links they are sent at once.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Bundle, Fork, Gap, Reason
from twisted_p2p.core.broadcast.bundleevents import BundleEvents
from twisted_p2p.core.broadcast.early import Early
from twisted_p2p.core.broadcast.flow import Flow, Sender
from twisted_p2p.core.broadcast.positions import Positions
from twisted_p2p.core.broadcast.refusals import Refusals
from twisted_p2p.core.broadcast.streamlimits import NewStreamLimit
from twisted_p2p.core.interfaces import IMessageLog, ISigner, IVerifier, Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Broadcast, Unreadable

_REPLAY = "replay "
"""Begins the name under which the log keeps the end of a stream's replayed part. The origin and the epoch follow."""
_DISPLACED = "displaced"
"""The name under which the log keeps the highest epoch of the streams that were forgotten early."""
_PAUSE = 10.0
"""Seconds between searches for streams that can make room, if there was none."""


@attrs.define(eq=False)
class EagerPush:
    """Publishes, receives and forwards bundles."""

    turn: Turn
    network: str
    signer: ISigner
    verifier: IVerifier
    links: Links
    positions: Positions
    log: IMessageLog
    sender: Sender
    new_streams: NewStreamLimit
    events: BundleEvents
    epoch: int = 0
    unproven: int = 0
    """The first bundle of our own stream in this life, until a neighbour has confirmed what was before it; then 0.

    Our log may be an old copy. Then other peers have other bundles for the same numbers.
    """
    replay: dict[Stream, int] = attrs.field(factory=dict)
    """For streams with messages from before our join: the first bundle that was broadcast after it."""
    _went_on: bool = False
    """Whether our stream was begun before this start. Then our log may be an old copy."""
    _full_until: float = float("-inf")
    """No stream can make room for another one before this time."""
    _has_twin: bool = False
    """Whether a record has shown that another process has our key."""
    _forked: dict[Stream, None] = attrs.field(factory=dict)
    """Streams of which the application was told that they have a fork."""
    unheard: dict[Stream, int] = attrs.field(factory=dict)
    """The first of our own bundles that no neighbour has received yet, by stream."""
    early: Early = attrs.field(default=attrs.Factory(lambda spread: Early(spread.turn), takes_self=True))
    refusals: Refusals = attrs.field(
        default=attrs.Factory(lambda spread: Refusals(spread.turn.config.max_wants), takes_self=True)
    )

    @property
    def flows(self) -> Mapping[int, Flow]:
        """What each neighbour link carries, by the number of the link."""
        return self.sender.flows

    @property
    def own(self) -> Stream:
        """The stream in which we broadcast."""
        return self.signer.peer, self.epoch

    # --- a later life

    def resume(self, epoch: int, is_whole: bool, unproven: int) -> None:
        """Continue our stream if the log surely has all of it. Else, or at the first start, begin a new stream.

        Args:
            epoch: the epoch of our last stream; 0 if there was none.
            is_whole: whether the log surely has all that was written to it.
            unproven: the value of `unproven` at the end of the last life.
        """
        if epoch and is_whole:
            self.epoch, self._went_on = epoch, True
            self.unproven = unproven or self.positions.of(self.own)
        else:
            self.epoch = max(int(self.turn.date * 1000), epoch + 1)

    def resume_replay(self, values: Mapping[str, int]) -> None:
        """Take from the log which messages from before our join are still to come."""
        self.new_streams.displaced = values.get(_DISPLACED, 0)
        for name, position in values.items():
            if name.startswith(_REPLAY):
                origin, epoch = name.removeprefix(_REPLAY).split()
                stream = (origin, int(epoch))
                self.replay[stream] = position
                if not self.positions.knows(stream) or self.positions.of(stream) >= position:
                    self.end_replay(stream)

    def end_replay(self, stream: Stream) -> None:
        """All messages of this stream from before our join have come."""
        if self.replay.pop(stream, None) is not None:
            self.log.keep(_replay_of(stream), None)

    def forget(self, stream: Stream) -> None:
        """A stream is not known any more: drop what was noted of it."""
        self._forked.pop(stream, None)
        self.end_replay(stream)
        self.sender.forget(stream)
        self.events.forgotten(stream)

    def revive(self, stream: Stream, link: Link) -> None:
        """Resume a forgotten stream at its tombstone, if it has one and this neighbour may introduce the stream."""
        position = self.positions.tombstones.positions.get(stream)
        if position is not None and self.may_begin(stream, link):
            self.turn.counts["streams_revived"] += 1
            self.new_streams.begins(stream, link.peer)
            self.positions.move(stream, position)

    def prove(self, position: int) -> bool:
        """Compare our stream with the position that the first neighbour has of it; whether our log lacks some bundles.

        If it does, what we have broadcast since this start has numbers that other bundles have already. Nobody has
        received it yet, so we publish it again in a new stream.
        """
        first, self.unproven = self.unproven, 0
        if not first or position <= first:
            if first and self._has_twin:
                self._renew()
            return False
        old, lines = self.own, list[bytes]()
        while more := self.log.read(old, first + len(lines), self.turn.config.line_max):
            lines += more
        self.turn.counts["fell_behind_itself"] += 1
        if lines:
            self.log.withdraw(old, first)
            self.positions.move(old, first)
        for flow in self.flows.values():
            flow.level(old)
        self._renew()
        self.publish([group for line in lines for group in wire.groups_of(line)])
        return True

    def met_twin(self) -> None:
        """A record of ours has come that we have not made. Another process has our key, or our log is an old copy.

        Begin a new stream, before two bundles get the same number. We do so only once after each start: the other
        process does it, too. If no neighbour has confirmed our stream yet, `prove` comes first.
        """
        if self._has_twin:
            return
        self._has_twin = True
        self.turn.tell(Fork(*self.own, self.positions.of(self.own), b"", b""))
        if not self.unproven:
            self._renew()

    # --- publishing

    def is_heard(self) -> None:
        """A neighbour receives our bundles from now on."""
        self.unheard.clear()

    def publish(self, groups: list[bytes]) -> None:
        """Broadcast encoded groups of messages in this order, with as many in a bundle as fit."""
        room, batch = self.turn.config.bundle_bytes, list[bytes]()
        for group in groups:
            if batch and len(group) + 1 > room:
                self._publish_bundle(batch)
                room, batch = self.turn.config.bundle_bytes, []
            batch.append(group)
            room -= len(group) + 1
        if batch:
            self._publish_bundle(batch)

    def _publish_bundle(self, groups: list[bytes]) -> None:
        stream, body = self.own, b"[%b]" % b",".join(groups)
        seq = self.positions.of(stream)
        if not any(flow.live for flow in self.flows.values()):
            self.unheard.setdefault(stream, seq)
        sig = self.signer.sign(wire.bundle_bytes(self.network, *stream, seq, body))
        self._accept(None, stream, seq, wire.bundle_line(*stream, seq, sig, body), None)
        self.events.published(stream, seq, groups)

    def unsent(self) -> int:
        """How many of our own bundles were not sent to any neighbour yet; 0 if there is no neighbour."""
        position = self.positions.of(self.own)
        sent = [flow.cursor.get(self.own, position) for flow in self.flows.values() if flow.live and flow.eager]
        return max(0, position - max(sent, default=position))

    # --- receiving

    def receive(self, link: Link, frame: Broadcast, line: bytes) -> None:
        """A neighbour has sent a bundle. Ignore it if it is known, hold it back if it is early, or else take it and its
        successors."""
        flow = self.sender.flows.get(link.id)
        if flow is None or not flow.live:
            self.turn.counts["bundle_from_stranger"] += 1
            return
        stream, seq = frame.stream, frame.seq
        position = self.positions.of(stream)
        if position == 1:
            self.revive(stream, link)
            position = self.positions.of(stream)
        if flow.cursor:
            flow.brought(stream, seq)
            if flow.cursor.get(stream) == position and stream not in flow.owed:
                flow.level(stream)  # it has got the bundles that it lacked from another peer
        early = self.early.streams.get(stream)
        if seq < position or (early is not None and seq in early):
            self.turn.counts["duplicate"] += 1
            held = self.log.read(stream, seq, 1) if seq < position or early is None else [early[seq].line]
            if held and held[0] != line:
                self._differs(link, frame, line, held[0])
            elif seq < position:
                self.events.came_again(flow, stream, seq)
            return
        if self.refusals.has(link.peer, stream, position) or (position == 1 and not self.may_begin(stream, link)):
            return
        if not self._check(link, frame):
            return
        if stream == self.own:
            self._tell_fork(frame, b"", line)
            self._renew()
        if seq > position and self.events.ends_gap(stream, seq):
            position = self.positions.of(stream)
            if seq < position:
                return
        if seq > position:
            if flow.eager and (self.positions.knows(stream) or len(flow.cursor) < self.turn.config.max_streams):
                flow.ahead(stream, seq + 1)
            self.early.add(link.id, frame, line)
            self.events.arrived_early(link, stream, seq)
            return
        if position == 1 and not self.positions.knows(stream):
            self.new_streams.begins(stream, link.peer)
        self._accept(link, stream, seq, line, frame)
        if early is not None:
            self._release(stream)

    def _check(self, link: Link, frame: Broadcast) -> bool:
        """Check a bundle. If it is bad, end the link of the neighbour that has sent it.

        If only the origin is to blame, and is not that neighbour, the link stays, and we refuse the bundle.

        Returns:
            Whether the signature is good, and no peer refuses the bundle.
        """
        data = wire.bundle_bytes(self.network, *frame.stream, frame.seq, frame.messages)
        if self.verifier.verify(frame.origin, data, frame.sig):
            if not isinstance(frame, Unreadable):
                return True
            reason, is_origins = Reason.BAD_FRAME, True
        else:
            # To find out takes longer than to check a signature; once is enough to know an origin by.
            reason = Reason.BAD_SIGNATURE
            is_origins = self.refusals.concern(frame.origin) or self.verifier.is_disputed(frame.origin, data, frame.sig)
        if not is_origins or link.peer == frame.origin:
            self.links.hang_up(link, reason)
            return False
        self.turn.counts["refused"] += 1
        if not self.positions.knows(frame.stream):
            self.new_streams.begins(frame.stream, link.peer)
        self.refusals.add(link, frame)
        return False

    def _differs(self, link: Link, frame: Broadcast, line: bytes, kept: bytes) -> None:
        """A bundle has the number of another one that we have: its origin has signed two. We keep the first one."""
        if self._check(link, frame):
            self.turn.counts["forks"] += 1
            if self.positions.knows(frame.stream):
                # Of streams that we do not know yet anybody can make up any number.
                self._tell_fork(frame, kept, line)
            if frame.stream == self.own:
                self._renew()

    def _tell_fork(self, frame: Broadcast, kept: bytes, line: bytes) -> None:
        """Tell the application of a fork, once for each stream."""
        if frame.stream not in self._forked:
            self._forked[frame.stream] = None
            self.turn.tell(Fork(*frame.stream, frame.seq, kept, line))

    def _renew(self) -> None:
        """Another process has broadcast in our stream. Begin a new stream."""
        self.turn.counts["own_forks"] += 1
        self.epoch = max(int(self.turn.date * 1000), self.epoch + 1)
        self.unproven, self._went_on = 0, False

    def doubt_own(self) -> None:
        """Neighbours claim to be further in our stream than we are, but none has a bundle that proves it.

        Our log may be an old copy, so we begin a new stream. We believe them only once after each start: nobody else
        can have a stream that we have begun just now.
        """
        if self._went_on:
            self._renew()

    def may_begin(self, stream: Stream, link: Link | None = None) -> bool:
        """Whether a stream is known, or may be added.

        Args:
            link: the neighbour link that brings the stream, or news of it. None: we want it ourselves.
        """
        config = self.turn.config
        if self.positions.knows(stream):
            return True
        if link is not None and self.new_streams.is_forgotten(stream):
            self.turn.counts["streams_forgotten"] += 1
            return False
        if link is not None and not self.new_streams.may_begin(stream, link.peer):
            self.turn.counts["streams_over_rate"] += 1
            return False
        if self.positions.epochs(stream[0]) >= config.max_epochs or not self._has_room():
            self.turn.counts["streams_full"] += 1
            return False
        return True

    def _has_room(self) -> bool:
        """Whether there is room for one more stream. If not, those of departed peers make room, the oldest ones first.

        Each program that starts without a data directory, says something and stops leaves such a stream.
        """
        membership, most = self.new_streams.membership, self.turn.config.max_streams
        if len(self.positions) < most:
            return True
        if membership.is_sample or self.turn.now < self._full_until:
            return False
        own = self.signer.peer
        gone = self.positions.displace(
            lambda stream: stream[0] != own and not membership.is_alive(stream[0]), max(1, most // 100)
        )
        if not gone:
            # To look for them takes long, and anybody may bring a new stream.
            self._full_until = self.turn.now + _PAUSE
            return False
        for stream in gone:
            self.log.forget(stream)
            self.forget(stream)
        # An invented stream may have any epoch. One that is still to come must not keep out the streams of others.
        past = [epoch for _, epoch in gone if epoch <= self.turn.date * 1000]
        self.new_streams.displaced = max(self.new_streams.displaced, *past) if past else self.new_streams.displaced
        self.log.keep(_DISPLACED, self.new_streams.displaced)
        self.turn.counts["streams_displaced"] += len(gone)
        return True

    def _accept(self, source: Link | None, stream: Stream, seq: int, line: bytes, frame: Broadcast | None) -> None:
        """Take the next bundle of a stream: write it to the log, send it to neighbours, and hand it to the application.

        Args:
            source: the link on which it has come; None if we have made it, or had held it back.
            frame: None if we have made it.
        """
        self.positions.move(stream, seq + 1)
        is_replayed = bool(self.replay) and self._is_replayed(stream, seq)
        number = self.log.append(stream, seq, line, self.turn.now, is_replayed)
        is_own = frame is None or frame.origin == self.signer.peer
        self.sender.forward(source, stream, seq, line, is_own)
        if frame is not None and not is_own:
            self.turn.deliver(Bundle(frame.origin, frame.epoch, seq, frame.messages, number, is_replayed))
        self.events.accepted(source, stream, seq)

    def _is_replayed(self, stream: Stream, seq: int) -> bool:
        """Whether the next bundle of a stream was broadcast before our join."""
        end = self.replay.get(stream, 0)
        if end and seq + 1 >= end:
            self.end_replay(stream)
        return seq < end

    def _release(self, stream: Stream) -> None:
        """Take the bundles that were held back and are next now. Drop those that we have got in another way."""
        while (seq := self.early.earliest(stream)) is not None and seq <= self.positions.of(stream):
            held = self.early.take(stream, seq)
            if seq == self.positions.of(stream):
                self._accept(None, stream, seq, held.line, held.frame)

    # --- where streams begin

    def begin_at(self, stream: Stream, position: int) -> None:
        """Begin a stream at this position. Earlier bundles that were held back are dropped."""
        self.positions.move(stream, position)
        self._release(stream)

    def begin_replayed(self, stream: Stream, first: int, position: int) -> None:
        """Begin a stream at bundle `first`. Bundles before `position` were broadcast before our join."""
        self.replay[stream] = position
        self.log.keep(_replay_of(stream), position)
        self.begin_at(stream, first)

    # --- telling the application

    def skip_to(self, stream: Stream, position: int) -> None:
        """Nobody has the bundles before `position` any more: tell the application of the gap, and continue behind
        it."""
        if stream == self.own:
            self._renew()
        first, last = self.positions.of(stream), position - 1
        self.turn.tell(Gap(*stream, first, last, self.log.skip(stream, first, last, self.turn.now)))
        self.sender.skipped_to(stream, position)
        if position >= self.replay.get(stream, position + 1):
            self.end_replay(stream)
        self.begin_at(stream, position)


def _replay_of(stream: Stream) -> str:
    """The name under which the log keeps the end of a stream's replayed part."""
    return f"{_REPLAY}{stream[0]} {stream[1]}"
