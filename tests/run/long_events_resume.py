"""The tests of `test_events_resume.py` that take too long for the unit suite."""

from tests.run.test_events_resume import FileCase
from twisted_p2p.run.events_resume import BLOCK_SIZE, LINE_MAX


class LastCursorTests(FileCase):
    """Tests for finding the cursor at which a restarted peer resumes."""

    def test_multi_block_line_is_read_and_overlong_line_is_skipped(self) -> None:
        self.assertEqual(
            self.cursor({"cursor": 3}, {"message": "x" * 3 * BLOCK_SIZE, "cursor": 5}, {"event": "left"}), 5
        )
        self.assertEqual(self.cursor({"cursor": 5}, {"message": "x" * LINE_MAX, "cursor": 9}), 5)
        self.assertEqual(self.cursor({"cursor": 5}, b"x" * (LINE_MAX + 2 * BLOCK_SIZE)), 5)
