"""A response to HEAD has the headers of GET and no content (RFC 9110, section 9.3.2), and then the request is over."""

from tests.logs import logged
from tests.web.test_routing_table import ApiCase
from twisted_p2p.web.routing_table import ROUTES

SCORES = "/api/dictionaries/scores"


class HeadTests(ApiCase):
    def head(self, path):
        """Return the response to HEAD, and check that the connection serves another request."""
        connection = self.connect()
        connection.send("HEAD", path)
        if not connection.transport.value():
            self.network.advance(6)
        self.network.advance(0.1)
        answer = connection.answer
        self.assertEqual(answer.body, b"", path)
        connection.send("GET", "/healthz")
        self.assertTrue(connection.transport.value().startswith(b"HTTP/1.1 200"), path)
        return answer

    def test_no_route_sends_content(self):
        self.ann.dictionary("scores")["ann"] = 1
        sent = self.network.result(self.ann.broadcast("hello"))
        self.network.settle()
        log = logged(self)
        paths = [route.path for route in ROUTES if route.method == "GET" and not route.placeholders]
        for path in *paths, f"/api/receipts?id={sent}", SCORES, f"{SCORES}/ann", f"{SCORES}/missing":
            self.head(path)
        self.assertEqual((log, self.flushWarnings()), ([], []))

    def test_status_type_and_length_are_those_of_get(self):
        self.ann.dictionary("scores")["ann"] = 1
        for path in f"{SCORES}/ann", f"{SCORES}/missing":
            head, get = self.head(path), self.request("GET", path, wait=1)
            self.assertEqual(head.status, get.status)
            self.assertEqual(head.headers["content-type"], get.headers["content-type"])
            self.assertEqual(int(head.headers["content-length"]), len(get.body))

    def test_watch_ends_and_leaves_no_listener_whether_or_not_the_dictionary_was_loaded(self):
        self.bob.dictionary("scores")["bob"] = 1
        self.network.settle()
        for _ in range(2):
            answer = self.head(f"{SCORES}?watch=1")
            self.assertEqual((answer.status, answer.headers["content-type"]), (200, "text/event-stream"))
        [opened] = self.ann.dictionaries.list_open()
        self.assertEqual((opened.replica._listeners, self.flushWarnings()), ([], []))
