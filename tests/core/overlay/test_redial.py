"""Tests whom a lone peer redials, how often, and whom it accepts there."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.joining import view as join_view
from twisted_p2p.core.links.access import AccessRules, PeerList
from twisted_p2p.core.overlay.redial import MAX_EARLIER_PEERS

CONFIG = attrs.evolve(LAN, refill_interval=1e6, probe_interval=1e6, departed_probe_interval=1e6, alone_interval=1e6)
"""No other component dials."""
SERVER, STRANGER = Puppet(1), Puppet(2)


class RedialCase(SynchronousTestCase):
    def setUp(self):
        self.stage = Stage(CONFIG)

    def choose(self, puppet, connect_time=0.0):
        """Dial a puppet, and make it a neighbour."""
        stage = self.stage
        stage.core.membership.merge([puppet.record()])
        stage.core.overlay._request(puppet.record())
        stage.perform(stage.core.wake(stage.now))
        dial = stage.take_dials()[-1]
        stage.pass_time(connect_time)
        line = stage.connect(puppet, dial)
        line.shake_hands(baseline=False)
        line.send(wire.NodeConnAnswer(True))
        line.go_live()
        return line

    def leave(self, *lines):
        for line in lines:
            line.send(wire.Disconnect(line.puppet.record(2, "left")))
            line.close()
        self.stage.take_dials()

    def redial(self):
        self.stage.perform(self.stage.core.redial_last_peers(self.stage.now))
        return self.stage.take_dials()

    def hosts(self, dials):
        return sorted(dial.host for dial in dials)


class LastNeighbourTests(RedialCase):
    def test_dials_slow_down_until_the_periodic_probe_takes_over(self):
        stage = self.stage = Stage(attrs.evolve(CONFIG, departed_probe_interval=10.0))
        self.leave(self.choose(SERVER))
        stage.core.membership.merge([SERVER.record(3, "left", address=STRANGER.address)])  # for the periodic probe
        began, times = stage.now, []
        while stage.now < began + 200:
            stage.pass_time(0.25)
            for dial in stage.take_dials():
                times += [stage.now - began] * (dial.host == SERVER.address[0])
                stage.fail(dial)
        self.assertEqual(len(times), 32)
        self.assertLessEqual(times[0], 1)
        self.assertTrue(80 < times[-1] < 130, times)

    def test_peer_with_another_neighbour_does_not_redial(self):
        self.choose(STRANGER)
        self.leave(self.choose(SERVER))
        self.stage.pass_time(2)
        self.assertEqual(self.redial(), [])

    def test_only_the_last_three_neighbours_are_redialled(self):
        puppets = [Puppet(number) for number in range(1, 6)]
        self.leave(*map(self.choose, puppets))
        self.assertEqual(self.hosts(self.redial()), [each.address[0] for each in puppets[-3:]])

    def test_neighbour_that_had_dialled_us_is_not_redialled(self):
        self.leave(self.stage.befriend(SERVER))
        self.assertEqual(self.redial(), [])

    def test_denied_neighbour_is_not_redialled(self):
        self.leave(self.choose(SERVER))
        self.stage.perform(self.stage.core.admit(AccessRules(deny=PeerList.of([SERVER.peer])), self.stage.now))
        self.assertEqual(self.redial(), [])

    def test_withdrawn_address_is_not_redialled(self):
        self.leave(self.choose(SERVER))
        self.stage.perform(self.stage.core.withdraw(SERVER.address, self.stage.now))
        self.assertEqual(self.redial(), [])

    def test_address_of_another_live_peer_is_not_redialled(self):
        self.leave(self.choose(SERVER))
        self.stage.core.membership.merge([STRANGER.record(address=SERVER.address)])
        self.assertEqual(self.redial(), [])

    def test_crashed_neighbour_that_seems_alive_is_redialled_only_at_a_stop_with_unsent_messages(self):
        self.choose(SERVER).close()
        for dial in self.stage.take_dials():
            self.stage.fail(dial)
        self.assertEqual(self.redial(), [])
        self.stage.broadcast("result")
        self.stage.leave(is_volatile=True)
        self.assertEqual((self.hosts(self.stage.take_dials()), self.stage.finished), ([SERVER.address[0]], False))

    def test_stop_with_a_data_directory_does_not_redial_for_unsent_messages(self):
        self.leave(self.choose(SERVER))
        for dial in self.redial():
            self.stage.fail(dial)
        self.stage.broadcast("result")
        self.stage.leave()
        self.assertEqual((self.stage.take_dials(), self.stage.finished), ([], True))

    def test_stop_without_unsent_messages_does_not_wait_for_a_redial(self):
        self.leave(self.choose(SERVER))
        self.assertEqual(len(self.redial()), 1)
        self.stage.leave(is_volatile=True)
        self.assertEqual((self.stage.take_dials(), self.stage.finished), ([], True))

    def test_stranger_is_accepted_only_at_a_configured_address(self):
        for seeds in [], [SERVER.address]:
            stage = self.stage = Stage(CONFIG)
            self.leave(self.choose(SERVER))
            stage.core.detection.set_genesis_addresses(seeds)
            stage.core.screening.add_explicit(seeds)
            line = stage.connect(STRANGER, *self.redial(), host=SERVER.address[0])
            line.send(line.hello())
            self.assertEqual(line.ended is None, bool(seeds))

    def test_silent_address_is_awaited_for_twice_its_connect_time_and_a_margin(self):
        self.leave(self.choose(SERVER, connect_time=0.05))
        self.redial()
        self.assertEqual([join_view.is_redialling(self.stage.core, waited) for waited in (0.34, 0.36)], [True, False])

    def test_second_dial_begins_only_once_the_first_counts_as_silent(self):
        self.leave(self.choose(SERVER))
        self.assertEqual([len(self.redial()), len(self.redial())], [1, 0])
        self.stage.stall(0.26)
        self.assertEqual(len(self.redial()), 1)

    def test_unfinished_handshake_is_awaited_and_prevents_further_dials(self):
        self.leave(self.choose(SERVER))
        line = self.stage.connect(SERVER, *self.redial())
        self.stage.pass_time(3)
        self.assertEqual((self.redial(), join_view.is_redialling(self.stage.core, 3)), ([], True))
        line.close()
        self.assertFalse(join_view.is_redialling(self.stage.core, 0))


class EarlierPeerTests(RedialCase):
    def restart(self, downtime):
        self.stage = Stage(CONFIG, joined=False, log=self.stage.log, now=self.stage.now + downtime)

    def first_dials(self):
        self.stage.pass_time(0.01)
        return self.stage.take_dials()

    def test_peer_whose_members_had_all_left_dials_them_at_its_start(self):
        for hours in 1, 30, 64:
            self.stage = Stage(CONFIG)
            self.leave(self.stage.befriend(SERVER))
            self.restart(hours * 3600)
            self.assertEqual(self.hosts(self.first_dials()), [SERVER.address[0]], hours)

    def test_peer_that_knows_a_live_member_leaves_the_departed_ones_alone(self):
        self.stage.befriend(STRANGER)
        self.leave(self.stage.befriend(SERVER))
        self.restart(3600)
        self.assertNotIn(SERVER.address[0], self.hosts([*self.first_dials(), *self.redial()]))

    def test_eight_are_dialled_among_them_the_last_neighbour_and_the_oldest_server(self):
        line, old = self.choose(SERVER), Puppet(3)
        self.stage.pass_time(100)
        now = round(1000 * self.stage.now) - SERVER.record(0).incarnation
        self.stage.core.membership.merge([old.record()], [old.claim(old.peer, 1, self.stage.now)])
        self.stage.core.membership.merge([Puppet(number).record(now, "left") for number in range(10, 40)])
        self.leave(line)
        self.restart(60)
        hosts = self.hosts(self.first_dials())
        self.assertEqual(len(hosts), MAX_EARLIER_PEERS)
        self.assertLessEqual({SERVER.address[0], old.address[0]}, {*hosts})

    def test_group_dials_no_peer(self):
        network = "p2p-group/shop"
        first = Stage(CONFIG, network=network)
        self.stage = first
        self.leave(first.befriend(Puppet(1, network)))
        self.stage = Stage(CONFIG, joined=False, log=first.log, now=first.now + 3600, network=network)
        self.assertEqual([*self.first_dials(), *self.redial()], [])

    def test_stranger_is_refused(self):
        self.leave(self.stage.befriend(SERVER))
        self.restart(3600)
        line = self.stage.connect(STRANGER, *self.first_dials(), host=SERVER.address[0])
        line.send(line.hello())
        self.assertIsNotNone(line.ended)

    def test_backoff_of_a_failed_dial_applies(self):
        self.leave(self.stage.befriend(SERVER))
        self.restart(3600)
        self.stage.fail(*self.first_dials())
        self.assertEqual(self.redial(), [])
        self.stage.pass_time(LAN.redial_first)
        self.assertEqual(len(self.redial()), 1)

    def test_last_neighbour_is_redialled_despite_its_backoff_and_a_stranger_there_is_refused(self):
        self.leave(self.choose(SERVER))
        self.restart(3600)
        self.stage.fail(*self.first_dials())
        self.stage.core.detection.set_genesis_addresses([SERVER.address])
        self.stage.core.screening.add_explicit([SERVER.address])
        [dial] = self.redial()
        self.assertEqual(self.redial(), [])
        line = self.stage.connect(STRANGER, dial, host=SERVER.address[0])
        line.send(line.hello())
        self.assertIsNotNone(line.ended)

    def test_returning_peer_dials_them_only_after_its_join_has_failed(self):
        self.leave(self.stage.befriend(SERVER))
        self.restart(64 * 3600)
        self.stage.perform(self.stage.core.join([STRANGER.address], self.stage.now))
        [dial] = self.first_dials()
        self.stage.fail(dial)
        self.assertEqual((dial.host, self.hosts(self.first_dials())), (STRANGER.address[0], [SERVER.address[0]]))
