"""Archives come and go, lack some, and lie: whoever reads gets all that any of them has, and so does each of them."""

from __future__ import annotations

import base64
import contextlib
import random
import sqlite3
from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.archive.test_newcomer import Taking
from twisted_p2p import LAN, AskError, Node
from twisted_p2p.nodes.archive import pages
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.pages import TOPIC, PageServer, pack
from twisted_p2p.nodes.archive.writer import Writer
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.testing import MemoryNetwork

NOTHING = pack([])


def empty(_: Direct) -> dict[str, Any]:
    """An archive that has nothing, whatever it is asked for."""
    return {"last": 0, "total": 0, "size": len(NOTHING), "data": base64.b64encode(NOTHING).decode(), "held": []}


def endless(direct: Direct) -> dict[str, Any]:
    """One that always has more, and never gives it."""
    after = direct.message.get("after", 0)
    return empty(direct) | {"last": after + 1, "total": after + 9, "held": [["f" * 64, 1, after + 1, 2**40]]}


def boastful(direct: Direct) -> dict[str, Any]:
    """One that says without an end what it has, and has nothing of it."""
    (peer, epoch, _) = direct.message.get("behind", [0, 0, 0])
    return empty(direct) | {
        "last": 0 if "after" in direct.message else 1,
        "held": [[peer or "0" * 64, epoch + 1, 1, 2**20]],
    }


def silent(_: Direct) -> Deferred[Any]:
    """One that never answers."""
    return Deferred()


SEEDS = range(4)
"""Each is another course of events, and takes a second. For a longer search, take more."""
LIARS: list[Callable[[Direct], Any]] = [empty, endless, boastful, silent]


@attrs.define
class Archive:
    """One that is killed and started again, on one database and one data directory."""

    network: MemoryNetwork
    node: Node
    path: str
    cleanup: Callable[..., object]
    writer: Writer = attrs.field(init=False)
    is_old: bool = False
    """It knows only the questions that the first version knew."""

    def __attrs_post_init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        database = open_sqlite(self.path, "p2p")
        self.cleanup(database.close)
        self.writer = Writer(self.node, database, self.network.world, lambda f: execute(f), print)
        server = PageServer(database, lambda f: execute(f), lambda: self.writer.is_filling)

        def answer(direct: Direct) -> Any:
            if self.is_old and "after" not in direct.message:
                raise AskError(pages.ARCHIVE_BAD_REQUEST)
            return server.answer(direct)

        self.node.directs.answer_own(TOPIC, answer)
        self.writer.start()
        self.cleanup(self.writer.stop)

    def kill(self) -> None:
        self.writer.stop()
        self.network.kill(self.node)

    def restart(self) -> None:
        self.node = self.network.restart(self.node)
        self.begin()

    def numbers(self) -> list[int]:
        """What it has, in the order of the sender."""
        with contextlib.closing(sqlite3.connect(self.path)) as database:
            return [int(value) for (value,) in database.execute("SELECT value FROM p2p_messages ORDER BY epoch, seq")]


