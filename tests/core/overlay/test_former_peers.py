"""Tests which peers are remembered after the directory has dropped them, and how often they are probed."""

from collections.abc import Iterable

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import BEGINNING, OWN, Puppet, Stage
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import behind_nat, encode_reachability
from twisted_p2p.core.overlay.former_peers import MAX_FORMER_PEERS
from twisted_p2p.errors import LogError

CONFIG = attrs.evolve(LAN, departed_keep=10.0, retention_age=100.0)
ALICE, BOB, CAROL = Puppet(1), Puppet(2), Puppet(3)


def puppets(first: int, count: int) -> list[Puppet]:
    return [Puppet(number) for number in range(first, first + count)]


def ids(peers: Iterable[Puppet]) -> set[str]:
    return {each.peer for each in peers}


class FormerPeerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stage = Stage(CONFIG)

    def depart(self, peers: Iterable[Puppet], uptime: float = 1.0, state: str = "alive") -> None:
        """Let peers fail or leave after `uptime` seconds, and run the clean-up that drops them."""
        stage = self.stage
        life = round(1000 * (stage.now - uptime)) - ALICE.record(0).incarnation
        for each in peers:
            claims = [each.claim(each.peer, life, stage.now)] if state == "alive" else []
            self.assertTrue(stage.core.membership.merge([each.record(life, state)], claims))
        stage.pass_time(60)

    def stored(self) -> list[str]:
        return [name for name in self.stage.log.saved.values if name.startswith("former ")]

    @property
    def former(self) -> set[str]:
        """The ids of the former peers. The log must hold as many."""
        peers = self.stage.core.former_peers.peers
        self.assertEqual(len(self.stored()), len(peers))
        return {*peers}

    def test_dropped_peer_is_remembered_outside_the_directory_and_across_restarts(self) -> None:
        self.depart([ALICE])
        for downtime in (1, 86_400):
            self.assertEqual(([*self.stage.core.membership.entries], self.former), ([OWN], {ALICE.peer}))
            self.stage = Stage(CONFIG, log=self.stage.log, now=self.stage.now + downtime)
        self.stage.pass_time(20)
        self.assertEqual({(dial.host, dial.port) for dial in self.stage.take_dials()}, {ALICE.address})

    def test_stranger_at_the_address_of_a_former_peer_is_refused(self) -> None:
        self.depart([ALICE])
        self.stage = Stage(CONFIG, log=self.stage.log, now=self.stage.now + 1)
        self.stage.pass_time(20)
        line = self.stage.connect(BOB, self.stage.take_dials()[0], host=ALICE.address[0])
        line.send(line.hello())
        self.assertIsNotNone(line.ended)

    def test_corrupt_record_raises_log_error(self) -> None:
        self.stage.log.saved.values["former {"] = 1
        self.assertRaises(LogError, Stage, CONFIG, log=self.stage.log)

    def test_peer_is_discarded_once_it_or_another_peer_at_its_address_is_alive(self) -> None:
        self.depart([ALICE, BOB, CAROL])
        self.stage.core.membership.merge([ALICE.record(address=("10.0.9.9", 1)), Puppet(4).record(address=BOB.address)])
        self.stage.pass_time(60)
        self.assertEqual(len(self.former), 3, "the directory is provisional until the peer is a member")
        self.stage.core.baseline.mark_shared()
        self.stage.pass_time(60)
        self.assertEqual(self.former, {CAROL.peer})

    def test_only_the_latest_peer_at_an_address_is_kept(self) -> None:
        successor = Puppet(4)
        successor.address = ALICE.address
        self.depart([ALICE])
        self.depart([successor])
        self.assertEqual(self.former, {successor.peer})

    def test_peer_that_has_left_is_kept_only_until_there_is_a_reachable_neighbour(self) -> None:
        self.depart([ALICE], state="left")
        self.depart([BOB])
        self.assertEqual(self.former, {ALICE.peer, BOB.peer})
        self.stage.befriend(CAROL)
        self.stage.pass_time(60)
        self.assertEqual(self.former, {BOB.peer})

    def test_short_lived_peers_do_not_displace_a_server(self) -> None:
        self.depart([ALICE], uptime=3_600)
        self.depart(puppets(2, 2 * MAX_FORMER_PEERS))
        self.assertEqual((ALICE.peer in self.former, len(self.former)), (True, MAX_FORMER_PEERS))

    def test_retired_servers_do_not_keep_out_the_peers_of_a_new_outage(self) -> None:
        self.depart(puppets(3, MAX_FORMER_PEERS), uptime=365 * 86_400)
        self.depart([ALICE, BOB])
        self.assertEqual((ids([ALICE, BOB]) <= self.former, len(self.former)), (True, MAX_FORMER_PEERS))

    def test_peers_behind_nat_do_not_displace_a_reachable_one(self) -> None:
        self.depart([ALICE])
        hidden = puppets(2, 2 * MAX_FORMER_PEERS)
        for each in hidden:
            each.more = encode_reachability(behind_nat(public_ip="20.0.0.1"))
        self.depart(hidden, uptime=3_600)
        self.assertEqual((ALICE.peer in self.former, len(self.former)), (True, MAX_FORMER_PEERS + 1))

    def test_isolated_peer_probes_each_former_peer_in_turn(self) -> None:
        gone = puppets(1, 8)
        self.depart(gone)
        self.stage = Stage(CONFIG, log=self.stage.log, now=BEGINNING + 100)
        probes = [self.stage.core.former_peers.next_to_probe() for _ in gone]
        self.assertEqual({record.peer for record in probes if record}, ids(gone))

    def test_connected_peers_share_one_probe_per_interval(self) -> None:
        self.depart([ALICE])
        self.stage = Stage(CONFIG, log=self.stage.log, now=BEGINNING + 100)
        self.stage.befriend(BOB)
        self.stage.core.membership.merge([each.record() for each in puppets(3, 18)])
        probes = sum(self.stage.core.former_peers.next_to_probe() is not None for _ in range(1_000))
        self.assertApproximates(probes, 1_000 / 20, 25)

    def test_peer_behind_nat_is_kept_although_a_live_peer_has_the_same_private_address(self) -> None:
        hidden = Puppet(4)
        hidden.address, hidden.more = self.stage.address, encode_reachability(behind_nat(public_ip="20.0.0.1"))
        self.stage.core.baseline.mark_shared()
        self.depart([hidden])
        self.assertEqual(self.former, {hidden.peer})


class LikelyPartitionedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, probe_interval=1e6, refill_interval=1e6, redial_first=0.1, redial_max=0.1))
        self.membership = self.stage.core.membership

    def add(self, peers: Iterable[Puppet], state: str, uptime: float = 1.0, absence: float = 0.0) -> None:
        ended = self.stage.now - absence
        life = round(1000 * (ended - uptime)) - ALICE.record(0).incarnation
        for each in peers:
            claims = [each.claim(each.peer, life, ended)] if state == "alive" else []
            self.assertTrue(self.membership.merge([each.record(life, state)], claims))

    def likely(self, count: int) -> list[str]:
        return [
            each.peer for each in self.stage.core.former_peers.likely_partitioned(self.membership.departed(), count)
        ]

    def test_failed_peers_are_ranked_by_the_ratio_of_uptime_to_absence(self) -> None:
        self.add(puppets(10, 5), "left", uptime=1000)
        self.add([ALICE], "alive", uptime=100, absence=1000)
        self.add([BOB], "alive", uptime=100, absence=10)
        self.add([CAROL], "alive", uptime=10, absence=10)
        self.assertEqual(self.likely(3), [BOB.peer, CAROL.peer, ALICE.peer])

    def test_uptime_counts_from_the_first_record_although_a_later_one_has_renewed_the_incarnation(self) -> None:
        self.add(puppets(10, 5), "left")
        self.membership.merge([ALICE.record()])
        self.stage.stall(100)
        self.stage.pass_time(0)
        self.add([BOB], "alive", uptime=50)
        self.add([ALICE], "alive", uptime=1)
        self.assertEqual(self.likely(1), [ALICE.peer])

    def test_there_are_none_while_they_are_half_of_the_departed_peers(self) -> None:
        self.add([ALICE], "alive")
        self.add([BOB], "left")
        self.assertEqual(self.likely(8), [])
        self.add([CAROL], "left")
        self.assertEqual(self.likely(8), [ALICE.peer])

    def test_there_are_none_unless_short_lived_peers_outnumber_them(self) -> None:
        self.add(puppets(10, 18), "alive", uptime=3600)
        self.add(puppets(100, 8), "left", uptime=3599)
        self.assertEqual(self.likely(8), [])
        self.add([ALICE], "left", uptime=3599)
        self.assertEqual(len(self.likely(8)), 8)

    def test_their_probe_refuses_a_stranger(self) -> None:
        self.add(puppets(10, 100), "left")
        self.add([ALICE], "alive")
        self.stage.pass_time(1.5 * LAN.departed_probe_interval)
        [dial] = [each for each in self.stage.take_dials() if each.host == ALICE.address[0]]
        line = self.stage.connect(BOB, dial, host=ALICE.address[0])
        line.send(line.hello())
        self.assertIsNotNone(line.ended)
