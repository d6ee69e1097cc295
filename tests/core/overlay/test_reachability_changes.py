"""Earlier observations about reachability end when a peer moves, becomes reachable or loses a neighbour."""

from tests.core.overlay.test_reachability_check import ROUTER, ReachCase, public
from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.status_snapshot import state_of


class ReachabilityChangeTests(ReachCase):
    def test_failed_dial_backs_are_no_longer_reported_after_an_inbound_link(self) -> None:
        relay = self.enter(Puppet(0x20))
        relay.send(wire.NotReached())
        self.assertEqual(state_of(self.stage.core).failed_dial_backs, (relay.puppet.peer,))
        self.stage.meet(Puppet(0x30), host="10.0.1.48")
        self.assertEqual(state_of(self.stage.core).failed_dial_backs, ())

    def test_former_own_address_is_dialled_after_a_move(self) -> None:
        """Another peer may have taken it over."""
        stage = Stage(joined=False)
        stage.perform(stage.core.join([("peers", 5050)], stage.now))
        stage.connect(Puppet(0x10), *stage.take_dials(), host="10.0.0.1").send(wire.Bye(Reason.OWN_ADDRESS.value))
        stage.fail(*stage.take_dials(), Reason.NO_OTHER_ADDRESS)
        stage.perform(stage.core.moved(("10.0.0.2", 5050), stage.now))
        stage.pass_time(2 * LAN.retry_first)
        self.assertEqual([dial.excluded for dial in stage.take_dials()], [()])

    def test_failed_dial_back_to_a_peer_that_never_joined_ends_with_its_link(self) -> None:
        puppet, live_peers = public(0x30), self.stage.core.membership.live_peers
        line = self.stage.meet(puppet, baseline=False, host=puppet.address[0])
        line.become_neighbour()
        self.stage.fail(*self.stage.take_dials())
        self.assertTrue(live_peers.is_hidden(puppet.record()))
        line.close()
        self.assertFalse(live_peers.is_hidden(puppet.record()))

    def test_records_with_new_relays_are_three_seconds_apart(self) -> None:
        self.enter(public(0x20), ROUTER)
        self.stage.pass_time(1)
        self.enter(public(0x21), ROUTER)
        self.stage.pass_time(2.9)
        self.assertEqual(len(self.reachability.relays), 1)
        self.stage.pass_time(0.2)
        self.assertEqual(len(self.reachability.relays), 2)
