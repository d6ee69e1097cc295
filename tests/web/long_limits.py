"""The tests of `test_limits.py` that take too long for the unit suite."""

from typing import Any

from tests.web.client import HttpTestConnection, connect
from tests.web.test_routing_table import ApiCase
from twisted_p2p.nodes.outbox import SEND_WINDOW
from twisted_p2p.web.message_routes import PENDING_BYTES_MAX
from twisted_p2p.web.routing_table import make_root


class BatchLimitTests(ApiCase):
    """Limits of `POST /api/messages`."""

    def test_direct_batch_is_queued_in_slices(self) -> None:
        """All values arrive in order, although the node never has all of them."""
        received: list[Any] = []
        self.bob.on_direct(lambda direct: received.append(direct.value))
        connection = self.connect()
        connection.send("POST", "/api/messages", {"values": [*range(2_100)], "to": "bob"})
        self.assertLessEqual(len(self.ann.directs._outgoing), 1_000)
        self.network.advance(5)
        self.assertEqual((connection.answer.status, received), (200, [*range(2_100)]))

    def test_congested_network_gets_503_even_if_clients_disconnect(self) -> None:
        """The messages of clients that gave up stay in the outbox, so they count until they are sent."""
        root = make_root(self.overview)
        congestion = self.patch(self.ann.shell.core, "unsent", lambda: SEND_WINDOW + 1)
        self.patch(self.ann.shell, "broadcast", lambda groups: None)
        body = b'{"values":[%b]}' % b",".join([b'"%b"' % (b"x" * 100_000)] * 20)

        def post(wait: float = 0.0) -> HttpTestConnection:
            connection = connect(root)
            connection.send("POST", "/api/messages", body)
            self.network.advance(wait)
            return connection

        for _ in range(PENDING_BYTES_MAX // len(body)):
            post().lose()
        answer = post().answer
        self.assertEqual((answer.status, answer.json["later"]), (503, True))
        congestion.restore()
        self.network.advance(1)
        self.assertEqual(post(1).answer.status, 200)
