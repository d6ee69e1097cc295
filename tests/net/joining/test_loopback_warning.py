"""A peer that listens on loopback is advised to use `lan=True` only where that can make it reachable."""

from tests.logs import logged, texts
from tests.net.machines import INTERNET, MachinesCase
from twisted_p2p.nodes.user_text import LOOPBACK_WARNING


class LoopbackWarningTests(MachinesCase):
    def warnings_when_joining(self, machine):
        server, events = self.start(machine, lan=True, genesis=True, open=True), logged(self)
        self.assertTrue(self.join(self.start(self.machine()), *server.address))
        return texts(events).count(LOOPBACK_WARNING)

    def test_joining_a_peer_on_the_lan_warns(self):
        self.assertEqual(self.warnings_when_joining(self.machine()), 1)

    def test_joining_a_public_address_from_behind_nat_does_not_warn(self):
        self.assertEqual(self.warnings_when_joining(self.machine(INTERNET)), 0)
