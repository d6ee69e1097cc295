"""Searches what arrives on an outsider's connections, after decryption, for values of the private group."""

from tests.soak.history import History
from tests.soak.options import SECRET
from twisted_p2p.net.link import LinkProtocol


def tap_connections(history: History) -> None:
    """Record the first `SECRET` that this process receives, whether or not the library accepts it."""
    receive, marker = LinkProtocol.dataReceived, SECRET.encode()

    def search(link: LinkProtocol, data: bytes) -> None:
        seen = getattr(link, "tapped_tail", b"") + data
        link.tapped_tail = seen[-len(marker) :]
        if (at := seen.find(marker)) >= 0:
            history.record("leak", text=seen[max(0, at - 100) : at + 100].decode(errors="replace"))
            LinkProtocol.dataReceived = receive
        receive(link, data)

    LinkProtocol.dataReceived = search
