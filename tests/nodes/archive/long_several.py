"""Long simulations of several archives that are dishonest or fail at random."""

import random
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.nodes.archive.test_several import Archive, MultipleArchiveCase, boastful, empty, endless
from twisted_p2p.nodes.archive.page_server import TOPIC
from twisted_p2p.nodes.direct_messaging import Direct


def silent(_: Direct) -> Deferred[Any]:
    """Never reply."""
    return Deferred()


SEEDS = range(4)
"""Each seed is a different schedule, and takes a second. Widen the range for a longer search."""
LIARS: list[Callable[[Direct], Any]] = [empty, endless, boastful, silent]


class MultipleArchiveTests(MultipleArchiveCase):
    """Ann broadcasts numbers, of which the logs retain the last five."""

    def test_dishonest_archive_does_not_keep_a_reader_from_the_history(self) -> None:
        for liar in LIARS:
            for seed in range(3):
                self.begin(seed)
                node = self.network.node(about={"roles": "archive"})
                node.directs.set_internal_handler(TOPIC, liar)
                self.archive()
                self.network.advance(60)
                self.send(40)
                self.assertEqual(self.read(200), [*range(40)], f"{liar.__name__} {seed}")

    def test_reader_gets_the_union_of_all_archives_under_random_outages(self) -> None:
        """Each message arrives once and in order, even beside a dishonest archive."""
        for seed in SEEDS:
            self.begin(seed)
            chance = random.Random(seed)
            if seed % 2:
                self.network.node(about={"roles": "archive"}).directs.set_internal_handler(TOPIC, chance.choice(LIARS))
            archives = [self.archive() for _ in range(3)]
            down = list[Archive]()
            for _ in range(8):
                if down and chance.random() < 0.5:
                    down.pop(chance.randrange(len(down))).restart()
                elif len(down) < 2:
                    down.append(chance.choice([each for each in archives if each not in down]))
                    down[-1].kill()
                self.network.advance(chance.choice([0, 1, 70]))
                self.send(chance.randrange(12))
            for each in down:
                each.restart()
            # A new archive waits half a minute for a silent archive, and serves nothing until then.
            self.network.advance(chance.choice([70 if seed % 2 else 5, 200]))
            before = {number for each in archives for number in each.numbers()}
            found = self.read(300)
            # The archives may have received more from the logs meanwhile.
            after = {number for each in archives for number in each.numbers()}
            numbers = [item for item in found if isinstance(item, int)]
            self.assertEqual(numbers, sorted({*numbers}), f"seed {seed}")
            self.assertTrue(before <= {*numbers} <= after, f"seed {seed}: {before - {*numbers}}, {numbers}")
            lost = {number for gap in found if isinstance(gap, tuple) for number in range(gap[0] - 1, gap[1])}
            self.assertEqual(lost, {*range(self.sent)} - {*numbers}, f"seed {seed}")
