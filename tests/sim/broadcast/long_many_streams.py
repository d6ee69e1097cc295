"""A sender that loses power hundreds of times starts as many streams, and all of them arrive in order."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.scale import sized
from twisted_p2p.core.config import LAN
from twisted_p2p.sim.core_checks import no_honest_peer_penalised
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.sim.world import World


class ManyStreamsTests(SynchronousTestCase):
    def begin(self, config=LAN, peers=4) -> None:
        self.world = World(1, config)
        self.world.genesis()
        for _ in range(peers - 1):
            self.world.newcomer()
        self.world.run(10)
        *self.receivers, self.sensor = self.world.peers
        self.epochs = []

    def reboot(self, times: int, uptime: float) -> None:
        for _ in range(times):
            self.sensor.lose_power()
            self.sensor.restart()
            broadcast_from([self.sensor])
            self.epochs.append(self.sensor.stream[1])
            self.world.run(uptime)

    def delivered(self, peer) -> list[int]:
        return [each.epoch for each in peer.received if not each.late]

    def check_all_arrive(self, receivers) -> None:
        self.world.run_until(lambda: all(len(peer.received) >= len(self.epochs) for peer in receivers), 600)
        self.world.run(20)
        self.assertEqual(len({*self.epochs}), len(self.epochs))
        for peer in receivers:
            self.assertEqual((self.delivered(peer), peer.gaps), (self.epochs, []))
        self.assertEqual(no_honest_peer_penalised(self.world, self.world.peers), [])

    def test_connected_sender_and_a_receiver_that_returns_later(self) -> None:
        self.begin(peers=3)
        self.receivers[-1].kill()
        self.reboot(110, 0.2)
        self.receivers[-1].restart()
        self.check_all_arrive(self.receivers)

    def test_backlog_of_an_offline_sender(self) -> None:
        self.begin()
        self.world.unplug(self.sensor)
        self.reboot(sized(150, 720), 0.01)
        self.world.plug(self.sensor)
        self.check_all_arrive(self.receivers)

    def test_requests_for_the_backlog_stay_within_the_senders_rate_limit(self) -> None:
        self.begin(attrs.evolve(LAN, requests_burst=60, requests_rate=10.0), peers=2)
        self.world.unplug(self.sensor)
        self.reboot(120, 0.01)
        self.world.plug(self.sensor)
        self.check_all_arrive(self.receivers)

    def test_backlog_beyond_max_epochs_replaces_the_oldest_streams(self) -> None:
        self.begin(attrs.evolve(LAN, max_epochs=20), peers=2)
        self.world.unplug(self.sensor)
        self.reboot(50, 0.01)
        self.world.plug(self.sensor)
        self.check_all_arrive(self.receivers)
        self.assertEqual(self.receivers[0].core.positions.epochs(self.sensor.peer), 20)
        for peer in self.world.peers:
            self.assertEqual(peer.core.turn.limits_reached["max_epochs"][1], self.sensor.peer)

    def test_receiver_that_missed_replaced_streams_reports_a_gap(self) -> None:
        self.begin(attrs.evolve(LAN, max_epochs=8), peers=3)
        absent = self.receivers[-1]
        absent.kill()
        self.reboot(12, 1)
        self.sensor.kill()
        absent.restart()
        self.world.run(120)
        self.assertEqual(self.delivered(absent), self.epochs[-8:])
        self.assertEqual([gap.epoch for gap in absent.gaps], self.epochs[:4])
