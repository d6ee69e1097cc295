"""`p2p` uses UTF-8 in terminals, pipes and files, whatever the locale, and measures text in terminal columns."""

import contextlib
import io

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.entrypoint import main
from twisted_p2p.cli.formatting import padded


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


class EncodingTests(SynchronousTestCase):
    def test_output_is_utf8_in_a_pipe_and_in_a_terminal(self) -> None:
        for kind in io.TextIOWrapper, Terminal:
            out, err = io.TextIOWrapper(io.BytesIO(), "cp1252"), kind(data := io.BytesIO(), "cp1252")
            with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), self.assertRaises(SystemExit):
                main(["Köln"])
            err.flush()
            self.assertIn("Köln".encode(), data.getvalue())
            self.assertEqual(out.encoding, "utf-8")

    def test_wide_characters_and_joined_emoji_take_two_columns(self) -> None:
        for text in "ab", "漢", "e\u0301e", "\U0001f469\u200d\U0001f4bb":
            self.assertEqual(padded(text, 3), f"{text} ")
