"""The member list in the HTTP API: its routes, the status, the warnings, the doctor's checks and the metrics."""

from typing import Any
from urllib.parse import quote

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.members.club import Club
from tests.web.client import HttpResponse, connect
from twisted_p2p.core.actions import AdmissionRefused, RefusalReason
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.routing_table import make_root


class MemberApiCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.club = Club()
        self.overviews: dict[str, NodeOverview] = {}

    def overview(self, name: str) -> NodeOverview:
        if name not in self.overviews:
            self.overviews[name] = NodeOverview(self.club[name], self.club.world.seconds)
            self.overviews[name].start()
        return self.overviews[name]

    def send(self, method: str, path: str, value: Any = None, at: str = "ann", is_owner: bool = True) -> HttpResponse:
        overview = self.overview(at)
        owner = AdminHandlers(overview, lambda: None, lambda: None) if is_owner else None
        connection = connect(make_root(overview, owner))
        connection.send(method, path, value)
        return connection.answer

    def warnings(self, at: str) -> dict[str, str]:
        found = self.send("GET", "/api/status", at=at).json["warnings"]
        return {each["code"]: f"{each['text']} {each['do']}" for each in found}

    def checks(self, at: str) -> dict[str, bool]:
        return {each["check"]: each["ok"] for each in self.send("GET", "/api/doctor", at=at).json}

    def metrics(self) -> list[str]:
        return self.send("GET", "/metrics").body.decode().splitlines()


class RouteTests(MemberApiCase):
    def test_invitation_reports_its_kind(self) -> None:
        bodies = [{}, {"name": "bob"}, {"name": "fleet", "multi_use": True}, {}]
        kinds = [self.send("POST", "/api/invitations", body).json["kind"] for body in bodies]
        self.assertEqual(kinds, ["open", "single-use", "multi-use", "members-only"])

    def test_members_lists_peers_and_open_invitations(self) -> None:
        self.assertEqual(self.send("GET", "/api/members").json, [])
        self.club.invite("bob")
        self.assertEqual(
            self.send("GET", "/api/members").json,
            [
                {"name": "ann", "peer": self.club["ann"].peer, "kind": "member", "online": True, "enforces": True},
                {"name": "bob", "peer": "", "kind": "single-use-invitation", "online": False, "enforces": None},
            ],
        )

    def test_any_valid_name_can_be_deleted(self) -> None:
        for name in ("Zoë/東京", "/", "a//b/", "..", "50% ?#&+", "a%2Fb"):
            for safe in ("", "/"):
                self.club.invite(name)
                response = self.send("DELETE", f"/api/members/{quote(name, safe=safe)}")
                self.assertEqual((response.status, response.json["invitations"]), (200, 1), name)

    def test_expulsion_needs_a_valid_choice_if_a_member_does_not_enforce_the_list(self) -> None:
        self.club.discover("tom")
        self.club.add("eve")
        queries = "", "?not_enforcing=yes", "?not_enforcing=cut-off"
        responses = [self.send("DELETE", f"/api/members/eve{query}") for query in queries]
        self.assertEqual([each.status for each in responses], [409, 400, 200])
        self.assertEqual([each["name"] for each in responses[-1].json["cut_off"]], ["tom"])

    def test_errors_have_distinct_statuses(self) -> None:
        self.assertEqual(self.send("DELETE", "/api/members/bob").status, 409)
        self.club.add("bob")
        for status, response in (
            (404, self.send("DELETE", "/api/members/carl")),
            (400, self.send("DELETE", "/api/members")),
            (400, self.send("DELETE", "/api/members/%ff")),
            (409, self.send("DELETE", "/api/members/ann")),
            (409, self.send("DELETE", "/api/members/ann", at="bob")),
            (409, self.send("POST", "/api/invitations", {"name": "bob"})),
            (400, self.send("POST", "/api/invitations", {"name": "a\nb"})),
            (400, self.send("POST", "/api/invitations", {"name": ""})),
            (400, self.send("POST", "/api/invitations", {"multi_use": True})),
        ):
            self.assertEqual(response.status, status, response.json)
        self.assertEqual(self.club.member_names("ann"), ["ann", "bob"])

    def test_web_clients_can_read_but_not_change_the_list(self) -> None:
        self.club.add("bob")
        self.assertEqual(len(self.send("GET", "/api/members", is_owner=False).json), 2)
        self.assertEqual(self.send("DELETE", "/api/members/bob", is_owner=False).status, 405)
        self.assertEqual(self.send("POST", "/api/members", {"accept": True}, is_owner=False).status, 405)
        self.assertEqual(self.send("POST", "/api/invitations", {"name": "eve"}, is_owner=False).status, 404)
        self.assertEqual([member.name for member in self.club["ann"].members()], ["ann", "bob"])


