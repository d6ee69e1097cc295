"""The lines of a log, written once, in plain files beside the index, which knows where each of them is.

Turns are appended to the last file until it has SEGMENT bytes; then the next one is begun. What was written is never
changed. A file is removed when the log holds nothing of it any more (`store.log.compaction`).
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

import attrs

from twisted_p2p.store.log.records import Record, Turn, packed, records
from twisted_p2p.system import disk

SEGMENT = 8_388_608
"""Bytes from which on a file is not appended to, in a log that may keep FILES times as much, or more."""
FILES = 32
_LEAST = 65_536
STREAM_BYTES = 512
"""That a file has for each stream at least: it begins with a word about each, of a quarter of that."""
_BITS = 32
"""A place in the segments is the number of a file, and in so many bits the offset there."""
_OPEN = 16
"""Files that are open at most."""
_LONGEST = 1 << 28
"""Bytes of a line; what has more is none."""
_SECTOR = 4_096
_NEAR, _MUCH = 4_096, 1_048_576
"""Lines with so many bytes between them, or less, are read at once, but no more than so much."""


def place_of(number: int, offset: int = 0) -> int:
    """A place in the segments."""
    return (number << _BITS) + offset


def segment_bytes(kept: int, streams: int) -> int:
    """From which size on no more is appended to the files of a log.

    Args:
        kept: bytes of lines that it keeps at most.
        streams: that it has.
    """
    return max(min(SEGMENT, max(kept // FILES, _LEAST)), STREAM_BYTES * streams)


def number_at(place: int) -> int:
    """In which file a place is."""
    return place >> _BITS


def segments_of(path: Path) -> dict[int, Path]:
    """All files beside an index that are its segments, in order, by their numbers."""
    ours = re.compile(re.escape(path.name) + r"-(\d{8})")
    with contextlib.suppress(FileNotFoundError):
        found = {int(match[1]): each for each in path.parent.iterdir() if (match := ours.fullmatch(each.name))}
        return dict(sorted(found.items()))
    return {}


@attrs.define(eq=False, repr=False)
class Segments:
    """All files of one log.

    Attributes:
        number, size: the file that is written, 0 where there is none yet, and its size.
    """

    path: Path
    number: int = 0
    size: int = 0
    _files: dict[int, int] = attrs.field(factory=dict)

    def name(self, number: int) -> Path:
        """What a file is called."""
        return self.path.with_name(f"{self.path.name}-{number:08}")

    @property
    def end(self) -> int:
        """The place where the next turn will be."""
        return place_of(self.number, self.size)

    def _file(self, number: int) -> int:
        file = self._files.get(number)
        if file is None:
            if len(self._files) >= _OPEN:
                self.close()
            file = self._files[number] = disk.open_file(self.name(number), os.O_RDWR)
        return file

    # --- writing

    def begin_next(self) -> None:
        """Write to another file from now on."""
        path = self.name(self.number + 1)
        file = disk.open_file(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        # The umask may have taken away even what the owner needs.
        disk.set_mode(file, 0o600)
        self.number, self.size = self.number + 1, 0
        self._files[self.number] = file

    def append(self, turn: Turn, lines: Sequence[bytes], is_synced: bool) -> int:
        """Write a turn; the place of its first line. If that fails nothing of it stays.

        Args:
            is_synced: wait until it is on the disk.
        """
        data, begin = packed(turn, lines)
        file, done = self._file(self.number), 0
        try:
            while done < len(data):
                done += disk.write_at(file, data[done:] if done else data, self.size + done)
            if is_synced:
                disk.sync(file)
        except OSError:
            self.cut(self.end)
            raise
        place = self.end + begin
        self.size += len(data)
        return place

    def cut(self, place: int) -> None:
        """Take back what was written from there on."""
        self.size = place - place_of(self.number)
        with contextlib.suppress(OSError):
            os.ftruncate(self._file(self.number), self.size)

    # --- reading

    def read(self, places: Sequence[tuple[int, int]]) -> list[bytes]:
        """Lines, of each its place and its length. Of what can't be read comes something else, as after damage."""
        lines, group, first, end = list[bytes](), list[tuple[int, int]](), 0, 0
        for place, length in places:
            if not 0 <= length <= _LONGEST:
                place, length = 0, 0  # where nothing is
            if group and not (end <= place <= end + _NEAR and place + length - first <= _MUCH):
                lines += self._read(first, end, group)
                group.clear()
            if not group:
                first = place
            group.append((place, length))
            end = place + length
        return lines + self._read(first, end, group)

    def _read(self, first: int, end: int, places: Sequence[tuple[int, int]]) -> list[bytes]:
        """Lines that are near one another, between these places."""
        if not places:
            return []
        number = number_at(first)
        try:
            data = disk.read_at(self._file(number), end - first, first - place_of(number))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EIO):
                raise
            if len(places) > 1:
                # A sector that can't be read costs what is in it, and nothing else.
                return [line for each in places for line in self._read(each[0], sum(each), [each])]
            data = b""
        return [data[place - first : place - first + length] for place, length in places]

    def turns(self, place: int) -> Iterator[tuple[Record | None, int]]:
        """The records from a place on, each with the place of its lines; None where something was before the next one.

        A turn that was not written to its end, at the end of all, has never been.
        """
        waiting: tuple[Record | None, int] | None = None
        for number, path in segments_of(self.path).items():
            if number < number_at(place):
                continue
            offset = place - place_of(number) if number == number_at(place) else 0
            for record in records(self._rest(number, offset, path.stat().st_size)):
                if waiting is not None:
                    yield waiting
                waiting = record, place_of(number, offset + (0 if record is None else record.begin))
        if waiting is not None and waiting[0] is not None and not waiting[0].damaged:
            yield waiting

    def _rest(self, number: int, offset: int, size: int) -> bytes:
        """A file from there on, with zeros for sectors that can't be read."""
        file, parts, most = self._file(number), list[bytes](), size
        while offset < size:
            try:
                part = disk.read_at(file, min(most, size - offset), offset)
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                if most > _SECTOR:
                    most = _SECTOR
                    continue
                part = bytes(min(_SECTOR, size - offset))
            if not part:
                break
            parts.append(part)
            offset += len(part)
        return b"".join(parts)

    def go_on_at(self, place: int) -> None:
        """Write behind this place from now on; what is there is no turn."""
        self.number, self.size = number_at(place), place - place_of(number_at(place))
        found = segments_of(self.path)
        for number in found:
            if number > self.number:
                self.remove(number)
        if self.number in found:
            self.size = min(self.size, found[self.number].stat().st_size)
            self.cut(self.end)

    # --- the files

    def size_of(self, number: int) -> int:
        """Bytes that a file takes; 0 where it is missing."""
        try:
            return self.name(number).stat().st_size
        except FileNotFoundError:
            return 0

    def reaches(self, place: int) -> bool:
        """Whether the file of a place exists, and is long enough to end there or later."""
        return place_of(number_at(place), self.size_of(number_at(place))) >= place

    def sync(self, first: int) -> None:
        """Wait until all from this file on is on the disk."""
        for number in segments_of(self.path):
            if number >= first:
                disk.sync(self._file(number))
        disk.sync_folder(self.path.parent)

    def rewrite(self, first: int) -> None:
        """Write the files from number `first` on again, unchanged, and sync them.

        After a failed write-back, Linux keeps the data in its page cache, but does not retry by itself.
        """
        for number, path in segments_of(self.path).items():
            if number >= first:
                data, done = memoryview(self._rest(number, 0, path.stat().st_size)), 0
                while done < len(data):
                    done += disk.write_at(self._file(number), data[done:], done)
        self.sync(first)

    def remove(self, number: int) -> None:
        """Nothing of this file is held any more."""
        file = self._files.pop(number, None)
        if file is not None:
            os.close(file)
        with contextlib.suppress(OSError):
            self.name(number).unlink(missing_ok=True)

    def close(self) -> None:
        """Let go of the files."""
        for file in self._files.values():
            os.close(file)
        self._files.clear()
