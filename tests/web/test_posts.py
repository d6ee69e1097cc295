"""Posts in the HTTP API: `"store": true`, its recipients and receipts, the event stream and the status."""

import json
from typing import Any

import attrs

from tests.nodes.members.club import Club
from tests.web.client import HttpResponse
from tests.web.test_routing_table import StreamCase
from twisted_p2p import Message, Node
from twisted_p2p.core.config import LAN
from twisted_p2p.core.queries import directory_of
from twisted_p2p.web import message_routes
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.monitor.overview import NodeOverview


def record(node: Node) -> list[Message]:
    received = list[Message]()
    node.on_message(received.append)
    return received


class PostCase(StreamCase):
    def post(self, to: str, **fields: Any) -> HttpResponse:
        value = {} if "values" in fields else {"value": "secret"}
        return self.request("POST", "/api/messages", {"to": to, "store": True, "timeout": 2, **value, **fields}, 3.0)

    def assert_refused(self, answer: HttpResponse, status: int, text: str) -> None:
        self.assertEqual(answer.status, status)
        self.assertIn(text, answer.json["error"])
        self.assertEqual(self.ann.said, 0)

    def status(self) -> Any:
        return self.request("GET", "/api/status").json["posts"]


class SendTests(PostCase):
    def test_posts_reach_only_the_recipient_in_order(self) -> None:
        received, carried = record(self.bob), record(self.other)
        answer = self.post(f" {self.bob.peer.upper()}\n", values=[1, 2], topic="t")
        self.assertEqual(answer.json, {"id": received[-1].id, "to": self.bob.peer})
        self.assertEqual(
            [(each.value, each.topic, each.to) for each in received], [(1, "t", self.bob.peer), (2, "t", self.bob.peer)]
        )
        self.assertEqual(carried, [])

    def test_raw_bytes_are_posted_with_the_fields_in_the_query(self) -> None:
        received = record(self.bob)
        path = f"/api/messages?store=true&to={self.bob.peer}"
        self.request("POST", path, b"\xff\0", 1.0, content_type="application/octet-stream")
        self.assertEqual([(each.value, each.to) for each in received], [(b"\xff\0", self.bob.peer)])

    def test_after_is_checked_and_accepted(self) -> None:
        self.assert_refused(self.post(self.bob.peer, after={"peer": "x"}), 400, '"after" must contain')
        client, received = self.follow(), record(self.bob)
        self.broadcast(self.other, "question")
        self.assertEqual(self.post(self.bob.peer, after=self.events(client)).status, 200)
        self.assertEqual([each.value for each in received], ["question", "secret"])

    def test_wait_all_reports_the_receipt_of_the_recipient(self) -> None:
        answer = self.post(self.bob.peer, wait="all").json
        self.assertEqual((answer["has"], answer["of"], answer["waiting"]), (1, 1, []))

    def test_carrier_ends_wait_one_but_never_counts_as_the_recipient(self) -> None:
        self.network.kill(self.bob)
        for wait, timeout in ("one", 60), ("all", 2):
            answer = self.post(self.bob.peer, wait=wait, timeout=timeout).json
            self.assertEqual((answer["has"], answer["carriers"], answer["waiting"]), (0, 1, [self.bob.peer]))

    def test_receipt_stream_names_only_the_recipient(self) -> None:
        self.network.kill(self.bob)
        client = self.connect()
        client.send("GET", f"/api/receipts?id={self.post(self.bob.peer).json['id']}")
        self.network.advance(2)
        self.assertEqual(self.events(client)[-1], {"has": 1, "of": 2, "waiting": 1, "new": []})
        self.network.restart(self.bob)
        self.network.advance(10)
        events = self.events(client)
        self.assertEqual([peer for event in events for peer in event["new"]], [self.bob.peer[:12]])
        self.assertEqual((events[-1]["has"], events[-1]["waiting"]), (events[-1]["of"], 0))

    def test_rejected_post_is_lost(self) -> None:
        self.bob.validate(lambda message: False)
        answer = self.post(self.bob.peer, wait="all").json
        self.assertEqual((answer["has"], answer["lost"]), (0, [self.bob.peer]))

    def test_store_without_a_recipient_is_not_broadcast(self) -> None:
        self.assert_refused(self.request("POST", "/api/messages", {"value": 1, "store": True}), 400, "requires")
        self.assert_refused(self.post(""), 400, "requires")

    def test_nickname_prefix_and_address_are_refused_with_advice(self) -> None:
        for name in "bob", self.bob.peer[:63], "{}:{}".format(*self.bob.address), " ":
            self.assert_refused(self.post(name), 404, "p2p id")
        self.assert_refused(self.post("\u0301" * 100_000), 404, "100,000 characters")

    def test_recipient_that_cannot_get_the_post_gives_422(self) -> None:
        self.assert_refused(self.post(self.ann.peer), 422, "itself")

    def test_no_value_is_posted_if_the_request_is_refused(self) -> None:
        self.assert_refused(self.post(self.bob.peer, values=[1, "x" * 300_000]), 413, "bytes")
        self.assert_refused(self.post(self.bob.peer, values=[1, 2], wait="all"), 400, "each post separately")
        self.assert_refused(self.post(self.bob.peer, topic="p2p.dictionary.x"), 400, "reserved")
        self.assert_refused(self.post(self.bob.peer, values=[1] * (message_routes.POSTS_MAX + 1)), 413, "10,001 posts")


