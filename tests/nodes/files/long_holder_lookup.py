"""Long simulations of the look-up of file holders."""

import random

from tests.nodes.files.peers import files_of
from tests.nodes.files.test_holder_lookup import SeekingCase


class SeekingTests(SeekingCase):
    """Requests to all peers are rate limited, so known holders are asked directly."""

    def test_twenty_holders_take_at_most_twice_as_long_as_one(self) -> None:
        """In any order, 200 files cost neither twice the time nor twice the requests."""
        costs = []
        for holders in (1, 20):
            files = self.create(holders, 200)
            random.Random(0).shuffle(files)
            costs.append((self.fetch_all(files), files_of(self.fetcher).puller.health.counts["file", "requests"]))
        for one, twenty in zip(*costs, strict=True):
            self.assertLess(twenty, 2 * one)
