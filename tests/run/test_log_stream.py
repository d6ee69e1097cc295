"""Tests for the log of twistd in the foreground."""

import os
from pathlib import Path

from twisted.logger import LogEvent, Logger, LogPublisher, formatEvent
from twisted.python import log
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.run.log_stream import error_line, text_log, without_port_notices


class PortNoticeTests(SynchronousTestCase):
    """Tests for `without_port_notices`."""

    def setUp(self) -> None:
        self.events: list[LogEvent] = []
        self.observer = without_port_notices(self.events.append)

    def shown(self, *lines: str) -> list[str]:
        """Log lines as Twisted's ports do, and return those that pass the filter."""
        legacy = log.LogPublisher(publishPublisher=LogPublisher(self.observer))
        for line in lines:
            legacy.msg(line)
        return [formatEvent(event) for event in self.events]

    def test_own_factories_and_closed_ports_are_omitted(self) -> None:
        lines = (
            "LinkFactory starting on 5050",
            "LinkFactory (TLS) starting on 5050",
            "QuietSite (HttpConnectionLimiter) starting on 8080",
            "QuietSite starting on '/a b/control'",
            "_SpliceFactory starting on 2222",
            "(TCP Port 5050 Closed)",
            "(UNIX Port /a b/control Closed)",
            "Unable to write to plugin cache /opt/twisted/plugins/dropin.cache: error number 30",
        )
        self.assertEqual(self.shown(*lines), [])

    def test_ports_of_an_application_and_of_lan_discovery_are_shown(self) -> None:
        lines = ["Site starting on 8000", "LAN discovery (UDP) starting on 5050", "LinkFactory has failed"]
        self.assertEqual(self.shown(*lines), lines)

    def test_output_of_an_application_is_never_omitted(self) -> None:
        Logger(observer=self.observer).info("{log_io}", log_io="(TCP Port 1 Closed)")  # twistd logs `print` like this
        self.assertEqual(self.shown(), ["(TCP Port 1 Closed)"])


class JournalTests(SynchronousTestCase):
    def logged(self, is_journal: bool) -> list[str]:
        with open(path := self.mktemp(), "w", encoding="utf-8") as file:
            found = os.fstat(file.fileno())
            self.patch(os, "environ", {"JOURNAL_STREAM": f"{found.st_dev}:{found.st_ino + (not is_journal)}"})
            logger = Logger("p2p", observer=text_log(file))
            logger.info("joined")
            logger.warn("two\nlines")
            print(error_line("failed", file), file=file)
        return Path(path).read_text(encoding="utf-8").splitlines()

    def test_each_line_has_a_priority_and_no_timestamp(self) -> None:
        self.assertEqual(self.logged(True), ["<6>[p2p#info] joined", "<4>[p2p#warn] two", "<4>lines", "<3>p2p: failed"])

    def test_inherited_variable_does_not_change_the_format_of_another_stream(self) -> None:
        first, *_, last = self.logged(False)
        self.assertRegex(first, r"^\d{4}-\S+ \[p2p#info\] joined")
        self.assertEqual(last, "p2p: failed")
