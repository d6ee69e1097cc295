"""Tests the guide's limit on the senders of one receiver, with a real core and scripted links."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet, befriend
from tests.core.puppet import CheapSigner, Stage
from twisted_p2p import WORKERS
from twisted_p2p.core.directory.reachability_format import NO_ADDRESS
from twisted_p2p.core.queries import neighbour_ids

OTHER_HOST = "10.0.1.2"


def sender(number: int) -> NATPuppet:
    """Return a peer without a port. A puppet's own ids suffice only for 256."""
    puppet = NATPuppet(1)
    puppet.signer = CheapSigner(f"{0x1000 + number:04x}" * 16)
    puppet.peer, puppet.address, puppet.router = puppet.signer.peer, NO_ADDRESS, ""
    return puppet


class SenderLimitTests(SynchronousTestCase):
    def test_receiver_accepts_512_senders_from_one_other_host_and_evicts_none_for_a_further_one(self) -> None:
        stage = Stage(WORKERS)
        lines = [befriend(stage, sender(number), OTHER_HOST) for number in range(512)]
        self.assertFalse(stage.meet(sender(512), baseline=False, host=OTHER_HOST).become_neighbour(True))
        self.assertEqual((len(neighbour_ids(stage.core)), [each for each in lines if each.ended]), (512, []))
