"""Tests for the debug lines about connections, and for the log level."""

import logging
from typing import Any

from twisted.logger import Logger, LogLevel, LogPublisher, formatEvent

from tests.logs import logged
from tests.net.memory import ServiceCase, encoded
from twisted_p2p.net.logs.log_limits import LOGGER_NAME, MAX_DEBUG_LINES
from twisted_p2p.net.logs.stdlib_logging import set_log_level


class DebugLogTests(ServiceCase):
    def setUp(self) -> None:
        super().setUp()
        logger = logging.getLogger(LOGGER_NAME)
        self.addCleanup(logger.setLevel, logger.level)
        self.events = logged(self)
        set_log_level(LogLevel.debug)

    def lines(self) -> list[str]:
        return [formatEvent(event) for event in self.events if event["log_level"] is LogLevel.debug]

    def test_join_is_explained_without_payloads(self) -> None:
        self.join()
        self.two.broadcast([encoded("confidential")])
        self.net.run(1)
        self.assertEqual(self.lines()[0], "p2p: Dial 1 to 127.0.0.1:5050.")
        self.assertEqual(self.lines().count("p2p: Link 1 has completed the handshake."), 2)
        self.assertNotIn("confidential", "".join(self.lines()))

    def test_failed_dial_and_closed_link_give_the_reason(self) -> None:
        self.two = self.net.service(5051, network="other")
        self.join()
        self.two.join([("127.0.0.1", 9)])
        self.net.run(1)
        self.assertIn("p2p: Link 1 is closed by this peer: wrong-network.", self.lines())
        self.assertIn("other: Link 1 is closed by the remote peer: wrong-network.", self.lines())
        self.assertRegex("\n".join(self.lines()), r"other: Dial \d+ has failed: unreachable")

    def test_other_levels_emit_no_debug_lines(self) -> None:
        """twistd would show them."""
        set_log_level(LogLevel.info)
        self.join()
        self.assertEqual(self.lines(), [])

    def test_debug_lines_are_rate_limited(self) -> None:
        for _ in range(MAX_DEBUG_LINES + 5):
            self.one.connections.debug("Again.")
        self.assertEqual(len(self.lines()), MAX_DEBUG_LINES)

    def test_higher_level_filters_the_installed_observers(self) -> None:
        shown: list[Any] = []
        publisher = LogPublisher(shown.append)
        set_log_level(LogLevel.warn, publisher)
        Logger(observer=publisher).info("routine")
        Logger(observer=publisher).warn("trouble")
        self.assertEqual([*map(formatEvent, shown)], ["trouble"])
