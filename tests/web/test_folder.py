"""The user's own pages, beside the page of the peer."""

from __future__ import annotations

import os
from pathlib import Path
from urllib.parse import unquote_to_bytes

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource, getChildForRequest
from twisted.web.test.requesthelper import DummyRequest

from tests.systems import posix_only
from tests.web.client import Answer
from twisted_p2p.web.guard import Guard, Guarded
from twisted_p2p.web.page import WebPage


class FolderTests(SynchronousTestCase):
    """`--web-folder`."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        (self.folder / "sub dir").mkdir(parents=True)
        (self.folder / "sub dir" / "index.html").write_text("below")
        (self.folder / "empty").mkdir()
        for name in ("index.html", "dash.js", "data", ".env", "a&b.html"):
            (self.folder / name).write_text(name)
        (self.folder.parent / "beside").write_text("not served")

    def ask(self, path: str) -> Answer:
        page = WebPage(MemoryReactorClock(), Resource(), folder=str(self.folder))
        request = DummyRequest([unquote_to_bytes(part) for part in path.split("/")[1:]])
        request.requestHeaders.setRawHeaders("Host", ["localhost"])
        body = getChildForRequest(Guarded(page.root, Guard()), request).render(request)
        if isinstance(body, bytes):
            request.write(body)
        # This request keeps all values that a header was given; a real one sends the last.
        told = request.responseHeaders.getAllRawHeaders()
        headers = {name.decode().lower(): values[-1].decode() for name, values in told}
        return Answer(request.responseCode or 200, headers, b"".join(request.written))

    def test_served(self) -> None:
        """Its files are there, with their types, and may run the scripts that they name or contain."""
        for path, kind, text in (
            ("", "text/html; charset=utf-8", b"index.html"),
            ("index.html", "text/html; charset=utf-8", b"index.html"),
            ("dash.js", "text/javascript; charset=utf-8", b"dash.js"),
            ("data", "application/octet-stream", b"data"),
            ("sub%20dir/", "text/html; charset=utf-8", b"below"),
        ):
            answer = self.ask(f"/own/{path}")
            self.assertEqual((answer.status, answer.headers["content-type"]), (200, kind))
            self.assertIn(text, answer.body)
            self.assertEqual(answer.headers["content-security-policy"], "frame-ancestors 'none'")
            self.assertEqual(answer.headers["cache-control"], "no-cache")
        self.assertIn(b"<!doctype html>", self.ask("/").body)

    @posix_only("Windows has no such pipes")
    def test_not_served(self) -> None:
        """Hidden files, lists of files, what is beside the folder, and what is no file are not."""
        if hasattr(os, "mkfifo"):
            os.mkfifo(self.folder / "pipe")
        for path in (
            ".env",
            "nothing",
            "empty/",
            "../beside",
            "..%2Fbeside",
            "%2e%2e/beside",
            "x%2F..%2F.env",
            "pipe",
            "%ff",
            "data/x",
        ):
            self.assertEqual(self.ask(f"/own/{path}").status, 404, path)
        self.assertEqual(self.flushLoggedErrors(), [], "anybody could fill the log by it")

    def test_without_slash(self) -> None:
        """The name of a folder leads into it, also behind a proxy that has another address."""
        self.assertEqual(self.ask("/own").headers["location"], "./own/")
        self.assertEqual(self.ask("/own/sub%20dir").headers["location"], "./sub%20dir/")
