"""The tests of `test_rejected_bundles.py` that take too long for the unit suite."""

from tests.core.broadcast.test_rejected_bundles import LaxVerifier
from tests.core.puppet import EPOCH, message
from tests.core.test_hostile import WorldCase
from twisted_p2p.core import wire
from twisted_p2p.sim.fake_signatures import disputed_signature


class MixedVerifierTests(WorldCase):
    """A hostile peer signs bundles that only one of the honest peers accepts."""

    def test_disputed_bundles_affect_only_their_own_stream(self) -> None:
        """For ten minutes, no peer drops the lenient peer or assumes a partition, and all other messages arrive."""
        self.genesis.verifier.verifier = LaxVerifier()
        stream = (self.liar.peer, EPOCH)
        for seq in range(1, 21):
            body = b"[%b]" % message("disputed")
            data = wire.bundle_bytes(self.world.network, *stream, seq, body)
            self.send_from_liar(
                wire.bundle_line(*stream, seq, disputed_signature(self.liar.peer, data), body), to=[self.genesis]
            )
            self.world.run(1)
        self.assertEqual(self.genesis.core.positions.of(stream), 21)
        grafts = [peer.core.turn.counts["grafts"] for peer in self.honest]
        self.world.run(600)
        for peer, before in zip(self.honest, grafts, strict=True):
            counts = peer.core.turn.counts
            self.assertEqual(
                [counts[name] for name in ("link_end_bad-signature", "link_end_broken-promise", "splits", "bans")],
                [0] * 4,
            )
            self.assertLess(counts["grafts"] - before, 20)
            self.assertEqual(peer.core.positions.of(stream), 21 if peer is self.genesis else 1)
        self.check_messages()
        self.check_joins()
