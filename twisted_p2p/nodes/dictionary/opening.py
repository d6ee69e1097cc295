"""Opens the dictionaries of one node: one object for each name."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twisted_p2p.core.wire import TOPIC_MAX
from twisted_p2p.errors import AskError, NotCaughtUp
from twisted_p2p.nodes.callbacks import NOBODY
from twisted_p2p.nodes.dictionary.answering import Answering
from twisted_p2p.nodes.dictionary.comparing import Comparing
from twisted_p2p.nodes.dictionary.replica import Replica
from twisted_p2p.nodes.files.waiting import in_steps
from twisted_p2p.nodes.messages import DICTIONARY
from twisted_p2p.nodes.wording import composed

if TYPE_CHECKING:
    from twisted_p2p.nodes.direct import Direct
    from twisted_p2p.nodes.node import Node
    from twisted_p2p.nodes.parts import Parts

T = TypeVar("T")
NAME_MAX = TOPIC_MAX - len(DICTIONARY)
"""Characters of a name."""
MESSAGE_MIN = 131_072
"""The smallest `message_max` with which peers can exchange all entries."""


def read_name(value: object) -> str:
    """Read the name of a dictionary. Names that look the same are the same. Raises TypeError, ValueError."""
    if not isinstance(value, str):
        raise TypeError(f"The name of a dictionary is a text, and not {value!r}.")
    name = composed(str(value))
    if not 0 < len(name) <= NAME_MAX or not name.isprintable():
        raise ValueError(f"The name of a dictionary has 1 to {NAME_MAX} printable characters.")
    return name


class Opened:
    """A dictionary that a node has opened.

    Attributes:
        replica, answering, comparing: what keeps this peer's copy.
        is_begun: whether the copy has been read, and follows the log.
    """

    def __init__(self, replica: Replica) -> None:
        self.replica, self.answering = replica, Answering(replica)
        self.comparing = Comparing(replica, self.answering)
        self.is_begun = False
        self._faces: dict[type, Any] = {}

    def face(self, kind: type[T], make: Callable[[], T]) -> T:
        """The one object of a class by which one kind of program uses this dictionary. It is made if needed."""
        if kind not in self._faces:
            self._faces[kind] = make()
        found: T = self._faces[kind]
        return found

    def begin(self) -> None:
        """Follow the log, answer other peers, and compare with them."""
        if self.is_begun:
            return
        self.is_begun = True
        replica, answer = self.replica, self.answering.answer
        replica.node.directs.answer_own(replica.topic, lambda direct: Deferred.fromCoroutine(answer(direct)))
        replica.begin(replica.follow())
        replica.begin(self.comparing.keep_up())

    def when_complete(self, timeout: float | None) -> Deferred[None]:
        """As `NodeDictionary.when_complete`."""
        complete = Deferred.fromCoroutine(self.comparing.complete())
        if timeout is None:
            return complete

        def late(*_: object) -> None:
            raise NotCaughtUp(f"The dictionary {self.replica.name!r} is not complete within {timeout:g} s.")

        return complete.addTimeout(timeout, self.replica.clock, late)


class Dictionaries:
    """The dictionaries of one node."""

    _log = Logger()

    def __init__(self, node: Node, parts: Parts) -> None:
        self._node, self._encode, self._date = node, parts.encoder.encode, parts.date
        self._opened: dict[str, Opened] = {}

    def open(self, name: object) -> Opened:
        """The dictionary with this name. What is stored of it is read at once. Raises TypeError, ValueError."""
        opened = self._find(name)
        for _ in opened.replica.loading:
            pass
        opened.begin()
        return opened

    async def open_slowly(self, name: object) -> Opened:
        """Like `open`, but everything else has its turn while much is read. The newest writes are read from the log."""
        opened = self._find(name)

        def read() -> Generator[None, None, None]:
            for _ in opened.replica.loading:  # `yield from` would end it if this call is cancelled
                yield

        if not opened.is_begun:
            await in_steps(opened.replica.clock, read())
            opened.begin()
            await opened.replica.read_rest()
        return opened

    def reopen(self, names: Iterable[str]) -> None:
        """Open these, one after the other."""

        async def open_all() -> None:
            for name in names:
                opened = await self.open_slowly(name)
                self._log.info("The dictionary {name} has {n} keys.", name=name, n=len(opened.replica.entries))

        Deferred.fromCoroutine(open_all()).addErrback(lambda failure: self._log.failure("Opening failed", failure))

    def answer(self, direct: Direct) -> Any:
        """Answer a request about a dictionary that is not open."""
        raise AskError(NOBODY)

    def counts(self) -> dict[str, int]:
        """The names of the dictionaries that are open and have keys, and how many."""
        counts = {name: len(opened.replica.entries) for name, opened in sorted(self._opened.items())}
        return {name: count for name, count in counts.items() if count}

    def end(self) -> None:
        """The node stops: store all changes. Nothing is written, stored or compared afterwards."""
        for opened in self._opened.values():
            opened.replica.close()

    def _find(self, name: object) -> Opened:
        known = read_name(name)
        if known not in self._opened:
            limit = self._node.shell.core.config.message_max
            if limit < MESSAGE_MIN:
                raise ValueError(f"Dictionaries need a message_max of {MESSAGE_MIN:,} bytes; this peer has {limit:,}.")
            kept = self._node.shell.dictionaries
            self._opened[known] = Opened(Replica(self._node, known, self._encode, self._date, kept))
        return self._opened[known]
