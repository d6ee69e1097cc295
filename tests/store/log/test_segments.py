"""Tests for the append-only segment files and their record format."""

from pathlib import Path
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.store.log.entries import A
from twisted_p2p.store.log.segments import (
    SegmentFiles,
    TurnChanges,
    encode_record,
    line_checksum,
    list_segments,
    make_location,
    parse_records,
)
from twisted_p2p.system import disk


def turn_of(number: int, *lines: bytes, is_part: bool = False) -> TurnChanges:
    """Return a turn that appends these lines to one stream."""
    entries = [(at, 1, at, 0, 1.5, False, line_checksum(line), len(line)) for at, line in enumerate(lines, 1)]
    return TurnChanges(
        number, is_part, (len(lines), 1, len(lines), 9), entries, [(*A, 1, 2, 1, 2, 1, 1, 9)], {}, {"epoch": 7}
    )


def numbers_in(data: bytes) -> list[int | None]:
    """Return the turn numbers of the records in `data`, with None for a damaged region."""
    return [None if record is None else record.turn.number for record in parse_records(data)]


class RecordTests(SynchronousTestCase):
    """The parser never returns a record that was not written."""

    def setUp(self) -> None:
        self.parts = [
            encode_record(turn_of(number, b"one", b"line %d" % number), [b"one", b"line %d" % number])[0]
            for number in range(1, 4)
        ]
        self.whole = b"".join(self.parts)

    def test_record_round_trips_with_offsets_of_its_lines(self) -> None:
        [first, second, _] = parse_records(self.whole)
        assert first is not None and second is not None
        expected: Any = turn_of(1, b"one", b"line 1")
        self.assertEqual([list(entry) for entry in first.turn.entries], [list(entry) for entry in expected.entries])
        self.assertEqual((first.turn.values, first.turn.totals, first.damaged), ({"epoch": 7}, (2, 1, 2, 9), set()))
        self.assertEqual(self.whole[second.begin : second.end], b"oneline 2")

    def test_truncated_data_yields_exactly_the_complete_records(self) -> None:
        for end in range(len(self.whole)):
            found = numbers_in(self.whole[:end])
            self.assertEqual(found, [1, 2, 3][: sum(end >= len(b"".join(self.parts[:n])) for n in (1, 2, 3))])

    def test_corrupt_byte_loses_only_its_line_or_turn(self) -> None:
        begin, end = len(self.parts[0]), len(self.parts[0] + self.parts[1])
        for at in range(begin, end):
            spoilt = bytearray(self.whole)
            spoilt[at] ^= 0x41
            found = [record for record in parse_records(bytes(spoilt)) if record is not None]
            if at < end - len(b"oneline 2"):
                self.assertEqual(numbers_in(bytes(spoilt)), [1, None, 3])
            else:
                self.assertEqual([record.damaged for record in found], [set(), {1 if at < end - 6 else 2}, set()])

    @given(st.binary(max_size=300))
    @example(encode_record(turn_of(9, b"one"), [b"one"])[0][:30])
    @example(encode_record(turn_of(9, b"one"), [b"one"])[0][:6])
    def test_parser_resynchronises_after_arbitrary_garbage(self, data: bytes) -> None:
        self.assertEqual(numbers_in(data + self.whole)[-3:], [1, 2, 3])
        self.assertLessEqual(len(numbers_in(data + self.whole)), 4)


class SegmentFilesTests(SynchronousTestCase):
    def setUp(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir(parents=True)
        self.files = SegmentFiles(folder / "log")
        self.addCleanup(self.files.close)
        self.files.begin_next()

    def test_lines_are_read_by_location_across_segments_in_any_order(self) -> None:
        places = []
        for number in range(1, 30):
            if number % 10 == 0:
                self.files.begin_next()
            line = b"%d" % number * (4_000 if number % 7 == 0 else 1)
            places.append((self.files.append(turn_of(number, line), [line], False), len(line), line))
        for chosen in (places, places[::-1], places[3:20:4], [places[5]] * 2, []):
            self.assertEqual(self.files.read([each[:2] for each in chosen]), [line for _, _, line in chosen])
        self.files.remove(2)
        found = self.files.read([each[:2] for each in places])
        self.assertEqual([line == each[2] for line, each in zip(found, places, strict=True)].count(False), 10)

    def test_failed_append_is_truncated_and_next_turn_replaces_it(self) -> None:
        self.files.append(turn_of(1, b"1"), [b"1"], False)
        end = self.files.end

        write = disk.write_at

        def half(file: int, data: bytes, begin: int) -> int:
            write(file, data[: len(data) // 2], begin)
            raise OSError(28, "No space left on device")

        patch = self.patch(disk, "write_at", half)
        self.assertRaises(OSError, self.files.append, turn_of(2, b"2"), [b"2"], False)
        patch.restore()
        self.assertEqual((self.files.end, self.files.path_of(1).stat().st_size), (end, end - make_location(1)))
        self.files.append(turn_of(2, b"two"), [b"two"], False)
        self.assertEqual([found[0] and found[0].turn.number for found in self.files.turns(0)], [1, 2])

    def test_short_writes_are_continued(self) -> None:
        write = disk.write_at
        self.patch(disk, "write_at", lambda file, data, begin: write(file, data[:7], begin))
        place = self.files.append(turn_of(1, b"a line"), [b"a line"], False)
        self.assertEqual(self.files.read([(place, 6)]), [b"a line"])

    def test_files_with_similar_names_are_not_segments(self) -> None:
        for name in ("log-wal", "log-1", "log-000000012", "logs-00000002", "log-00000003"):
            (self.files.path.parent / name).touch()
        self.assertEqual([*list_segments(self.files.path)], [1, 3])
