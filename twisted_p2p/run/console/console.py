"""The console: broadcasts lines that are typed or piped in, and shows messages and receipts."""

import collections
import os
from collections.abc import Callable, Mapping

import attrs
from twisted.internet import defer
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.address_parsing import address_text
from twisted_p2p.errors import InvalidMessage, LogError, MessageTooBig, NotRunning
from twisted_p2p.net.clocks import wall_clock_of
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.nodes.event_json import events_of
from twisted_p2p.nodes.event_text import TerminalColours, event_line, notice_line
from twisted_p2p.nodes.listener_queue import EventBacklog
from twisted_p2p.nodes.user_text import MAX_SHOWN_CHARACTERS, sanitise_text, shortened
from twisted_p2p.run.console.stdin import CHUNK_SIZE, InputSource
from twisted_p2p.run.events_writer import LineWriter
from twisted_p2p.run.resumed_output import ResumedOutput, resume_output
from twisted_p2p.store.text_decoding import InputLineDecoder, describe_faults
from twisted_p2p.system import machine
lazy from twisted_p2p.core.actions import Receipt
lazy from twisted_p2p.nodes.codec.messages import Message, Prepared
lazy from twisted_p2p.nodes.listener_queue import Item, TimedItem
lazy from twisted_p2p.nodes.node import Node

TYPING_HINT = "Type a line to broadcast it; press Ctrl-C to leave."
_RETRY_DELAY = 1.0
"""Seconds before retrying messages that the peer could not write to disk."""
_REJOIN_WAIT = 10.0
"""Seconds after which a former member broadcasts its input without having joined. The lines are safer in its log."""
_MAX_LISTED_CHANGES = 10
"""If more peers than this join, leave or fail at once, only their number is reported."""


NameLookup = Callable[[str], str]


def short_id(peer: str) -> str:
    """Return the first eight digits of a peer id."""
    return peer[:8]


class MembershipReporter:
    """Reports peers that join, leave or fail: one line each, or a count if many change at once."""

    def __init__(
        self, clock: IReactorTime, own: str, report: Callable[[str], object], name: NameLookup = short_id
    ) -> None:
        """Create a reporter.

        Args:
            own: The id of the local peer, which is never reported.
            report: Called with each line.
            name: Maps a peer id to its display name.
        """
        self._clock, self._name = clock, name
        self._own = own
        self._report = report
        self._changes: list[Changed] = []
        self._addresses: dict[str, str] = {}
        self._stored: dict[str, Changed] = {}
        """The unreported joins of the peers that are known only from the data directory."""

    def hold_stored_peers(self) -> None:
        """Report each pending join only once its peer is a neighbour.

        Call this in the turn in which the node has started. It has then listed its stored peers, but dialled none.
        """
        self._stored = {changed.peer: changed for changed in self._changes if changed.kind is Kind.JOINED}
        self._changes = [changed for changed in self._changes if changed.kind is not Kind.JOINED]
        for peer, changed in self._stored.items():
            self._addresses[peer] = address_text(changed.ip_addr, changed.port)

    def on_change(self, changed: Changed) -> None:
        """Handle the node's `on_change` callback. The lines are reported at the end of the reactor turn."""
        if changed.kind is Kind.LINK_UP:
            changed = self._stored.get(changed.peer, changed)
        if changed.kind not in (Kind.JOINED, Kind.LEFT, Kind.FAILED) or changed.peer == self._own:
            return
        self._stored.pop(changed.peer, None)
        if not self._changes:
            self._clock.callLater(0, self.flush)
        self._changes.append(changed)

    def flush(self) -> None:
        """Report all pending changes."""
        changes, self._changes = self._changes, []
        counts = collections.Counter(changed.kind for changed in changes)
        for changed in changes:
            if changed.kind is Kind.JOINED:
                self._addresses[changed.peer] = address_text(changed.ip_addr, changed.port)
            address = self._addresses.get(changed.peer, "address unknown")
            if changed.kind is not Kind.JOINED:
                self._addresses.pop(changed.peer, None)
            if counts[changed.kind] <= _MAX_LISTED_CHANGES:
                self._report(f"{self._name(changed.peer)} {changed.kind.value} ({sanitise_text(address)})")
        for kind, count in counts.items():
            if count > _MAX_LISTED_CHANGES:
                self._report(f"{count} peers {kind.value}")


# --- output


