"""A peer that has just been alone finds the others again before it answers or stops, with the default settings."""

import hashlib

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, WAN, History
from twisted_p2p.core import wire
from twisted_p2p.core.links.access import AccessRules, PeerList
from twisted_p2p.sim.fake_signatures import cheap_signature
from twisted_p2p.testing import MemoryNetwork

HOUR = 3600
PUBLIC, BEHIND_NAT = 1e-9, 1.0
"""The values of `World.at_home` that give the next node a public address, or put it behind a NAT."""


class ReturnCase(SynchronousTestCase):
    def begin(self, seed=0, config=LAN, is_behind_nat=True):
        """Start a public server and one client."""
        network = self.network = MemoryNetwork(seed, config, latency=(0.005, 0.02))
        network.world.at_home = PUBLIC
        self.server = network.node()
        network.world.at_home = BEHIND_NAT if is_behind_nat else PUBLIC
        self.client = network.node(join=None)
        network.result(self.client.join_network(*self.server.address))
        network.advance(30)

    def seconds(self, deferred):
        began = self.network.world.now
        self.network.result(deferred)
        return self.network.world.now - began

    def stop(self, *nodes):
        for node in nodes:
            self.network.result(node.stopService())

    def group_of(self, node, joins=True, **options):
        group = node.group("shop", **options)
        group.startService()
        if joins:
            self.network.result(group.join_network())
            self.network.advance(0)  # The simulator stores the membership in a turn of its own.
        return group

    def assert_complete_with(self, node, value):
        prices = node.dictionary("prices")
        self.network.result(prices.when_complete())
        self.assertEqual((prices.get("tea"), prices.skipped), (value, {}))


class ServerRestartTests(ReturnCase):
    """The client is behind NAT, so the server cannot tell it of its return."""

    def restart_server(self, downtime):
        self.stop(self.server)
        self.network.advance(downtime)
        self.server = self.network.restart(self.server)

    def test_complete_copy_has_the_write_of_a_server_that_has_just_restarted(self):
        for seed, downtime in enumerate((0.2, 5, 200)):
            self.begin(seed)
            self.restart_server(downtime)
            self.server.dictionary("prices")["tea"] = 2
            self.assert_complete_with(self.client, 2)

    def test_client_that_has_restarted_during_the_outage_gets_that_write_too(self):
        self.begin()
        self.stop(self.server, self.client)
        client = self.network.restart(self.client)
        for _ in range(10):
            self.assert_complete_with(client, None)
            self.network.advance(1)
        self.network.restart(self.server).dictionary("prices")["tea"] = 2
        self.assert_complete_with(client, 2)

    def test_complete_copy_in_a_private_group_has_that_write_too(self):
        for seed, downtime in enumerate((0.2, 200, 200)):
            self.begin(seed)
            founder, group = self.group_of(self.server, private=True), self.group_of(self.client, joins=False)
            self.network.result(group.join_network(founder.invite(name="client")))
            self.network.advance(3)
            self.restart_server(downtime)
            self.group_of(self.server).dictionary("prices")["tea"] = 2
            self.assert_complete_with(group, 2)

    def test_request_works_three_seconds_after_a_quick_restart(self):
        for seed in range(4):
            self.begin(seed, WAN if seed % 2 else LAN)
            self.restart_server(2 + 2 * seed)
            self.server.on_direct(lambda request: "tea")
            self.network.advance(3)
            self.assertEqual(self.network.result(self.client.ask(self.server.id, None), 1), "tea")

    def test_job_delivers_its_last_message_to_a_server_that_is_back(self):
        for seed, downtime in enumerate((3, 12, 150) * 2):
            self.begin(seed)
            self.network.kill(self.server) if seed < 3 else self.stop(self.server)
            self.network.advance(downtime)
            got = []
            self.network.restart(self.server).on_message(lambda message, got=got: got.append(message.value))
            self.client.broadcast("result")
            self.network.advance(0)
            self.network.result(self.network.world.peers[1].leave(is_volatile=True))
            self.network.advance(1)
            self.assertEqual(got, ["result"], seed)

    def test_lone_peer_answers_at_once_if_refused_and_soon_beside_a_silent_address(self):
        self.begin()
        self.stop(self.server)
        self.network.advance(200)
        self.assertLess(self.seconds(self.client.when_caught_up()), 0.11)
        self.network.partition([self.client], [self.network.restart(self.server)])
        self.assertLess(self.seconds(self.client.when_caught_up()), 0.5)
        self.assertLess(self.seconds(self.client.when_caught_up(0.2)), 0.2)


