"""Tests for formatting API responses as text."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.formatting import TerminalColours, status_lines

STATUS = {
    "peer": "ab" * 32,
    "nick": "server",
    "network": "p2p",
    "ready": True,
    "address": "203.0.113.7:5050",
    "reachable": True,
    "peers": 3,
    "neighbours": 2,
    "behind": 0,
    "in": 0,
    "out": 0,
    "page": "",
    "warnings": [],
}


class StatusFormatTests(SynchronousTestCase):
    """Tests for the output of `p2p status`."""

    def relay(self, **more: object) -> list[str]:
        """Return the relay lines, without their label."""
        lines = status_lines(STATUS | more, TerminalColours(False))
        return [line.partition("  ")[2].strip() for line in lines if line.startswith("relay")]

    def test_only_an_address_that_was_reached_is_called_reachable(self) -> None:
        for reachable, reached, expected in (
            (True, True, "reachable by other peers"),
            (True, False, "not yet confirmed by another peer"),
            (False, True, "not publicly reachable"),
        ):
            lines = status_lines(STATUS | {"reachable": reachable, "reached": reached}, TerminalColours(False))
            self.assertIn(f"address     203.0.113.7:5050, {expected}", lines)

    def test_missing_bundles_are_reported_as_a_minimum_number_of_messages(self) -> None:
        for behind, expected in ((1, "at least 1 message behind."), (3, "at least 3 messages behind.")):
            headline, *_ = status_lines(STATUS | {"behind": behind}, TerminalColours(False))
            self.assertEqual(headline, f"server is in the network p2p with 2 other peers, and is {expected}")

    def test_messages_that_a_new_peer_has_skipped_are_listed_apart(self) -> None:
        unsent = {"messages": 3, "age": 5.0, "dropped": 0, "skipped": 1}
        *_, waiting, skipped = status_lines(STATUS | {"unsent": unsent}, TerminalColours(False))
        self.assertEqual(waiting, "unsent      2 messages that no other peer has confirmed, oldest 5 s")
        self.assertEqual(skipped, "only here   1 message from before a peer joined without --history")

    def test_relay_line_shows_traffic_and_limit_only_for_a_reachable_peer(self) -> None:
        carried = {"relays": 2, "relayed": 31_000_000, "relay_rate": 4_000_000}
        self.assertEqual(self.relay(**carried), ["31 MB relayed for peers behind NAT, 2 circuits open, limit 4 MB/s"])
        carried = {"relays": 1, "relayed": 0, "relay_rate": 0}
        self.assertEqual(self.relay(**carried), ["0 bytes relayed for peers behind NAT, 1 circuit open, no rate limit"])
        self.assertEqual(self.relay(**carried, reachable=False), [])
        self.assertEqual(self.relay(**carried, address="127.0.0.1:5050"), [])
        self.assertEqual(self.relay(), [], "older peers omit the relay fields")
