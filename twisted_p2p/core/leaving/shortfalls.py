"""Passes on from one leaving peer to the next which bundles other members lack.

The last peer to leave may never have been a neighbour of a restarting server. These notes let it report what that
server will miss. They cause no wait.
"""

from collections.abc import Iterable, Mapping

import attrs

from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.core.leaving.copies import Holder, NeighbourCopies
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.protected_bundles import Stream
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire import NUMBER_MAX
from twisted_p2p.core.wire.frames import MAX_NOTES, NOTE_KEY_LENGTH, LeaveNote

_STORED = ""
"""The key of the note with the highest positions of all departed peers that have a data directory."""
_CRASHED = "!"
"""Begins the key of the note with a crashed peer's positions. That peer also lacks the streams that begin later."""
_MAX_POSITIONS = 256
"""The most positions in a note, and in a frame."""


def _crash_key(peer: str) -> str:
    return (_CRASHED + peer)[:NOTE_KEY_LENGTH]


def _is_absence(key: str) -> bool:
    return key == _STORED or key.startswith(_CRASHED)


@attrs.frozen
class _Note:
    until: float
    positions: dict[Stream, int]


@attrs.define(eq=False, repr=False)
class Shortfalls:
    """The notes, by id prefix. A peer's note lists the streams in which it was behind, or none once it has left."""

    turn: TurnContext
    log: IMessageLog
    copies: NeighbourCopies
    _notes: dict[str, _Note] = attrs.field(factory=dict)

    def observe(self, link: Link, ends: Mapping[Stream, int]) -> None:
        """Note that a neighbour is leaving, and what it has stored; or else which of `ends` it has not reached."""
        copies, key, ttl = self.copies, link.peer[:NOTE_KEY_LENGTH], self.turn.config.paused_timeout
        holder = copies.holders.get(link.peer)
        if holder is None or holder.link is not link:
            return
        # The record of a departure can overtake the frame that tells the kind of log.
        keeps_log = copies.may_restart(link) and (link.is_leaving or link.end is not None)
        if keeps_log:
            self._merge(_STORED, ttl, self._positions_of(holder))
        if link.is_volatile or keeps_log:
            self._merge(key, ttl, {})
        elif holder.has_crashed:
            self._merge(_crash_key(link.peer), ttl, self._positions_of(holder))
        elif behind := {stream: seq for stream, seq in holder.lacks.items() if seq < ends.get(stream, 1)}:
            self._merge(key, ttl, behind)

    def _positions_of(self, holder: Holder) -> dict[Stream, int]:
        return {stream: holder.lacks.get(stream, self.copies.positions.of(stream)) for stream in self._recent()}

    def on_link_live(self, link: Link) -> None:
        """Drop the notes on a new neighbour, whose own positions are more recent."""
        self._notes.pop(_crash_key(link.peer), None)
        if not link.is_leaving:
            self._notes.pop(link.peer[:NOTE_KEY_LENGTH], None)

    def on_notes(self, notes: Iterable[LeaveNote]) -> None:
        """Take over the notes of a leaving neighbour."""
        own = self.copies.membership.signer.peer
        for key, ttl, positions in notes:
            if key not in (own[:NOTE_KEY_LENGTH], _crash_key(own)):
                self._merge(key, ttl, {(origin, epoch): seq for origin, epoch, seq in positions})

    def encode(self) -> list[LeaveNote]:
        """Return the notes for the neighbours that remain."""
        found, room = list[LeaveNote](), _MAX_POSITIONS
        for key, note in sorted(self._current().items()):
            if len(note.positions) <= room:
                room -= len(note.positions)
                positions = [(*stream, seq) for stream, seq in note.positions.items()]
                found.append((key, int(min(note.until - self.turn.now, NUMBER_MAX)), positions))
        return found

    def find_unstored(self, known: Mapping[Stream, range], ends: Mapping[Stream, int]) -> dict[Stream, range]:
        """Add to `known` the recent bundles that a member lacks, and remove those that one has stored.

        Args:
            ends: Our positions when we began to leave. Later bundles count only for a member that has stopped.
        """
        return self._find(self._current(), known, ends)

    def find_missed(self, ends: Mapping[Stream, int]) -> dict[Stream, range]:
        """Return the recent bundles that stopped or crashed members lack. A slow member may still be receiving them."""
        return self._find({key: note for key, note in self._current().items() if _is_absence(key)}, {}, ends)

    def _find(
        self, notes: Mapping[str, _Note], known: Mapping[Stream, range], ends: Mapping[Stream, int]
    ) -> dict[Stream, range]:
        stored = notes[_STORED].positions if _STORED in notes else {}
        firsts = self._recent() if notes else {}
        if _STORED in notes:
            # The sender of a later bundle may have left without knowing of the stopped member.
            ends = {**ends, **{stream: self.copies.positions.of(stream) for stream in firsts}}
        else:
            for stream, first in firsts.items():
                behind = (
                    note.positions.get(stream, first if key.startswith(_CRASHED) else ends.get(stream, 1))
                    for key, note in notes.items()
                )
                firsts[stream] = max(first, min(behind))
        firsts |= {stream: seqs.start for stream, seqs in known.items()}
        found = {each: range(max(first, stored.get(each, 1)), ends.get(each, 1)) for each, first in firsts.items()}
        return {stream: seqs for stream, seqs in found.items() if seqs}

    def _recent(self) -> dict[Stream, int]:
        return self.log.history(self.turn.now, self.turn.config.paused_timeout, None)

    def _current(self) -> dict[str, _Note]:
        """Return the valid notes. A peer that has left has not crashed, even if one of its links broke."""
        notes = {key: note for key, note in self._notes.items() if self.turn.now < note.until}
        refuted = {_crash_key(key) for key, note in notes.items() if not note.positions}
        return {key: note for key, note in notes.items() if key not in refuted}

    def _merge(self, key: str, ttl: float, positions: dict[Stream, int]) -> None:
        until = self.turn.now + min(ttl, self.turn.config.paused_timeout)
        if (old := self._notes.pop(key, None)) is not None and self.turn.now < old.until:
            until = max(until, old.until)
            if _is_absence(key) or (positions and old.positions):
                positions |= {stream: max(seq, positions.get(stream, 1)) for stream, seq in old.positions.items()}
            else:
                positions = {}
        self._notes[key] = _Note(until, dict([*positions.items()][:_MAX_POSITIONS]))
        if len(self._notes) > MAX_NOTES:
            peers = (each for each in self._notes if each != _STORED)
            del self._notes[min(peers, key=lambda each: self._notes[each].until)]
