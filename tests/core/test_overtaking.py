"""Tests that the core sends small lines on a congested link, ahead of its backlog."""

import msgspec

from tests.core.direct.test_request_server import ONE, RequestServerCase
from tests.core.puppet import Puppet
from twisted_p2p.core.links.link_state import OVERTAKING_BYTES
from twisted_p2p.core.wire import SMALL_LINE_BYTES, Answer, Ask, Broadcast, Pull

LARGE = "x" * 70_000


class OvertakingTests(RequestServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.line.take_all()
        self.line.congest(takes_small_lines=True)

    def test_response_overtakes_waiting_bundles_and_responses(self) -> None:
        self.stage.broadcast(LARGE)
        self.line.send(Ask(1, ONE), Ask(2, ONE))
        self.answer(1, msgspec.json.encode(LARGE))
        self.answer(2)
        self.assertEqual([(type(frame), frame.n) for frame in self.line.take_all()], [(Answer, 2)])

    def test_small_bundle_overtakes_only_the_backlog_of_other_origins(self) -> None:
        bob = Puppet(0x20)
        to_bob = self.stage.befriend(bob)
        self.stage.broadcast(LARGE)
        self.line.send(Pull([(*self.stage.core.eager_push.own, 1)]))
        self.stage.broadcast("small")
        to_bob.send_lines(bob.bundle(1))
        self.assertEqual([frame.origin for frame in self.line.take_kind(Broadcast)], [bob.peer])

    def test_link_that_never_drains_takes_a_bounded_amount(self) -> None:
        for _ in range(30):
            self.stage.broadcast("x" * (SMALL_LINE_BYTES // 2))
        first = self.line.take_seqs()
        self.assertIn(len(first), range(10, OVERTAKING_BYTES // (SMALL_LINE_BYTES // 2)))
        self.line.drain()
        self.stage.pass_time(0)
        self.assertEqual(first + self.line.take_seqs(), [*range(1, 31)])

    def test_backlogs_of_bundles_and_responses_take_turns(self) -> None:
        for number in range(1, 4):
            self.line.send(Ask(number, ONE))
            self.answer(number, msgspec.json.encode(LARGE))
            self.stage.broadcast(LARGE)
        for _ in range(4):
            self.line.drain()
            self.line.congest()
        self.assertEqual([type(frame) for frame in self.line.take_all()], [Broadcast, Answer] * 2)
