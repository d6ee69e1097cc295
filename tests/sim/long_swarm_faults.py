"""Fetches on simulated lines whose publisher stops, is throttled, or is the only path between the receivers."""

import os
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.swarm_cases import MIB, MODIFIED, Line, differing_files, random_contents, write_files
from tests.sim.swarms import JOIN_TIME, make_world, shape, stop_all, wait_for
from twisted_p2p import LAN, FolderIncomplete
from twisted_p2p.core.files.compression import HAS_ZSTD


class SwarmFaultTests(SynchronousTestCase):
    def setUp(self):
        self.world, self.root = make_world(0, 0.04), Path(self.mktemp()).absolute()
        self.addCleanup(stop_all, self.world)

    def launch(self, line, upload_limit=0, **settings):
        host = self.world.launch(config=attrs.evolve(LAN, pieces_rate=upload_limit, **settings))
        shape(self.world, host, line)
        self.folder(host).mkdir(parents=True)
        self.world.run(JOIN_TIME)
        return host

    def folder(self, host):
        return self.root / host.name / "share"

    def share(self, host, contents, modified=MODIFIED):
        write_files(self.folder(host), contents, modified)
        return wait_for(self.world, host.node.share(self.folder(host)))

    def fetch(self, hosts, item, **options):
        return [host.node.fetch(item, self.folder(host), **options) for host in hosts]

    def test_fetch_outlasts_a_slow_disk_at_either_end_and_a_sleeping_receiver(self):
        small = {f"note{number}": 50_000 for number in range(50)}
        for sizes, name in (small, ""), ({"film": 3 * MIB}, ""), ({"video": 3 * MIB}, "video"):
            publisher, receiver, contents = self.launch(Line(2000)), self.launch(Line(2000)), random_contents(sizes)
            write_files(self.folder(publisher), contents)
            item = wait_for(self.world, publisher.node.share(self.folder(publisher) / name))
            fetch = receiver.node.fetch(item, self.folder(receiver) / name, timeout=20)
            for fault, seconds in (publisher.pause_disk, 7), (receiver.sleep, 40), (receiver.pause_disk, 50):
                self.world.run(1)
                self.assertNoResult(fetch)
                fault(seconds)
                self.world.run(seconds)
            wait_for(self.world, fetch)
            self.assertEqual(differing_files(self.folder(receiver), contents), [])

    def test_fetch_from_a_publisher_whose_disk_hangs_ends_at_its_timeout(self):
        publisher, receiver = self.launch(Line(20_000)), self.launch(Line(20_000))
        item = self.share(publisher, random_contents({f"{number}": MIB + 1 for number in range(20)}))
        [fetch] = self.fetch([receiver], item, timeout=10)
        self.world.run(1)
        publisher.pause_disk(1000)
        self.world.run(13)
        self.assertIn("No data arrived for 10 s", str(self.failureResultOf(fetch, FolderIncomplete).value))

    def test_publisher_sends_no_zeros_while_its_folder_is_missing(self):
        publisher, receiver = self.launch(Line(20_000), compression=0), self.launch(Line(20_000))
        item = self.share(publisher, random_contents({f"{number}": 300_000 for number in range(10)}))
        moved = self.folder(publisher).rename(self.root / "moved")
        self.assertRaises(FolderIncomplete, wait_for, self.world, *self.fetch([receiver], item, timeout=None))
        self.assertLess(self.world.lines[publisher].up.payload, 50_000)
        moved.rename(self.folder(publisher))
        wait_for(self.world, *self.fetch([receiver], item))

    def test_content_is_compressed_unless_either_peer_turns_that_off(self):
        for size in 100_000, 2 * MIB:
            for modes in (1, 1), (1, 0), (0, 1):
                publisher, receiver = (self.launch(Line(20_000), compression=mode) for mode in modes)
                contents = {"text": os.urandom(size // 2).hex().encode()}
                wait_for(self.world, *self.fetch([receiver], self.share(publisher, contents)))
                self.assertEqual(differing_files(self.folder(receiver), contents), [])
                sent = publisher.parts.serving.meter.sent[receiver.peer].total
                self.assertApproximates(sent / size, 0.53 if all(modes) and HAS_ZSTD else 1, 0.05)

    def test_fetches_time_out_after_the_publisher_has_stopped(self):
        publisher, *receivers = (self.launch(Line(2000)) for _ in range(3))
        fetches = self.fetch(receivers, self.share(publisher, random_contents({"film": 4 * MIB})), timeout=30)
        self.world.run(6)
        publisher.node.stopService()
        self.world.run(40)
        for fetch in fetches:
            self.assertIn("No data arrived for 30 s", str(self.failureResultOf(fetch, FolderIncomplete).value))

    def test_fetch_by_name_without_a_timeout_moves_on_to_a_version_that_another_peer_has(self):
        publisher, mirror, receiver = self.launch(Line(20_000)), self.launch(Line(20_000)), self.launch(Line(1000))
        self.share(publisher, random_contents({"film": 4 * MIB}))
        [fetch] = self.fetch([receiver], "share/", timeout=None)
        self.world.run(4)
        self.world.partition([receiver], [publisher, mirror])
        newer = {"film": b"cut"}
        wait_for(self.world, *self.fetch([mirror], self.share(publisher, newer, MODIFIED + 1)))
        publisher.node.stopService()
        self.world.run(1)
        self.world.heal()
        self.world.run(70)
        self.successResultOf(fetch)
        self.assertEqual(differing_files(self.folder(receiver), newer), [])

    def test_throttled_holder_does_not_stall_a_fetch(self):
        holders, receiver = [self.launch(Line(20_000), limit) for limit in (0, 1024)], self.launch(Line(20_000))
        item, _ = (self.share(host, random_contents({"film": 3 * MIB})) for host in holders)
        [fetch] = self.fetch([receiver], item)
        self.world.run(8)
        self.successResultOf(fetch)

    def test_fetch_does_not_time_out_behind_a_duplicate_piece_from_a_throttled_publisher(self):
        publisher, early, late = self.launch(Line(20_000), 200_000), *(self.launch(Line(20_000)) for _ in range(2))
        item, reports = self.share(publisher, random_contents({"film": 2 * MIB})), []
        [interrupted] = self.fetch([early], item, progress=reports.append)
        self.assertTrue(self.world.run_until(lambda: reports and reports[-1].done >= 7 * MIB // 4, 30))
        interrupted.cancel()
        self.failureResultOf(interrupted)
        publisher.node.set_upload_rate(12_000)
        self.world.run(5)
        # `late` requests a piece from the publisher, and then gets it from `early`, which lacks only one other.
        fetches = self.fetch([late], item, timeout=10)
        self.world.run(2)
        fetches += self.fetch([early], item)
        self.assertTrue(self.world.run_until(lambda: all(fetch.called for fetch in fetches), 120))
        for fetch in fetches:
            self.successResultOf(fetch)

    def test_publisher_does_not_relay_its_own_content_past_its_upload_limit(self):
        publisher, receivers = self.launch(Line(10_000), 100_000), [self.launch(Line(10_000)) for _ in range(2)]
        self.world.partition(receivers[:1], receivers[1:])
        self.world.run(30)
        fetches = self.fetch(receivers, self.share(publisher, random_contents({"film": 3 * MIB})))
        line, began = self.world.lines[publisher].up, self.world.now
        line.payload = 0
        self.assertTrue(self.world.run_until(lambda: all(fetch.called for fetch in fetches), 120))
        self.assertLess(line.payload / (self.world.now - began), 115_000)
        for fetch in fetches:
            self.successResultOf(fetch)


class HiddenHolderTests(SynchronousTestCase):
    """A publicly reachable peer fetches from a holder behind NAT. Their relay has a tenth of their bandwidth."""

    def setUp(self):
        self.world = make_world(0, 0.04)
        self.addCleanup(stop_all, self.world)
        self.relay = self.world.launch(address=("30.0.0.1", 5050))
        self.receiver = self.world.launch(address=("30.1.0.1", 5050))
        self.holder = self.world.launch(home="20.0.0.1")
        for host, rate in (self.relay, 2000), (self.receiver, 20_000), (self.holder, 20_000):
            shape(self.world, host, Line(rate))

    def fetch(self):
        """Return the seconds that the transfer takes."""
        self.world.run(JOIN_TIME)
        [content] = random_contents({"film": 2 * MIB}).values()
        item, began = wait_for(self.world, self.holder.node.share(content)), self.world.now
        self.assertEqual(wait_for(self.world, self.receiver.node.fetch(item)), content)
        return self.world.now - began

    def test_holder_dials_the_receiver_and_the_relay_carries_nothing(self):
        self.assertLess(self.fetch(), 2)
        self.assertEqual(self.relay.relayed, 0)

    def test_holder_whose_dial_is_blocked_soon_uses_a_relay_circuit(self):
        self.world.cut(self.holder, self.receiver)
        self.assertLess(self.fetch(), 12)
        self.assertGreater(self.relay.relayed, 2 * MIB)
