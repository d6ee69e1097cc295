"""Pulled bundles in combination with retention, routes, backpressure, leaving and rate limits."""

import attrs

from tests.core.broadcast.test_pull import ORIGIN, STREAM, TEXT, PullCase, block, offer, pull, refusal
from tests.core.puppet import Line
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN


class SmallLogTests(PullCase):
    """A bundle that does not fit into the log cannot be requested later."""

    def setUp(self) -> None:
        super().setUp(config=attrs.evolve(LAN, retention_bytes=len(TEXT) // 2))

    def assert_obtains_first_bundle(self, line: Line, stream: tuple[str, int]) -> None:
        self.wait(0.05)
        self.assertIn(1, self.sent(line) + self.respond(line, pull(1, stream)))

    def test_origin_sends_a_bundle_that_exceeds_its_log(self) -> None:
        self.stage.broadcast(TEXT)
        self.assert_obtains_first_bundle(self.a, self.own)

    def test_forwarder_sends_a_bundle_that_exceeds_its_log(self) -> None:
        self.a.send_lines(block(1))
        self.assert_obtains_first_bundle(self.b, STREAM)


class ShortRetentionTests(PullCase):
    def test_bundle_that_may_expire_before_it_is_requested_is_pushed(self) -> None:
        self.setUp(config=attrs.evolve(LAN, retention_age=5))
        self.stage.broadcast(TEXT)
        self.b.send_lines(block(1))
        self.assertEqual(self.sent(self.a), [1, 1])


class BackpressureTests(PullCase):
    def test_bundles_that_a_lazy_neighbour_has_confirmed_are_not_unsent(self) -> None:
        self.a.send(wire.Prune(0))
        self.stage.broadcast(TEXT, TEXT)
        self.respond(self.a, pull(1, self.own))
        self.respond(self.a, offer(3, self.own))
        self.assertEqual(self.stage.core.unsent(), 0)

    def test_small_bundles_that_were_pushed_before_an_offer_are_not_unsent(self) -> None:
        for _ in range(100):
            self.stage.broadcast("small")
        self.assertEqual(self.stage.core.unsent(), 0)
        self.stage.broadcast(2 * TEXT)  # A shorter one would follow the small ones on the shared tree.
        self.assertEqual(self.stage.core.unsent(), 1)

    def test_bundle_that_only_its_header_makes_long_is_unsent(self) -> None:
        self.setUp(rtt=0.01)  # Nearby neighbours get no first push.
        self.b.send_lines(block(1))  # Short bundles are pulled too while another origin's are.
        self.sent(self.a)
        self.stage.broadcast("x" * (wire.ROUTED_MAX - 200))
        self.assertEqual(self.sent(self.a), [offer(2, self.own)])
        self.assertEqual(self.stage.core.unsent(), 1)


class LeavingTests(PullCase):
    def test_lazy_neighbour_that_has_pulled_everything_ends_the_wait(self) -> None:
        self.a.send(wire.Prune(0))
        self.stage.broadcast(TEXT)
        self.stage.leave()
        self.assertIn(1, self.respond(self.a, pull(1, self.own)))
        self.respond(self.a, offer(2, self.own))
        self.wait(1)
        self.assertTrue(self.stage.finished)


class BusyLinkTests(PullCase):
    """A small bundle follows a pulled one, and has to wait because the links are congested."""

    def broadcast_while_congested(self, *texts: str) -> None:
        for line in self.frames:
            line.congest()
        self.stage.broadcast(*texts)
        self.wait(0.05)
        for line in self.frames:
            line.drain()
        self.wait(0.05)

    def test_earlier_long_bundle_is_offered(self) -> None:
        self.broadcast_while_congested(TEXT, "small")
        self.assertIn(offer(3, self.own), self.sent(self.a))

    def test_later_long_bundle_is_not_pushed_to_every_neighbour(self) -> None:
        self.broadcast_while_congested("small", TEXT)
        self.assertLessEqual(sum(2 in self.sent(line) for line in self.frames), 1)

    def test_departure_is_not_acknowledged_before_the_long_bundle_was_sent(self) -> None:
        self.broadcast_while_congested(TEXT, "small")
        self.stage.leave()
        self.wait(0.5)
        was_sent = any(1 in self.sent(line) for line in self.frames)
        self.assertTrue(was_sent or not self.stage.core.leaving.is_acknowledged)


class ResentTests(PullCase):
    """Small bundles that follow a pulled one are sent from the log, because the neighbour follows their route."""

    def send_pair(self, seq: int) -> None:
        self.a.send_lines(block(seq), ORIGIN.bundle(seq + 1, is_routed=True), ORIGIN.bundle(seq + 2, is_routed=True))
        self.wait(0)
        self.assertIn(seq + 2, self.respond(self.b, wire.Follow(*STREAM, seq + 2)))

    def test_declined_requests_are_no_retransmissions(self) -> None:
        self.b.send(wire.Prune(0))
        self.send_pair(1)
        self.rtt = 3.0
        for line in self.c, self.d:
            self.respond(line, pull(1))
        for _ in range(LAN.grafts_again):
            self.assertEqual(self.respond(self.b, pull(1)), [refusal(1)])
        self.assertIn(1, self.respond(self.b, pull(1, optional=False)))

    def test_neighbour_still_lacks_the_offered_bundle(self) -> None:
        self.b.send(wire.Prune(0))
        self.send_pair(1)
        self.assertEqual(self.stage.core.sender.flows[self.b.number].offered, {STREAM: range(1, 2)})


class HolderTests(PullCase):
    def test_small_bundle_before_a_long_one_is_bulk_data(self) -> None:
        self.stage.broadcast("small")
        self.stage.broadcast(TEXT, TEXT)
        self.rtt = 3.0
        self.respond(self.a, pull(1, self.own))
        self.assertEqual(self.respond(self.b, pull(1, self.own)), [refusal(1, self.own)])

    def test_bundle_is_offered_to_a_neighbour_that_has_caught_up_while_it_was_owed_the_stream(self) -> None:
        self.b.congest()
        self.a.send_lines(ORIGIN.bundle(1))
        self.b.send(wire.Frontier([(*STREAM, 2)]))
        self.a.send_lines(block(2))
        self.wait(0.1)
        self.b.drain()
        self.wait(1)
        self.assertIn(self.sent(self.b), ([offer(3)], [2]))

    def count_served_on_new_links(self, optional: bool) -> int:
        self.setUp(config=attrs.evolve(LAN, served_burst=10, served_rate=0.01))
        self.a.send_lines(*(ORIGIN.bundle(seq, "x" * 5_000) for seq in range(1, 9)))
        served = 0
        for _ in range(5):
            line = self.neighbour(0x50)
            served += sum(isinstance(each, int) for each in self.respond(line, pull(1, optional=optional)))
            line.close()
        return served

    def test_reconnecting_does_not_renew_the_budget_for_optional_requests(self) -> None:
        self.assertEqual(self.count_served_on_new_links(optional=False), 16)
        self.assertEqual(self.count_served_on_new_links(optional=True), 16)


class RequesterTests(PullCase):
    def test_holder_whose_refusal_was_late_is_asked_after_its_next_offer(self) -> None:
        self.assertEqual(self.respond(self.a, offer(2)), [pull(1)])
        self.respond(self.b, offer(2))
        self.seconds_until_sent(self.b)
        self.a.send(refusal(1))
        self.b.send(refusal(1))
        self.assertEqual(self.respond(self.a, offer(2)), [pull(1)])