class SeveralTests(SynchronousTestCase):
    """Ann says numbers, of which the logs keep the last five."""

    def setUp(self) -> None:
        self.patch(pages, "PAGE_BYTES", 2_000)
        self.said = 0

    def begin(self, seed: int = 0) -> None:
        self.network = MemoryNetwork(seed, config=attrs.evolve(LAN, retention_count=5))
        self.ann, self.said = self.network.node(), 0

    def archive(self) -> Archive:
        node = self.network.node(about={"roles": "archive"})
        self.network.settle()
        return Archive(self.network, node, self.mktemp(), self.addCleanup)

    def say(self, count: int) -> None:
        for _ in range(count):
            self.ann.broadcast(self.said)
            self.said += 1
            self.network.advance(0.05)

    def read(self, seconds: float = 120.0) -> list[Any]:
        """What a newcomer gets."""
        taking = Taking(self.network.node().all_messages())
        self.network.advance(seconds)
        self.assertEqual(taking.errors, [])
        return taking.items

    def two_halves(self) -> tuple[Archive, Archive]:
        """Each has been down while the other one was up; none has the numbers 30 to 39."""
        self.begin()
        first, second = self.archive(), self.archive()
        second.kill()
        self.say(30)
        first.kill()
        self.network.advance(60)
        self.say(20)
        second.restart()
        self.network.advance(60)
        self.say(10)
        return first, second

    def test_halves(self) -> None:
        """A newcomer gets from each of two archives what the other one lacks, and a gap for what none has."""
        first, second = self.two_halves()
        lost = [number for number in range(60) if number not in {*first.numbers(), *second.numbers()}]
        self.assertGreater(len(lost), 5)
        second.writer._mender.stop()
        first.restart()
        first.writer._mender.stop()
        self.network.settle()
        expected = [*range(lost[0]), (lost[0] + 1, lost[-1] + 1), *range(lost[-1] + 1, 60)]
        self.assertEqual(self.read(), expected)
        # So it is where one of them is of the first version.
        first.is_old = True
        self.assertEqual(self.read()[-10:], [*range(50, 60)])

    def test_mended(self) -> None:
        """Each of the two gets from the other one what it has missed; a newcomer then gets all from either of them."""
        first, second = self.two_halves()
        both = sorted({*first.numbers(), *second.numbers()})
        first.restart()
        self.network.advance(150)
        self.assertEqual((first.numbers(), second.numbers()), (both, both))
        for each in (first, second):
            with contextlib.closing(sqlite3.connect(each.path)) as database:
                [(gaps,)] = database.execute("SELECT sum(last - first + 1) FROM p2p_gaps")
            self.assertEqual(gaps, 60 - len(both))
        second.kill()
        self.network.advance(60)
        self.assertEqual([number for number in self.read() if isinstance(number, int)], both)

    def test_liars(self) -> None:
        """Whoever says that it is an archive, and has nothing or never answers, keeps nobody from the messages."""
        for liar in LIARS:
            for seed in range(3):
                self.begin(seed)
                node = self.network.node(about={"roles": "archive"})
                node.directs.answer_own(TOPIC, liar)
                self.archive()
                self.network.advance(60)
                self.say(40)
                self.assertEqual(self.read(200), [*range(40)], f"{liar.__name__} {seed}")

    def test_boastful(self) -> None:
        """An archive that is told of bundles without an end, and gets none of them, asks no more."""
        self.begin()
        node, asked = self.network.node(about={"roles": "archive"}), list[Direct]()

        def answer(direct: Direct) -> dict[str, Any]:
            asked.append(direct)
            return boastful(direct)

        node.directs.answer_own(TOPIC, answer)
        self.archive()
        self.network.advance(500)
        self.assertLess(len(asked), 10)

    def test_come_and_go(self) -> None:
        """Whatever archives were up when, and who lies: a newcomer gets each message that one of them has, once and in
        order."""
        for seed in SEEDS:
            self.begin(seed)
            chance = random.Random(seed)
            if seed % 2:
                self.network.node(about={"roles": "archive"}).directs.answer_own(TOPIC, chance.choice(LIARS))
            archives = [self.archive() for _ in range(3)]
            down = list[Archive]()
            for _ in range(8):
                if down and chance.random() < 0.5:
                    down.pop(chance.randrange(len(down))).restart()
                elif len(down) < 2:
                    down.append(chance.choice([each for each in archives if each not in down]))
                    down[-1].kill()
                self.network.advance(chance.choice([0, 1, 70]))
                self.say(chance.randrange(12))
            for each in down:
                each.restart()
            # A new archive waits for a silent one for half a minute, and gives nothing before.
            self.network.advance(chance.choice([70 if seed % 2 else 5, 200]))
            before = {number for each in archives for number in each.numbers()}
            found = self.read(300)
            # Meanwhile the archives may have got more from the logs.
            after = {number for each in archives for number in each.numbers()}
            numbers = [item for item in found if isinstance(item, int)]
            self.assertEqual(numbers, sorted({*numbers}), f"seed {seed}")
            self.assertTrue(before <= {*numbers} <= after, f"seed {seed}: {before - {*numbers}}, {numbers}")
            lost = {number for gap in found if isinstance(gap, tuple) for number in range(gap[0] - 1, gap[1])}
            self.assertEqual(lost, {*range(self.said)} - {*numbers}, f"seed {seed}")
