"""Failure detection for peers behind NAT whose records name other peers behind NAT as their relays."""

from tests.core.natpuppet import NATPuppet
from tests.core.overlay.test_failure_detector import ALICE, CAROL, DetectionCase
from tests.core.puppet import peer_id


class RelayCycleTests(DetectionCase):
    """No peer is dialable. The local peer has one neighbour, and only knows the records of the other peers."""

    def test_peers_that_name_only_each_other_are_declared_failed(self) -> None:
        """Two peers that have failed together do not stay in the directory as alive."""
        one, two = NATPuppet(0x50, peer_id(0x51)), NATPuppet(0x51, peer_id(0x50))
        self.begin(ALICE, known=(one, two))
        self.fail_dials(120)
        self.assertEqual(sorted(self.failed), [one.peer, two.peer])

    def test_peers_with_chain_to_reachable_relay_stay_alive(self) -> None:
        """A cycle is no reason for suspicion if one of its peers also names a reachable relay."""
        one, two = NATPuppet(0x50, peer_id(0x51)), NATPuppet(0x51, peer_id(0x50), ALICE.peer)
        self.begin(ALICE, known=(one, two))
        self.fail_dials(120)
        self.assertEqual((self.failed, self.stage.counts["suspicions"]), ([], 0))

    def test_peer_whose_relay_is_reachable_but_no_neighbour_stays_alive(self) -> None:
        self.begin(ALICE, known=(CAROL, NATPuppet(0x50, CAROL.peer)))
        self.stage.pass_time(120)
        self.assertEqual(self.failed, [])

    def test_cycle_that_is_too_long_to_search_raises_no_suspicion(self) -> None:
        """Invented records must not cost a search of the whole directory at each probe."""
        self.begin(ALICE)
        ring = [NATPuppet(0x81 + number, peer_id(0x81 + (number + 1) % 110)) for number in range(110)]
        self.stage.core.membership.merge([puppet.record() for puppet in ring])
        self.stage.pass_time(30)
        self.assertEqual((self.stage.core.membership.living, self.stage.counts["suspicions"]), (111, 0))
