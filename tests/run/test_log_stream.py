"""Tests for the log of twistd in the foreground."""

from twisted.logger import LogEvent, Logger, LogPublisher, formatEvent
from twisted.python import log
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.run.log_stream import without_port_notices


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
        )
        self.assertEqual(self.shown(*lines), [])

    def test_ports_of_an_application_and_of_lan_discovery_are_shown(self) -> None:
        lines = ["Site starting on 8000", "LAN discovery (UDP) starting on 5050", "LinkFactory has failed"]
        self.assertEqual(self.shown(*lines), lines)

    def test_output_of_an_application_is_never_omitted(self) -> None:
        Logger(observer=self.observer).info("{log_io}", log_io="(TCP Port 1 Closed)")  # twistd logs `print` like this
        self.assertEqual(self.shown(), ["(TCP Port 1 Closed)"])
