"""Holds the components of one dictionary that a node has loaded into memory."""

import contextlib
from bisect import bisect_right
from collections.abc import Callable, Generator
from typing import Any

from twisted.internet.defer import Deferred

from twisted_p2p.core.actions import cursor_after
from twisted_p2p.errors import DataDirError
from twisted_p2p.nodes.dictionary.log_follower import LogFollower
from twisted_p2p.nodes.dictionary.log_indexer import LogIndexer
from twisted_p2p.nodes.dictionary.merge_rounds import DictionaryRounds
from twisted_p2p.nodes.dictionary.replica import Replica
from twisted_p2p.nodes.dictionary.server import DictionaryServer
from twisted_p2p.nodes.joining.neighbour_sync import FIRST_LINK_TIMEOUT, NeighbourWait
from twisted_p2p.nodes.waiters import pause


class LoadedDictionary:
    """A dictionary in memory.

    Attributes:
        replica, server, rounds: the local copy, and the components that serve it and complete it.
        is_pinned: it stays in memory and takes part in anti-entropy. Otherwise it was loaded only for a request.
        borrowers: the number of requests that are using it.
        was_borrowed: whether a request has used it since the latest turn of anti-entropy.
    """

    def __init__(self, replica: Replica, neighbours: NeighbourWait, follower: LogFollower, indexer: LogIndexer) -> None:
        self._indexer, keeper = indexer, indexer.load_keeper()
        self.replica, self.server, self._follower = replica, DictionaryServer(replica), follower
        self.server.repairs = keeper.repairs
        self._keeper = keeper
        self.server.find_lost = lambda: keeper.find_lost(replica.name, replica.entries)
        self.rounds = DictionaryRounds(replica, self.server, neighbours)
        self.is_pinned = self.is_loaded = self.was_borrowed = False
        self.borrowers = 0
        self._facades: dict[type, Any] = {}
        self._loading = self._load()
        replica.on_gap = self.on_missed_writes
        if replica.name in keeper.repairs.gaps:
            self.rounds.doubtful[replica.node.peer] = None

    @property
    def has_facades(self) -> bool:
        """Whether the application has opened the dictionary."""
        return bool(self._facades)

    def facade[T](self, kind: type[T], make: Callable[[], T]) -> T:
        """Return this dictionary's only facade of class `kind`, creating it with `make` on first use."""
        if kind not in self._facades:
            self._facades[kind] = make()
        found: T = self._facades[kind]
        return found

    def _load(self) -> Generator[None]:
        before = self._indexed_until()  # the load may miss what the keeper stores meanwhile
        yield from self.replica.loading
        indexed = 0 if self.replica.is_unread else min(before, self._indexed_until())  # the load may find damage
        yield from self._follower.replay(self.replica, self._skipping(indexed))
        self.is_loaded = True
        if not self.replica.is_ended():
            if self.replica.is_handed_over:
                self.replica.save()  # from now on, the stored cursor alone tells what the store has
                self._hold_index()
            self._keeper.followed.add(self.replica.name)

    def _hold_index(self) -> None:
        """Make a start after a crash replay the log from here, unless the store shows that the dictionary is open."""
        replica = self.replica

        def is_released() -> bool:
            return (replica.is_stored and not replica.is_handed_over) or (replica.is_over and replica.is_in_step)

        if replica.node.shell.dictionaries is not None:
            self._indexer.hold_position(replica.name, is_released)

    def _indexed_until(self) -> int:
        with contextlib.suppress(DataDirError):  # the replica reports the store's errors
            return self._indexer.indexed_until()
        return 0

    def _skipping(self, indexed: int) -> Callable[[int], int]:
        """Return the function with which a replay passes over the log entries that add nothing to the store."""
        try:
            numbers = self._keeper.unstored_entries(self.replica.name, self.replica.is_handed_over)
        except DataDirError:
            numbers = None

        def skip(last: int) -> int:
            if numbers is None or last >= indexed:
                return last
            index = bisect_right(numbers, last)
            return indexed if index == len(numbers) else min(indexed, numbers[index] - 1)

        return skip

    def load(self) -> None:
        """Read the stored entries, and replay the log."""
        for _ in self._loading:
            pass

    async def load_slowly(self) -> None:
        """Like `load`, but let the reactor run between the steps. Raises NotRunning if the dictionary is closed."""
        for _ in self._loading:
            await pause(self.replica.clock, 0)
        self.replica.check_open()

    def pin(self) -> None:
        """Keep the loaded copy in memory and up to date, and store its name."""
        if not self.is_pinned:
            self.is_pinned = True
            self.replica.register()
            self._hold_index()
            self._keeper.on_opened(self.replica.name)
            self.server.repairs = None
            self.rounds.complete_in_background()

    def on_missed_writes(self) -> None:
        """Compare with all members, because the log may lack writes."""
        self.rounds.invalidate()
        if self.is_pinned:
            self.rounds.complete_in_background()

    def end_gap(self) -> None:
        """Stop reporting a gap if a round has merged the copies of all live members since."""
        if self.rounds.is_current:
            self.rounds.doubtful.clear()
            self._keeper.repairs.set_gap(self.replica.name, False)

    def when_complete(self, timeout: float | None, linked_within: float = FIRST_LINK_TIMEOUT) -> Deferred[None]:
        """Run a round: see `NodeDictionary.when_complete`."""
        return self.rounds.when_complete(timeout, linked_within).addCallback(self._apply_log)

    def _apply_log(self, _: None) -> None:
        self._follower.catch_up()

    def close(self, reason: str, save: bool = True) -> None:
        """Stop all work. Later writes raise NotRunning with the text `reason`."""
        self.end_gap()
        self._loading.close()
        self._follower.remove(self.replica)
        is_current = self.replica.cursor >= cursor_after(self.replica.node.shell.core.log.last)
        self.replica.close(reason, save, is_current and self.is_loaded)
        self.rounds.end()
