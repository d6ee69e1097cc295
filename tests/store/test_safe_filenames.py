"""Tests for sanitising file names received from other peers."""

import os

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.store.safe_filenames import NAME_MAX, safe_name


class SafeNameTests(SynchronousTestCase):
    def test_ordinary_names_in_any_script_are_unchanged(self) -> None:
        for name in ("film.mkv", "Zoë's film (2).tar.gz", "映画.mkv", "a b", "console.log", "COM10.txt", "x.part"):
            self.assertEqual(safe_name(name, "other"), name)

    def test_dangerous_names_are_sanitised(self) -> None:
        """Covers path traversal, devices, hidden files and disguised extensions."""
        for name, safe in (
            ("../../etc/passwd", "passwd"),
            ("/etc/passwd", "passwd"),
            ("C:\\Windows\\system.ini", "system.ini"),
            ("\\\\server\\share\\x", "x"),
            ("C:x", "C_x"),
            ("..", "other"),
            (".", "other"),
            ("", "other"),
            ("///", "other"),
            (None, "other"),
            (5, "other"),
            ("a\0b", "ab"),
            ("a\nb", "ab"),
            ("CON", "_CON"),
            ("nul.txt", "_nul.txt"),
            ("com1", "_com1"),
            ("LPT¹.x", "_LPT¹.x"),
            ("CON .txt", "_CON .txt"),
            ("x:stream", "x_stream"),
            ("what?.txt", "what_.txt"),
            ("film.mkv. . ", "film.mkv"),
            (".bashrc", "_bashrc"),
            ("-rf", "_rf"),
            ("~", "_"),
            ("invoice\u202efdp.exe", "invoicefdp.exe"),
            ("\ud800.txt", "_txt"),
        ):
            self.assertEqual(safe_name(name, "other"), safe, repr(name))

    def test_long_name_is_shortened_and_keeps_its_extension(self) -> None:
        self.assertEqual(safe_name("é" * 500 + ".mkv", "other"), "é" * 98 + ".mkv")
        self.assertEqual(safe_name("a." + "b" * 500, "other"), "a." + "b" * 198)

    @given(st.text())
    @example("com1:")
    @example("a/.. /")
    @example(". .con")
    @example("\u00e9" * NAME_MAX + ".txt")
    def test_any_name_becomes_one_path_component_and_is_stable(self, name: str) -> None:
        safe = safe_name(name, "other")
        self.assertEqual(os.path.normpath(os.path.join(os.sep, "folder", safe)), os.sep + os.path.join("folder", safe))
        self.assertLessEqual(len(safe.encode()), NAME_MAX)
        self.assertNotIn("\\", safe)
        self.assertFalse(safe.startswith("."))
        self.assertEqual(safe_name(safe, "other"), safe)