class AbsenceTests(ReturnCase):
    def stop_group_for_a_weekend(self, seed=0, is_behind_nat=False):
        self.begin(seed, is_behind_nat=is_behind_nat)
        for node in self.server, self.client:
            self.group_of(node)
        self.stop(self.client, self.server)
        self.network.advance(64 * HOUR)

    def test_complete_copy_has_the_write_of_a_server_that_had_left_before_the_absence(self):
        for hours in 10, 30, 64:
            self.begin()
            self.stop(self.server, self.client)
            self.network.advance(hours * HOUR)
            self.network.restart(self.server).dictionary("prices")["tea"] = 2
            self.network.advance(20)
            self.assert_complete_with(self.network.restart(self.client), 2)

    def test_complete_copy_in_a_group_has_that_write_too(self):
        for hours in 10, 30, 64:
            self.begin(is_behind_nat=False)
            for node in self.server, self.client:
                self.group_of(node)
            self.network.advance(3)
            self.stop(self.server, self.client)
            self.network.advance(hours * HOUR)
            self.group_of(self.network.restart(self.server)).dictionary("prices")["tea"] = 2
            self.network.advance(20)
            self.assert_complete_with(self.group_of(self.network.restart(self.client), joins=False), 2)

    def test_requests_to_all_and_any_reach_the_server_right_after_a_weekend(self):
        for call, expected in ("ask_any", "tea"), ("ask_all", None):
            self.begin()
            self.stop(self.client, self.server)
            self.network.advance(64 * HOUR)
            self.network.restart(self.server).on_direct(lambda request: "tea", topic="order")
            result = self.network.result(getattr(self.network.restart(self.client), call)(None, topic="order"))
            self.assertEqual(result, expected or {self.server.id: "tea"})

    def test_returning_peer_that_is_alone_waits_only_for_a_silent_address(self):
        self.begin(is_behind_nat=False)
        self.stop(self.client, self.server)
        self.network.advance(64 * HOUR)
        server = self.network.restart(self.server)
        for node in server, self.group_of(server, joins=False):
            self.assertLess(self.seconds(node.when_caught_up()), 0.2)
        self.stop(server)
        self.network.partition([server], [self.network.restart(self.client)])
        server = self.network.restart(server)
        self.assertTrue(2 < self.seconds(server.when_caught_up()) < 5.5)
        self.assertLess(self.seconds(server.when_caught_up()), 0.5)

    def restart_beside_silent_address(self, hours):
        """Return the restarted server, whose only client had left."""
        self.begin(is_behind_nat=False)
        self.stop(self.client, self.server)
        self.network.advance(hours * HOUR)
        self.network.partition([self.server], [self.network.restart(self.client)])
        return self.network.restart(self.server)

    def test_silent_address_does_not_make_a_short_call_time_out_after_a_weekend(self):
        self.assertLess(self.seconds(self.restart_beside_silent_address(64).when_caught_up(2)), 2)

    def test_silent_address_does_not_make_a_short_join_time_out_after_a_weekend(self):
        for timeout in 0.3, 0.5, 0.6, 1, 2:
            self.assertLess(self.seconds(self.restart_beside_silent_address(64).join_network(timeout=timeout)), timeout)

    def test_silent_address_delays_a_call_only_briefly_after_a_short_absence(self):
        self.assertLess(self.seconds(self.restart_beside_silent_address(1).when_caught_up()), 1.5)

    def test_returning_peer_waits_beyond_half_of_its_timeout_for_a_server_that_has_accepted_its_dial(self):
        self.begin(is_behind_nat=False)
        self.stop(self.client, self.server)
        self.network.advance(64 * HOUR)
        server = self.network.restart(self.server)
        server.dictionary("prices")["tea"] = 2
        self.network.advance(5)
        self.network.freeze(server)
        self.network.world.callLater(3.3, self.network.thaw, server)
        prices = self.network.restart(self.client).dictionary("prices")
        self.network.result(prices.when_complete(4.2))
        self.assertEqual(prices.get("tea"), 2)

    def test_discovery_of_a_returning_peer_waits_for_its_former_server(self):
        self.begin()
        self.stop(self.server, self.client)
        self.network.advance(64 * HOUR)
        self.network.restart(self.server)
        client = self.network.restart(self.client)
        self.network.result(client.join_network())
        self.assertEqual(len(client.peers), 1)

    def test_script_without_unsent_messages_stops_at_once_beside_a_silent_address(self):
        for hours in 1, 64:
            server = self.restart_beside_silent_address(hours)
            self.network.advance(0.1)
            self.assertLess(self.seconds(server.stopService()), 0.1)

    def test_script_that_stops_right_after_its_start_delivers_its_message_to_a_server_that_is_back(self):
        self.begin()
        self.stop(self.server, self.client)
        got = []
        self.network.restart(self.server).on_message(lambda message: got.append(message.value))
        client = self.network.restart(self.client)
        self.network.result(client.broadcast("result"))
        self.network.advance(0.001)
        self.stop(client)
        self.assertEqual(got, ["result"])

    def test_groups_that_are_only_opened_link_after_a_weekend_in_any_order(self):
        for step in 1, -1:
            self.begin(is_behind_nat=False)
            nodes = [self.server, self.client]
            for node in nodes:
                self.group_of(node)
            self.network.advance(3)
            self.stop(*nodes[::step])
            self.network.advance(64 * HOUR)
            groups = [self.group_of(self.network.restart(node), joins=False) for node in nodes]
            self.network.advance(5)
            self.assertEqual([len(group.peers) for group in groups], [1, 1])

    def test_join_of_a_group_that_was_opened_before_the_main_join_waits_for_its_members(self):
        self.stop_group_for_a_weekend(is_behind_nat=True)
        client = self.network.restart(self.client)
        group = self.group_of(client, joins=False)
        self.network.advance(2)
        server = self.network.restart(self.server)
        self.group_of(server).on_direct(lambda request: 3, topic="price")
        self.network.result(client.join_network(*server.address))
        self.network.result(group.join_network())
        self.assertEqual(self.network.result(group.ask(server.id, "tea", topic="price")), 3)

    def test_group_that_was_never_joined_is_not_joined_by_opening_it(self):
        self.begin()
        joined = self.group_of(self.server)
        self.group_of(self.client, joins=False)
        self.network.advance(5)
        self.assertEqual(joined.peers, [])

    def test_group_waits_for_the_dials_of_a_main_peer_that_was_only_started(self):
        self.stop_group_for_a_weekend()
        server = self.network.restart(self.server)
        self.group_of(server).dictionary("prices")["tea"] = 2
        self.network.advance(1)
        self.network.freeze(server)
        self.network.world.callLater(4, self.network.thaw, server)
        self.assert_complete_with(self.group_of(self.network.restart(self.client), joins=False), 2)

    def test_group_waits_for_the_dial_of_a_main_join_to_a_distant_server(self):
        self.stop_group_for_a_weekend()
        self.network.world.latency = 0.15, 0.15
        server = self.network.restart(self.server)
        self.group_of(server).dictionary("prices")["tea"] = 2
        self.network.advance(1)
        client = self.network.restart(self.client)
        client.join_network(*server.address)
        self.assert_complete_with(self.group_of(client, joins=False), 2)

    def test_group_finds_its_server_while_the_main_join_tries_silent_addresses(self):
        """The join tries those and the server's address in a random order."""
        for seed in range(5):
            self.stop_group_for_a_weekend(seed, is_behind_nat=True)
            self.network.world.at_home = PUBLIC
            server = self.network.restart(self.server)
            self.group_of(server).dictionary("prices")["tea"] = 2
            silent = [self.network.node(join=None) for _ in range(6)]
            client = self.network.restart(self.client)
            self.network.partition([client], silent)
            client.join_network([node.address for node in silent], timeout=60)
            self.assert_complete_with(self.group_of(client, joins=False), 2)

    def join_beside_silent_server(self, seed=0, **options):
        """Return the opened group of the returning client, whose join of the main network is pending."""
        self.stop_group_for_a_weekend(seed)
        server, client = self.network.restart(self.server), self.network.restart(self.client)
        self.network.partition([client], [server])
        client.join_network(*server.address, timeout=None)
        return self.group_of(client, joins=False, **options)

    def test_idle_group_waits_only_six_seconds_for_silent_addresses(self):
        for seed in range(3):
            self.assertLess(self.seconds(self.join_beside_silent_server(seed).when_caught_up()), 6.5)

    def test_group_without_autojoin_waits_for_no_dial(self):
        self.assertLess(self.seconds(self.join_beside_silent_server(autojoin=False).when_caught_up()), 0.3)

    def test_resumed_group_does_not_fail_a_short_join_beside_a_stalled_member(self):
        for timeout in 0.3, 0.8, 2:
            self.stop_group_for_a_weekend(is_behind_nat=True)
            client = self.network.restart(self.client)
            group = self.group_of(client, joins=False)
            self.network.advance(2)
            server = self.network.restart(self.server)
            self.group_of(server)
            self.network.result(client.join_network(*server.address))
            self.network.freeze(server)
            self.assertLess(self.seconds(group.join_network(timeout=timeout)), timeout + 0.1)

    def test_group_without_autojoin_stays_apart_after_a_weekend(self):
        self.stop_group_for_a_weekend()
        joined = self.group_of(self.network.restart(self.server))
        self.group_of(self.network.restart(self.client), joins=False, autojoin=False)
        self.network.advance(30)
        self.assertEqual(joined.peers, [])

    def test_complete_copy_in_a_group_is_current_after_a_long_sleep(self):
        self.begin(is_behind_nat=False)
        _, group = self.group_of(self.server), self.group_of(self.client)
        group.dictionary("prices")["tea"] = 1
        self.network.advance(3)
        self.network.freeze(self.client)
        self.network.advance(60)
        self.stop(self.server)
        self.network.advance(64 * HOUR)
        self.group_of(self.network.restart(self.server)).dictionary("prices")["tea"] = 2
        self.network.thaw(self.client)
        self.assert_complete_with(group, 2)

    def test_returning_member_of_a_group_waits_for_a_stalled_server(self):
        for is_linked, stall in (False, 4.9), (True, 15):
            self.stop_group_for_a_weekend()
            server = self.network.restart(self.server)
            self.group_of(server).dictionary("prices")["tea"] = 2
            self.network.advance(1)
            client = self.network.restart(self.client)
            client.join_network(*server.address)
            if is_linked:
                self.network.result(client.when_ready())
            self.network.freeze(server)
            self.network.world.callLater(stall, self.network.thaw, server)
            self.assert_complete_with(self.group_of(client, joins=False), 2)

    def test_returning_member_of_a_group_does_not_wait_for_a_join_whose_dials_are_refused(self):
        self.stop_group_for_a_weekend()
        client = self.network.restart(self.client)
        client.join_network(*self.server.address)
        self.assertLess(self.seconds(self.group_of(client, joins=False).when_caught_up()), 0.3)

    def test_opened_group_does_not_wait_for_an_advertiser_that_it_cannot_link_to(self):
        for hours, is_denied_here in (1, True), (64, True), (1, False):
            self.begin(is_behind_nat=False)
            self.group_of(self.client)
            self.stop(self.client, self.server)
            self.network.advance(hours * HOUR)
            hub = self.network.restart(self.server)
            denied = self.network.node(join=[hub])
            self.group_of(denied)
            client = self.network.restart(self.client)
            denier, target = (client, denied) if is_denied_here else (denied, client)
            denier.shell.admit(AccessRules(deny=PeerList.of([target.id])))
            self.network.advance(5)
            self.assertEqual(len(client.peers), 2)
            group = self.group_of(client, joins=False)
            self.network.advance(0 if is_denied_here else 60)
            self.assertLess(self.seconds(group.when_caught_up()), 0.5)

    def test_lone_member_does_not_wait_for_a_private_namesake(self):
        self.begin(is_behind_nat=False)
        public, other = self.group_of(self.server), self.network.node(genesis=True)
        self.group_of(other, private=True)
        self.network.result(other.join_network(*self.server.address))
        self.network.advance(2)
        self.assertLess(self.seconds(public.when_caught_up()), 0.2)

    def test_opening_a_group_beside_a_private_namesake_does_not_mark_its_name_as_private(self):
        for hours in 1, 64:
            self.begin(is_behind_nat=False)
            self.group_of(self.server)
            self.stop(self.server)
            self.network.advance(60)
            namesake = self.group_of(self.client, private=True)
            self.network.freeze(self.client)
            self.network.advance(hours * HOUR)
            self.network.thaw(self.client)
            group = self.group_of(self.network.restart(self.server), joins=False)
            self.network.advance(20)
            self.assertLess(self.seconds(group.when_caught_up()), 0.2)
            self.stop(namesake)
            self.network.advance(5)
            self.assertIsNone(self.network.result(group.join_network()))


