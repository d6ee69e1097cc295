"""Tests for bundles that only some peers accept: only their origin is blamed, and only its stream is affected."""

import attrs

from tests.core.broadcast.test_forwarding import BUNDLE, PushCase
from tests.core.puppet import EPOCH, Line, Puppet, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.fake_signatures import CheapVerifier, disputed_signature

HALF_A_CHARACTER = b'[{"id":"%b","time":1.5,"values":["\\ud83d"]}]' % (b"0" * 64)
"""A lone surrogate, as JavaScript writes it for a string that was cut inside an emoji."""


def disputed(origin: Puppet, seq: int, epoch: int = EPOCH) -> bytes:
    """Return a bundle whose signature only some Ed25519 implementations accept."""
    body = b"[%b]" % message("disputed")
    data = wire.bundle_bytes(origin.network, origin.peer, epoch, seq, body)
    return wire.bundle_line(origin.peer, epoch, seq, disputed_signature(origin.peer, data), body)


def unreadable(origin: Puppet, seq: int, body: bytes = HALF_A_CHARACTER) -> bytes:
    """Return a correctly signed bundle whose messages only some JSON parsers accept."""
    sig = origin.signer.sign(wire.bundle_bytes(origin.network, *origin.stream, seq, body))
    return wire.bundle_line(*origin.stream, seq, sig, body)


class ForwardedRefusalTests(PushCase):
    """Alice, whose rules are more lenient than ours, forwards Carol's bundles."""

    def tell(self, line: Line, position: int) -> None:
        """Announce a position in Carol's stream on `line`."""
        line.send(wire.Frontier([(*self.carol.stream, position)]))

    def asked(self, line: Line) -> int:
        """Return how often Carol's stream was requested on `line` since the last call."""
        grafts = [frame for frame in line.take_all() if isinstance(frame, wire.Graft)]
        return sum((origin, epoch) == self.carol.stream for graft in grafts for origin, epoch, _ in graft.streams)

    def test_refused_bundle_is_dropped_and_forwarder_stays_neighbour(self) -> None:
        for bad in (disputed, unreadable):
            self.begin(LAN)
            self.to_alice.send_lines(*(bad(self.carol, seq) for seq in range(1, 9)))
            self.assertIsNone(self.to_alice.ended)
            self.assertEqual((self.stage.received, self.to_bob.take_seqs(), self.stage.bans), ([], [], []))
            self.assertEqual(self.stage.counts["refused"], 1)
            self.to_alice.send_lines(self.alice.bundle(1))
            self.assertEqual(self.stage.seqs(self.alice.stream), [1])

    def test_origin_that_sends_refused_bundle_is_disconnected(self) -> None:
        for bad, reason in ((disputed, Reason.BAD_SIGNATURE), (unreadable, Reason.BAD_FRAME)):
            self.begin(LAN)
            self.to_carol.send_lines(bad(self.carol, 1))
            assert self.to_carol.ended is not None
            self.assertEqual(self.to_carol.ended.reason, reason)

    def test_unreadable_bundle_with_bad_signature_closes_link(self) -> None:
        self.to_alice.send_lines(unreadable(self.carol, 1).replace(b"ud83d", b"ud83e"))
        assert self.to_alice.ended is not None
        self.assertEqual(self.to_alice.ended.reason, Reason.BAD_SIGNATURE)

    def test_refused_bundle_is_requested_only_once_despite_announcements(self) -> None:
        for bad in (disputed, unreadable):
            self.begin(LAN)
            self.tell(self.to_alice, 2)
            self.stage.pass_time(3)
            self.assertEqual([self.asked(line) for line in self.lines], [1, 1, 1])
            self.to_alice.send_lines(bad(self.carol, 1))
            for position in range(2, 200):
                self.tell(self.to_alice, position)
                self.stage.pass_time(3)
            self.assertEqual([self.asked(line) for line in self.lines], [0, 0, 0])
            self.assertIsNone(self.to_alice.ended)
            self.assertEqual(self.stage.core.catchup.wants, {})

    def test_stream_continues_when_valid_bundle_with_same_seq_arrives(self) -> None:
        self.to_alice.send_lines(disputed(self.carol, 1))
        self.tell(self.to_bob, 3)
        self.stage.pass_time(3)
        self.assertEqual((self.asked(self.to_bob), self.asked(self.to_alice)), (1, 0))
        self.to_bob.send_lines(self.carol.bundle(1), self.carol.bundle(2))
        self.to_alice.send_lines(self.carol.bundle(3))
        self.assertEqual(self.stage.seqs(self.carol.stream), [1, 2, 3])
        self.assertEqual(self.stage.forks, [])

    def test_each_refused_stream_costs_one_signature_check_and_bounded_memory(self) -> None:
        self.begin(attrs.evolve(LAN, max_wants=50))
        epochs = range(EPOCH, EPOCH + 500)
        self.to_alice.send_lines(*(disputed(self.carol, seq, epoch) for epoch in epochs for seq in (1, 2)))
        self.assertEqual((self.checks, self.stage.verifier.calls["disputed"]), (500, 1))
        refusals = self.stage.core.eager_push.refusals
        self.assertLessEqual(max(map(len, (refusals.by_peer, refusals._streams, refusals._origins))), 50)
        self.assertEqual(len(self.stage.core.positions), 0)

    def test_refused_streams_of_unknown_origins_count_against_rate_limit(self) -> None:
        self.begin(attrs.evolve(LAN, introductions_burst=10))
        before = self.stage.verifier.calls[BUNDLE]
        self.to_alice.send_lines(*(disputed(Puppet(number), 1) for number in range(0x40, 0x80)))
        self.assertEqual(self.stage.verifier.calls[BUNDLE] - before, 10)
        self.assertIsNone(self.to_alice.ended)


@attrs.define(eq=False)
class LaxVerifier(CheapVerifier):
    """A verifier that accepts disputed signatures."""

    def verify(self, peer: str, data: bytes, signature: str) -> bool:
        """Return whether any implementation would accept the signature."""
        return CheapVerifier().verify(peer, data, signature) or self.is_disputed(peer, data, signature)
