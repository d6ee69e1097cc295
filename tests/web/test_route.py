"""The HTTP API rejects input that it would ignore or misread."""

from typing import Any

from tests.web.test_routing_table import ApiCase


class RecipientTests(ApiCase):
    """A message for one peer never becomes a broadcast."""

    def test_empty_or_misplaced_recipient_sends_nothing(self) -> None:
        """An empty or null `to`, or one in the query, gets status 400, and no peer receives the value."""
        received: list[Any] = []
        for node in (self.bob, self.other):
            node.on_message(received.append)
            node.on_direct(received.append)
        cases: list[tuple[str, dict[str, Any]]] = [("", {"to": ""}), ("", {"to": None}), ("?to=bob", {}), ("?to", {})]
        for route in ("messages", "questions"):
            for query, fields in cases:
                answer = self.request("POST", f"/api/{route}{query}", {"value": "secret", **fields}, wait=6.0)
                self.assertEqual(answer.status, 400, (route, query, fields))
        self.assertEqual(received, [])


class QueryTests(ApiCase):
    """Query parameters and bodies."""

    def test_boolean_words_are_honoured(self) -> None:
        """`own=true` includes the peer's own messages, and `own=false` does not."""
        self.network.result(self.ann.broadcast("from ann"))
        for word, expected in (("1", True), ("true", True), ("True", True), ("0", False), ("false", False)):
            answer = self.request("GET", f"/api/events?after=0&own={word}", wait=1.0)
            self.assertEqual((answer.status, b"from ann" in answer.body), (200, expected), word)

    def test_ignored_parameters_are_rejected(self) -> None:
        """The error names the parameter."""
        for target, expected in (
            ("events?own=maybe", "own is a boolean"),
            ("events?own=", "own is a boolean"),
            ("events?own", "own has no value"),
            ("files?topic=a&topic=b", "topic is repeated"),
            ("events?topics=a", "Did you mean topic?"),
            ("events?Topic=a", "Did you mean topic?"),
            ("events?peer=bob", "no query parameter 'peer'"),
            ("events?after=0&last=5", "after and last"),
            ("events?progress=1", "requires history=all"),
            ("peers?nick=bob", "no query parameter 'nick'"),
            ("files?known=abcd&topic=a", "mutually exclusive"),
            ("files?topic=a&absent=true", "mutually exclusive"),
            ("files?known=", "known is empty"),
            ("dictionaries/scores?watch=maybe", "watch is a boolean"),
            ("dictionaries/scores/ann?watch=true", "Only a whole dictionary"),
            ("dictionaries/scores?deleted=1", "requires watch=1"),
            ("dictionaries//ann", "name of the dictionary is empty"),
        ):
            answer = self.request("GET", f"/api/{target}", wait=1.0)
            self.assertEqual(answer.status, 400, target)
            self.assertIn(expected, answer.json["error"])

    def test_cache_busters_are_ignored(self) -> None:
        """GET requests with the parameters that clients add against caches succeed."""
        for query in ("_=1795498684", "t=17", "ts=17", "v=2", "cb=x", "nocache", "0.4711", "timestamp=17", "id=5"):
            for path in ("/api/status?", "/api/events?topic=a&topic=a&", "/api/files?", "/metrics?"):
                self.assertEqual(self.request("GET", path + query).status, 200, path + query)
        self.assertEqual(self.request("GET", "/healthz?timeout=32s").status, 200)

    def test_ignored_body_is_rejected(self) -> None:
        """A request that takes no fields does not act on one that has some."""
        for method, route in (("GET", "events"), ("POST", "reload"), ("POST", "leave"), ("DELETE", "bans/192.0.2.7")):
            self.assertEqual(self.request(method, f"/api/{route}", {"dry_run": True}).status, 400, route)
        self.assertTrue(self.ann.running)

    def test_invalid_topic_shares_nothing(self) -> None:
        """A request to share a file that fails leaves the file unshared."""
        for topic in "\n", "p2p.dictionary.x":
            answer = self.request("POST", "/api/files", {"path": __file__, "topic": topic}, wait=1.0)
            self.assertEqual((answer.status, self.ann.shared), (400, []))
