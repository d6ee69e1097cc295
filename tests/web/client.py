"""An in-memory HTTP client for testing resources without a socket."""

import json
from typing import Any

import attrs
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.web.resource import IResource

from twisted_p2p.web.server import QuietSite


def unchunked(body: bytes) -> bytes:
    """Decode a body with chunked transfer encoding."""
    whole = b""
    while body:
        size, _, rest = body.partition(b"\r\n")
        whole, body = whole + rest[: int(size, 16)], rest[int(size, 16) + 2 :]
    return whole


@attrs.frozen
class HttpResponse:
    """An HTTP response, which may be incomplete."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(unchunked(self.body) if self.headers.get("transfer-encoding") == "chunked" else self.body)


@attrs.define(eq=False)
class HttpTestConnection:
    """One connection to a site."""

    protocol: Any
    transport: StringTransport

    def send(self, method: str, path: str, value: Any = None, **headers: str) -> None:
        """Send a request, with `value` as its JSON body."""
        body = b"" if value is None else value if isinstance(value, bytes) else json.dumps(value).encode()
        lines = [f"{method} {path} HTTP/1.1", f"Host: {headers.pop('host', 'p2p')}", f"Content-Length: {len(body)}"]
        if value is not None and "content_type" not in headers:
            lines.append("Content-Type: application/json")
        lines += [f"{name.replace('_', '-')}: {text}" for name, text in headers.items()]
        self.protocol.dataReceived("\r\n".join([*lines, "", ""]).encode() + body)

    @property
    def answer(self) -> HttpResponse:
        """The response received since the last access. Raises AssertionError if there is none."""
        data = self.transport.value()
        assert data, "no response was received"
        self.transport.clear()
        head, _, body = data.partition(b"\r\n\r\n")
        first, *lines = head.decode().split("\r\n")
        headers = dict(line.lower().split(": ", 1) for line in lines)
        return HttpResponse(int(first.split()[1]), headers, body)

    def lose(self) -> None:
        """Simulate a client disconnect."""
        self.protocol.connectionLost(Failure(ConnectionDone()))


def connect(root: IResource) -> HttpTestConnection:
    """Return a connection to a site that serves `root`. The connection never times out."""
    protocol: Any = QuietSite(root, Clock()).buildProtocol(None)
    transport = StringTransport()
    protocol.makeConnection(transport)
    return HttpTestConnection(protocol, transport)
