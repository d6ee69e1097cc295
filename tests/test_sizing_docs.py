"""The example in "Sizing the log" covers the outage that it promises."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN
from twisted_p2p.testing import MemoryNetwork

PAGE = Path(__file__).resolve().parents[1] / "docs" / "reference" / "guarantees.md"
DAY, SENSORS, TOPIC = 86_400, 10, "readings"


def stated(pattern):
    return float(re.search(pattern, " ".join(PAGE.read_text(encoding="utf-8").split()))[1])


class SizingTests(SynchronousTestCase):
    def logged_bytes(self, size):
        """Return what a log counts for a reading whose topic and JSON value have this size."""
        network = MemoryNetwork()
        sensor = network.node()
        network.settle()
        network.result(sensor.broadcast("x" * (size - len(TOPIC) - 2), TOPIC))
        network.settle()
        [peer] = network.world.peers
        [line] = peer.log.read(peer.stream, 1, 1)
        return len(line)

    def test_stated_retention_is_the_default(self):
        self.assertEqual(stated(r"A log retains messages for (\d+) days") * DAY, LAN.retention_age)

    def test_small_messages_fill_the_default_log_as_stated(self):
        self.assertGreaterEqual(LAN.retention_bytes / self.logged_bytes(100), 1_000 * stated(r"holds about (\d+),000"))

    def test_each_of_the_three_settings_covers_the_promised_days(self):
        promised = stated(r"covers (\d+) days of ten sensors")
        size = self.logged_bytes(int(stated(r"one reading of (?:up to )?(\d+) bytes per second")))
        seconds = [
            LAN.retention_age,
            stated(r"retention_count = (\d+)") / SENSORS,
            stated(r'retention = "([\d.]+)G"') * 2**30 / size / SENSORS,
        ]
        self.assertGreaterEqual(min(seconds) / DAY, promised)
