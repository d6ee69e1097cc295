"""The web page of a peer: its files, its address, and who can open it."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Collection
from importlib.resources import files
from typing import Any
from urllib.parse import quote

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.web.pages import notFound
from twisted.web.resource import IResource, Resource
from twisted.web.server import Request

from twisted_p2p.core.hosts import address_text
from twisted_p2p.errors import AccessError, CannotListen
from twisted_p2p.net.listening import bounded
from twisted_p2p.store.privacy import advice
from twisted_p2p.store.textinput import numbered_lines
from twisted_p2p.system import machine
from twisted_p2p.web.api import make_root
from twisted_p2p.web.connections import Bounded
from twisted_p2p.web.folder import OWN, OwnFolder
from twisted_p2p.web.guard import Guard, Guarded, is_loopback
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.server import QuietSite

HOST = "127.0.0.1"
TOKEN_LEAST = 16
"""The fewest characters that a token in a file may have."""
_HOW = f"make one by: {machine.MAKE_KEY}"
_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


def read_token(path: str | os.PathLike[str]) -> str:
    """Read the token from a file: the first line that is no comment.

    Raises:
        AccessError: the file can't be used. The text never contains the token.
    """
    try:
        with open(path, "rb") as file:
            if todo := advice(file.fileno(), path):
                raise AccessError(f"Others can read the token in {path}: {todo}")
            lines = [line for _, line in numbered_lines(file.read()) if not line.startswith("#")]
    except OSError as error:
        raise AccessError(f"The file {path} can't be read: {error.strerror}.") from error
    except ValueError as error:
        raise AccessError(f"The file {path} is no text: {error}.") from None
    token = lines[0] if lines else ""
    if len(token) < TOKEN_LEAST or not (token.isascii() and token.isprintable()) or " " in token:
        raise AccessError(f"{path} has no token of at least {TOKEN_LEAST} letters and digits; {_HOW}")
    return token


class Files(Resource):
    """Serves the files of the page, which are installed with the package."""

    def __init__(self) -> None:
        super().__init__()
        self._folder = files("twisted_p2p.web") / "static"
        self._names = {each.name: each for each in self._folder.iterdir() if each.name.rpartition(".")[2] in _TYPES}

    def getChild(self, path: bytes, request: Request) -> IResource:
        """The file of this name."""
        name = path.decode("ascii", "replace")
        return self.file(name) if name in self._names else notFound()

    def file(self, name: str) -> File:
        """The file of this name, which exists."""
        return File(self._names[name])


class File(Resource):
    """Serves one file. Browsers ask for it each time, because the peer may have been upgraded."""

    isLeaf = True

    def __init__(self, file: Any) -> None:
        super().__init__()
        self._file = file

    def render_GET(self, request: Request) -> bytes:
        """The content of the file."""
        kind = _TYPES[self._file.name.rpartition(".")[2]]
        request.setHeader("Content-Type", f"{kind}; charset=utf-8")
        request.setHeader("Cache-Control", "no-cache")
        data: bytes = self._file.read_bytes()
        return data


@attrs.define(eq=False, repr=False)
class WebPage:
    """Serves the page, and the API behind it.

    Attributes:
        reactor: to listen on.
        root: resources at `/`, to which the page is added.
        interface, port: where to listen; port 0: any free one.
        token: needed for each request to the API. If it is "" and other machines can reach the page, a new one is made.
        find_host: returns an address of this machine. It is shown if the page is served at all addresses.
        origins: other sites whose pages may use the API, as `read_origin` returns them.
        folder: a folder with the user's own pages, which is served, too.
    """

    reactor: Any
    root: Resource
    interface: str = HOST
    port: int = 0
    token: str = attrs.field(default="", repr=False)
    find_host: Callable[[], str] = lambda: HOST
    origins: Collection[str] = ()
    folder: str | None = None
    _listening: IListeningPort | None = None

    def __attrs_post_init__(self) -> None:
        if not (self.token or is_loopback(self.interface)):
            self.token = secrets.token_urlsafe(24)
        static = Files()
        self.root.putChild(b"", static.file("index.html"))
        self.root.putChild(b"static", static)
        if self.folder is not None:
            self.root.putChild(OWN.encode(), OwnFolder(self.folder))

    def start(self) -> None:
        """Listen. Raises CannotListen."""
        if self._listening is not None:
            return
        site = QuietSite(Guarded(self.root, Guard(self.token, frozenset(self.origins))), self.reactor)
        try:
            self._listening = self.reactor.listenTCP(
                self.port, bounded(Bounded(site), self.reactor), interface=self.interface
            )
        except CannotListenError as error:
            why = getattr(error.socketError, "strerror", None) or error.socketError
            place = address_text(self.interface, self.port)
            raise CannotListen(f"The page can't be served at {place}: {why}. Choose another port for it.") from error
        assert self._listening is not None
        self.port = self._listening.getHost().port  # type: ignore[union-attr]  # of listenTCP it has one

    @property
    def address(self) -> str:
        """The address of the page, for a browser."""
        host = self.find_host() if self.interface in ("0.0.0.0", "::") else self.interface  # noqa: S104  # shown only
        return f"http://{address_text(host, self.port)}/"

    @property
    def key(self) -> str:
        """The token as the fragment of the address, such as "#0123abcd"; "" if there is none."""
        return f"#{quote(self.token, safe='')}" if self.token else ""

    def stop(self) -> Deferred[None]:
        """Close the port."""
        listening, self._listening = self._listening, None
        stopped = None if listening is None else listening.stopListening()
        return succeed(None) if stopped is None else stopped


def serve_page(
    overview: Overview, reactor: Any, interface: str, port: int, origins: Collection[str], folder: str | None
) -> str:
    """Show the network of a node that runs on a page, for as long as the reactor runs.

    Returns:
        Its address, with the token that it needs.
    Raises:
        CannotListen
    """

    def host() -> str:
        return overview.node.address[0]

    page = WebPage(reactor, make_root(overview), interface, port, "", host, origins, folder)
    page.start()
    overview.start()
    overview.has_page(lambda: page.address + page.key)
    return overview.page()
