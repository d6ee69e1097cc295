"""Dictionaries that all peers share, for programs without Twisted."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

from twisted.internet.defer import Deferred

from twisted_p2p.networks import awaiting, waiting
from twisted_p2p.nodes.arguments import check_callback, read_seconds
from twisted_p2p.nodes.dictionary.mapping import SharedMapping

if TYPE_CHECKING:
    from twisted_p2p.core.actions import Receipt
    from twisted_p2p.networks.nodethread import NodeThread
    from twisted_p2p.networks.reactorthread import Begun
    from twisted_p2p.nodes.dictionary.changes import Change
    from twisted_p2p.nodes.dictionary.opened import Opened
    from twisted_p2p.nodes.messages import Prepared
    from twisted_p2p.nodes.node import Node


class _ThreadedDictionary(SharedMapping):
    """What `Dictionary` and `AsyncDictionary` have in common."""

    def __init__(self, life: NodeThread, opened: Opened, publish: Callable[[Prepared], object]) -> None:
        super().__init__(opened.replica, publish)
        self._life, self._opened = life, opened

    def _write(
        self, key: object, value: Any, is_deleted: bool = False, only: bool | None = None
    ) -> tuple[Prepared | None, bytes]:
        """As `Replica.write`. Raises NotRunning in a process that was forked from the one in which the peer runs."""
        if self._life.thread.is_inherited:
            raise self._life.thread.over()
        return super()._write(key, value, is_deleted, only)

    @property
    def skipped(self) -> dict[str, str]:
        """The members whose copies the latest successful round did not merge: the reason, by peer id.

        Read it after `when_complete`. It is empty if the copy includes those of all members.
        """
        return {**self._opened.comparing.skipped}

    def _close(self) -> Begun[None]:
        return self._life.do(lambda node: node.dictionaries.close(self._opened))

    def _remove(self) -> Begun[bool]:
        return self._life.do(lambda node: node.dictionaries.remove(self.name))

    def _when_complete(self, timeout: float | None) -> Begun[None]:
        patience = read_seconds("timeout", timeout)
        return self._life.ask(lambda node: self._opened.when_complete(patience))

    def _who_has(self, key: str, timeout: float | None) -> Begun[Receipt]:
        message, patience = self._replica.sent(key), read_seconds("timeout", timeout)
        return self._life.ask(lambda node: node.who_has(message, patience))


class Dictionary(_ThreadedDictionary):
    """A dictionary that all peers share. `Network.dictionary` makes it.

        scores = peer.dictionary("scores")
        scores.when_complete()              # it has all that the others have
        scores["ann"] = 3
        del scores["bob"]
        print(dict(scores))

    It has all methods of a dict, for any thread, and also works while this peer is cut off, or alone. Keys are texts of
    up to 1 KiB, and values are JSON of up to 64 KiB. Each value that you get is a copy: to change a list, set it again.

    If two peers set a key at the same time, one of both values wins, at all peers. `on_change` tells the other one.
    """

    def __init__(self, life: NodeThread, opened: Opened) -> None:
        super().__init__(life, opened, life.publishing.publish)

    def set(self, key: str, value: Any) -> str:
        """Set a key, like `scores[key] = value`, and return the id of the message, for `Network.who_has`."""
        message, _ = self._write(key, value)
        assert message is not None  # nothing was asked of the key
        self._send(message)
        return message.id

    def when_complete(self, timeout: float | None = 30.0) -> None:
        """Wait until this peer has all that the others had when you call this. A peer that is alone has all.

        Every live member is asked. Once the copy of a complete holder is merged, members that make no progress for
        10 seconds are skipped, and listed in `skipped`. See [the exact meaning](../guides/dictionary.md#complete-and-caught-up).

        Args:
            timeout: in seconds; None means no limit.
        Raises:
            NotCaughtUp: the time is over. Its `unknown` has the members that were awaited. This is also a TimeoutError.
            NotRunning
        """
        waiting.outcome(self._when_complete(timeout))

    def close(self) -> None:
        """Store the dictionary, release its memory, and stop updating it. Writes to this object then raise NotRunning.

        The peer still serves the stored copy to other peers. Without a data directory, the copy is discarded.
        `Network.dictionary` opens it again, as a new object.

        Raises:
            DataDirError: the changes can't be stored, so the dictionary stays open.
        """
        if not self._replica.is_ended():
            waiting.outcome(self._close())

    def remove(self) -> None:
        """Close the dictionary, and delete the copy of this peer. Other peers keep theirs; `clear` deletes for all.

        Raises:
            DataDirError, NotRunning
        """
        waiting.outcome(self._remove())

    def who_has(self, key: str, timeout: float | None = 10.0) -> Receipt:
        """Wait until all peers have what this peer has last written to a key, and say which have it.

        Raises:
            KeyError: this peer has not written the key since its start, or has written 10,000 others since then.
            UnknownMessage, NotRunning
        """
        return waiting.outcome(self._who_has(key, timeout))

    def on_change(self, callback: Callable[[Change], object]) -> None:
        """Call `callback` with each Change that another peer has made, in the thread of the callbacks.

        If a key changes several times in a moment, you may get only the last Change. `remove_callback(callback)` ends
        the calls.
        """
        check_callback("on_change", callback)
        self._replica.listen(callback, self._life.call_back)


class AsyncDictionary(_ThreadedDictionary):
    """A dictionary that all peers share, for an asyncio program. `AsyncNetwork.dictionary` makes it.

        scores = await peer.dictionary("scores")
        await scores.when_complete()
        scores["ann"] = 3                   # returns at once
        await scores.set("bob", 4)          # waits while the network can't take more

    Otherwise it is like a `Dictionary`.
    """

    def __init__(self, life: NodeThread, opened: Opened) -> None:
        super().__init__(life, opened, life.publishing.begin)

    async def set(self, key: str, value: Any) -> str:
        """Set a key, and return the id of the message. If you write much, this keeps messages from filling memory."""
        message, _ = self._write(key, value)
        assert message is not None  # nothing was asked of the key
        with self._rolling_back(message):
            begun = self._life.publishing.begin(message)
            if begun is not None:
                await awaiting.outcome(begun)
        return message.id

    async def when_complete(self, timeout: float | None = 30.0) -> None:
        """Wait until this peer has all that the others had when you call this: see `Dictionary.when_complete`."""
        await awaiting.outcome(self._when_complete(timeout))

    async def close(self) -> None:
        """Store the dictionary, and release its memory: see `Dictionary.close`."""
        if not self._replica.is_ended():
            await awaiting.outcome(self._close())

    async def remove(self) -> None:
        """Close the dictionary, and delete the copy of this peer: see `Dictionary.remove`."""
        await awaiting.outcome(self._remove())

    async def who_has(self, key: str, timeout: float | None = 10.0) -> Receipt:
        """Wait until all peers have what this peer has last written to a key: see `Dictionary.who_has`."""
        return await awaiting.outcome(self._who_has(key, timeout))

    def on_change(self, callback: Callable[[Change], object]) -> None:
        """Call `callback` in the loop with each Change that another peer has made. It may be a coroutine function."""
        check_callback("on_change", callback, may_wait=True)
        self._replica.listen(callback, self._life.call_back)


Face = TypeVar("Face", Dictionary, AsyncDictionary)


def open_dictionary(life: NodeThread, name: str, kind: type[Face]) -> Begun[Face]:
    """The one dictionary with this name, for this kind of program."""

    async def find(node: Node) -> Face:
        opened = await node.dictionaries.open_slowly(name)
        return opened.face(kind, lambda: kind(life, opened))

    return life.ask(lambda node: Deferred.fromCoroutine(find(node)))