class HistoryTests(ReturnCase):
    def test_joiner_gets_the_history_that_only_a_restarted_hub_holds(self):
        for seed in range(2):
            network = self.network = MemoryNetwork(seed, latency=(0.002, 0.02))
            hub, script, got = network.node(), network.node(), []
            network.settle()
            network.result(script.broadcast("first"))
            network.result(script.broadcast("second"))
            self.stop(script)
            members = []
            for _ in range(14):
                members.append(network.node())
                network.advance(0.3)
            network.advance(3)
            self.stop(hub)
            network.restart(hub)
            network.advance(8)
            joiner = network.node(join=members[-1:], history=History())
            joiner.on_message(lambda message, got=got: got.append(message.value))
            network.result(joiner.when_caught_up())
            self.assertEqual(got, ["first", "second"])


class PartitionTests(ReturnCase):
    """Two sites lose contact for two minutes after a day with a script a minute. Their bootstrap peer is off."""

    def add_scripts(self, node, template, were_killed):
        """Give a node the entries that 1,400 scripts like `template` leave behind."""
        core, now = node.shell.core, int(self.network.world.now * 1000)
        for number in range(1, 1401):
            peer, ended = hashlib.sha256(b"script %d" % number).hexdigest(), now - 60_000 * number
            state, incarnation = ("alive", ended - 15_000) if were_killed else ("left", ended)
            fields = peer, incarnation, state, template.ip_addr, 20_000 + number, template.more
            record = wire.Record(
                *fields[:5], cheap_signature(peer, wire.record_bytes(core.network, *fields)), fields[5]
            )
            claim = wire.claim_bytes(core.network, peer, incarnation, core.peer, ended)
            claims = [wire.Claim(peer, incarnation, core.peer, ended, cheap_signature(core.peer, claim))] * were_killed
            self.assertTrue(core.membership.merge([record], claims))

    def seconds_to_heal(self, seed, were_killed, is_behind_nat):
        network = self.network = MemoryNetwork(seed)
        network.world.at_home = PUBLIC if is_behind_nat else 0.0
        laptop = network.node()
        network.world.at_home = BEHIND_NAT if is_behind_nat else 0.0
        script = network.node()
        network.advance(10)
        self.stop(script)
        self.add_scripts(laptop, script.shell.core.membership.own, were_killed)
        peers, got = [network.node() for _ in range(4)], []
        network.advance(60)
        self.stop(laptop)
        network.advance(10)
        network.partition(peers[:2], peers[2:])
        network.advance(120)
        self.assertEqual([len(each.peers) for each in peers], [1] * 4)
        peers[0].on_message(got.append)
        peers[3].broadcast("sent during the outage")
        network.heal()
        began = network.world.now
        network.world.run_until(lambda: got, 90)
        return network.world.now - began

    def test_scripts_that_have_left_do_not_prolong_it(self):
        self.assertLess(max(self.seconds_to_heal(seed, False, False) for seed in range(2)), 60)

    def test_scripts_that_were_killed_do_not_prolong_it(self):
        self.assertLess(max(self.seconds_to_heal(seed, True, False) for seed in range(2)), 60)

    def test_scripts_do_not_prolong_it_behind_nat(self):
        self.assertLess(max(self.seconds_to_heal(seed, bool(seed), True) for seed in range(2)), 60)
