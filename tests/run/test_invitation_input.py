"""Tests for reading an invitation with `--join -`."""

import os
import threading

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.invitation import Invitation
from twisted_p2p.errors import BadAddress
from twisted_p2p.run.invitation_input import MAX_PASTE_SIZE, read_join

LINE = Invitation([("192.168.7.2", 5050)], key=bytes(range(32)), founder=bytes(range(16))).line()


class InvitationInputTests(SynchronousTestCase):
    """Standard input keeps the invitation out of the process list, which other users can see."""

    def read(self, typed: bytes, text: str = "-") -> tuple[str, bytes]:
        """Return the result of `read_join` for this input, and the bytes left unread for the console."""
        # A pipe would block the writer: on Windows it holds only 4 KiB.
        with open(self.mktemp(), "w+b", buffering=0) as file:
            file.write(typed)
            file.seek(0)
            return read_join(text, file.fileno()), file.read()

    def test_lines_after_the_invitation_stay_unread(self) -> None:
        """The console gets the lines that follow an invitation or an address."""
        self.assertEqual(self.read(f" {LINE} \r\nhello\n".encode()), (LINE, b"hello\n"))
        self.assertEqual(self.read(b"\nhost:1\nhello\n"), ("host:1", b"hello\n"))

    def test_file_argument_is_refused_with_the_redirection_that_works(self) -> None:
        self.assertRaisesRegex(BadAddress, "- < FILE", self.read, b"", "@invitation.txt")

    def test_wrapped_or_quoted_invitation_is_read_to_its_end(self) -> None:
        """Reading continues over line breaks until the checksum matches."""
        mail = f"Hi Bob,\n\n> \u201c{LINE[:72]}\n>\n> {LINE[72:]}\u201d\nhello\n"
        self.assertEqual(self.read(mail.encode()), (LINE, b"hello\n"))

    def test_file_is_read_in_utf8_or_utf16_and_without_a_line_end(self) -> None:
        """PowerShell saves UTF-16, and Notepad may add a byte order mark."""
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            for end in ("", "\r\n", "\r"):
                self.assertEqual(self.read(f"{LINE}{end}".encode(encoding)), (LINE, b""))

    def test_error_does_not_quote_the_input(self) -> None:
        """Parts of an invitation contain parts of the key."""
        for typed in (b"", LINE[:70].encode(), LINE[20:45].encode() + b"\n", bytes(MAX_PASTE_SIZE + 5)):
            message = str(self.assertRaises(BadAddress, self.read, typed))
            self.assertIn("p2p:", message)
            self.assertNotIn(LINE[24:36], message)

    def test_truncated_invitation_on_an_open_pipe_times_out(self) -> None:
        """A user who pastes half an invitation gets an error, and does not wait for ever."""
        reading, writing = os.pipe()
        os.write(writing, f"{LINE[:70]}\n".encode())
        error = self.assertRaises(BadAddress, read_join, "-", reading, timeout=0.0)
        os.close(writing)
        for thread in threading.enumerate():
            if thread.name == "p2p --join":
                thread.join()
        os.close(reading)
        self.assertIn("damaged", str(error))

    def test_value_other_than_dash_is_returned_without_reading_stdin(self) -> None:
        self.assertEqual(self.read(b"hello\n", "host:1"), ("host:1", b"hello\n"))
