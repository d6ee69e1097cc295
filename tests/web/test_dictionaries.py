"""Dictionaries by HTTP."""

import json
from typing import Any

from tests.web.client import Answer, unchunked
from tests.web.test_api import ApiCase

SCORES = "/api/dictionaries/scores"


class DictionaryTests(ApiCase):
    """Ann is asked, and bob has the dictionary, too."""

    def setUp(self) -> None:
        super().setUp()
        self.theirs = self.bob.dictionary("scores")

    def ask(self, method: str, path: str, value: Any = None, wait: float = 1.0, **headers: str) -> Answer:
        return super().ask(method, path, value, wait, **headers)

    def test_one_key(self) -> None:
        """A key is set, read and deleted, whatever characters it has."""
        for path, key in (("/ann", "ann"), ("/a%2Fb%25", "a/b%"), ("/a/c", "a/c"), ("/caf%C3%A9%20%3F", "café ?")):
            self.assertEqual(self.ask("PUT", SCORES + path, [3, "\u202e"]).status, 200)
            self.assertEqual(dict(self.theirs), {key: [3, "\u202e"]})
            self.assertEqual(self.ask("GET", SCORES + path).json, {"value": [3, "\u202e"]})
            self.assertEqual(self.ask("DELETE", SCORES + path).json, {"deleted": key})
            self.assertEqual(dict(self.theirs), {})
            for method in ("GET", "DELETE"):
                self.assertEqual(self.ask(method, SCORES + path).status, 404)

    def test_all(self) -> None:
        """All keys are one JSON object, also if there are many."""
        self.assertEqual(self.ask("GET", SCORES).json, {})
        self.theirs.update({f"key {number:04}": [number] for number in range(1_200)})
        self.network.settle()
        self.assertEqual(self.ask("GET", SCORES, wait=5).json, dict(self.theirs))
        self.assertEqual(self.ask("GET", "/api/dictionaries").json, [{"name": "scores", "keys": 1_200}])

    def test_receipt(self) -> None:
        """The answer to PUT has the id by which a client finds out who has it."""
        message = self.ask("PUT", SCORES + "/ann", 3).json["id"]
        self.assertEqual(self.network.result(self.ann.who_has(message)).complete, True)

    def test_refused(self) -> None:
        """A mistake is explained in one sentence."""
        for method, path, value, status in (
            ("PUT", SCORES, 3, 400),
            ("DELETE", SCORES, None, 400),
            ("PUT", SCORES + "/" + "k" * 2_000, 3, 400),
            ("PUT", SCORES + "/k", "x" * 70_000, 413),
            ("GET", "/api/dictionaries/" + "x" * 60, None, 400),
            ("GET", SCORES + "/%FF", None, 400),
            ("POST", SCORES, 3, 405),
            ("GET", "/api/status/more", None, 404),
        ):
            answer = self.ask(method, path, value)
            self.assertEqual((method, path[:40], answer.status), (method, path[:40], status))
            self.assertGreater(len(answer.json["error"]), 10)

    def test_watch(self) -> None:
        """A stream begins with all that there is, and goes on with each change, its own peer's, too."""
        self.theirs["ann"] = 1
        self.network.settle()
        connection = self.connect()
        connection.send("GET", SCORES + "?watch=1")
        self.network.advance(2)
        self.theirs["ann"] = 2
        self.network.advance(1)
        self.ann.dictionary("scores")["bob"] = 3
        self.network.advance(1)
        del self.theirs["ann"]
        self.network.advance(1)
        writers = self.bob.peer, self.ann.peer
        self.assertEqual(
            [json.loads(line[6:]) for line in unchunked(connection.answer.body).splitlines() if line[:1] == b"d"],
            [
                {"key": "ann", "peer": writers[0], "value": 1},
                {"key": "ann", "peer": writers[0], "value": 2},
                {"key": "bob", "peer": writers[1], "value": 3},
                {"key": "ann", "peer": writers[0]},
            ],
        )

    def test_resumed_watch_reports_deleted_keys(self) -> None:
        """A browser that reconnects with the stream's event id learns of a deletion that it missed."""
        self.theirs.update(milk=1, tea=1)
        self.network.settle()

        def watch(**headers: str) -> tuple[list[str], list[tuple[str, Any]]]:
            connection = self.connect()
            connection.send("GET", SCORES + "?watch=1", **headers)
            self.network.advance(2)
            lines = unchunked(connection.answer.body).decode().splitlines()
            events = [json.loads(line[6:]) for line in lines if line.startswith("data: ")]
            ids = [line[4:] for line in lines if line.startswith("id: ")]
            return ids, [(event["key"], event.get("value")) for event in events]

        [event_id], _ = watch()
        del self.theirs["milk"]
        self.network.settle()
        self.assertEqual(watch(last_event_id=event_id)[1], [("milk", None), ("tea", 1)])
        self.assertEqual(watch()[1], [("tea", 1)])
