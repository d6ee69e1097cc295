"""Tests for access control on the web port."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource

from tests.web.client import HttpResponse, connect
from twisted_p2p.web.access_control import GuardedResource, HttpGuard, host_of, is_loopback, read_origin
from twisted_p2p.web.api_base import ApiEndpoint

TOKEN = "a token of the page"


class GuardCase(SynchronousTestCase):
    """Base class with a guarded site that counts the API requests that it serves."""

    token = ""
    origins = frozenset[str]()

    def setUp(self) -> None:
        self.asked = 0
        root, api = Resource(), Resource()
        root.putChild(b"api", api)
        root.putChild(b"", ApiEndpoint({"GET": lambda request: "the page"}))
        root.putChild(b"healthz", ApiEndpoint({"GET": lambda request: "well"}))
        api.putChild(b"status", ApiEndpoint({"GET": self.answer, "POST": self.answer, "DELETE": self.answer}))
        self.root = GuardedResource(root, HttpGuard(self.token, self.origins))

    def answer(self, request: Any) -> dict[str, int]:
        self.asked += 1
        return {"asked": self.asked}

    def ask(self, method: str = "GET", path: str = "/api/status", value: Any = None, **headers: str) -> HttpResponse:
        connection = connect(self.root)
        connection.send(method, path, value, **{"host": "127.0.0.1:8080", **headers})
        return connection.answer

    def check_refused(self, status: int, *words: str, **request: Any) -> None:
        """Assert that a request is refused with this status and message, without reaching the API."""
        answer = self.ask(**request)
        self.assertEqual((answer.status, self.asked), (status, 0))
        for word in words:
            self.assertIn(word, answer.json["error"])


class WithoutTokenTests(GuardCase):
    """Without a token, only this machine has access."""

    def test_same_origin_and_local_programs_are_allowed_on_any_loopback_name(self) -> None:
        for host in ("127.0.0.1:8080", "localhost:9000", "LOCALHOST", "[::1]:8080", "127.5.5.5"):
            self.assertEqual(self.ask(host=host).status, 200, host)
            self.assertEqual(self.ask("POST", value=1, host=host, origin=f"http://{host.lower()}").status, 200, host)
        self.assertEqual(self.ask(sec_fetch_site="same-origin").status, 200)
        self.assertEqual(self.ask(sec_fetch_site="none").status, 200)

    def test_non_loopback_host_header_is_refused(self) -> None:
        """This prevents DNS rebinding."""
        for host in (
            "evil.example",
            "evil.example:8080",
            "127.0.0.1.evil.example",
            "localhost@evil.example",
            "",
            "[::1",
        ):
            self.check_refused(403, "localhost", host=host)
            self.check_refused(403, path="/", host=host)

    def test_other_origin_can_neither_read_nor_send(self) -> None:
        for origin in ("http://evil.example", "http://127.0.0.1:8081", "http://localhost:8080", "null", "http://[", ""):
            self.check_refused(403, "Cross-origin requests are refused", origin=origin)
            self.check_refused(403, method="POST", value=1, origin=origin)
        # Browsers send no Origin header for images, scripts and frames.
        for site in ("cross-site", "same-site"):
            self.check_refused(403, sec_fetch_site=site)
        self.assertEqual(self.ask(path="/", sec_fetch_site="cross-site").status, 200)

    def test_form_content_types_and_preflight_get_415(self) -> None:
        for kind in ("text/plain", "application/x-www-form-urlencoded", ""):
            self.check_refused(415, "JSON", method="POST", value=1, content_type=kind)
        answer = self.ask("OPTIONS", access_control_request_method="POST")
        self.assertEqual(answer.status, 415)
        self.assertFalse([name for name in answer.headers if name.startswith("access-control")])

    def test_every_response_has_the_security_headers(self) -> None:
        for answer in (self.ask(), self.ask(path="/"), self.ask(path="/nothing"), self.ask(host="evil.example")):
            policy = answer.headers["content-security-policy"]
            self.assertIn("default-src 'none'; script-src 'self';", policy)
            self.assertIn("frame-ancestors 'none'", policy)
            self.assertNotIn("unsafe", policy)
            self.assertEqual(answer.headers["x-content-type-options"], "nosniff")
            self.assertEqual(answer.headers["cross-origin-resource-policy"], "same-origin")


class WithTokenTests(GuardCase):
    """With a token, any host has access."""

    token = TOKEN

    def test_valid_token_works_on_any_host_and_other_tokens_get_401(self) -> None:
        for host in ("192.0.2.7:8080", "peer.example", "127.0.0.1"):
            self.assertEqual(self.ask(host=host, authorization=f"Bearer {TOKEN}").status, 200)
        self.asked = 0
        for given in ("Bearer", "Bearer wrong", f"Basic {TOKEN}", f"Bearer {TOKEN[:-1]}", "Bearer ü", TOKEN):
            self.check_refused(401, "token", authorization=given)
        self.check_refused(401)

    def test_page_and_health_probe_need_no_token(self) -> None:
        self.assertEqual(self.ask(path="/").json, "the page")
        self.assertEqual(self.ask(path="/healthz").json, "well")

    def test_other_origin_is_refused_even_with_the_token(self) -> None:
        self.check_refused(403, authorization=f"Bearer {TOKEN}", origin="http://evil.example")

    def test_page_works_behind_a_proxy_that_rewrites_host(self) -> None:
        """nginx rewrites it by default."""
        page = {"method": "POST", "value": 1, "p2p_token": TOKEN, "origin": "https://p2p.example:8443"}
        for host in ("127.0.0.1:8080", "p2p.example", "p2p.example:8443", "upstream"):
            self.assertEqual(self.ask(host=host, sec_fetch_site="same-origin", **page).status, 200, host)
        # Over plain HTTP browsers omit Sec-Fetch-Site, so the host names must match.
        self.assertEqual(self.ask(host="p2p.example", **page).status, 200)
        self.asked = 0
        for host in ("127.0.0.1:8080", "p2p.example:8080", "example", "other.example"):
            self.check_refused(403, host=host, **page)
        for site in ("cross-site", "same-site"):
            self.check_refused(403, host="p2p.example", sec_fetch_site=site, **page)

    def test_token_header_leaves_authorization_free_for_a_proxy(self) -> None:
        self.assertEqual(self.ask(p2p_token=TOKEN, authorization="Basic YW5uOnNlY3JldA==").status, 200)
        self.asked = 0
        for given in ("", "wrong", f"Bearer {TOKEN}", TOKEN[:-1]):
            self.check_refused(401, "token", p2p_token=given)

    def test_repr_does_not_contain_the_token(self) -> None:
        self.assertNotIn(TOKEN, repr(HttpGuard(TOKEN)))


OWN_SITE = "http://localhost:3000"


class AllowedOriginTests(GuardCase):
    """Tests with one allowed foreign origin."""

    origins = frozenset([OWN_SITE])

    def test_allowed_origin_can_read_and_send_and_gets_cors_headers(self) -> None:
        page = {"origin": OWN_SITE, "sec_fetch_site": "cross-site"}
        for answer in (self.ask(**page), self.ask("POST", value=1, **page), self.ask("DELETE", **page)):
            self.assertEqual((answer.status, answer.headers["access-control-allow-origin"]), (200, OWN_SITE))
            self.assertEqual(answer.headers["vary"], "origin")

    def test_preflight_allows_json_and_the_token_headers(self) -> None:
        answer = self.ask("OPTIONS", origin=OWN_SITE, access_control_request_method="POST")
        self.assertEqual((answer.status, answer.body), (204, b""))
        self.assertEqual(answer.headers["access-control-allow-origin"], OWN_SITE)
        for name in ("content-type", "p2p-token", "authorization"):
            self.assertIn(name, answer.headers["access-control-allow-headers"])

    def test_unauthorised_requests_are_refused(self) -> None:
        """Other origins, foreign Host headers and form bodies are still refused."""
        for origin in ("http://localhost:3001", "https://localhost:3000", "null", "http://evil.example"):
            self.check_refused(403, "--web-origin", origin=origin)
            answer = self.ask("OPTIONS", origin=origin, access_control_request_method="POST")
            self.assertEqual(answer.status, 403)
            self.assertNotIn("access-control-allow-origin", answer.headers)
        self.check_refused(403, "localhost", host="evil.example", origin=OWN_SITE)
        self.check_refused(415, method="POST", value=1, content_type="text/plain", origin=OWN_SITE)


class AllowedOriginWithTokenTests(AllowedOriginTests):
    """An allowed origin also needs the token."""

    token = TOKEN

    def ask(self, *arguments: Any, **headers: Any) -> HttpResponse:
        return super().ask(*arguments, **{"p2p_token": TOKEN, **headers})

    def test_unauthorised_requests_are_refused(self) -> None:
        """Without the token, the allowed origin gets a 401 that it can read."""
        answer = self.ask(origin=OWN_SITE, p2p_token="")
        self.assertEqual((answer.status, answer.headers["access-control-allow-origin"]), (401, OWN_SITE))


class OriginTests(SynchronousTestCase):
    """Tests for `read_origin`."""

    def test_url_is_normalised_to_its_origin(self) -> None:
        for text, origin in (
            ("http://localhost:3000", OWN_SITE),
            (" HTTP://LocalHost:3000/index.html?a#b ", OWN_SITE),
            ("https://Dash.Example:443/", "https://dash.example"),
            ("http://dash.example:80", "http://dash.example"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("https://bücher.example", "https://xn--bcher-kva.example"),
        ):
            self.assertEqual(read_origin(text), origin)

    def test_wildcard_and_malformed_origins_are_rejected(self) -> None:
        for text in ("", "*", "null", "localhost:3000", "file:///home/ann/page.html", "http://", "http://[", "http://a:b",
                     "http://ann@a.example", "http://a b"):  # fmt: skip
            self.assertRaises(ValueError, read_origin, text)


class HostTests(SynchronousTestCase):
    """Tests for parsing and classifying hosts."""

    def test_host_of_strips_the_port_and_rejects_malformed_input(self) -> None:
        self.assertEqual([host_of(text) for text in ("a.b:1", "[::1]:2", "A")], ["a.b", "::1", "a"])
        self.assertEqual([host_of(text) for text in ("", "a/b", "a@b", "[", "a?b", "a#b")], [""] * 6)

    def test_only_localhost_and_loopback_addresses_are_loopback(self) -> None:
        self.assertTrue(all(map(is_loopback, ("localhost", "127.0.0.1", "127.1.2.3", "::1"))))
        self.assertFalse(any(map(is_loopback, ("", "0.0.0.0", "10.0.0.1", "localhost.example", "127.1", "::"))))
