"""Segments: the append-only files next to the index that hold the lines of a log.

Turns are appended to the last segment until it reaches MAX_SEGMENT_BYTES, and then a new segment is started. Written
data is never modified. A segment is deleted when it has no live entries (`store.log.compaction`).
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.store.log.segmentformat import SegmentRecord, TurnChanges, encode_record, parse_records
from twisted_p2p.system import disk

MAX_SEGMENT_BYTES = 8_388_608
"""The size at which a segment is full, in a log whose retention limit is at least SEGMENTS_PER_LOG times as large."""
SEGMENTS_PER_LOG = 32
_MIN_SEGMENT_BYTES = 65_536
STREAM_BYTES = 512
"""Minimum segment size per stream. The snapshot at the start of a segment takes about a quarter of that."""
_OFFSET_BITS = 32
"""A location is a segment number, followed by this many bits for the offset in the segment."""
_MAX_OPEN_FILES = 16
"""Maximum number of open segment files."""
_MAX_LINE_BYTES = 1 << 28
"""A line length above this limit can only result from damage."""
_SECTOR = 4_096
_MAX_READ_GAP, _MAX_READ_BYTES = 4_096, 1_048_576
"""Lines at most _MAX_READ_GAP bytes apart are fetched in one read, of at most _MAX_READ_BYTES."""


def make_location(number: int, offset: int = 0) -> int:
    """Encode a segment number and an offset as a location."""
    return (number << _OFFSET_BITS) + offset


def segment_bytes(retention_bytes: int, streams: int) -> int:
    """Return the size at which a segment is full.

    Args:
        retention_bytes: The retention limit of the log.
        streams: The number of streams in the log.
    """
    return max(
        min(MAX_SEGMENT_BYTES, max(retention_bytes // SEGMENTS_PER_LOG, _MIN_SEGMENT_BYTES)), STREAM_BYTES * streams
    )


def segment_number(location: int) -> int:
    """Return the segment number of a location."""
    return location >> _OFFSET_BITS


def list_segments(path: Path) -> dict[int, Path]:
    """Return the paths of an index's segments by number, in ascending order."""
    pattern = re.compile(re.escape(path.name) + r"-(\d{8})")
    with contextlib.suppress(FileNotFoundError):
        found = {int(match[1]): each for each in path.parent.iterdir() if (match := pattern.fullmatch(each.name))}
        return dict(sorted(found.items()))
    return {}


