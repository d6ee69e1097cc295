"""Tests whole nodes on lines that fade or have a long round trip, and the profile for metered lines."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.folders.trees import read_tree, write_tree
from twisted_p2p import LAN, METERED, WAN, Config, Node, PeerLost
from twisted_p2p.core.actions import Kind
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.testing import MemoryNetwork

NEAR, DISTANT = (0.0005, 0.005), (0.04, 0.05)


class MobileCase(SynchronousTestCase):
    """The last of `nodes` is `mobile`. Each node responds to the topic "id", and `failures` has all failure events."""

    def build(self, configs: list[Config], latency: tuple[float, float] = DISTANT) -> None:
        self.network = MemoryNetwork(latency=latency)
        self.world, self.nodes, self.failures = self.network.world, list[Node](), list[Any]()
        for self.world.config in configs:
            self.nodes.append(self.watch(self.network.node()))
            self.network.settle()
        self.server, self.mobile = self.nodes[0], self.nodes[-1]
        self.network.advance(60)

    def watch(self, node: Node) -> Node:
        node.on_change(lambda change: self.failures.append(change) if change.kind is Kind.FAILED else None)
        node.on_direct(lambda _: node.id, topic="id")
        return node

    def form_group(self) -> list[Node]:
        groups = [self.watch(node.group("team")) for node in self.nodes]
        for group in groups:
            group.startService()
            self.network.result(group.join_network())
        self.network.settle()
        return groups

    def unplug(self) -> None:
        self.world.unplug(self.world.peers[-1])

    def plug(self) -> None:
        self.world.plug(self.world.peers[-1])


class FadeTests(MobileCase):
    def test_requests_survive_a_fade_and_no_peer_is_reported_as_failed(self) -> None:
        for size, silence in (2, 20), (5, 14):
            self.build([LAN] * size)
            groups, asked = self.form_group(), list[Deferred[Any]]()
            self.unplug()
            for _ in range(silence):
                for first, *_, last in self.nodes, groups:
                    asked += first.ask(last.id, 1, topic="id"), last.ask(first.id, 1, topic="id")
                self.network.advance(1)
            self.plug()
            self.network.advance(30)
            self.assertEqual({*map(self.successResultOf, asked)}, {self.server.id, self.mobile.id})
            self.assertEqual(self.failures, [])

    def test_only_distant_peers_with_default_timeouts_fail_over_later(self) -> None:
        for latency, changes, least, most in (
            (NEAR, {}, 6, 11),
            (DISTANT, {}, 22, 27),
            (DISTANT, {"ping_timeout": 5}, 5, 10),
            (DISTANT, {"fade_timeout": 0}, 6, 11),
            (DISTANT, {"ping_timeout": 5, "fade_timeout": 40}, 40, 45),
        ):
            self.build([attrs.evolve(LAN, **changes)] * 2, latency)
            self.unplug()
            asked = self.server.ask(self.mobile.id, 1, topic="id", timeout=90)
            self.network.advance(least - 0.1)
            self.assertNoResult(asked)
            self.network.advance(most - least)
            self.failureResultOf(asked, PeerLost)

    def test_peer_that_has_moved_does_not_wait_for_its_old_links(self) -> None:
        self.build([LAN] * 2)
        self.unplug()
        asked = self.mobile.ask(self.server.id, 1, topic="id")
        self.mobile.shell.run(lambda core, now: core.moved(("10.9.9.9", 5050), now))
        self.assertRaises(PeerLost, self.network.result, asked, 11)

    def test_silent_worker_gets_no_new_jobs_until_it_responds(self) -> None:
        def workers() -> set[str]:
            calls = [self.server.ask_any(1, topic="job") for _ in range(4)]
            return {self.network.result(call, 2) for call in calls}

        self.build([LAN] * 3)
        self.nodes[1].on_direct(lambda _: "fixed", topic="job")
        self.mobile.on_direct(lambda _: "mobile", topic="job")
        self.assertEqual(workers(), {"fixed", "mobile"})
        self.unplug()
        self.network.advance(11)
        self.assertEqual(workers(), {"fixed"})
        self.plug()
        self.network.advance(1)
        self.assertEqual(workers(), {"fixed", "mobile"})

    def test_job_for_the_only_worker_starts_when_its_fade_ends(self) -> None:
        self.build([LAN] * 2)
        self.mobile.on_direct(lambda _: "done", topic="job")
        self.network.result(self.server.ask_any(1, topic="job"))
        self.unplug()
        self.network.advance(11)
        call = self.server.ask_any(1, topic="job")
        self.network.advance(3)
        self.plug()
        self.assertEqual(self.network.result(call, 2), "done")

    def start_job(self, retry: bool | int) -> Deferred[Any]:
        """Cut the mobile peer off during a job of 5 s. The second of three nodes is another worker."""
        self.mobile.on_direct(lambda _: deferLater(self.world, 5, lambda: "mobile"), topic="job")
        call = self.server.ask_any(1, topic="job", retry=retry)
        self.network.advance(1)
        for node in self.nodes[1:-1]:
            node.on_direct(lambda _: "fixed", topic="job")
        self.unplug()
        return call

    def test_job_that_may_run_twice_leaves_a_silent_worker_as_soon_as_without_fade_timeout(self) -> None:
        took = []
        for config in LAN, attrs.evolve(LAN, fade_timeout=0):
            self.build([config] * 3)
            call, began = self.start_job(retry=True), self.world.now
            self.assertEqual(self.network.result(call), "fixed")
            took.append(self.world.now - began)
        self.assertLess(took[0], took[1] + 0.6)

    def test_long_job_that_may_run_twice_stays_with_a_responsive_worker(self) -> None:
        self.build([LAN] * 3)
        runs = list[object]()
        for node in self.nodes[1:]:
            node.on_direct(lambda job: runs.append(job) or deferLater(self.world, 20), topic="job")
        self.network.result(self.server.ask_any(1, topic="job", retry=True))
        self.assertEqual(len(runs), 1)

    def test_job_outlasts_a_fade_without_retry_or_without_another_worker(self) -> None:
        for size, retry in (3, False), (2, True):
            self.build([LAN] * size)
            call = self.start_job(retry)
            self.network.advance(14)
            self.plug()
            self.assertEqual(self.network.result(call, 5), "mobile")

    def test_job_that_may_run_twice_does_not_await_the_extended_dial_of_a_silent_worker(self) -> None:
        self.build([attrs.evolve(LAN, fanout_burst=0, active_target=2, active_max=3, active_drawn=0)] * 8)
        linked = self.server.shell.core.overlay.active
        silent = next(each for each in self.nodes[1:] if each.id not in linked)
        other = next(each for each in self.nodes[1:] if each.id in linked)
        for node in silent, other:
            node.on_direct(lambda _, node=node: node.id, topic="job")
        self.network.result(gatherResults([self.server.ask_any(1, topic="job") for _ in range(2)]))
        self.assertTrue(self.world.run_until(lambda: not self.server.shell.core.requester.link_with(silent.id), 60))
        self.world.unplug(self.network._peers[silent])
        calls = [self.server.ask_any(1, topic="job", retry=True) for _ in range(2)]
        self.network.advance(LAN.dial_timeout - 0.1)
        self.assertEqual(sum(each.called and not each.paused for each in calls), 1)
        self.assertEqual(self.network.result(gatherResults(calls), 1), [other.id] * 2)

    def stop_during_fade(self, send: Callable[[int], object], is_volatile: bool = False) -> list[int]:
        """Return the numbers that arrive if the mobile peer sends 200 and stops."""
        self.build([LAN] * 2)
        received = list[int]()
        self.server.on_direct(lambda direct: received.append(direct.message))
        self.server.on_message(lambda message: received.append(message.value))
        self.unplug()
        for number in range(200):
            send(number)
        self.network.advance(0.1)
        stopped = self.world.peers[-1].leave(is_volatile=True) if is_volatile else self.mobile.stopService()
        self.network.advance(18)
        self.assertNoResult(stopped)
        self.plug()
        self.network.result(stopped, 5)
        return received

    def test_stop_during_a_fade_delivers_buffered_messages(self) -> None:
        received = self.stop_during_fade(lambda number: self.mobile.send(self.server.id, number, wait=False))
        self.assertEqual(received, [*range(200)])

    def test_stop_during_a_fade_delivers_broadcasts(self) -> None:
        received = self.stop_during_fade(lambda number: self.mobile.broadcast(number), is_volatile=True)
        self.assertEqual(received, [*range(200)])

    def test_silent_peer_is_reported_in_the_documented_time(self) -> None:
        for config, latency, limit in (LAN, NEAR, 30), (LAN, DISTANT, 35), (WAN, DISTANT, 50), (METERED, DISTANT, 300):
            self.build([config] * 5, latency)
            self.unplug()
            self.network.advance(limit)
            self.assertEqual([len(node.peers) for node in self.nodes], [3, 3, 3, 3, 0], config)


class RelayedFadeTests(MobileCase):
    """`caller` reaches `mobile` only through `server`."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(latency=DISTANT)
        self.world = self.network.world
        self.world.at_home, self.world.routers.usual = 1e-9, NatPortPolicy.DRAWS
        self.server = self.network.node()
        self.caller, self.mobile = self.behind_nat("20.1.1.1"), self.behind_nat("20.1.2.1")
        self.network.advance(60)

    def behind_nat(self, router: str) -> Node:
        peer = self.world.add(home=router)
        node = Node(self.world, join=[self.server.address], config=self.world.config, shell=lambda *_: peer)
        self.network._peers[node] = peer
        node.startService()
        return node

    def test_silent_worker_gets_no_new_jobs_until_it_responds(self) -> None:
        def workers() -> set[str]:
            calls = [self.caller.ask_any(1, topic="job") for _ in range(4)]
            return {self.network.result(call, 2) for call in calls}

        self.server.on_direct(lambda _: "fixed", topic="job")
        self.mobile.on_direct(lambda _: "mobile", topic="job")
        self.assertEqual(workers() | workers(), {"fixed", "mobile"})
        self.unplug()
        self.network.advance(11)
        self.assertEqual(workers(), {"fixed"})
        self.plug()
        self.network.advance(1)
        self.assertEqual(workers(), {"fixed", "mobile"})

    def test_stop_during_a_fade_of_the_recipient_delivers_buffered_messages(self) -> None:
        received = list[int]()
        self.mobile.on_direct(lambda direct: received.append(direct.message))
        self.unplug()
        for number in range(200):
            self.caller.send(self.mobile.id, number, wait=False)
        stopped = self.caller.stopService()
        self.network.advance(15)
        self.plug()
        self.network.result(stopped, 8)
        self.assertEqual(received, [*range(200)])


