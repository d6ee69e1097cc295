"""Tests for the error on unsupported platforms."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.supported import MIN_PYTHON, UnsupportedPlatform, check, unsupported_reason


class SupportedTests(SynchronousTestCase):
    def test_current_platform_is_supported(self):
        self.assertEqual(unsupported_reason("linux", "cpython", MIN_PYTHON), "")
        check()

    def test_message_names_unsupported_system_or_python(self):
        for found, words in (
            (("emscripten", "cpython", (3, 15)), "emscripten is not supported"),
            (("haiku", "cpython", (3, 15), False), "haiku is not supported"),
            (("linux", "cpython", (3, 13)), "or later, but this is CPython 3.13"),
            (("darwin", "pypy", (3, 15)), "this is PyPy 3.15"),
        ):
            self.assertIn(words, unsupported_reason(*found))

    def test_error_is_both_system_exit_and_exception(self):
        """It exits without a traceback, but `except Exception` catches it."""
        self.patch(sys, "platform", "emscripten")
        error = self.assertRaises(UnsupportedPlatform, check)
        self.assertIsInstance(error, SystemExit)
        self.assertIsInstance(error, Exception)
        self.assertIn("emscripten", str(error.code))
