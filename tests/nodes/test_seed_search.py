"""Tests for peers that start from one configuration: seed ranges, slow peers, and what a new peer receives."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock

from tests.nodes.test_bootstrap import SearchCase
from tests.test_testing import received_by
from twisted_p2p import LAN, WORKERS, History, JoinError, Message, Node, NotRunning
from twisted_p2p.core.address_parsing import read_contacts
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.core.queries import neighbour_ids
from twisted_p2p.nodes.joining import seed_search
from twisted_p2p.nodes.joining.bootstrap import GRACE_PERIOD
from twisted_p2p.threaded.joining import JoinTracker

HOSTS = "10.1.0.1", "10.2.0.1"
SEEDS = [f"{host}:5051-5066" for host in HOSTS]


class WorkersCase(SearchCase):
    def worker(self, host: int, port: int, genesis: bool = True, **options: Any) -> Node:
        """Return a started node at a port of one of the two hosts."""
        node = self.node(WORKERS, genesis=genesis, join=SEEDS, **options)
        self.peers[node].address = HOSTS[host], port
        node.startService()
        return node

    def discoverer(self, *near: Node, history: History | None = None) -> tuple[Node, list[Message]]:
        """Return a node that has begun to join without an address, and the list of its messages."""
        node, received = self.node(), list[Message]()
        self.peers[node].near = [each.address for each in near]
        if history is not None:
            self.peers[node].history = history
        node.on_message(received.append)
        node.startService()
        self.joined = node.join_network()
        return node, received


class GenesisSeedTests(WorkersCase):
    def test_genesis_stays_one_while_its_seeds_are_down(self) -> None:
        first = self.worker(0, 5051)
        joined = first.join_network()
        self.world.run(LAN.dial_timeout + 1)
        self.successResultOf(joined)
        self.assertIn(f"No other peer is at {', '.join(SEEDS)}.", self.warnings[0])
        second = self.worker(0, 5060)
        joined = second.join_network()
        self.world.run(0.5)
        self.successResultOf(joined)
        self.assert_merged([first, second], 1)

    def test_seed_of_another_network_is_named_in_the_warning(self) -> None:
        foreign = self.node(genesis=True)
        self.peers[foreign].address = HOSTS[1], 5055
        self.peers[foreign].core.links.network = "another"
        foreign.startService()
        self.worker(0, 5051).join_network()
        self.world.run(LAN.dial_timeout + 1)
        self.assertRegex(self.warnings[0], f"{HOSTS[1]}:5055.* network")

    def test_peer_that_is_no_genesis_dials_a_range_at_once(self) -> None:
        members = [self.worker(1, port) for port in (5065, 5066)]
        self.world.run(1)
        joiner = self.worker(0, 5051, genesis=False)
        self.world.run(0.5)
        self.successResultOf(joiner.when_ready())
        self.assert_merged([*members, joiner], 1)

    def test_blocking_join_dials_only_the_written_ranges_in_parallel(self) -> None:
        node = self.node()
        node.startService()
        JoinTracker(node, node.shell.clock).join(read_contacts([*SEEDS, "10.3.0.1:7", "10.3.0.1:8"]), None)
        self.assertEqual(node.shell.core.join_steps._ranged, set(read_contacts(SEEDS)))

    def test_stop_cancels_a_pending_search_and_the_periodic_rounds(self) -> None:
        self.patch(seed_search, "is_dialling_seeds", lambda core: True)
        core = SimpleNamespace(config=LAN, has_company=False, set_seed_join=lambda join: None)
        shell: Any = SimpleNamespace(clock=Clock(), core=core, run=bool)
        search = seed_search.SeedSearch(shell, read_contacts(SEEDS), self.fail, self.fail)
        search.start()
        search.search()
        self.assertEqual(len(shell.clock.getDelayedCalls()), 2)
        search.stop()
        self.assertEqual(shell.clock.getDelayedCalls(), [])

    def test_failed_join_names_each_range_once(self) -> None:
        node = self.node()
        node.startService()
        joined = node.join_network(SEEDS, timeout=LAN.dial_timeout + 1)
        self.world.run(LAN.dial_timeout + 2)
        text = str(self.failureResultOf(joined, JoinError).value)
        self.assertEqual([text.count(each) for each in (*SEEDS, *HOSTS)], [1] * 4, text)


class RestartedGenesisTests(SearchCase):
    """Its seed is a known member, which it dials as a neighbour instead of probing it."""

    def setUp(self) -> None:
        super().setUp()
        self.seed = self.node(genesis=True)
        first_run = self.node(genesis=True, join=[self.seed.address])
        for node in self.seed, first_run:
            node.startService()
        self.world.run(10)
        peer = self.peers[first_run]
        peer.kill()
        peer.load()
        self.genesis = Node(self.world, shell=lambda *_: peer, genesis=True, join=[self.seed.address])

    def rejoin(self) -> None:
        self.genesis.startService()
        abandoned = self.genesis.join_network()
        abandoned.cancel()
        self.failureResultOf(abandoned)
        self.joined = self.genesis.join_network()

    def test_running_seed_causes_no_warning(self) -> None:
        self.rejoin()
        self.world.run(20)
        self.assertEqual((self.genesis.has_company, self.warnings), (True, []))

    def test_seed_that_is_down_causes_one_warning(self) -> None:
        self.peers[self.seed].kill()
        self.rejoin()
        self.world.run(20)
        self.assertEqual(sum("continues alone" in each for each in self.warnings), 1)
        self.genesis.stopService()
        self.failureResultOf(self.joined, NotRunning)

    def test_stopped_peer_does_not_warn(self) -> None:
        self.rejoin()
        self.world.run(1)
        self.genesis.stopService()
        self.world.run(20)
        self.assertEqual(self.warnings, [])


class UnlistedGenesisTests(WorkersCase):
    """A genesis whose seeds name only other peers relies on `join_network()` to wait for them."""

    def setUp(self) -> None:
        super().setUp()
        self.seed = self.node(genesis=True)
        self.peers[self.seed].address = HOSTS[1], 5050
        self.genesis = self.node(genesis=True, join=[self.seed.address, (HOSTS[1], 5051)])
        self.genesis.startService()

    def join_from_thread(self, timeout: float | None) -> Any:
        return JoinTracker(self.genesis, self.genesis.shell.clock).join([], timeout)

    def test_join_waits_for_a_seed_that_starts_later(self) -> None:
        joined = self.genesis.join_network()
        self.world.run(20)
        self.assertNoResult(joined)
        self.assertEqual(len(self.warnings), 1)
        self.seed.startService()
        self.assertTrue(self.world.run_until(lambda: joined.called, 10))
        self.assertTrue(self.genesis.has_company)

    def test_waiting_genesis_admits_other_peers(self) -> None:
        joined, other = self.genesis.join_network(), self.node(join=[self.genesis.address])
        self.world.run(10)
        other.startService()
        self.world.run(3)
        self.successResultOf(joined)
        self.assert_merged([self.genesis, other], 1)

    def test_each_timeout_raises_join_error_with_the_addresses(self) -> None:
        for join in self.genesis.join_network, self.join_from_thread:
            joined = join(timeout=10)
            self.world.run(11)
            self.assertIn(f"at {HOSTS[1]}:5050-5051", str(self.failureResultOf(joined, JoinError).value))

    def test_blocking_join_fails_at_once_if_all_seeds_are_of_another_network(self) -> None:
        self.peers[self.seed].core.links.network = "another"
        self.seed.startService()
        self.genesis = self.node(genesis=True, join=[self.seed.address])
        self.genesis.startService()
        joined = self.join_from_thread(None)
        self.world.run(1)
        self.assertIn("network", str(self.failureResultOf(joined, JoinError).value))

    def test_many_listed_peers_on_consecutive_ports_are_awaited(self) -> None:
        genesis = self.node(genesis=True, join=[f"{HOSTS[0]}:{port}" for port in range(6001, 6009)])
        genesis.startService()
        joined = genesis.join_network(timeout=20)
        self.world.run(21)
        self.failureResultOf(joined, JoinError)

    def test_genesis_whose_seeds_are_a_short_range_continues_alone(self) -> None:
        genesis = self.node(genesis=True, join=[f"{HOSTS[0]}:6001-6002"])
        genesis.startService()
        joined = genesis.join_network()
        self.world.run(LAN.dial_timeout + 1)
        self.successResultOf(joined)

    def test_genesis_among_its_own_seeds_continues_alone(self) -> None:
        address = HOSTS[0], 5050
        listed = self.node(genesis=True, join=[address, self.seed.address])
        self.peers[listed].address = address
        listed.startService()
        joined = listed.join_network()
        self.world.run(LAN.dial_timeout + 1)
        self.successResultOf(joined)


class RefusedGenesisTests(WorkersCase):
    """A genesis lists itself and a host that runs with another network name or key."""

    def join(self, *seeds: str, key: bytes = b"") -> Any:
        addresses = [seed if ":" in seed else f"{seed}:5050" for seed in seeds]
        self.other, self.host = self.node(genesis=True), self.node(genesis=True, join=addresses)
        self.peers[self.host].address, self.peers[self.other].address = ((host, 5050) for host in HOSTS)
        if key:
            self.peers[self.other].admit(AccessRules(keys=(key,)))
        else:
            self.peers[self.other].core.links.network = "another"
        self.other.startService()
        self.host.startService()
        return JoinTracker(self.host, self.host.shell.clock).join([], 12)

    def test_wrong_network_name_fails_at_once(self) -> None:
        joined = self.join(*HOSTS)
        self.world.run(1)
        self.assertIn("network", str(self.failureResultOf(joined, JoinError).value))

    def test_wrong_key_fails_at_the_timeout_even_if_a_third_host_is_down(self) -> None:
        joined = self.join(*HOSTS, "10.3.0.1", key=bytes(32))
        self.world.run(11)
        self.assertNoResult(joined)
        self.world.run(2)
        self.assertIn("key", str(self.failureResultOf(joined, JoinError).value))

    def test_refusal_behind_a_name_counts_whichever_address_is_dialled_first(self) -> None:
        self.world.names["fleet.example"] = [*HOSTS]
        for _ in range(6):
            joined = self.join("fleet.example")
            self.world.run(13)
            self.failureResultOf(joined, JoinError)
            for node in self.host, self.other:
                self.peers[node].kill()

    def test_join_succeeds_alone_once_the_refusing_host_has_stopped(self) -> None:
        joined = self.join(*HOSTS, key=bytes(32))
        self.world.run(3)
        self.assertNoResult(joined)
        self.peers[self.other].kill()
        self.world.run(8)
        self.successResultOf(joined)

    def test_stranger_in_a_port_range_is_no_refusal(self) -> None:
        joined = self.join(*(f"{host}:5050-5052" for host in HOSTS))
        self.world.run(1)
        self.successResultOf(joined)


class SlowPeerTests(WorkersCase):
    def stop_beside_frozen_peer(self, uses_seeds: bool = False, **options: Any) -> tuple[Node, Any]:
        worker = self.worker(0, 5051) if uses_seeds else self.discoverer()[0]
        self.world.run(1)
        self.peers[worker].freeze()
        if uses_seeds:
            command = self.worker(0, 5052)
            self.joined = command.join_network()
        else:
            command, _ = self.discoverer(worker)
        self.assertTrue(self.world.run_until(lambda: self.joined.called, 10))
        command.broadcast("report")
        return worker, command.stopService(**options)

    def test_stop_waits_for_a_stalled_peer_that_was_discovered_or_is_a_seed(self) -> None:
        for uses_seeds in False, True:
            worker, stopped = self.stop_beside_frozen_peer(uses_seeds)
            received = received_by(worker)
            self.world.run(7)
            self.assertNoResult(stopped)
            self.peers[worker].thaw()
            self.world.run(2)
            self.successResultOf(stopped)
            self.assertEqual(received, ["report"])
        self.assertIn("Another peer was found, but does not respond yet.", " ".join(self.warnings))

    def test_peer_that_has_sent_nothing_does_not_wait_for_a_stalled_seed(self) -> None:
        worker = self.worker(0, 5051)
        self.world.run(1)
        self.peers[worker].freeze()
        command = self.worker(0, 5052)
        self.world.run(0.5)
        stopped = command.stopService()
        self.world.run(3)
        self.successResultOf(stopped)

    def test_wait_for_a_stalled_peer_is_limited(self) -> None:
        for timeout, seconds in (None, 13), (1, 2):
            _, stopped = self.stop_beside_frozen_peer(timeout=timeout)
            self.world.run(seconds)
            self.successResultOf(stopped)


class EarlierMessageTests(WorkersCase):
    def setUp(self) -> None:
        super().setUp()
        self.sender, _ = self.discoverer()
        self.world.run(1)
        self.sender.broadcast("old")
        self.world.run(10)

    def marks(self, received: list[Message]) -> list[tuple[str, bool]]:
        self.world.run(GRACE_PERIOD)
        self.sender.broadcast("new")
        self.world.run(1)
        return [(message.value, message.replayed) for message in received]

    def test_messages_from_before_the_start_are_marked_as_replayed(self) -> None:
        self.assertEqual(self.marks(self.discoverer(self.sender)[1]), [("old", True), ("new", False)])

    def test_they_are_also_marked_if_history_was_requested(self) -> None:
        _, received = self.discoverer(self.sender, history=History())
        self.assertEqual(self.marks(received), [("old", True), ("new", False)])

    def test_they_are_also_marked_if_the_neighbour_has_only_just_received_them(self) -> None:
        middle, _ = self.discoverer(self.sender)
        last, received = self.discoverer()
        self.world.run(1)
        self.peers[last].near = [middle.address]
        last.join_network()
        self.assertEqual(self.marks(received), [("old", True), ("new", False)])

    def test_one_limit_of_zero_still_gets_them(self) -> None:
        for history in History(count=0), History(age=0):
            self.assertEqual(self.marks(self.discoverer(self.sender, history=history)[1])[0], ("old", True))

    def test_message_sent_while_the_history_is_awaited_is_not_marked(self) -> None:
        node, received = self.discoverer(self.sender, history=History())
        self.assertTrue(self.world.run_until(lambda: neighbour_ids(node.shell.core), 1))
        self.sender.broadcast("connected")
        self.assertEqual(self.marks(received), [("old", True), ("connected", False), ("new", False)])

    def test_empty_history_skips_them_but_not_those_sent_since_the_start(self) -> None:
        node, received = self.discoverer(history=History(age=0, count=0))
        self.world.run(1)
        self.sender.broadcast("while apart")
        self.world.run(1)
        self.peers[node].near = [self.sender.address]
        node.join_network()
        self.assertEqual(self.marks(received), [("while apart", False), ("new", False)])

    def test_sixteen_joins_in_a_row_do_not_stall(self) -> None:
        for _ in range(16):
            node, _ = self.discoverer(self.sender)
            self.assertTrue(self.world.run_until(lambda: self.joined.called, 0.2))
            self.assertTrue(node.has_company)
            node.stopService()


class ListedSeedHistoryTests(WorkersCase):
    """`join_network()` through a plain list of seeds delivers no earlier messages, on a genesis as on any peer."""

    def setUp(self) -> None:
        super().setUp()
        self.seed = self.node(genesis=True)
        self.peers[self.seed].address = HOSTS[1], 5051

    def start_seed(self) -> None:
        self.seed.startService()
        self.seed.broadcast("old")
        self.world.run(5)

    def genesis(self, *seeds: str, history: History | None = None) -> tuple[Node, list[Any]]:
        node = self.node(genesis=True, join=seeds)
        self.peers[node].address, self.peers[node].history = (HOSTS[0], 5051), history
        received = received_by(node)
        node.startService()
        return node, received

    def join(self, *seeds: str, history: History | None = None) -> list[Any]:
        self.start_seed()
        node, received = self.genesis(*seeds, history=history)
        node.join_network().addCallback(lambda _: self.seed.broadcast("new"))
        self.world.run(10)
        return received

    def test_unlisted_genesis_gets_no_earlier_messages(self) -> None:
        self.assertEqual(self.join(f"{HOSTS[1]}:5051"), ["new"])

    def test_genesis_among_its_own_seeds_gets_no_earlier_messages(self) -> None:
        self.assertEqual(self.join(*(f"{host}:5051" for host in HOSTS)), ["new"])

    def test_requested_history_is_delivered(self) -> None:
        self.assertEqual(self.join(f"{HOSTS[1]}:5051", history=History()), ["old", "new"])

    def test_port_range_delivers_earlier_messages(self) -> None:
        self.assertEqual(self.join(*SEEDS), ["old", "new"])

    def test_merge_after_the_call_has_returned_delivers_earlier_messages(self) -> None:
        self.start_seed()
        self.peers[self.seed].freeze()
        node, received = self.genesis(*(f"{host}:5051" for host in HOSTS))
        joined = node.join_network()
        self.assertTrue(self.world.run_until(lambda: joined.called, 20))
        self.peers[self.seed].thaw()
        self.world.run(30)
        self.assertEqual(received, ["old"])

    def test_merge_after_the_call_has_timed_out_delivers_earlier_messages(self) -> None:
        self.start_seed()
        self.peers[self.seed].freeze()
        node, received = self.genesis(f"{HOSTS[1]}:5051")
        joined = node.join_network(timeout=1)
        self.world.run(2)
        self.failureResultOf(joined, JoinError)
        self.peers[self.seed].thaw()
        self.world.run(30)
        self.assertEqual(received, ["old"])
