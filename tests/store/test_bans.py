"""Tests for the ban list, and for the command that shows and edits it."""

import contextlib
import io
import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import IS_WINDOWS
from twisted_p2p.cli.offline_bans import main
from twisted_p2p.core.actions import Banned
from twisted_p2p.errors import DataDirError
from twisted_p2p.store.bans import BansFile
from twisted_p2p.store.datadir import DataDir

PEER = "ab" * 32
FAR = 4_000_000_000.0


class FileCase(SynchronousTestCase):
    """Provides a data directory that no peer has open."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        DataDir.open(self.folder).close()
        self.file = BansFile(self.folder / "bans")


class BansFileTests(FileCase):
    """Reading and writing the file."""

    def test_missing_file_means_no_bans(self) -> None:
        self.assertEqual(self.file.read(), [])

    def test_add_replaces_same_subject_and_drops_expired_bans(self) -> None:
        self.file.add(Banned(PEER, 1000.5, "flooding"), 0.0, 1000)
        self.file.add(Banned("2001:db8::1", 2000.0, "bad-frame"), 0.0, 1000)
        self.assertEqual(
            self.file.read(), [Banned(PEER, 1001.0, "flooding"), Banned("2001:db8::1", 2000.0, "bad-frame")]
        )
        self.file.add(Banned(PEER, 3000.0, "bad-frame"), 2500.0, 1000)
        self.assertEqual(self.file.read(), [Banned(PEER, 3000.0, "bad-frame")])
        if not IS_WINDOWS:  # Windows has access lists
            self.assertEqual(self.file.path.stat().st_mode & 0o777, 0o600)

    def test_full_list_keeps_new_ban_and_longest_lasting_bans(self) -> None:
        for number in (5.0, 3.0, 4.0, 1.0):
            self.file.add(Banned(f"192.0.2.{number:.0f}", number, "flooding"), 0.0, 3)
        self.assertEqual([ban.until for ban in self.file.read()], [4.0, 5.0, 1.0])

    def test_file_saved_in_another_encoding_is_read(self) -> None:
        """A user may remove a line with any editor."""
        ban = Banned("192.0.2.1", FAR, "bad-frame")
        self.file.write([ban])
        text = self.file.path.read_text(encoding="utf-8")
        for data in (text.replace("\n", "\r\n").encode("utf-8-sig"), text.encode("utf-16")):
            self.file.path.write_bytes(data)
            self.assertEqual(self.file.read(), [ban])
        self.file.path.write_bytes(text.encode("utf-16-le"))
        self.assertIn("UTF-16", str(self.assertRaises(DataDirError, self.file.read)))

    def test_reason_with_spaces_and_accents_is_stored_as_one_word(self) -> None:
        """Released versions refuse to start if a line has more than three words."""
        ban = Banned(PEER, FAR, "dépense double + 100%")
        self.file.add(ban, 0.0, 1000)
        self.assertEqual(
            (self.file.read(), len(self.file.path.read_text(encoding="utf-8").splitlines()[1].split())), ([ban], 3)
        )

    def test_lift_accepts_any_notation(self) -> None:
        self.file.write([Banned(PEER, FAR, "flooding"), Banned("2001:db8::1", FAR, "bad-frame")])
        self.assertTrue(self.file.lift(PEER.upper()))
        self.assertTrue(self.file.lift("[2001:DB8:0::1]"))
        self.assertEqual(self.file.read(), [])

    def test_lift_removes_only_the_given_ban(self) -> None:
        self.file.write([Banned(PEER, FAR, "flooding"), Banned("192.0.2.1", FAR, "bad-frame")])
        self.assertTrue(self.file.lift(PEER))
        self.assertFalse(self.file.lift(PEER))
        self.assertEqual([ban.subject for ban in self.file.read()], ["192.0.2.1"])

    def test_comments_are_skipped_and_invalid_lines_are_reported_by_number(self) -> None:
        self.file.path.write_text(f"# mine\n\n{PEER} 2096-10-02T07:06:40+00:00 manual\n", encoding="utf-8")
        self.assertEqual(self.file.read(), [Banned(PEER, FAR, "manual")])
        last, foreign = f"{PEER} 9999-12-31T23:59:59-14:00 flooding", "é 2096-10-02T07:06:40+00:00 manual"
        wrong = ("x", "a b c", f"{PEER} tomorrow flooding", f"{PEER} 9999-99-99 flooding", "\xff \xff \xff")
        for line in (*wrong, last, foreign):
            self.file.path.write_text(f"# mine\n{line}\n", encoding="utf-8")
            error = self.assertRaises(DataDirError, self.file.read)
            self.assertIn("Line 2 of ", str(error))

    def test_directory_in_place_of_file_raises_data_dir_error(self) -> None:
        self.file.path.mkdir()
        self.assertRaises(DataDirError, self.file.read)
        self.assertRaises(DataDirError, self.file.add, Banned(PEER, FAR, "flooding"), 0.0, 1000)


class BansCommandTests(FileCase):
    """`python -m twisted_p2p.cli.offline_bans`."""

    def run_command(self, *arguments: str) -> tuple[int, str, str]:
        """Run the command, and return its exit code, stdout and stderr."""
        out, err = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            code = main([str(self.folder), *arguments])
        return code, out.getvalue(), err.getvalue()

    def test_command_lists_only_unexpired_bans(self) -> None:
        self.file.write([Banned(PEER, FAR, "flooding"), Banned("192.0.2.1", 5.0, "bad-frame")])
        self.assertEqual(self.run_command(), (0, f"{PEER} 2096-10-02T07:06:40+00:00 flooding\n", ""))

    def test_lifting_a_missing_ban_exits_with_1(self) -> None:
        self.file.write([Banned(PEER, FAR, "flooding")])
        self.assertEqual(self.run_command("--lift", PEER), (0, "", ""))
        self.assertEqual(self.run_command("--lift", PEER), (1, "", f"{PEER} is not banned.\n"))
        self.assertEqual(self.file.read(), [])

    def test_lift_accepts_id_prefix_capitals_whitespace_and_any_address_notation(self) -> None:
        for typed, subject in (
            (PEER.upper(), PEER),
            (PEER[:8], PEER),
            (f" {PEER[:4].upper()}\n", PEER),
            ("2001:DB8:0::1", "2001:db8::1"),
            ("::ffff:192.0.2.7", "192.0.2.7"),
            ("192.0.2.7 ", "192.0.2.7"),
        ):
            self.file.write([Banned(subject, FAR, "flooding"), Banned("192.0.2.70", FAR, "flooding")])
            self.assertEqual(self.run_command("--lift", typed), (0, "", ""), typed)
            self.assertEqual([ban.subject for ban in self.file.read()], ["192.0.2.70"])

    def test_short_or_ambiguous_prefix_lifts_nothing(self) -> None:
        """Addresses never match by prefix."""
        other = PEER[:8] + "0" * 56
        self.file.write([Banned(subject, FAR, "flooding") for subject in (PEER, other, "192.0.2.7")])
        for typed in (PEER[:3], PEER[:8], "192.0.2", "", " "):
            self.assertEqual(self.run_command("--lift", typed)[0], 1, typed)
        self.assertEqual(len(self.file.read()), 3)

    def test_lift_on_running_peer_explains_how_to_reload(self) -> None:
        self.file.write([Banned(PEER, FAR, "flooding")])
        with contextlib.closing(DataDir.open(self.folder)):
            code, out, _ = self.run_command("--lift", PEER)
        self.assertEqual(
            (code, out), (0, f"The peer is running. To apply the change now, run: kill -HUP {os.getpid()}\n")
        )

    def test_damaged_file_and_missing_data_directory_give_one_line_errors(self) -> None:
        self.file.path.write_text("x\n", encoding="utf-8")
        code, _, err = self.run_command()
        self.assertEqual((code, err), (1, f"Line 1 of {self.file.path} is not a valid ban. Remove or correct it.\n"))
        self.folder = Path(self.mktemp()).absolute()
        code, _, err = self.run_command()
        self.assertEqual((code, err), (1, f"{self.folder} is not a peer's data directory. Check the path.\n"))
