"""The tests of `test_wrong_protocol.py` that take too long for the unit suite."""

from tests.net.access.test_wrong_protocol import REQUEST, WrongProtocolClientCase
from twisted_p2p.net.wrong_protocol import REPEAT_INTERVAL


class WrongProtocolClientTests(WrongProtocolClientCase):
    """Clients of other protocols connect to a service."""

    def test_recurring_health_check_is_logged_once_an_hour(self) -> None:
        for _ in range(200):
            self.connect(REQUEST, host="127.0.0.1")
            self.net.run(5.0)
        self.assertEqual(len(self.logged), 1)
        self.net.run(REPEAT_INTERVAL)
        self.connect(REQUEST, host="127.0.0.1")
        self.assertEqual(len(self.logged), 2)
