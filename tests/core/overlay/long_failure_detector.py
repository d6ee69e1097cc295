"""Long simulations of the failure detector."""

from tests.core.overlay.test_failure_detector import CAROL, WitnessCase
from tests.core.puppet import Puppet
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN


class WitnessTests(WitnessCase):
    """A neighbour asks the local peer for an indirect probe."""

    def test_invented_peers_at_one_address_share_dial_backoff(self) -> None:
        there = [Puppet(number) for number in range(0x50, 0x60)]
        for puppet in there:
            puppet.address = CAROL.address
            self.alice.send(wire.JoinedInNetwork(puppet.record()))
        self.assertLessEqual(self.spam(600, *there), 6 + 600 / LAN.redial_max)