@attrs.frozen
class ConsoleStyle:
    """How the console formats its output.

    Attributes:
        name: Maps a peer id to its display name.
        longest: The maximum number of characters to show of a message, or None for no limit.
    """

    colour: bool = False
    name: NameLookup = short_id
    longest: int | None = None

    @classmethod
    def of(cls, fd: int, environ: Mapping[str, str], name: NameLookup = short_id) -> ConsoleStyle:
        """Return the style for a file descriptor. A terminal gets colours unless NO_COLOR is set."""
        plain = environ.get("NO_COLOR") or environ.get("TERM") == "dumb"
        is_terminal = os.isatty(fd)
        return cls(
            is_terminal and not plain and machine.can_colour(fd),
            name,
            MAX_SHOWN_CHARACTERS if is_terminal else None,
        )

    def render(self, at: float, item: Item) -> bytes:
        """Return the encoded lines for an item that occurred at Unix time `at`."""
        paint = TerminalColours(self.colour)
        if isinstance(item, str):
            lines = [notice_line(at, shortened(sanitise_text(item), self.longest), paint)]
        else:
            events = [event | {"nick": self.name(event["peer"])} for event in events_of(at, item)]
            lines = [line for event in events if (line := event_line(event, paint, self.longest)) is not None]
        return "".join(f"{line}\n" for line in lines).encode(errors="replace")


