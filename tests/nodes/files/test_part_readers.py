"""Tests for reading from a remote holder, over a piece link whenever one can be opened."""

from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.files.link_pool import SMALL_FILE_SIZE
from twisted_p2p.nodes.files.part_readers import LINK_RETRY_DELAY, RemotePartReader
from twisted_p2p.nodes.files.piece_requests import LinkOpened


class FakePieceLink:
    """A fake piece link that returns every requested part."""

    proposals: dict[str, int] = {}  # noqa: RUF012  # never modified
    has_ended = False

    def get(self, file: str, part: int | str, size: int, on_bytes: Any, is_patient: bool | None) -> Deferred[bytes]:
        return succeed(b"l" * size)


class RemotePartReaderTests(SynchronousTestCase):
    """The holder always responds to direct requests, and accepts links once the test allows it."""

    def setUp(self) -> None:
        self.clock, self.tries = Clock(), 0
        self.is_there = False
        self.holder = RemotePartReader(
            self.clock, "a" * 64, "f" * 64, None, self.ask, self, lambda: None, lambda: 4_096
        )  # type: ignore[arg-type]

    def ask(self, *_: Any) -> Deferred[Any]:
        return succeed(b"q")

    def acquire(self, peer: str) -> None:
        """Stand in for `PieceLinkPool.acquire`."""

    async def open(self, peer: str, file: str, size: int | None) -> Any:
        """Stand in for `PieceLinkPool.open`."""
        self.tries, self.size = self.tries + 1, size
        return FakePieceLink() if self.is_there else None

    def get(self) -> bytes:
        return self.successResultOf(Deferred.fromCoroutine(self.holder.get(0, 1)))

    def test_small_file_gets_a_link_once_direct_requests_prove_slow(self) -> None:
        for seconds, size in (0.001, 500_000), (0.1, SMALL_FILE_SIZE + 1):
            self.setUp()
            self.holder.size, pipeline = 500_000, self.holder.pipeline
            self.get()
            pipeline.on_bytes(pipeline.add("a", 0, 10_000, 0), 10_000, seconds)
            self.get()
            self.assertEqual(self.size, size)

    def open_link_after(self, blocks: int, on_bytes: Any) -> Deferred[bytes]:
        """Request a part of eight blocks, and open a link while the holder sends the last of these blocks."""
        replies = [Deferred() for _ in range(8)]
        self.holder.ask = lambda request, *_: replies[request["from"]]
        self.holder.page_size = lambda: 2
        part = Deferred.fromCoroutine(self.holder.get(0, 8, on_bytes))
        for number, reply in enumerate(replies, 1):
            if number == blocks:
                self.is_there = True
                self.clock.advance(LINK_RETRY_DELAY)
                self.successResultOf(Deferred.fromCoroutine(self.holder.open()))
            reply.callback(b"q")
        return part

    def test_piece_that_has_only_just_begun_moves_to_a_new_link(self) -> None:
        self.failureResultOf(self.open_link_after(1, lambda size: None), LinkOpened)

    def test_piece_finishes_with_direct_requests_once_a_quarter_has_arrived(self) -> None:
        self.assertEqual(self.successResultOf(self.open_link_after(2, lambda size: None)), b"q" * 8)

    def test_piece_does_not_move_to_a_link_that_has_ended(self) -> None:
        self.patch(FakePieceLink, "has_ended", True)
        self.assertEqual(self.successResultOf(self.open_link_after(1, lambda size: None)), b"q" * 8)

    def test_part_that_no_scheduler_would_request_again_finishes_with_direct_requests(self) -> None:
        self.assertEqual(self.successResultOf(self.open_link_after(1, None)), b"q" * 8)

    def test_reader_uses_direct_requests_and_retries_the_link_with_backoff(self) -> None:
        self.assertEqual([self.get(), self.get(), self.tries], [b"q", b"q", 1])
        self.clock.advance(LINK_RETRY_DELAY)
        self.assertEqual([self.get(), self.tries], [b"q", 2])
        self.is_there = True
        self.clock.advance(LINK_RETRY_DELAY)
        self.assertEqual([self.get(), self.tries], [b"q", 2])
        self.clock.advance(LINK_RETRY_DELAY)
        self.assertEqual([self.get(), self.get(), self.tries], [b"l", b"l", 3])
