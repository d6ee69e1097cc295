"""Tests for when a peer becomes a member of a network."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.config import LAN

GENESIS = Puppet(0x10)


class GenesisTests(SynchronousTestCase):
    """A genesis does not depend on other peers."""

    def test_genesis_is_ready_at_once_and_provides_a_baseline(self) -> None:
        stage = Stage()
        self.assertEqual(stage.changes_of(Kind.READY), [(Kind.READY, OWN)])
        self.assertIn(OWN, stage.core.membership.entries)
        newcomer = stage.meet(Puppet(0x10), baseline=False)
        newcomer.send(wire.GiveNodesInNetwork())
        self.assertEqual(newcomer.take(), [wire.NodesInNetwork([stage.core.membership.own], streams=[])])

    def test_genesis_dials_other_genesis_addresses_until_a_peer_is_known_there(self) -> None:
        stage = Stage(joined=False)
        stage.perform(stage.core.join([GENESIS.address], stage.now, genesis=True))
        self.assertEqual(stage.changes_of(Kind.READY), [(Kind.READY, OWN)])
        dialled = 0
        for _ in range(60):
            stage.pass_time(1)
            for dial in stage.take_dials():
                self.assertEqual((dial.host, dial.port), GENESIS.address)
                dialled += 1
                stage.fail(dial)
        self.assertGreater(dialled, 60 / (LAN.departed_probe_interval * 1.2) - 1)
        self.assertLess(dialled, 60 / (LAN.departed_probe_interval * 0.8) + 2)
        line = stage.befriend(Puppet(0x40))
        line.send(wire.JoinedInNetwork(GENESIS.record()))
        stage.take_dials()
        probes = len([dial for dial in stage.core.links._attempts.values() if not dial.peer])
        stage.pass_time(60)
        self.assertEqual(len([dial for dial in stage.core.links._attempts.values() if not dial.peer]), probes)
