"""Asks all peers: a wave goes down the tree on which bundles travel, and an echo comes back up.

The model is the echo algorithm (E. J. H. Chang, IEEE Transactions on Software Engineering 8, 1982). This differs in two
ways. If a peer takes long, the answers of others go up meanwhile. And a wave is not mended if a link is lost: the
echoes tell the peer that has asked, and it sends a new wave with another name.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence

import attrs
import msgspec

from twisted_p2p.core import wire
from twisted_p2p.core.broadcast.delivered_questions import DeliveredQuestions
from twisted_p2p.core.broadcast.push import EagerPush
from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.directory.membership import Membership
from twisted_p2p.core.directory.reachability import TALKS, level_of
from twisted_p2p.core.links.link import Link
from twisted_p2p.core.timers import Timer
from twisted_p2p.core.turn import Turn

TICK = 0.25
"""Seconds after which answers go up, though others are still missing."""
SHARE = 0.9
"""The part of its own time that a peer gives to those behind it. So they have finished before it has to."""
_SHORTEST = 0.05
"""A wave with less time than this, in seconds, is not passed on. So no wave travels for ever."""
BURST, RATE = 500, 50
"""How many waves a link may bring at once, and then in a second. Each peer passes on what all its neighbours bring."""
KEPT = 2_000
"""How many waves are known at once. If there are more, the oldest one of another peer is dropped."""
HELD = 32 * 2**20
"""How many bytes of names and answers may wait here, for all waves together. A neighbour may ask, and not read the
answers."""
ANSWERS = 4 * 2**20
"""How many bytes of answers to one question are passed on."""
_AROUND = 200
"""The size of an answer without its value, in bytes."""
_PAGE = 100
"""How many answers fit into one echo."""
_LONGEST = 60.0
SPARE = 100
"""An echo may bring twice as many names as we know peers, and so many more."""


def short(peer: str) -> str:
    """The short name of a peer in an echo: the first 48 bits of its id. A peer gains nothing if it has the same name as
    another."""
    return urlsafe_b64encode(bytes.fromhex(peer[:12])).decode()


@attrs.frozen
class Carried:
    """A question that a wave carries.

    Attributes:
        name: the name of the wave that had it first, by which everybody knows the question.
        age: seconds since it was asked, if this wave repeats it.
    """

    name: str
    inquiry: wire.Inquiry
    age: float = 0.0


@attrs.define(eq=False, repr=False)
class _Wave:
    """A wave that we have begun or received."""

    name: str
    place: wire.Place | None
    question: Carried | None
    source: Link | None
    """The link on which it came; None: we have begun it."""
    until: float
    awaited: dict[int, int] = attrs.field(factory=dict)
    """The links on which we have sent it, and that may still bring answers. For each, how many characters of names it
    may still bring."""
    has: str = ""
    lost: str = ""
    """Names that have not been sent up yet. `has` and `lost`: of peers that have the bundle, and that will never have
    it."""
    answers: list[wire.Reply] = attrs.field(factory=list)
    """Answers that have not been sent up yet."""
    size: int = 0
    """Bytes of all answers that have come."""
    held: int = 0
    """Bytes of names and answers that have not been sent up yet."""
    is_settled: bool = False
    """Whether our own answer is there, or we have none."""
    is_cut: bool = False
    """Whether a link has ended on which answers to its question were awaited, here or further down, and we have not
    told so yet."""
    is_over: bool = False
    """Whether everything has been sent up. The wave is still remembered, since it may come on another link, too."""


@attrs.define(eq=False, repr=False)
class Waves:
    """Passes waves on, and collects their echoes."""

    turn: Turn
    membership: Membership
    spread: EagerPush
    on_names: Callable[[wire.Place, str, str], None]
    """Called when peers have answered one of our own waves: those that have the bundle, and those that will never have
    it."""
    _on_question: Callable[[str, Carried, str], bool] = lambda wave, question, source: False
    """Called with the name of a wave, its question, and the peer that has brought it. Returns whether we take part;
    then `reply` must be called."""
    _on_answers: Callable[[str, str, Sequence[wire.Reply]], None] = lambda question, wave, answers: None
    """Called when a wave has brought answers to one of our questions."""
    _on_cut: Callable[[str], None] = lambda question: None
    """Called when a link was lost, so that some peers may not have got one of our questions."""
    _on_done: Callable[[str, str], None] = lambda question, wave: None
    """Called when a wave brings no more answers to one of our questions."""
    _on_late: Callable[[str, str], None] = lambda question, wave: None
    """Called when the time of a wave is up that has brought a question of another peer."""
    _waves: dict[str, _Wave] = attrs.field(factory=dict)
    _held: int = 0
    """Bytes of names and answers that wait here, of all waves together."""
    _rates: TokenBuckets = attrs.field(factory=lambda: TokenBuckets(BURST, 1 / RATE))
    _ticking: Timer | None = None
    delivered: DeliveredQuestions = attrs.field(
        default=attrs.Factory(lambda waves: DeliveredQuestions(waves.spread.log), takes_self=True)
    )

    def carry_questions(
        self,
        on_question: Callable[[str, Carried, str], bool],
        on_answers: Callable[[str, str, Sequence[wire.Reply]], None],
        on_cut: Callable[[str], None],
        on_done: Callable[[str, str], None],
        on_late: Callable[[str, str], None],
    ) -> None:
        """Call these functions with questions to everybody, and with what becomes of them."""
        self._on_question, self._on_answers, self._on_late = on_question, on_answers, on_late
        self._on_cut, self._on_done = on_cut, on_done

    def begin(self, place: wire.Place, wait: float, is_all: bool) -> None:
        """Ask everybody whether they have one of our bundles.

        Args:
            wait: for how many seconds answers are awaited.
            is_all: ask by all neighbour links, and not only by the tree.
        """
        self._pass_on(self._begin(place, wait), wait, is_all)

    def begin_on(self, link: Link, place: wire.Place, wait: float) -> None:
        """Ask by one link whether its peer has one of our bundles. Perhaps no neighbour leads to this peer, or to
        others behind it."""
        if _knows_waves(link):
            wave = self._begin(place, wait)
            self._send(link, wave, wire.Wave(wave.name, round(wait, 2), place, all=True))

    def _begin(self, place: wire.Place, wait: float) -> _Wave:
        wave = self._add(self.new_name(), place, None, None, wait)
        wave.is_settled = True
        return wave

    def new_name(self) -> str:
        """A name for a wave that is to begin."""
        return f"{self.turn.rng.getrandbits(64):016x}"

    def poll(self, name: str, question: Carried, wait: float) -> None:
        """Ask everybody a question of ours. If the wave has another name than the question, it repeats the question.

        It goes by all links: while nobody broadcasts the tree may be in pieces, and some peers would not be asked.
        """
        wave = self._add(name, None, question, None, wait)
        wave.is_settled = True
        self._pass_on(wave, min(wait, _LONGEST), is_all=True)
        self._tell(wave)

    def reply(self, name: str, reply: wire.Reply | None) -> None:
        """Our own answer to the question that the wave of this name carries; None: we have none."""
        wave = self._waves.get(name)
        if wave is not None and not wave.is_settled:
            wave.is_settled = True
            wave.answers += [] if reply is None else [reply]
            self._tell(wave)

    def on_wave(self, link: Link, frame: wire.Wave) -> None:
        """A neighbour, or another member, has sent a wave."""
        is_member = link.is_neighbour or self.membership.is_alive(link.peer)
        if not is_member or not self._rates.try_take(link.peer, self.turn.now):
            self.turn.counts["waves_dropped"] += 1
            return
        wave = self._waves.get(frame.wave)
        question = None
        if frame.question is not None:
            question = Carried(frame.repeats or frame.wave, frame.question, frame.age)
        if wave is None and self._is_taken(link, frame, question):
            wave = self._add(frame.wave, frame.has, question, link, frame.wait)
            # `wait` is rounded to 0.01 s. Without a minimum decrease, 0.05 would be passed on as 0.05 for ever.
            self._pass_on(wave, min(frame.wait * SHARE, frame.wait - 0.01), frame.all)
            self._look(wave)
            self._tell(wave)
        elif wave is not None and link.id in wave.awaited:
            # It has crossed with ours: neither owes the other anything.
            del wave.awaited[link.id]
            self._tell(wave)
        elif wave is None or wave.source is not link:
            self.spread.links.send(link, wire.Echo(frame.wave))

    def _is_taken(self, link: Link, frame: wire.Wave, question: Carried | None) -> bool:
        """Whether a new wave is complete, has enough time left, and does not exceed the limits of the peer that
        asks."""
        if frame.wait < _SHORTEST:
            return False
        if frame.has is not None:
            return True
        return question is not None and self._on_question(frame.wave, question, link.peer)

    def _add(
        self, name: str, place: wire.Place | None, question: Carried | None, source: Link | None, wait: float
    ) -> _Wave:
        if len(self._waves) >= KEPT:
            eldest = next(iter(self._waves.values()))
            self._end(next((other for other in self._waves.values() if other.source is not None), eldest))
            self.turn.counts["waves_displaced"] += 1
        wave = self._waves[name] = _Wave(name, place, question, source, self.turn.now + wait)
        if self._ticking is None:
            self._ticking = self.turn.timers.after(TICK, self._tick)
        return wave

    def _pass_on(self, wave: _Wave, wait: float, is_all: bool) -> None:
        """Send a wave on by the tree. If a peer of an earlier version would cut the tree, send it by all links."""
        flows = [flow for flow in self.spread.flows.values() if flow.live and flow.link is not wave.source]
        is_all = is_all or any(flow.eager and not _knows_waves(flow.link) for flow in flows)
        frame = wire.Wave(wave.name, round(wait, 2), wave.place, is_all)
        if wave.question is not None:
            frame = msgspec.structs.replace(frame, question=wave.question.inquiry)
            if wave.question.name != wave.name:
                frame = msgspec.structs.replace(frame, repeats=wave.question.name, age=wave.question.age)
        for flow in flows:
            if not (flow.eager or is_all) or not _knows_waves(flow.link):
                continue
            if not flow.link.congested:
                self._send(flow.link, wave, frame)
            elif wave.question is not None and wave.question.name == wave.name:
                # Peers behind a link that takes nothing can be asked by other links.
                wave.is_cut = True

    def _send(self, link: Link, wave: _Wave, frame: wire.Wave) -> None:
        known = self.turn.config.max_peers if self.membership.is_sample else self.membership.living
        wave.awaited[link.id] = len(short(link.peer)) * (2 * known + SPARE)
        self.spread.links.send(link, frame)

    def _look(self, wave: _Wave) -> None:
        """Answer whether we have the bundle, as soon as that is certain."""
        if wave.is_settled or wave.place is None:
            return
        origin, epoch, seq, sig = wave.place
        if self.spread.positions.of((origin, epoch)) <= seq:
            return
        wave.is_settled = True
        name, held = short(self.membership.own.peer), self.spread.log.read((origin, epoch), seq, 1)
        if held and wire.signature_of(held[0]).startswith(sig):
            wave.has += name
        else:
            wave.lost += name

    def on_echo(self, link: Link, frame: wire.Echo) -> None:
        """The other end of a link has sent answers."""
        wave = self._waves.get(frame.wave)
        if wave is None or link.id not in wave.awaited:
            self.turn.counts["echo_unasked"] += 1
            return
        size = len(frame.peers) + len(frame.lost)
        wave.awaited[link.id] -= size
        # The names of all peers that have answered go up the tree in one frame, with our own name.
        longest = max(len(wave.has) + len(frame.peers), len(wave.lost) + len(frame.lost)) + len(short(link.peer))
        are_taken = wave.place is not None and wave.awaited[link.id] >= 0 and longest <= wire.NAMES_MAX
        if are_taken and self._has_room(wave, size):
            wave.has += frame.peers
            wave.lost += frame.lost
        elif size:
            self.turn.counts["echo_too_long"] += 1
        for reply in frame.answers if wave.question is not None else ():
            size = len(reply[1]) + _AROUND
            wave.size += size
            if len(reply[1]) <= wire.REPLY_MAX and wave.size <= ANSWERS and self._has_room(wave, size):
                wave.answers.append(reply)
        wave.is_cut |= frame.cut and wave.question is not None
        if not frame.more:
            del wave.awaited[link.id]
        self._tell(wave)

    def _has_room(self, wave: _Wave, size: int) -> bool:
        """Whether so many more bytes may wait here. If so, they are counted."""
        has = self._held + size <= HELD
        if has:
            wave.held += size
            self._held += size
        return has

    def _clear(self, wave: _Wave) -> None:
        """Nothing of this wave waits to be sent up any more."""
        self._held -= wave.held
        wave.has, wave.lost, wave.answers, wave.held, wave.is_cut = "", "", [], 0, False

    def gone(self, link: Link) -> None:
        """A link has ended: no more answers come from it, and none can be sent there."""
        for wave in self._waves.values():
            if wave.source is link:
                wave.is_over = True
                self._clear(wave)
            if wave.awaited.pop(link.id, None) is not None:
                wave.is_cut = wave.question is not None
                self._tell(wave)

    def _tell(self, wave: _Wave, is_late: bool = False) -> None:
        """Send the answers up once all are there, or those that are there if it `is_late`."""
        is_done = wave.is_settled and not wave.awaited
        if wave.is_over:
            return
        if wave.source is None:
            if wave.question is not None:
                self._tell_asker(wave, wave.question.name, is_done)
            elif wave.place is not None and (wave.has or wave.lost):
                self.on_names(wave.place, wave.has, wave.lost)
        elif not (is_done or (is_late and self._has_news(wave))) or wave.source.congested:
            return
        else:
            while len(wave.answers) > _PAGE:
                page, wave.answers = wave.answers[:_PAGE], wave.answers[_PAGE:]
                self.spread.links.send(wave.source, wire.Echo(wave.name, more=True, answers=page))
            echo = wire.Echo(wave.name, wave.has, wave.lost, not is_done, wave.answers, wave.is_cut)
            self.spread.links.send(wave.source, echo)
        self._clear(wave)
        wave.is_over = is_done

    @staticmethod
    def _has_news(wave: _Wave) -> bool:
        return bool(wave.has or wave.lost or wave.answers or wave.is_cut)

    def _tell_asker(self, wave: _Wave, question: str, is_done: bool) -> None:
        """Report what has come of one of our own questions."""
        if wave.answers:
            self._on_answers(question, wave.name, wave.answers)
        if wave.is_cut:
            self._on_cut(question)
        if is_done:
            self._on_done(question, wave.name)

    def _tick(self) -> None:
        self._ticking = None
        for wave in [*self._waves.values()]:
            if not wave.is_over:
                self._look(wave)
            if wave.until <= self.turn.now:
                self._end(wave)
            else:
                self._tell(wave, is_late=True)
        if self._waves:
            self._ticking = self.turn.timers.after(TICK, self._tick)

    def _end(self, wave: _Wave) -> None:
        """The time of a wave is up: send up what is there, and forget it."""
        del self._waves[wave.name]
        wave.is_settled = True
        wave.awaited.clear()
        self._tell(wave, is_late=True)
        self._clear(wave)
        if wave.question is not None and wave.source is not None:
            self._on_late(wave.question.name, wave.name)

    def expire(self) -> None:
        """Forget limits of peers that have sent no wave for a while."""
        self._rates.expire(self.turn.now)


def _knows_waves(link: Link) -> bool:
    record = link.record
    return record is not None and level_of(record.more) >= TALKS
