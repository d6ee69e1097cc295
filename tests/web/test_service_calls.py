"""Tests for `POST /api/questions` with `any`."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.web.client import HttpResponse
from tests.web.test_routing_table import ApiCase


class ServiceCallTests(ApiCase):
    def ask(self, **fields: Any) -> HttpResponse:
        return self.request("POST", "/api/questions", {"topic": "jobs", "any": True, **fields}, wait=1.0)

    def test_each_request_goes_to_one_worker_which_the_response_names(self) -> None:
        for node in (self.bob, self.other):
            node.on_direct(lambda _, node=node: node.peer, "jobs")
        [first], [second] = self.ask().json, self.ask().json
        self.assertEqual({first["peer"], second["peer"]}, {self.bob.peer, self.other.peer})
        self.assertEqual(first["answer"], first["peer"])

    def test_raw_body_takes_the_options_from_the_query(self) -> None:
        self.bob.on_direct(lambda request: len(request.value), "jobs")
        path = "/api/questions?topic=jobs&any=true&retry=true"
        [answer] = self.request("POST", path, b"abc", wait=1.0, content_type="application/octet-stream").json
        self.assertEqual((answer["nick"], answer["answer"]), ("bob", 3))

    def test_missing_handler_has_a_field_that_programs_can_test(self) -> None:
        response = self.ask()
        self.assertEqual((response.status, response.json["no_handler"]), (502, True))
        self.assertIn("'jobs'", response.json["error"])

    def test_retry_survives_the_death_of_the_worker(self) -> None:
        def die(_: object) -> Deferred[None]:
            self.other.on_direct(lambda _: "done", "jobs")
            self.network.world.callLater(0.1, self.network.kill, self.bob)
            return Deferred()

        self.bob.on_direct(die, "jobs")
        self.assertEqual(self.ask(retry=True).json[0]["answer"], "done")

    def test_contradictory_fields_are_rejected(self) -> None:
        self.assertEqual([self.ask(to="bob").status, self.ask(any=False, retry=True).status], [400, 400])


class ServiceListTests(ApiCase):
    def services(self) -> list[tuple[str | None, set[str]]]:
        return [(each["topic"], set(each["workers"])) for each in self.request("GET", "/api/services", wait=3.0).json]

    def test_network_without_handlers_has_no_services(self) -> None:
        self.assertEqual(self.services(), [])

    def test_each_topic_lists_its_workers_including_this_peer_and_catch_all_handlers_come_last(self) -> None:
        self.other.on_direct(print)
        self.bob.on_direct(print, ["jobs", "alarm"])
        self.ann.on_direct(print, "jobs")
        ann, bob, other = self.ann.peer, self.bob.peer, self.other.peer
        self.assertEqual(self.services(), [("alarm", {bob}), ("jobs", {ann, bob}), (None, {other})])

    def test_stalled_worker_is_omitted(self) -> None:
        self.bob.on_direct(print, "jobs")
        self.ann.on_direct(print, "jobs")
        self.network.freeze(self.bob)
        self.assertEqual(self.services(), [("jobs", {self.ann.peer})])
