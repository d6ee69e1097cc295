"""The refusals and warnings of the routes for tunnels."""

from twisted.internet.defer import Deferred

from tests.web.client import connect
from tests.web.test_member_routes import MemberApiCase
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.system import machine
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.routing_table import make_root

PEER = "a" * 64
SERVE, CONNECT = {"name": "ssh", "target": "22"}, {"name": "ssh", "peer": PEER, "address": "1"}


class TunnelRouteTests(MemberApiCase):
    def serve(self, **fields):
        return self.send("POST", "/api/tunnels", SERVE | fields).body.decode()

    def test_only_the_owner_has_the_routes(self):
        for path, body in ("s", SERVE | {"allow": [PEER]}), ("-forwards", CONNECT), ("-connections", CONNECT):
            self.assertIn("error", self.send("POST", f"/api/tunnel{path}", body, is_owner=False).json)
        self.assertIsNone(internals_of(self.club["ann"]).tunnels)

    def test_tunnel_needs_known_peers_or_a_closed_network(self):
        self.assertIn("Give either", self.serve())
        self.assertIn("would admit anyone", self.serve(allow_all=True))
        self.assertIn("neither a whole peer id", self.serve(allow=["laptop"]))
        self.assertIn("ignored until", self.serve(allow=["laptop"], check_names=False))
        self.club["ann"].invite(name="laptop")
        self.assertIn('"ready"', self.serve(name="all", allow_all=True))

    def test_only_the_local_web_ui_as_the_target_causes_a_warning(self):
        self.overview("ann").page = lambda: "http://127.0.0.1:8080/"
        for name, target in {"ui": "8080", "ssh": "22", "printer": "printer:8080"}.items():
            self.assertEqual("web UI" in self.serve(name=name, target=target, allow=[PEER]), name == "ui")

    def test_connection_needs_a_member_that_has_joined(self):
        self.club["ann"].invite(name="home")
        for peer, text in ("nick", "neither a whole peer id"), ("home", "No member has the name"):
            self.assertIn(text, self.send("POST", "/api/tunnel-connections", CONNECT | {"peer": peer}).json["error"])

    def test_connection_sends_its_headers_at_once_and_times_out(self):
        self.patch(machine, "SOCKETS_MAX", 0)  # The simulated reactor has no sockets to count.
        internals_of(self.club["ann"]).tunnel_manager()._open = lambda *_: Deferred()
        overview = self.overview("ann")
        connection = connect(make_root(overview, AdminHandlers(overview, self.fail, self.fail)))
        connection.send("POST", "/api/tunnel-connections", CONNECT)
        self.assertIn(b"200 OK", connection.transport.value())
        self.club.world.run(31)
        self.assertIn(b"Timed out", connection.transport.value())
