"""The lines of an embedded peer at the level INFO. `tests/live/api/live_status_log.py` checks which peers log them."""

import logging

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.testing import MemoryNetwork


class StatusLogTests(SynchronousTestCase):
    def lines_of_a_run(self, level: int, is_embedded: bool = True) -> list[str]:
        """Let a peer join two others, of which one leaves and one crashes, and return its lines without the ids."""
        logger, events = logging.getLogger("twisted_p2p"), logged(self)
        self.addCleanup(logger.setLevel, logger.level)
        logger.setLevel(level)
        network = MemoryNetwork()
        crashing = network.node()
        network.settle()
        self.node = node = network.node(start=False)
        if is_embedded:
            internals_of(node).status_log.is_muted = False
        node.startService()
        network.settle()
        leaving = network.node()
        network.settle()
        network.result(leaving.stopService())
        network.kill(crashing)
        network.advance(30)
        lines = [text for text in texts(events) if text.startswith("Peer ")]
        return [line.replace(node.id[:8], "OWN").replace(crashing.id[:8], "OTHER") for line in lines]

    def test_start_first_connection_and_failure_are_logged_but_no_other_change(self) -> None:
        lines = self.lines_of_a_run(logging.INFO)
        host, port = self.node.address
        expected = [
            f"Peer OWN has started at {host}:{port}.",
            "Peer OWN is connected to its network, through peer OTHER.",
            "Peer OWN has lost peer OTHER, which has failed or is unreachable.",
        ]
        self.assertEqual(lines, expected)

    def test_twisteds_log_gets_nothing_at_the_default_level(self) -> None:
        self.assertEqual(self.lines_of_a_run(logging.WARNING), [])

    def test_simulated_node_logs_nothing(self) -> None:
        self.assertEqual(self.lines_of_a_run(logging.INFO, is_embedded=False), [])
