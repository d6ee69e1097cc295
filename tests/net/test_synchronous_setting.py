"""The peer's `synchronous` setting reaches every database in its data directory."""

import contextlib

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net.storage import PeerStorage
from twisted_p2p.settings import Settings


class SynchronousTests(SynchronousTestCase):
    """A peer with a data directory."""

    def test_full_applies_to_dictionaries_and_shared_files(self) -> None:
        """With "full", a power failure loses neither."""
        with contextlib.closing(PeerStorage(Settings(data_dir=self.mktemp(), synchronous="full"))) as kept:
            assert kept.dictionaries is not None and kept.offers is not None
            self.assertEqual((kept.dictionaries.synchronous, kept.offers.synchronous), ("FULL", "FULL"))
