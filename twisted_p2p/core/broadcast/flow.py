"""What each neighbour link carries: new bundles, and older ones from the log if the other end lacks them.

Plumtree (Leitao, Pereira, Rodrigues, SRDS 2007), section 3. There a link has a set of message ids to send. Here it has
a position for each stream, and the bundles are in the log. So a link may pause, or start in the middle of a stream, and
nothing is lost.

The `Flow` of a link has a *cursor* for a stream, the next seq to send, if the other end may not be as far as we are.
Without a cursor the two ends are level, and the next bundle is sent at once. Only this module changes cursors.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import attrs

from twisted_p2p.core.broadcast.bundleevents import BundleEvents
from twisted_p2p.core.broadcast.positions import Positions
from twisted_p2p.core.interfaces import IMessageLog, Stream
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.links.links import Links
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Floor


@attrs.define(eq=False)
class Flow:
    """What one neighbour link carries.

    Sets of streams are dicts without values here, since their order must be the same in each run.
    """

    link: Link
    live: bool = False
    eager: bool = True
    """Whether bundles are pushed on this link as they come. A lazy link carries only positions. See
    `broadcast.tree`."""
    cursor: dict[Stream, int] = attrs.field(factory=dict)
    owed: dict[Stream, None] = attrs.field(factory=dict)
    """The streams with a cursor that must be sent now. The others wait until the other end asks for them, or until we
    are as far."""
    requested: dict[Stream, None] = attrs.field(factory=dict)
    """The owed streams for which the other end has asked. They are sent however slowly it reads, since it asks nobody
    else."""
    moved: dict[Stream, None] = attrs.field(factory=dict)
    """On a lazy link: the streams whose new positions the other end must be told."""
    quiet_until: float = 0.0
    """The other end is told nothing of `moved` before this time."""
    served: dict[Stream, int] = attrs.field(factory=dict)
    """The position up to which each stream was sent from the log."""
    grafts_sent: int = 0
    grafts_heard: int = 0

    # --- where the other end is

    def level(self, stream: Stream) -> None:
        """The other end is as far as we are in this stream: it gets the next bundle at once."""
        self.cursor.pop(stream, None)

    def level_on_all(self) -> None:
        """The other end is as far as we are in every stream."""
        self.moved.clear()
        self.cursor.clear()

    def wait_at(self, stream: Stream, position: int) -> None:
        """The other end wants this bundle next. Send nothing of the stream until we have it, or until the other end
        asks."""
        self.cursor[stream] = position
        self.owed.pop(stream, None)

    def brought(self, stream: Stream, seq: int) -> None:
        """The other end has sent us this bundle, so it needs no bundle of the stream up to this one."""
        if self.cursor.get(stream, seq + 1) <= seq:
            self.cursor[stream] = seq + 1

    def ahead(self, stream: Stream, position: int) -> None:
        """The other end is further than we are in this stream: send it nothing before this position."""
        self.cursor.setdefault(stream, position)

    # --- eager or lazy

    def graft(self) -> int:
        """Ask the other end to push bundles to us, which makes the link eager. Returns the number of this GRAFT."""
        self.eager = True
        self.grafts_sent += 1
        return self.grafts_sent

    def grafted(self, number: int) -> None:
        """The other end has asked us, by its GRAFT of this number, to push bundles to it."""
        self.eager, self.grafts_heard = True, number

    def rest(self) -> None:
        """Make the link lazy. What is owed is still sent, and of other streams only the positions are told."""
        self.eager = False
        self.cursor = {stream: cursor for stream, cursor in self.cursor.items() if stream in self.owed}

    def drop_unrequested(self) -> list[Stream]:
        """Owe only the streams for which the other end has asked; returns those that are not owed any more."""
        dropped = [stream for stream in self.owed if stream not in self.requested]
        for stream in dropped:
            del self.owed[stream]
        return dropped

    def tell_of(self, stream: Stream) -> None:
        """Tell the other end soon how far we are in this stream."""
        self.moved[stream] = None

    def take_moved(self, quiet_until: float) -> list[Stream]:
        """The streams whose positions must be told; they count as told from now on.

        Args:
            quiet_until: tell nothing more before this time.
        """
        moved = list(self.moved)
        self.moved.clear()
        self.quiet_until = quiet_until
        return moved


@attrs.define(eq=False)
class Sender:
    """Sends bundles on all neighbour links, on each only as many in a turn as it may take."""

    turn: Turn
    links: Links
    positions: Positions
    log: IMessageLog
    events: BundleEvents
    flows: dict[int, Flow] = attrs.field(factory=dict)
    """The flows by the number of their link."""
    _pump: Timer | None = None

    def open(self, link: Link) -> None:
        """A link has become a neighbour's. Nothing is sent on it before `go_live`.

        A direct link between two homes begins as a lazy one where there is another way: where a door serves all, the
        way through it has two hops, and no other one is shorter for everybody.
        """
        has_others = any(not flow.link.attempt.is_arranged for flow in self.flows.values())
        self.flows[link.id] = Flow(link, eager=not (link.attempt.is_arranged and has_others))

    def close(self, link: Link) -> None:
        """A link has ended, or is no neighbour's any more."""
        self.flows.pop(link.id, None)

    def forget(self, stream: Stream) -> None:
        """Drop the state that each link has for a forgotten stream."""
        for flow in self.flows.values():
            for by_stream in (flow.cursor, flow.owed, flow.requested, flow.moved, flow.served):
                by_stream.pop(stream, None)

    def go_live(self, flow: Flow, told: Mapping[Stream, int], heard: Mapping[Stream, int]) -> None:
        """The first comparison on a link is done. If one end has told lower positions than the other, it asks for the
        missing bundles.

        Args:
            told: the positions that we have sent, of streams in which the two ends may differ.
            heard: the positions of the other end. If it has not named a stream, it is at 1.
        """
        flow.live = True
        # A cursor that is there already is of a stream that has moved since we told our positions.
        moved = dict(flow.cursor)
        for stream in {**told, **heard}:
            moved.pop(stream, None)
            theirs, now = heard.get(stream, 1), self.positions.of(stream)
            if theirs == now:
                flow.level(stream)
                continue
            flow.cursor[stream] = theirs
            if told.get(stream, 1) <= theirs < now:
                # It can't know that we have got ahead of it, so it will not ask.
                self._owe(flow, stream)
        for stream in moved:
            self._owe(flow, stream)

    # --- bundles as they come

    def forward(self, source: Link | None, stream: Stream, seq: int, line: bytes, is_own: bool = False) -> None:
        """Push a new bundle on all eager links, and tell its position on the lazy ones.

        Our own bundles are sent only after they are committed to the log. Else we could give the same number to another
        bundle after a crash.

        Args:
            source: the link on which the bundle has come; None: on none.
        """
        write = self.turn.write_payload if is_own else self.turn.pass_on
        for flow in self.flows.values():
            if flow.link is source:
                if flow.cursor.get(stream) == seq + 1:
                    del flow.cursor[stream]
            elif flow.eager or not flow.live:
                self._push(flow, stream, seq, line, write)
            else:
                if stream not in flow.owed:
                    flow.cursor.pop(stream, None)
                self.events.not_pushed(flow, stream)

    def _push(self, flow: Flow, stream: Stream, seq: int, line: bytes, write: Callable[[int, bytes], None]) -> None:
        cursor = flow.cursor.get(stream)
        if cursor is not None:
            if not seq <= cursor <= seq + 1:
                # Further behind, it is served from the log; further ahead, it has this one and the next.
                return
            del flow.cursor[stream]
            if cursor == seq + 1:
                return
        if flow.live and not flow.link.congested and self.turn.room(flow.link.id) > 0:
            write(flow.link.id, line)
            flow.link.wrote(len(line))
            return
        flow.cursor[stream] = seq
        if flow.live:
            self._owe(flow, stream)

    # --- bundles out of the log

    def send_from(self, flow: Flow, stream: Stream, position: int) -> None:
        """The other end has asked for a stream from this position on: send it soon."""
        flow.cursor[stream] = position
        flow.requested[stream] = None
        self._owe(flow, stream)

    def drained(self, link: Link) -> None:
        """The link takes more bundles again."""
        flow = self.flows.get(link.id)
        if flow is not None and flow.owed:
            self._pump_soon()

    def _owe(self, flow: Flow, stream: Stream) -> None:
        flow.owed[stream] = None
        self._pump_soon()

    def _pump_soon(self) -> None:
        if self._pump is None:
            self._pump = self.turn.timers.after(0, self._pump_all)

    def _pump_all(self) -> None:
        self._pump = None
        waiting = False
        for flow in self.flows.values():
            self._serve(flow)
            waiting |= bool(flow.owed) and not flow.link.congested
        if waiting:
            self._pump_soon()

    def _serve(self, flow: Flow) -> None:
        """Send what is owed on a link, one stream after another, until the link has had enough for this turn."""
        link = flow.link
        while flow.owed and not link.congested and self.turn.room(link.id) > 0:
            stream = next(iter(flow.owed))
            del flow.owed[stream]
            is_requested = stream in flow.requested
            flow.requested.pop(stream, None)
            cursor, position = flow.cursor.get(stream), self.positions.of(stream)
            if cursor is None or cursor > position:
                continue
            lines = self.log.read(stream, cursor, self.turn.room(link.id)) if cursor < position else []
            if cursor < position and not lines:
                # Retention has dropped it since: the other end must look for it elsewhere.
                self.send_floor(link, stream, cursor)
                continue
            for line in lines:
                self.turn.write_payload(link.id, line)
                link.wrote(len(line))
            if lines:
                flow.served[stream] = max(cursor + len(lines), flow.served.get(stream, 1))
            if cursor + len(lines) == position:
                del flow.cursor[stream]
            else:
                # There is more: it goes to the end of the line, so that a long stream does not hold up the others.
                flow.cursor[stream] = cursor + len(lines)
                flow.owed[stream] = None
                if is_requested:
                    flow.requested[stream] = None

    def send_floor(self, link: Link, stream: Stream, asked: int) -> None:
        """Say where what we hold of a stream goes on, in place of what was asked for."""
        position = self.positions.of(stream)
        first = self.log.floor(stream, asked if asked < position else 1) or position
        if first <= asked < position:
            first = position
        self.links.send(link, Floor(*stream, asked, first, position))

    # --- where the others are

    def as_far(self, link: Link, stream: Stream, position: int) -> None:
        """The other end is as far as we are in this stream, or further, so it need not be told. If it is level it gets
        the next bundle at once."""
        flow = self.flows.get(link.id)
        if flow is not None and flow.live:
            flow.moved.pop(stream, None)
            if position == self.positions.of(stream):
                flow.level(stream)

    def level_on_all(self, link: Link) -> None:
        """The other end of this link is as far as we are in every stream."""
        flow = self.flows.get(link.id)
        if flow is not None and flow.live:
            flow.level_on_all()

    def skipped_to(self, stream: Stream, position: int) -> None:
        """We continue behind a gap. If a neighbour waits for a bundle before it, send it the next bundle at once.

        So it learns that we are further, and asks us or others for what is between.
        """
        for flow in self.flows.values():
            if flow.cursor.get(stream, position + 1) <= position and stream not in flow.owed:
                flow.level(stream)