@attrs.define(eq=False, repr=False)
class SegmentFiles:
    """Reads and appends to the segment files of one log.

    Attributes:
        number, size: The number (0 if there is none yet) and size of the segment that is being written.
    """

    path: Path
    number: int = 0
    size: int = 0
    _files: dict[int, int] = attrs.field(factory=dict)

    def path_of(self, number: int) -> Path:
        """Return the path of a segment."""
        return self.path.with_name(f"{self.path.name}-{number:08}")

    @property
    def end(self) -> int:
        """The location at which the next turn will be written."""
        return make_location(self.number, self.size)

    def _file(self, number: int) -> int:
        file = self._files.get(number)
        if file is None:
            if len(self._files) >= _MAX_OPEN_FILES:
                self.close()
            file = self._files[number] = disk.open_file(self.path_of(number), os.O_RDWR)
        return file

    # --- writing

    def begin_next(self) -> None:
        """Create the next segment, and append to it from now on."""
        path = self.path_of(self.number + 1)
        file = disk.open_file(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        # The umask may have removed even the owner's permissions.
        disk.set_mode(file, 0o600)
        self.number, self.size = self.number + 1, 0
        self._files[self.number] = file

    def append(self, turn: TurnChanges, lines: Sequence[bytes], is_synced: bool) -> int:
        """Append a turn, and return the location of its first line. A failed write is truncated away.

        Args:
            is_synced: Whether to fsync the segment.
        """
        data, begin = encode_record(turn, lines)
        file, done = self._files.get(self.number) or self._file(self.number), 0
        try:
            while done < len(data):
                done += disk.write_at(file, data[done:] if done else data, self.size + done)
            if is_synced:
                disk.sync(file)
        except OSError:
            self.truncate(self.end)
            raise
        location = make_location(self.number, self.size + begin)
        self.size += len(data)
        return location

    def truncate(self, location: int) -> None:
        """Truncate the current segment at `location`."""
        self.size = location - make_location(self.number)
        with contextlib.suppress(OSError):
            os.ftruncate(self._file(self.number), self.size)

    # --- reading

    def read(self, locations: Sequence[tuple[int, int]]) -> list[bytes]:
        """Read lines, given as (location, length). An unreadable line yields wrong bytes, which fail their checksum."""
        lines, group, first, end = list[bytes](), list[tuple[int, int]](), 0, 0
        for location, length in locations:
            if not 0 <= length <= _MAX_LINE_BYTES:
                location, length = 0, 0  # an empty read
            if group and not (end <= location <= end + _MAX_READ_GAP and location + length - first <= _MAX_READ_BYTES):
                lines += self._read(first, end, group)
                group.clear()
            if not group:
                first = location
            group.append((location, length))
            end = location + length
        return lines + self._read(first, end, group)

    def _read(self, first: int, end: int, locations: Sequence[tuple[int, int]]) -> list[bytes]:
        """Fetch neighbouring lines between the locations `first` and `end` in one read."""
        if not locations:
            return []
        number = segment_number(first)
        try:
            data = disk.read_at(self._file(number), end - first, first - make_location(number))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EIO):
                raise
            if len(locations) > 1:
                # Retry line by line, so that a bad sector loses only the lines in it.
                return [line for each in locations for line in self._read(each[0], sum(each), [each])]
            data = b""
        return [data[location - first : location - first + length] for location, length in locations]

    def turns(self, location: int) -> Iterator[tuple[SegmentRecord | None, int]]:
        """Yield the records from `location` on, each with the location of its lines. None marks a damaged region.

        A torn write at the very end was never committed, and is skipped.
        """
        waiting: tuple[SegmentRecord | None, int] | None = None
        for number, path in list_segments(self.path).items():
            if number < segment_number(location):
                continue
            offset = location - make_location(number) if number == segment_number(location) else 0
            for record in parse_records(self._read_from(number, offset, path.stat().st_size)):
                if waiting is not None:
                    yield waiting
                waiting = record, make_location(number, offset + (0 if record is None else record.begin))
        if waiting is not None and waiting[0] is not None and not waiting[0].damaged:
            yield waiting

    def _read_from(self, number: int, offset: int, size: int) -> bytes:
        """Read a segment from `offset` on, with zeros in place of unreadable sectors."""
        file, parts, read_size = self._file(number), list[bytes](), size
        while offset < size:
            try:
                part = disk.read_at(file, min(read_size, size - offset), offset)
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                if read_size > _SECTOR:
                    read_size = _SECTOR
                    continue
                part = bytes(min(_SECTOR, size - offset))
            if not part:
                break
            parts.append(part)
            offset += len(part)
        return b"".join(parts)

    def resume_at(self, location: int) -> None:
        """Continue appending at `location`, and discard all data after it."""
        self.number, self.size = segment_number(location), location - make_location(segment_number(location))
        found = list_segments(self.path)
        for number in found:
            if number > self.number:
                self.remove(number)
        if self.number in found:
            self.size = min(self.size, found[self.number].stat().st_size)
            self.truncate(self.end)

    # --- file management

    def size_of(self, number: int) -> int:
        """Return the size of a segment in bytes, or 0 if it is missing."""
        try:
            return self.path_of(number).stat().st_size
        except FileNotFoundError:
            return 0

    def reaches(self, location: int) -> bool:
        """Return whether the segment of `location` exists and extends at least to that location."""
        return make_location(segment_number(location), self.size_of(segment_number(location))) >= location

    def sync(self, first: int) -> None:
        """Fsync the segments from number `first` on, and their folder."""
        for number in list_segments(self.path):
            if number >= first:
                disk.sync(self._file(number))
        disk.sync_folder(self.path.parent)

    def rewrite(self, first: int) -> None:
        """Write the files from number `first` on again, unchanged, and sync them.

        After a failed write-back, Linux keeps the data in its page cache, but does not retry by itself.
        """
        for number, path in list_segments(self.path).items():
            if number >= first:
                data, done = memoryview(self._read_from(number, 0, path.stat().st_size)), 0
                while done < len(data):
                    done += disk.write_at(self._file(number), data[done:], done)
        self.sync(first)

    def remove(self, number: int) -> None:
        """Delete a segment that has no live entries."""
        file = self._files.pop(number, None)
        if file is not None:
            os.close(file)
        with contextlib.suppress(OSError):
            self.path_of(number).unlink(missing_ok=True)

    def close(self) -> None:
        """Close all open segment files."""
        for file in self._files.values():
            os.close(file)
        self._files.clear()