class VisibilityTests(PostCase):
    def test_stream_marks_received_and_own_posts_and_omits_carried_ones(self) -> None:
        client = self.follow("/api/events?own=1")
        for value, (sender, to) in enumerate([(self.bob, self.ann), (self.ann, self.bob), (self.bob, self.other)]):
            self.network.result(sender.post(to.peer, value))
            self.network.advance(1)
        self.broadcast(self.bob, "all")
        expected = [(0, self.ann.peer), (1, self.bob.peer), ("all", None)]
        for events in self.events(client), self.events_after("?own=1&last=10"):
            self.assertEqual([(event["message"], event.get("to")) for event in events], expected)

    def test_metrics_reveal_neither_recipient_nor_topic_nor_value(self) -> None:
        self.network.kill(self.bob)
        self.post(self.bob.peer, topic="secret")
        self.network.result(self.other.post(self.ann.peer, "secret", "secret"))
        self.network.advance(1)
        self.assertNotRegex(self.request("GET", "/metrics").body.decode(), f"secret|{self.bob.peer[:8]}")

    def test_posted_file_is_not_listed_as_an_announcement(self) -> None:
        self.network.result(self.bob.post(self.ann.peer, {"file": "1" * 64, "name": "a", "size": 1}, "files"))
        self.network.advance(1)
        self.assertEqual(self.request("GET", "/api/files?topic=files", wait=1.0).json, [])

    def test_description_has_the_fields_of_posts(self) -> None:
        schemas = json.loads(self.request("GET", "/api/openapi.json").body)["components"]["schemas"]
        self.assertIn("store", schemas["MessagesRequestBody"]["properties"])
        self.assertIn("to", schemas["StreamEvent"]["properties"])


class MemberNameTests(PostCase):
    def setUp(self) -> None:
        self.club = Club(config=attrs.evolve(LAN, departed_keep=60.0))
        self.club.add("Zoë", "carl")
        self.network, self.ann, self.zoe = self.club.network, self.club["ann"], self.club["Zoë"].peer
        self.overview = NodeOverview(self.ann, self.network.world.seconds)
        self.owner = AdminHandlers(self.overview, self.ann.reload, self.ann.stopService)

    def test_name_ignores_case_spaces_and_unicode_form(self) -> None:
        self.assertEqual(self.post(" ZOE\u0308 ").json["to"], self.zoe)

    def test_name_works_after_the_directory_has_forgotten_the_member(self) -> None:
        self.club.kill("Zoë")
        self.club.run(600)
        self.assertNotIn(self.zoe, directory_of(self.ann.shell.core).entries)
        self.assertEqual(self.post("zoë").json["to"], self.zoe)

    def test_name_never_selects_the_peer_that_has_it_as_a_nickname(self) -> None:
        self.club.kill("carl")
        carl = self.club["carl"].peer
        self.club.start("carl", self.club.invite("mallory"))
        self.club.run()
        self.assertEqual(self.post("carl").json["to"], carl)

    def test_shared_name_and_open_invitation_are_refused(self) -> None:
        line = self.club.invite("fleet", multi_use=True)
        self.assert_refused(self.post("fleet"), 404, "No peer has joined with the invitation 'fleet'")
        for name in "one", "two":
            self.club.start(name, line)
            self.club.run()
        self.assert_refused(self.post("fleet"), 404, "2 members have the name 'fleet'")

    def test_expelled_recipient_is_gone_and_then_refused(self) -> None:
        self.club.kill("Zoë")
        client = self.connect()
        client.send("POST", "/api/messages", {"value": 1, "to": "Zoë", "store": True, "wait": "all", "timeout": 30})
        self.club.run(1)
        self.ann.expel("Zoë")
        self.club.run(10)
        answer = client.answer.json
        self.assertEqual((answer["gone"], answer["waiting"]), ([self.zoe], []))
        self.assertEqual(self.post(self.zoe).status, 422)
        self.assertEqual(self.status()["waiting"], 0)

    def test_status_counts_posts_until_their_receipt_arrives(self) -> None:
        self.club.kill("Zoë")
        self.post("Zoë", values=[1, 2])
        self.post("carl")
        recipients = [{"peer": self.zoe, "member": "Zoë", "waiting": 2}]
        self.assertEqual(self.status(), {"waiting": 2, "recipient_count": 1, "recipients": recipients})
        self.club.restart("Zoë")
        self.club.run(10)
        self.assertEqual(self.status(), {"waiting": 0, "recipient_count": 0, "recipients": []})
