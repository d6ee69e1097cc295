"""Tests for the error on unsupported platforms."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.supported import UnsupportedPlatform, check, unsupported_reason


class SupportedTests(SynchronousTestCase):
    def test_current_platform_is_supported(self):
        self.assertEqual(unsupported_reason("linux", "cpython"), "")
        check()

    def test_message_names_unsupported_system_or_python(self):
        for found, words in (
            (("emscripten", "cpython"), "emscripten is not supported"),
            (("haiku", "cpython", False), "haiku is not supported"),
            (("darwin", "pypy"), "this is pypy"),
        ):
            self.assertIn(words, unsupported_reason(*found))

    def test_error_is_both_system_exit_and_exception(self):
        """It exits without a traceback, but `except Exception` catches it."""
        self.patch(sys, "platform", "emscripten")
        error = self.assertRaises(UnsupportedPlatform, check)
        self.assertIsInstance(error, SystemExit)
        self.assertIsInstance(error, Exception)
        self.assertIn("emscripten", str(error.code))
