"""No key or escape sequence keeps the console's editor from taking the lines that follow."""

import asyncio
import os
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only

REPORTS = "\x1b[31m", "\x1b[38;5;196m", "\x1b[0m", "\x1b[M", "\x1b[<0;1;1M", "\x1b[12;40R", "\x1b[?25l", "\x1b[2K"
REPORTS += ("\x1b(B\x1b[m",)  # tput sgr0
PASTE_START, PASTE_END = "\x1b[200~", "\x1b[201~"
LEFT, SHIFT_LEFT, CTRL_SPACE, CTRL_W = "\x1b[D", "\x1b[1;2D", "\x00", "\x17"


@posix_only("A Windows console edits lines itself.")
class KeyTests(SynchronousTestCase):
    def entered(self, *inputs):
        """Type each input, a list of reads, into one editor. Return the lines that each has entered."""
        from twisted_p2p.run.console.line_editor import LineEditor

        master, slave = os.openpty()
        self.addCleanup(os.close, master)
        results = []

        async def type_all():
            try:
                for reads in inputs:
                    for data in reads:
                        editor._keyboard.feed(data.encode())
                    results.append(editor._take_entered().decode().splitlines())
            finally:
                editor._application.exit()

        async def run():
            tasks = []
            await editor._application.run_async(lambda: tasks.append(asyncio.ensure_future(type_all())))
            await tasks[0]

        with open(slave, "w", encoding="utf-8") as terminal:
            editor = LineEditor(SimpleNamespace(callFromThread=lambda call: None), terminal, terminal)
            asyncio.run(run())
        return results

    def test_enter_and_text_work_after_every_key(self):
        from prompt_toolkit.input.ansi_escape_sequences import ANSI_SEQUENCES

        printable = [chr(number) for number in range(32, 127)]
        prefixed = [prefix + key for prefix in "\x1b\x18" for key in [*printable, "\x00", "\x18", "\x19", "\x1d"]]
        # Ctrl-Q inserts the next key literally. The terminal takes it for flow control.
        keys = [key for key in [*ANSI_SEQUENCES, *REPORTS, *prefixed] if key != "\x11"]
        # Enter arrives as a line feed, unless the terminal's ICRNL flag is off.
        for key, lines in zip(keys, self.entered(*([f"one two{key}\nnext\r"] for key in keys)), strict=True):
            self.assertEqual(lines[-1:], ["next"], repr(key))
        for key, lines in zip(keys, self.entered(*([f"one two{key}x next\r"] for key in keys)), strict=True):
            self.assertIn(" next", "".join(lines), repr(key))

    def test_pasted_escape_sequences_are_dropped_wherever_a_read_ends(self):
        for sequence in *REPORTS, PASTE_START, PASTE_END:
            text = f"a{sequence}bcde\rf\r"
            splits = [(text[:place], text[place:]) for place in range(len(text))]
            self.assertEqual(self.entered(*splits), [["abcde", "f"]] * len(splits), repr(sequence))

    def test_text_is_inserted_after_ctrl_space(self):
        self.assertEqual(self.entered([*f"ab{CTRL_SPACE}cd\r"], [*f"ab{CTRL_SPACE}\r"]), [["abcd"], ["ab"]])

    def test_selections_and_alt_keys_edit_the_line(self):
        typed = f"abc{CTRL_SPACE}{LEFT}{CTRL_W}\r", f"abc{SHIFT_LEFT}x\r", "one two\x1bbx\r", "\x1b3x\r"
        self.assertEqual(self.entered(*typed), [["ab"], ["abx"], ["one xtwo"], ["xxx"]])
