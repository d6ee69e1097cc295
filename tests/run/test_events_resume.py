"""Tests for reading the end of an events file, which may be truncated or corrupt."""

import json
import os
from pathlib import Path
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.run.events_resume import BLOCK_SIZE, complete_lines_size, last_cursor, lines_backwards
from twisted_p2p.system import disk


class FileCase(SynchronousTestCase):
    """Base class with helpers that create files."""

    def open(self, data: bytes) -> int:
        """Return a descriptor for a new file that contains `data`."""
        path = self.mktemp()
        Path(path).write_bytes(data)
        fd = disk.open_file(path, os.O_RDONLY)
        self.addCleanup(os.close, fd)
        return fd

    def cursor(self, *lines: Any) -> int | None:
        """Return the last cursor of a file with these lines."""
        data = b"".join(line if isinstance(line, bytes) else json.dumps(line).encode() + b"\n" for line in lines)
        fd = self.open(data)
        return last_cursor(fd, complete_lines_size(fd))


class LastCursorTests(FileCase):
    """Tests for finding the cursor at which a restarted peer resumes."""

    def test_last_line_with_a_cursor_is_used(self) -> None:
        self.assertEqual(self.cursor({"cursor": 5}, {"event": "gap", "cursor": 7}, {"event": "left"}), 7)

    def test_file_without_cursors_gives_none(self) -> None:
        self.assertIsNone(self.cursor())
        self.assertIsNone(self.cursor({"event": "left"}, {"event": "joined"}))
        self.assertIsNone(self.cursor(b"\n\nsome text\n[5]\n5\n"))

    def test_nested_invalid_and_unparsable_cursors_are_ignored(self) -> None:
        nested = {"event": "left", "message": {"cursor": 9}}
        for line in (nested, {"cursor": "9"}, b'{"cursor":9\n', b"\0\0\0\n", {"cursor": 0}):
            self.assertEqual(self.cursor({"cursor": 5}, line), 5)

    def test_incomplete_last_line_is_ignored(self) -> None:
        self.assertEqual(self.cursor({"cursor": 5}, b'{"cursor":9}'), 5)
        self.assertIsNone(self.cursor(b'{"cursor":9}'))
        for data, size in ((b"", 0), (b"a", 0), (b"a\n", 2), (b"a\nb", 2), (b"\n" + b"x" * 3 * BLOCK_SIZE, 1)):
            self.assertEqual(complete_lines_size(self.open(data)), size)


class LinesBackwardsTests(FileCase):
    """Tests for reading a file backwards."""

    @settings(deadline=None)
    @given(lines=st.lists(st.binary(max_size=9).map(lambda line: line.replace(b"\n", b"")), max_size=9))
    @example(lines=[b"one", b"", b"7 bytes", b"6bytes", b"end"])
    def test_lines_do_not_depend_on_the_block_size(self, lines: list[bytes]) -> None:
        data = b"\n".join(lines)
        fd = self.open(data)
        expected = [line for line in data.split(b"\n")[::-1] if len(line) <= 6] if data else [b""]
        for block in range(1, 7):
            self.assertEqual([*lines_backwards(fd, len(data), block, 6)], expected)
            self.assertEqual(complete_lines_size(fd, block), data.rfind(b"\n") + 1)
