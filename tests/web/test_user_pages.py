"""Tests for serving the user's own pages."""

import os
from pathlib import Path
from urllib.parse import unquote_to_bytes

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource, getChildForRequest
from twisted.web.test.requesthelper import DummyRequest

from tests.systems import posix_only
from tests.web.client import HttpResponse
from twisted_p2p.web.access_control import GuardedResource, HttpGuard
from twisted_p2p.web.page_server import WebPage


class UserPagesTests(SynchronousTestCase):
    """Tests for `--web-folder`."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        (self.folder / "sub dir").mkdir(parents=True)
        (self.folder / "sub dir" / "index.html").write_text("below", encoding="utf-8")
        (self.folder / "empty").mkdir()
        for name in ("index.html", "dash.js", "data", ".env", "a&b.html"):
            (self.folder / name).write_text(name, encoding="utf-8")
        (self.folder.parent / "beside").write_text("not served", encoding="utf-8")

    def ask(self, path: str) -> HttpResponse:
        page = WebPage(MemoryReactorClock(), Resource(), folder=str(self.folder))
        request = DummyRequest([unquote_to_bytes(part) for part in path.split("/")[1:]])
        request.requestHeaders.setRawHeaders("Host", ["localhost"])
        body = getChildForRequest(GuardedResource(page.root, HttpGuard()), request).render(request)
        if isinstance(body, bytes):
            request.write(body)
        # DummyRequest keeps every value that a header was given; a real request sends only the last.
        raw_headers = request.responseHeaders.getAllRawHeaders()
        headers = {name.decode().lower(): values[-1].decode() for name, values in raw_headers}
        return HttpResponse(request.responseCode or 200, headers, b"".join(request.written))

    def test_files_are_served_with_their_types_and_may_run_scripts(self) -> None:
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

    @posix_only("Windows has no FIFOs")
    def test_hidden_special_and_outside_files_and_listings_get_404(self) -> None:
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
        self.assertEqual(self.flushLoggedErrors(), [], "clients could flood the log")

    def test_folder_without_trailing_slash_gets_a_relative_redirect(self) -> None:
        self.assertEqual(self.ask("/own").headers["location"], "./own/")
        self.assertEqual(self.ask("/own/sub%20dir").headers["location"], "./sub%20dir/")