class MonitoringTests(MemberApiCase):
    def test_network_without_a_list_shows_nothing_about_it(self) -> None:
        self.assertIsNone(self.send("GET", "/api/status").json["member_list"])
        self.assertNotIn("members", self.checks("ann"))
        self.assertEqual([line for line in self.metrics() if line.startswith("p2p_member")], [])

    def test_status_and_metrics_follow_the_list(self) -> None:
        self.club.invite("carl")
        summary = self.send("GET", "/api/status").json["member_list"]
        self.assertEqual(summary, {"version": 1, "members": 1, "invitations": 1})
        self.club.add("bob")
        expected = {"p2p_member_list_version 3.0", "p2p_members 2.0", "p2p_open_invitations 1.0"}
        self.assertLessEqual(expected, {*self.metrics()})
        self.assertTrue(self.checks("ann")["members"])

    def test_expelled_peer_has_one_warning_that_says_why(self) -> None:
        self.club.add("bob", "eve")
        self.overview("eve")
        self.club["ann"].expel("eve")
        self.club.run(60)
        [(code, text)] = self.warnings("eve").items()
        self.assertEqual(code, "expelled")
        self.assertRegex(text, "according to (ann|bob): the founder expelled it. To return, ask the founder")
        self.assertFalse(self.checks("eve")["joined"])

    def test_expelled_peer_is_not_ready_and_refuses_messages_until_it_is_readmitted(self) -> None:
        def state() -> tuple[int, bool, bool]:
            return (
                self.send("GET", "/readyz", at="eve").status,
                self.send("GET", "/api/status", at="eve").json["ready"],
                b"p2p_ready 1" in self.send("GET", "/metrics", at="eve").body,
            )

        self.club.add("eve")
        self.club["eve"].dictionary("d")["key"] = 1
        self.club.run(1)
        self.assertEqual(state(), (200, True, True))
        self.club["ann"].expel("eve")
        self.club.run(0.1)
        self.assertEqual([*self.warnings("eve")], ["expelled"])
        self.assertEqual(state(), (503, False, False))
        refused = self.send("POST", "/api/messages", {"value": 1}, at="eve")
        self.assertEqual((refused.status, self.club["eve"].waiting), (409, 0))
        self.assertIn("the founder expelled it", refused.json["error"])
        for method, value in (("PUT", 2), ("DELETE", None)):
            response = self.send(method, "/api/dictionaries/d/key", value, at="eve")
            self.assertEqual((response.status, self.club["eve"].dictionary("d").get("key")), (409, 1))
        self.club["eve"].join_network(self.club.invite("eve"))
        self.club.run()
        self.assertEqual(state(), (200, True, True))

    def test_peer_that_does_not_enforce_the_list_warns_if_it_serves_a_tunnel(self) -> None:
        self.club.discover("tom")
        self.club.run()
        self.overview("tom")
        self.club.invite("bob")
        self.club.run(20)
        self.assertNotIn("list-not-enforced", self.warnings("tom"))
        self.club["tom"].serve_tunnel("ssh", 22, allow=[self.club["ann"].id])
        self.club.run(20)
        self.assertIn("still admit expelled peers", self.warnings("tom")["list-not-enforced"])

    def test_member_that_does_not_enforce_is_named_but_the_reporter_is_not_blamed(self) -> None:
        self.club.discover("tom")
        self.club.run()
        self.overview("ann")
        self.club.invite("bob")
        self.club.run(20)
        self.assertIn("do not enforce the member list: tom.", self.warnings("ann")["list-not-enforced"])
        self.assertFalse(self.checks("ann")["members"])
        self.assertIn("p2p_members_not_enforcing 1.0", self.metrics())
        self.assertEqual(self.club["ann"].outline.warnings(), [])
        self.club["tom"].stopService()
        self.club.run(10)
        self.assertEqual(self.warnings("ann"), {})

    def test_missing_network_key_keeps_out_unknown_peers_only_without_a_list(self) -> None:
        self.patch(type(self.club["ann"].shell.core), "lacks_key", True)
        self.assertIn("admits no unknown peer", self.warnings("ann")["no-key"])
        self.club.invite("bob")
        self.club.run()
        self.assertNotIn("admits no unknown peer", self.warnings("ann")["no-key"])

    def test_every_refusal_reason_has_its_own_metric_label(self) -> None:
        self.club.peers["ann"].refused += [AdmissionRefused("", "192.0.2.1", why) for why in RefusalReason]
        labelled = [line for line in self.metrics() if line.startswith("p2p_refused_total{")]
        self.assertEqual(len(labelled), len(RefusalReason.__members__))
        self.assertIn('p2p_refused_total{reason="not_a_member"} 1.0', labelled)