class Console:
    """Broadcasts input lines, and displays incoming messages and membership changes."""

    log = Logger()

    def __init__(
        self,
        node: Node,
        clock: IReactorTime,
        source: InputSource | None,
        output: LineWriter | None,
        style: ConsoleStyle,
        line_max: int,
        was_member: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a console. No I/O happens until `start` is called.

        Args:
            source: Standard input, or None if it is closed.
            output: Standard output, or None if it is closed.
            line_max: The maximum line length in bytes.
            was_member: Returns whether the peer has been in its network before.
        """
        self._node, self._clock, self._was_member = node, clock, was_member
        self._is_waiting = False
        """Whether the peer has rejected messages because of a disk error and has not accepted any since."""
        self._source = source
        self._output = output
        self._style = style
        self._line_max = line_max
        if source is not None:
            self._line_max = min(line_max, source.line_max or line_max)
        self._is_terminal = source is not None and source.is_terminal
        self._lines = InputLineDecoder(self._line_max)
        self._backlog = EventBacklog(self._show, wall_clock_of(clock), "console")
        self._resumed: ResumedOutput | None = None
        self._membership = MembershipReporter(clock, node.peer, self._backlog.put, style.name)
        self._joined: defer.Deferred[None] | None = None
        self._early: list[str] | None = [] if self._is_terminal else None
        """The lines that were typed before the peer could broadcast; None afterwards. Piped input waits in its pipe."""
        self._is_reading = False
        """Whether a chunk has been requested, and has not arrived."""
        if output is not None:
            node.on_messages(self._on_messages, resume=False)  # the position follows the writes instead
            node.on_gap(self._backlog.put_gap)
            node.on_fork(self._backlog.put)
            if node.knows_all:
                # With --max-known, the sample of known peers changes constantly, so changes are not shown.
                node.on_change(self._membership.on_change)

    def direct(self, direct: Direct, call_from_thread: Callable[..., object]) -> defer.Deferred[bool]:
        """Display a direct message. The result is False if the output is closed or cannot be written."""
        return self._backlog.put_direct(direct, call_from_thread)

    def start(self) -> None:
        """Start displaying events, and start broadcasting input once the peer has joined or is found to be offline."""
        self._membership.hold_stored_peers()
        if self._output is not None:
            self._resumed = resume_output(self._node, self._backlog, self._render_each, self._output.write)
        self._backlog.start()
        if self._source is not None:
            self._source.start(self._on_chunk)
            if self._is_terminal:
                self._request_input()
            self._joined = self._node.when_ready()
            self._joined.addCallbacks(lambda _: self._begin_broadcasting(), lambda _: None)
            waiting = deferLater(self._clock, _REJOIN_WAIT, self._read_offline, self._joined)
            waiting.addErrback(lambda failure: failure.trap(defer.CancelledError))
            self._joined.addCallback(lambda _: waiting.cancel())

    def _read_offline(self, joined: defer.Deferred[None]) -> None:
        if self._was_member():
            joined.cancel()
            self._begin_broadcasting()

    def _begin_broadcasting(self) -> None:
        early, self._early = self._early, None
        self._broadcast(early or []).addCallback(lambda _: self._request_input())

    @property
    def is_interactive(self) -> bool:
        """Whether this process is the foreground job of a terminal from which it reads."""
        return self._is_terminal and self._source is not None and not self._source.is_in_background()

    def show_typing_hint(self) -> None:
        """Display `TYPING_HINT` if this process is reading from a terminal."""
        if self.is_interactive:
            self._notice(TYPING_HINT)

    def stop_reading(self) -> None:
        """Stop reading, and broadcast the lines that have already been read. A peer without a network reports them."""
        source, self._source = self._source, None
        if source is not None:
            lines = (self._early or []) + [line for data in source.stop() for line in self._split_lines(data)]
            if self._early is None or self._was_member():
                self._broadcast(lines)
            elif lines:
                self._notice("Not broadcast: the lines that you have typed, because this peer has not joined.")
            if self._joined is not None:
                self._joined.cancel()

    def close(self, timeout: float = 2.0) -> None:
        """Flush pending output, waiting up to `timeout` seconds, and stop."""
        self._membership.flush()
        self._backlog.close(timeout)

    def _request_input(self) -> None:
        if self._source is not None and not self._is_reading:
            self._is_reading = True
            self._source.request_chunk()

    def _on_chunk(self, data: bytes) -> None:
        self._is_reading = False
        lines = self._split_lines(data)
        if self._early is None:
            sent = self._broadcast(lines)
            if data:
                sent.addCallback(lambda _: self._request_input())
            return
        if lines and not self._early:
            self._notice("Your input will be broadcast later, because this peer has not joined yet.")
        self._early += lines
        if data and sum(map(len, self._early)) < CHUNK_SIZE:
            self._request_input()

    def _split_lines(self, data: bytes) -> list[str]:
        lines = self._lines.feed(data)
        for fault in describe_faults(lines):
            self._notice(f"Not broadcast: {fault}")
        return [line.text for line in lines if not line.fault]

    def _broadcast(self, lines: list[str]) -> defer.Deferred[None]:
        """Broadcast each line as a string. The Deferred fires when there is no backpressure."""
        prepared = []
        for line in lines:
            try:
                prepared.append(self._node.prepare(line))
            except (MessageTooBig, InvalidMessage) as error:
                self._notice(f"Not broadcast: {error}")
        return self._send(prepared) if prepared else defer.succeed(None)

    def _send(self, prepared: list[Prepared]) -> defer.Deferred[None]:
        try:
            sent = self._node.broadcast_prepared(prepared)
            if self._is_terminal and self._output is not None:
                self._node.who_has(prepared[-1].id).addCallbacks(self._on_receipt, lambda _: None)
        except NotRunning:
            sent = defer.fail(Failure())
        return sent.addCallbacks(self._on_sent, self._on_send_failed, errbackArgs=(prepared,))

    def _on_sent(self, _: None) -> None:
        self._is_waiting = False

    def _on_receipt(self, receipt: Receipt) -> None:
        self._backlog.put(str(receipt))

    def _on_send_failed(self, failure: Failure, prepared: list[Prepared]) -> defer.Deferred[None] | None:
        """Handle a failed broadcast. After a disk error, pause reading and retry until it succeeds."""
        if failure.check(LogError) and self._source is not None:
            if not self._is_waiting:
                self._notice(f"Your input will be broadcast later. {failure.value}")
            self._is_waiting = True
            return deferLater(self._clock, _RETRY_DELAY).addCallback(lambda _: self._send(prepared))
        self.log.error("{n} lines were not broadcast: {error}", n=len(prepared), error=failure.value)
        return None

    def _notice(self, text: str) -> None:
        if self._output is None:
            self.log.warn("{text}", text=text)
        else:
            self._backlog.put(text)

    def _on_messages(self, messages: list[Message]) -> None:
        self._membership.flush()
        self._backlog.put_messages(messages)

    def _show(self, entries: list[TimedItem]) -> bool:
        if self._output is None:
            return False
        if self._resumed is not None:
            return self._resumed.write(entries)
        return self._output.write(b"".join(self._style.render(at, item) for at, item in entries))

    def _render_each(self, at: float, item: Item) -> list[bytes]:
        return [
            self._style.render(at, each) for each in ([[one] for one in item] if isinstance(item, list) else [item])
        ]
