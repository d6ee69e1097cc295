"""The view of a `Node` for the features that the node itself creates: dictionaries and the history reader."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from twisted.internet.defer import Deferred

from twisted_p2p.core.actions import Changed, Receipt
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.nodes.argument_checks import TopicFilter
from twisted_p2p.nodes.codec.messages import Prepared
from twisted_p2p.nodes.pull.puller import Puller
from twisted_p2p.nodes.reader import MessageReader


class DictionaryOwner(Protocol):
    """The members of `DictionaryRegistry` through which a dictionary closes or removes itself."""

    def close(self, opened: Any) -> None:
        """Store and unload a `LoadedDictionary`."""

    def remove(self, name: object) -> bool:
        """Close a dictionary, and delete the local copy. Return whether there was one."""


class LocalNode(Protocol):
    """The members of `Node` that these features use. `Node` documents them."""

    peer: str
    shell: IPeerShell

    @property
    def puller(self) -> Puller:
        """Requests data from other peers."""

    @property
    def is_joining(self) -> bool:
        """Whether this peer is trying to join a network, and is not a member yet."""

    @property
    def knows_all(self) -> bool:
        """Whether the directory lists all members, rather than a sample."""

    @property
    def dictionaries(self) -> DictionaryOwner:
        """The registry of this node's dictionaries. Raises NotRunning."""

    def when_ready(self) -> Deferred[None]:
        """Wait until this peer has joined a network."""

    def about(self, peer: str) -> dict[str, str]:
        """Return a peer's metadata."""

    def on_change(self, callback: Callable[[Changed], object]) -> None:
        """Subscribe to membership changes."""

    def remove_callback(self, callback: Callable[[Any], Any]) -> bool:
        """Unsubscribe a callback."""

    def prepare(self, value: Any, topic: str = "", validates: bool = True) -> Prepared:
        """Encode a value as a message."""

    def broadcast_prepared(self, messages: Sequence[Prepared]) -> Deferred[None]:
        """Broadcast messages from `prepare`."""

    def who_has(self, message: str, timeout: float | None) -> Deferred[Receipt]:
        """Request a delivery receipt."""

    def messages(self, after: int | None, own: bool, topic: TopicFilter) -> MessageReader:
        """Return a reader of the messages in the log."""

    def lines(self, after: int) -> MessageReader:
        """Return a reader of the signed lines in the log."""
