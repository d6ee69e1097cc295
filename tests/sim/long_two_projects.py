"""Random histories of two open networks that share addresses."""

from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from tests.sim.two_projects import play


class TwoProjectsTests(SynchronousTestCase):
    def test_networks_neither_merge_nor_split(self) -> None:
        self.assertEqual([*filter(None, map(play, range(sized(20, 200))))], [])