class LongRoundTripTests(MobileCase):
    def setUp(self) -> None:
        self.build([LAN] * 3, (1.5, 1.6))

    def test_group_forms_and_serves_a_job(self) -> None:
        first, _, last = self.form_group()
        first.on_direct(lambda _: "done", topic="job")
        self.assertEqual((self.network.result(last.ask_any(1, topic="job")), self.failures), ("done", []))

    def test_group_join_leaves_a_round_trip_for_tls_within_the_default_timeout(self) -> None:
        for node in self.nodes:
            group = node.group("team")
            group.startService()
            # On such a line, the main network often probes a peer. A trunk would wait up to two round trips for that.
            dials = node.shell.core.links.dials
            self.assertTrue(self.world.run_until(lambda dials=dials: not dials.is_dialling_any(), 60))
            self.network.result(group.join_network(timeout=26.8))
            self.network.advance(10)

    def test_folder_is_fetched_by_name(self) -> None:
        root = Path(self.mktemp()).resolve()
        write_tree(root / "source", {"a": b"a"})
        self.network.result(self.server.share(root / "source"))
        self.network.result(self.mobile.fetch("source/", root / "copy"), 100)
        self.assertEqual(read_tree(root / "copy"), {"a": b"a"})

    def test_file_is_fetched_by_id(self) -> None:
        shared, target = self.network.result(self.server.share(b"data", name="a")), Path(self.mktemp())
        self.network.result(self.mobile.fetch(shared["file"], target), 100)
        self.assertEqual(target.read_bytes(), b"data")


class MeteredTests(MobileCase):
    def test_idle_peers_of_all_profiles_suspect_no_peer(self) -> None:
        self.build([LAN, METERED, WAN, METERED])
        groups = self.form_group()
        self.network.advance(1200)
        self.assertEqual([node.shell.core.turn.counts["suspicions"] for node in self.nodes + groups], [0] * 8)
