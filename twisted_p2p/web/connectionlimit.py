"""Limits the number of concurrent connections to the web port."""

from __future__ import annotations

from typing import Any

from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

from twisted_p2p.web.server import QuietSite

CONNECTIONS_MAX = 100
"""The maximum number of connections served at once. A browser opens up to six.

Without a limit, clients could exhaust the descriptors that the peer needs for files and links.
"""
EXCESS_MAX = 50
"""The number of additional connections that are accepted briefly, to send a 503 or serve a health probe."""


class HttpConnectionLimiter(WrappingFactory):
    """Marks the connections beyond `CONNECTIONS_MAX` as excess. A new excess connection evicts the oldest one."""

    noisy = False

    def __init__(self, site: QuietSite) -> None:
        super().__init__(site)
        self._served: set[ProtocolWrapper] = set()
        self._excess: dict[ProtocolWrapper, None] = {}

    def buildProtocol(self, address: Any) -> ProtocolWrapper:
        """Wrap a new connection, and mark it as excess if the limit has been reached."""
        made: Any = super().buildProtocol(address)
        if len(self._served) < CONNECTIONS_MAX:
            self._served.add(made)
        else:
            if len(self._excess) >= EXCESS_MAX:
                oldest: Any = next(iter(self._excess))
                del self._excess[oldest]
                oldest.transport.abortConnection()
            self._excess[made] = None
            made.wrappedProtocol.is_excess = True
        wrapper: ProtocolWrapper = made
        return wrapper

    def unregisterProtocol(self, p: ProtocolWrapper) -> None:
        """Release the slot of a closed connection."""
        super().unregisterProtocol(p)
        self._served.discard(p)
        self._excess.pop(p, None)
