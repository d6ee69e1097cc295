"""Serves a folder of the user's own web pages beside the page of the peer, so that they can use its API."""

from __future__ import annotations

import codecs
import contextlib
import hashlib
import os
import re
import warnings
from typing import Any
from urllib.parse import quote

from twisted.internet.interfaces import IPushProducer
from twisted.web.http import NOT_MODIFIED
from twisted.web.pages import notFound
from twisted.web.resource import IResource
from twisted.web.server import Request
from twisted.web.util import redirectTo
from zope.interface import implementer

from twisted_p2p.store.paths import AnyPath, full_path

with warnings.catch_warnings():
    # This module of Twisted uses names that Twisted has deprecated. With -W error, it could not be imported.
    warnings.simplefilter("ignore", DeprecationWarning)
    from twisted.web.static import File, getTypeAndEncoding

OWN = "own"
"""The folder is served at /own/."""
_TYPES = {".js": "text/javascript", ".mjs": "text/javascript", ".json": "application/json", ".wasm": "application/wasm"}
"""Browsers refuse scripts and modules with other types, and the types that some systems know are wrong."""
_DECLARED_CHARSET = re.compile(rb"<meta[^>]*charset|^@charset", re.IGNORECASE)
_SNIFF_BYTES = 65_536
"""How much of a text file is read to decide whether it is UTF-8."""


def read_folder(path: AnyPath) -> str:
    """The full path of a folder. Raises ValueError."""
    folder = full_path(path)
    if not os.path.isdir(folder):
        raise ValueError(f"There is no folder {folder}.")
    return folder


def _entity_tag(status: os.stat_result) -> str:
    """Return an ETag that differs for another file, and after a change that preserves the modification time."""
    identity = status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    return f'"{hashlib.blake2b(repr(identity).encode(), digest_size=12).hexdigest()}"'


def _is_undeclared_utf8(path: str) -> bool:
    """Whether a file begins as UTF-8 and declares no charset. A charset in the header would override its own."""
    try:
        with open(path, "rb") as file:
            start = file.read(_SNIFF_BYTES)
        codecs.getincrementaldecoder("utf-8")().decode(start)
    except (OSError, UnicodeDecodeError):
        return False
    # Browsers search the first 1,024 bytes for a declaration.
    return _DECLARED_CHARSET.search(start[:1024]) is None


@implementer(IPushProducer)
class _Sending:
    """Sends a file, or parts of it, as fast as the client takes them.

    Twisted's own producers are driven by the reactor that belongs to the whole program. The peer of a `Network` has
    another one. So a producer of Twisted gets this object for its request, and is driven by it.
    """

    def __init__(self, request: Request, chunks: Any) -> None:
        """`chunks` is a producer of Twisted, which writes one chunk at each call of its `resumeProducing`."""
        self._request, self._chunks, self._is_paused = request, chunks, False
        self.write, self.finish, self.unregisterProducer = request.write, request.finish, request.unregisterProducer

    def start(self) -> None:
        """Begin to send."""
        self._chunks.request = self
        self._chunks.start()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Called by the producer of Twisted when it is ready. An earlier answer on this connection comes first."""
        self._request.registerProducer(self, True)
        if not self._is_paused:
            self.resumeProducing()

    def resumeProducing(self) -> None:
        """Write until the client has enough for now, or everything."""
        self._is_paused = False
        while self._chunks.request and not self._is_paused:
            self._chunks.resumeProducing()

    def pauseProducing(self) -> None:
        """Called when the client reads more slowly."""
        self._is_paused = True

    def stopProducing(self) -> None:
        """Called when the connection is lost: close the file."""
        self._chunks.stopProducing()


class OwnFolder(File):
    """Serves the files of a folder and of the folders in it, except hidden ones, and never a list of files."""

    contentTypes = File.contentTypes | _TYPES

    def __init__(self, path: str, defaultType: str = "application/octet-stream", *others: Any) -> None:
        super().__init__(path, defaultType, *others)

    def getChild(self, path: bytes, request: Request) -> IResource:
        """The file or folder of this name."""
        try:
            name = path.decode()
            # Twisted takes "x/../.env", whose slashes were written as %2F, for the name ".env".
            is_hidden = name.startswith(".") or name != os.path.basename(name)
        except UnicodeDecodeError:
            is_hidden = True
        found: IResource = notFound() if is_hidden else super().getChild(path, request)
        # To open a named pipe would wait until somebody writes to it.
        is_special = isinstance(found, File) and found.exists() and not (found.isfile() or found.isdir())
        return notFound() if is_special else found

    def makeProducer(self, request: Request, fileForReading: Any) -> _Sending:
        """What sends the file, or the part of it that the browser wants."""
        return _Sending(request, super().makeProducer(request, fileForReading))

    def directoryListing(self) -> IResource:
        """Answer 404 for a folder without index.html, where Twisted would list its files."""
        return notFound()

    def redirect(self, request: Request) -> bytes:
        """Send the browser from /own to /own/. The address is relative, so that this also works behind a proxy."""
        return redirectTo(f"./{quote((request.prepath or [b''])[-1], safe='')}/".encode(), request)

    def render_GET(self, request: Request) -> Any:
        """Send the file. Its author decides which scripts it runs. Browsers ask each time whether it has changed."""
        request.setHeader("Content-Security-Policy", "frame-ancestors 'none'")
        request.setHeader("Cache-Control", "no-cache")
        if self.isfile():
            # No content encodings: a browser would decompress a .tar.gz, and save it under the same name.
            kind, _ = getTypeAndEncoding(self.basename(), self.contentTypes, {}, self.defaultType)
            is_utf8 = kind.startswith("text/") and _is_undeclared_utf8(self.path)
            self.type, self.encoding = f"{kind}; charset=utf-8" if is_utf8 else kind, None
            with contextlib.suppress(OSError):  # Twisted reports a file that has just been removed
                if self._revalidate(request):
                    request.setResponseCode(NOT_MODIFIED)
                    return b""
        return super().render_GET(request)

    def _revalidate(self, request: Request) -> bool:
        """Set the ETag, and return whether the client's cached copy has the same one. Raises OSError."""
        tag = _entity_tag(os.stat(self.path))
        request.setHeader("ETag", tag)
        # Twisted would answer 304 for any older file, such as that of another folder that is now served at this port.
        request.requestHeaders.removeHeader("If-Modified-Since")
        if request.getHeader("If-Range") not in (None, tag):
            request.requestHeaders.removeHeader("Range")
        cached = (request.getHeader("If-None-Match") or "").split(",")
        return tag in [each.strip().removeprefix("W/") for each in cached]

    render_HEAD = render_GET
