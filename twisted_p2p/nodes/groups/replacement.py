"""Replaces a public group by the private one of the same name, for which this peer has an invitation.

The two never share a node run or a data directory (see `namesakes`). The steps are the same in every interface:

1. Stop the public group, and rename its directory to `NAME.public-N`.
2. Start the group again, with a new directory, and join by the invitation.
3. If that fails, stop it, and return to the public group and its directory. The directory of the attempt is deleted,
   unless the program has already broadcast in it; it then becomes `NAME.private-N`.

A crash between two steps leaves every directory intact, and the invitation can be used again.
"""

from collections.abc import Awaitable, Callable, Mapping
from itertools import count
from typing import Protocol

import attrs
from twisted.logger import Logger

from twisted_p2p.core.interfaces import has_had_entries
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import JoinError, LogError, NotRunning, P2PError
from twisted_p2p.nodes.callbacks import CallbackRegistry
from twisted_p2p.nodes.groups.joining import GroupJoiner
from twisted_p2p.nodes.groups.namesakes import PrivateMarker
from twisted_p2p.nodes.groups.options import GroupOptions

_log = Logger(namespace="p2p")


class GroupStorage(Protocol):
    """The stored data of a peer's groups, by directory name. The methods raise DataDirError."""

    has_disk: bool

    def has_group_data(self, name: str) -> bool:
        """Return whether anything is stored under a name."""

    def move_group_data(self, name: str, target: str | None) -> None:
        """Rename the data of a stopped group, or delete it if `target` is None."""


class OpenGroup(Protocol):
    """The members of `GroupNode` that a replacement uses."""

    shell: IPeerShell
    options: GroupOptions
    joiner: GroupJoiner


class OpenGroups(Protocol):
    """The members of `GroupRegistry` that a replacement uses. That class documents them."""

    resuming: set[str]

    @property
    def nodes(self) -> Mapping[str, OpenGroup]:
        """The open groups by name."""

    @property
    def storage(self) -> GroupStorage:
        """Their data."""


class PublicNamesake(JoinError):
    """An invitation needs a replacement, which only the owner of the group can run. Applications never get this."""

    def __init__(self, replacement: Replacement) -> None:
        super().__init__(f"This peer is in a public group named {replacement.public.name}.")
        self.replacement = replacement


@attrs.define(eq=False, repr=False)
class Replacement:
    """One attempt to replace a public group. It is created in the reactor thread, and may run in any thread.

    Attributes:
        public: The options of the public group.
        callbacks: Those of the application, which pass to the private group.
        was_joined: Whether the public group has to be joined again after a failure.
        kept: The name under which the data of the public group is kept, or "".
        is_set_aside: Whether a start now opens the private group.
    """

    _groups: OpenGroups
    _marker: PrivateMarker
    public: GroupOptions
    callbacks: CallbackRegistry
    was_joined: bool
    kept: str = ""
    is_set_aside: bool = False

    async def run(
        self,
        stop: Callable[[], Awaitable[object]],
        start: Callable[[GroupOptions], Awaitable[object]],
        join: Callable[[], Awaitable[object]],
    ) -> None:
        """Take all steps. It awaits only its arguments, so it runs under Twisted, under asyncio, or without a loop.

        Args:
            stop: Stops the group, if it is running.
            start: Starts the stopped group. Raises NotRunning if the application has stopped it or its peer.
            join: Joins by the invitation.
        """
        name, attempt = self.public.name, None
        try:
            await stop()
            self._set_aside()
            await start(attrs.evolve(self.public, ephemeral=False) if self.public.ephemeral else self.public)
            attempt = self._groups.nodes.get(name)
            await join()
        except GeneratorExit:  # this coroutine is being garbage-collected
            raise
        except BaseException as error:  # also Ctrl-C, and the cancellation of a task
            await self._return_to_public(stop, attempt)
            if not isinstance(error, NotRunning | SystemExit):
                await self._restart(start)
            raise
        if self.kept:
            text = "Left the public group {name} for the private one. Its data is in groups/{kept}."
            _log.warn(text, name=name, kept=self.kept)

    def _set_aside(self) -> None:
        self._check_closed()
        self.callbacks.leave_log()
        if self._groups.storage.has_group_data(self.public.name):
            self.kept = self._keep("public")
        self.is_set_aside = True

    def _check_closed(self) -> None:
        if self.public.name in self._groups.nodes:
            raise JoinError(f"The group {self.public.name} was opened again during the join. Repeat the join.")

    def _keep(self, kind: str) -> str:
        name, storage = self.public.name, self._groups.storage
        names = (f"{name}.{kind}-{number}" for number in count(1))
        kept = next(each for each in names if not storage.has_group_data(each))
        storage.move_group_data(name, kept)
        return kept

    async def _return_to_public(self, stop: Callable[[], Awaitable[object]], attempt: OpenGroup | None) -> None:
        name, storage = self.public.name, self._groups.storage
        try:
            await stop()
            has_messages = attempt is not None and has_had_entries(attempt.shell.core.log)
        except LogError:  # the group has stopped, and its spool may have them
            has_messages = True
        if not self.is_set_aside:
            return
        self._check_closed()
        self.callbacks.leave_log()
        if storage.has_group_data(name) and has_messages:
            text = "Could not join the private group {name}. The messages that were sent to it are in groups/{kept}."
            _log.warn(text, name=name, kept=self._keep("private"))
        elif storage.has_group_data(name):
            storage.move_group_data(name, None)
        self._marker.remove()
        if self.kept:
            storage.move_group_data(self.kept, name)
        self.kept, self.is_set_aside = "", False

    async def _restart(self, start: Callable[[GroupOptions], Awaitable[object]]) -> None:
        name = self.public.name
        if self.was_joined:
            self._groups.resuming.add(name)
        try:
            await start(self.public)
        except NotRunning:
            pass
        except P2PError as error:  # the caller gets the error of the join
            _log.error("Cannot return to the public group {name}. {error}", name=name, error=error)
        finally:
            self._groups.resuming.discard(name)
