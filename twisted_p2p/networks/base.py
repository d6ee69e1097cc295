"""The base class of `Network` and `AsyncNetwork`, with the members that never wait and so are the same in both."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted_p2p.core.actions import Banned
from twisted_p2p.networks.threadedpeer import ThreadedPeer
from twisted_p2p.nodes.subscriptions import EventSubscriptions
from twisted_p2p.nodes.topics import TopicFilter


class NetworkBase(EventSubscriptions):
    """Reads the state of a peer that runs in background threads, and registers its callbacks.

    Args:
        may_wait: whether callbacks may be coroutine functions.
        on_added: called after each new callback has been registered.
    """

    def __init__(self, peer: ThreadedPeer, may_wait: bool = False, on_added: Callable[[], object] = bool) -> None:
        def add(kind: type, callback: Callable[[Any], object], topic: TopicFilter) -> None:
            peer.add_callback(kind, callback, topic)
            on_added()

        EventSubscriptions.__init__(self, add, peer.callbacks.remove, may_wait)
        self.__peer = peer

    @property
    def peer(self) -> str:
        """This peer's id: 64 hex digits. It changes with each start, unless the peer has a data directory."""
        return self.__peer.current().node.peer

    @property
    def port(self) -> int:
        """The port on which this peer listens."""
        return self.__peer.current().node.port

    @property
    def nodes_in_network(self) -> list[dict[str, str | int]]:
        """All members, including this peer, as [{"ip_addr", "port", "peer"}, ...]. Empty unless the peer is running."""
        return self.__peer.entries(lambda node: node.nodes_in_network)

    @property
    def connections(self) -> list[dict[str, str | int]]:
        """This peer's neighbours (directly connected peers), in the same format as `nodes_in_network`."""
        return self.__peer.entries(lambda node: node.connections)

    @property
    def bans(self) -> list[Banned]:
        """The peers and IP addresses that are temporarily banned for repeated protocol violations."""
        return self.__peer.current().node.bans

    def about(self, peer: str) -> dict[str, str]:
        """Return the metadata that a peer has published about itself, or {} if it has none or is unknown.

        Raises:
            TypeError, ValueError: `peer` is not a peer id.
        """
        return self.__peer.current().node.about(peer)
