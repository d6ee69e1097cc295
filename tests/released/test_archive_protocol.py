"""Today's history reader, backfill and repair against the page server and database of the newest release."""

from typing import Any

from twisted.internet.defer import execute

from tests.nodes.archive.stage import ArchiveCase
from tests.released import BEFORE_1_2
from tests.released.peers import released
from twisted_p2p.nodes.archive.backfill import START_DELAY
from twisted_p2p.nodes.archive.page_server import TOPIC
from twisted_p2p.nodes.direct_messaging import Direct

COUNT = 60


class ReleasedArchiveTests(ArchiveCase):
    """The history is longer than the first page."""

    def setUp(self) -> None:
        self.begin()
        self.send(COUNT)

    def add_released_archive(self) -> None:
        release = BEFORE_1_2[-1]
        database = released(release, "nodes.archive.database").open_sqlite(":memory:", "p2p")
        self.addCleanup(database.close)
        message = released(release, "nodes.messages").Message
        [(origin, epoch, _, _)] = self.history.inventory(("", 0, 0))
        lines = self.history.page(0, 10**6).lines
        database.add([message(line, 0.0, origin, epoch, seq, "") for seq, line in enumerate(lines, 1)])
        server = released(release, "nodes.archive.pages").PageServer(database, execute)

        def reply(request: Any) -> Any:
            return server.answer(Direct(request, "a" * 64, TOPIC, 0.0, True))

        self.mock(reply)

    def test_reader_and_backfill_get_all_pages(self) -> None:
        """The release honours the bounds by which today's peers size their pages."""
        self.add_released_archive()
        reading, archive = self.read(), self.archive()
        self.network.advance(10)
        self.assertEqual((reading.numbers, archive.numbers()), ([*range(COUNT)],) * 2)

    def test_repair_gets_all_ranges(self) -> None:
        """The release joins after today's archive has started."""
        archive = self.archive()
        self.network.advance(5)
        self.assertLess(len(archive.numbers()), COUNT)
        self.add_released_archive()
        self.wait_for(lambda: archive.numbers() == [*range(COUNT)], START_DELAY + 5)
