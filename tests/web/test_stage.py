"""Tests for the demo networks that developers view on the web page."""

from twisted.trial.unittest import SynchronousTestCase

from tests.web.stage import Crowd, Stage


class StageTests(SynchronousTestCase):
    """Smoke tests for `python -m tests.web.stage`."""

    def test_crowd_lists_its_peers_and_logs_their_messages(self) -> None:
        crowd = Crowd(20, pace=0)
        self.assertEqual(len(crowd.overview.peers()), 20)
        crowd.say()
        log = crowd.nodes[0].shell.core.log
        self.assertEqual(sum(len(log.read((peer, 1), 1, 1)) for peer in crowd.peers), 1)

    def test_trouble_option_gives_a_peer_a_slow_disk_warning(self) -> None:
        stage = Stage(40, pace=0, has_trouble=True)
        self.assertEqual(stage.nodes[17].outline.answer()["warn"], ["disk-slow"])
