"""The way to a holder of a file: a link of its own where that can be made."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.files.holders import LINK_AGAIN, Holder


class Link:
    """One by which pieces come."""

    proposals: dict[str, int] = {}  # noqa: RUF012  # nobody changes it

    def get(self, file: str, part: int | str, size: int, on_bytes: Any) -> Deferred[bytes]:
        return succeed(b"l" * size)


class HolderTests(SynchronousTestCase):
    """A holder that answers questions, and to which links can be made from some time on."""

    def setUp(self) -> None:
        self.clock, self.tries = Clock(), 0
        self.is_there = False
        self.holder = Holder(self.clock, "a" * 64, "f" * 64, None, self.ask, self, lambda: None, lambda: 4_096)  # type: ignore[arg-type]

    def ask(self, *_: Any) -> Deferred[Any]:
        return succeed(b"q")

    def begin(self, peer: str) -> None:
        """As `Connections`."""

    async def open(self, peer: str, file: str, size: int | None) -> Any:
        """As `Connections`."""
        self.tries += 1
        return Link() if self.is_there else None

    def get(self) -> bytes:
        return self.successResultOf(Deferred.fromCoroutine(self.holder.get(0, 1)))

    def test_link_later(self) -> None:
        """Where no link can be made at first its pieces come by questions, and by a link as soon as that works."""
        self.assertEqual([self.get(), self.get(), self.tries], [b"q", b"q", 1])
        self.clock.advance(LINK_AGAIN)
        self.assertEqual([self.get(), self.tries], [b"q", 2])
        self.is_there = True
        self.clock.advance(LINK_AGAIN)
        self.assertEqual([self.get(), self.tries], [b"q", 2])
        self.clock.advance(LINK_AGAIN)
        self.assertEqual([self.get(), self.get(), self.tries], [b"l", b"l", 3])
