"""Tests for warnings, health checks and metrics."""

import inspect
import json
import re
import shutil
from pathlib import Path
from typing import Any

import attrs
from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.web.client import HttpResponse, connect
from twisted_p2p.cli.formatting import status_lines
from twisted_p2p.core.actions import AdmissionRefused, RefusalReason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import REACHABLE, behind_nat
from twisted_p2p.core.interfaces import LogEntry
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.core.wire import bundle_line
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.folders.following import FolderFollower, FollowEntry
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.settings import Settings
from twisted_p2p.system import machine
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.metrics import render_metrics
from twisted_p2p.web.monitor import warnings
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.monitor.vitals import DiskSpaceMonitor, LoopLag, RateMeter, median_offset, time_of
from twisted_p2p.web.monitor.warnings import WARNING_DELAYS
from twisted_p2p.web.routing_table import make_root

DOCS = Path(__file__).resolve().parents[3] / "docs" / "operate"


class FindingsCase(SynchronousTestCase):
    """Base class with two peers: ann, who is monitored, and bob."""

    def setUp(self) -> None:
        self.begin()

    def begin(self, *keys: bytes) -> None:
        """Create a network with these keys."""
        self.network = MemoryNetwork()
        self.network.world.access = AccessRules(keys)
        self.ann = self.network.node(about={"nick": "ann"})
        self.overview = NodeOverview(self.ann, self.network.world.seconds)
        self.findings = self.overview.findings
        self.vitals = self.findings.vitals
        self.bob = self.network.node()
        self.network.settle()
        self.overview.start()
        self.network.advance(2.5)

    def get(self, path: str) -> HttpResponse:
        connection = connect(make_root(self.overview))
        connection.send("GET", path)
        return connection.answer

    def codes(self) -> list[str]:
        return [warning["code"] for warning in self.get("/api/status").json["warnings"]]

    def clock(self) -> tuple[bool, str]:
        """Return the result and text of the doctor's clock check."""
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "clock"]
        return check["ok"], check["text"]

    def refuse(self, why: RefusalReason) -> None:
        self.network._peers[self.ann].refused.append(AdmissionRefused("", "192.0.2.1", why))

    def metrics(self) -> dict[Any, float]:
        """Parse the metrics as Prometheus does, and return the values by name and labels."""
        answer = self.get("/metrics")
        self.assertTrue(answer.headers["content-type"].startswith("text/plain; version=0.0.4"))
        families = text_string_to_metric_families(answer.body.decode())
        return {
            (sample.name, *sorted(sample.labels.items())): sample.value
            for family in families
            for sample in family.samples
        }


class WarningTests(FindingsCase):
    """Each warning appears with its problem and clears afterwards."""

    def test_healthy_peer_has_no_warnings(self) -> None:
        self.assertEqual(self.codes(), [])

    def test_replaced_stream_warns_for_an_hour_and_is_logged_once_by_each_peer(self) -> None:
        self.assertEqual(warnings.EVENT_WARNING_DURATION, 3600)
        self.patch(warnings, "EVENT_WARNING_DURATION", 60.0)
        events = logged(self)
        for node in (self.ann, self.bob):
            node.shell.core.turn.config = attrs.evolve(LAN, max_epochs=2)
        for _ in range(5):
            self.bob.shell.run(lambda core, now: core._run_turn(now, core.eager_push._start_new_stream))
            self.network.result(self.bob.broadcast("reading"))
            self.network.advance(1)
        self.assertEqual(self.codes(), ["limit-reached"])
        self.assertEqual(sum(f"Peer {self.bob.peer} has started more streams" in text for text in texts(events)), 2)
        self.network.freeze(self.ann)
        self.network.kill(self.bob)
        self.network.advance(warnings.EVENT_WARNING_DURATION)
        self.network.thaw(self.ann)
        self.network.advance(5)
        self.assertNotIn("limit-reached", self.codes())

    def test_unsent_messages_are_shown_and_dropping_one_warns(self) -> None:
        self.ann.shell.core.log.config = attrs.evolve(LAN, retention_count=2)
        self.network.kill(self.bob)
        self.network.advance(5)
        for number in range(3):
            self.network.result(self.ann.broadcast(number))
        self.network.advance(65)
        status, metrics = self.get("/api/status").json, self.metrics()
        self.assertIn("unsent-dropped", self.codes())
        self.assertEqual((metrics["p2p_unsent_messages",], metrics["p2p_unsent_dropped_total",]), (2, 1))
        self.assertEqual((status["unsent"]["messages"], metrics["p2p_unsent_seconds",] // 60), (2, 1))
        lines = status_lines(status, lambda text, *_: text)
        self.assertIn("unsent      2 messages that no other peer has confirmed, oldest 64 s", lines)

    def test_failed_join_warns_with_the_cause_after_ten_seconds(self) -> None:
        node = self.network.node(start=False)
        self.overview = NodeOverview(node, self.network.world.seconds)
        self.network.kill(self.ann)
        self.network.kill(self.bob)
        node.startService()
        self.overview.start()
        self.network.advance(5.0)
        self.assertEqual(self.codes(), [])
        self.network.advance(10.0)
        (warning,) = self.get("/api/status").json["warnings"]
        self.assertEqual(warning["code"], "not-joined")
        self.assertIn("No peer is reachable at ", warning["do"])
        self.assertEqual(self.get("/readyz").status, 503)

    def test_partitioned_peer_warns_until_the_partition_heals(self) -> None:
        self.network.partition([self.ann], [self.bob])
        self.network.advance(60.0)
        (warning,) = self.get("/api/status").json["warnings"]
        self.assertEqual(warning["code"], "alone")
        self.assertEqual(
            warning["text"],
            "The only other known peer is not responding. It has stopped, or this machine has lost connectivity.",
        )
        self.network.heal()
        self.network.advance(60.0)
        self.assertEqual(self.codes(), [])

    def test_alone_warning_counts_the_unresponsive_peers(self) -> None:
        others = [self.bob, self.network.node()]
        self.network.settle()
        for other in others:
            self.network.kill(other)
        self.network.advance(60.0)
        (warning,) = self.get("/api/status").json["warnings"]
        self.assertIn("None of the 2 other known peers is responding. They have stopped, or ", warning["text"])

    def test_web_page_handles_every_warning_code(self) -> None:
        static = Path(warnings.__file__).parents[1] / "static"
        reasons, network = ((static / name).read_text(encoding="utf-8") for name in ("reasons.js", "network.js"))
        told = reasons.partition("CAUSES = {")[2].partition("const describePeers")[0]
        told += network.partition("IGNORED_CODES = ")[2].partition(";")[0]
        self.assertEqual(
            {code for code in WARNING_DELAYS if f"  {code}: [" not in told and f'"{code}"' not in told}, set()
        )

    def test_no_warning_after_all_other_peers_leave_gracefully(self) -> None:
        self.network.result(self.bob.stopService())
        self.network.advance(60.0)
        self.assertEqual(self.codes(), [])

    def test_retired_key_warns_only_if_the_client_lacks_the_new_key(self) -> None:
        old, new = b"o" * 32, b"n" * 32
        self.begin(old)
        ann, bob = (self.network._peers[node] for node in (self.ann, self.bob))
        for keys in ((old, new), (new, old)):
            for peer in (ann, bob):
                peer.admit(AccessRules(keys))
        ann.admit(AccessRules((new,)))
        self.network.advance(60.0)
        self.assertEqual(self.metrics()["p2p_refused_total", ("reason", "key_retired")], 1)
        self.assertEqual((self.codes(), len(self.vitals.state.neighbours)), ([], 1))
        bob.admit(AccessRules((old,)))
        self.network.advance(60.0)
        self.assertIn("wrong-key", self.codes())

    def test_missing_network_key_warns_until_a_key_is_set(self) -> None:
        core = self.ann.shell.core
        core.restart_state.had_key = True
        self.network.advance(1.5)
        self.assertEqual(self.codes(), ["no-key"])
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "keys"]
        self.assertIn("--network-key-file", check["do"])
        core.links.access = AccessRules((b"k" * 32,))
        self.network.advance(1.5)
        self.assertEqual(self.codes(), [])

    def test_clock_offset_warns_with_its_size_and_direction(self) -> None:
        self.assertEqual(self.clock(), (True, "offset from the neighbours' clocks 0.00 s"))
        for error, how in ((80.0, "80 s ahead of"), (-80.0, "80 s behind")):
            self.network._peers[self.ann].clock_error = error
            self.network.advance(45.0)
            self.assertEqual(self.codes(), ["clock"])
            self.assertEqual(self.clock(), (False, f"This machine's clock is {how} the clocks of other peers."))
        self.network._peers[self.ann].clock_error = 0.0
        self.network.advance(45.0)
        self.assertEqual(self.codes(), [])

    def test_messages_delayed_by_a_partition_cause_no_clock_warning(self) -> None:
        self.network.partition([self.ann], [self.bob])
        self.network.advance(60.0)
        self.bob.broadcast("x")
        self.network.advance(60.0)
        self.network.heal()
        for _ in range(60):
            self.network.advance(1.0)
            self.assertNotIn("clock", self.codes())
        self.assertEqual(self.overview.figures.received_count, 1)

    def test_log_failure_suppresses_the_not_joined_warning(self) -> None:
        shell = self.ann.shell
        shell.failure = LogError("The disk is full.")  # type: ignore[attr-defined]  # as in the socket shell
        shell.core.join_state.member_since = None
        self.network.advance(12.0)
        self.assertEqual(self.codes(), ["log-failed"])

    def test_unreachable_warning_names_the_peers_whose_dials_failed(self) -> None:
        core = self.ann.shell.core
        core.membership.reachability = behind_nat()
        self.network.advance(12.0)
        self.assertIn("Outside peers cannot connect to ", self.get("/api/status").json["warnings"][0]["text"])
        core.reach.failed_diallers.update({self.bob.peer: None, "c" * 64: None})
        self.network.advance(1.0)
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "reachable"]
        self.assertTrue(check["text"].startswith(f"{self.bob.peer[:8]} and cccccccc cannot connect to "), check)

    def reachable_check(self) -> tuple[bool, str]:
        """Return whether the doctor's check of reachability passes once its delay is over, and its text and advice."""
        self.network.advance(12.0)
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "reachable"]
        return check["ok"], f"{check['text']} {check['do']}"

    def test_relay_client_is_healthy_unless_it_was_meant_to_be_reachable(self) -> None:
        core = self.ann.shell.core
        core.membership.reachability = behind_nat([self.bob.peer])
        is_ok, text = self.reachable_check()
        self.assertEqual((is_ok, text[:15], self.codes()), (True, "through 1 relay", []))
        self.patch(internals_of(self.ann), "settings", Settings(map_port=True))
        self.assertFalse(self.reachable_check()[0])
        self.patch(internals_of(self.ann), "settings", Settings(advertise="203.0.113.7"))
        self.assertFalse(self.reachable_check()[0])

    def test_doctor_gives_the_advertise_option_if_only_another_address_was_reached(self) -> None:
        self.assertIn("other peers have connected to ", self.reachable_check()[1])
        core = self.ann.shell.core
        core.reach._reached_at, core.reach._dialled_elsewhere = None, ("2001:db8::7", 443)
        self.assertIn(f"--advertise {machine.quoted('[2001:db8::7]:443')}", str(self.get("/api/doctor").json))
        is_ok, text = self.reachable_check()
        self.assertFalse(is_ok)
        self.assertIn(f"--advertise {machine.quoted('[2001:db8::7]:443')}.", text)
        self.assertFalse(self.get("/api/status").json["reachable"])

    def test_status_and_metrics_distinguish_a_reached_address_from_an_untested_one(self) -> None:
        for is_reached in (True, False):
            self.network.advance(2.0)
            status = self.get("/api/status").json
            self.assertEqual((status["reachable"], status["reached"]), (True, is_reached))
            self.assertIn(f"\np2p_reached {is_reached:d}", self.get("/metrics").body.decode())
            self.ann.shell.core.reach._reached_at = None

    def test_peer_with_lan_but_no_ipv4_address_is_not_advised_to_use_lan(self) -> None:
        self.patch(internals_of(self.ann), "settings", Settings(lan=True))
        self.patch(type(self.ann), "address", ("127.0.0.1", 5050))
        for reachability, field in ((REACHABLE, "text"), (behind_nat(), "do")):
            self.ann.shell.core.membership.reachability = reachability
            self.network.advance(12.0)
            (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "reachable"]
            self.assertIn("has no IPv4 address", check[field])

    def test_doctor_describes_every_passing_check(self) -> None:
        checks = self.get("/api/doctor").json
        self.assertTrue(all(check["ok"] and check["text"] for check in checks), checks)
        self.assertIn("1 other peer", checks[0]["text"])

    def test_doctor_reports_a_suspend_as_a_stall_and_not_as_lag(self) -> None:
        self.vitals.lag.add(300.0)
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "machine"]
        self.assertEqual((check["ok"], check["text"][:22]), (True, "the event loop stalled"))


class MetricsTests(FindingsCase):
    """Tests for the Prometheus metrics and the health probes."""

    def test_metrics_parse_and_have_correct_values(self) -> None:
        self.network.result(self.ann.broadcast_all(["a", "b"]))
        self.network.result(self.bob.broadcast("c"))
        self.network.advance(1.0)
        metrics = self.metrics()
        self.assertEqual({name[1][1] for name in metrics if name[0] == "p2p_warning"}, {*WARNING_DELAYS})
        self.assertEqual((metrics["p2p_peers",], metrics["p2p_neighbours",], metrics["p2p_ready",]), (2, 1, 1))
        self.assertEqual(metrics["p2p_messages_total", ("direction", "in")], 1)
        self.assertEqual(metrics["p2p_messages_total", ("direction", "out")], 2)
        self.assertGreater(metrics["p2p_link_bytes_total", ("direction", "out")], 0)
        self.assertEqual(metrics["p2p_relayed_bytes_total",], 0)
        self.assertEqual(metrics["p2p_loop_lag_seconds_bucket", ("le", "+Inf")], metrics["p2p_loop_lag_seconds_count",])

    def test_metrics_count_the_bytes_that_compression_saves(self) -> None:
        network = MemoryNetwork(latency=(0.024, 0.026))
        network.world.compresses = True
        sender, _ = network.node(), network.node()
        self.overview = NodeOverview(sender, network.world.seconds)
        network.settle()
        self.assertEqual(self.metrics()["p2p_compression_saved_bytes_total",], 0)
        text = " ".join(f"reading {number}" for number in range(2_000))
        sender.broadcast(text)
        network.advance(2.0)
        self.assertTrue(len(text) / 2 < self.metrics()["p2p_compression_saved_bytes_total",] < len(text))

    def test_alerts_and_dashboard_use_only_exported_metrics(self) -> None:
        self.refuse(RefusalReason.DENIED)
        self.vitals.disk.free, self.vitals.disk.total = 1, 10**9
        self.findings.followers = [FolderFollower(FollowEntry("a", "b", "c"), self.vitals.node, self.vitals.date)]
        known = {name[0] for name in self.metrics()}
        alerts = (DOCS / "alerts.yml").read_text(encoding="utf-8")
        panels = json.loads((DOCS / "dashboard.json").read_text(encoding="utf-8"))["panels"]
        asked = [alerts, *(target["expr"] for panel in panels for target in panel["targets"])]
        names = {name for expression in asked for name in re.findall(r"\b(?:p2p|process)_\w+", expression)}
        self.assertGreater(len(names), 15)
        self.assertEqual(names - known - {"p2p_links_ended_total"}, set())

    def test_reference_lists_exactly_the_warning_codes_and_metrics(self) -> None:
        codes, _, names = (DOCS.parent / "reference/monitoring.md").read_text(encoding="utf-8").partition("## Metrics")
        self.assertEqual(set(re.findall(r"(?m)^\| `([a-z-]+)` \|", codes)), set(WARNING_DELAYS))
        # Some metrics are exported only in certain states, so take the names from the source.
        source = Path(inspect.getfile(render_metrics)).read_text(encoding="utf-8")
        self.assertEqual(set(re.findall(r"`(p2p_\w+)", names)), set(re.findall(r'"(p2p_\w+)"', source)))

    def test_labels_contain_no_peer_ids_names_or_addresses(self) -> None:
        """Remote peers could otherwise create time series."""
        text = self.get("/metrics").body.decode()
        for name in (self.ann.peer, self.bob.peer[:8], "ann", *map(str, self.bob.address)):
            self.assertNotIn(f'"{name}', text)

    def test_joined_peer_passes_both_probes(self) -> None:
        self.assertEqual((self.get("/healthz").status, self.get("/readyz").status), (200, 200))

    def test_peer_without_neighbours_becomes_ready_after_the_grace_period(self) -> None:
        self.network.kill(self.bob)
        self.network.advance(2.0)
        alone = NodeOverview(self.ann, self.network.world.seconds).findings
        self.network.advance(5.0)
        self.assertEqual((self.ann.connections, alone.is_ready), ([], False))
        self.network.advance(31.0)
        self.assertTrue(alone.is_ready)


class VitalsTests(SynchronousTestCase):
    """Unit tests for the individual measurements."""

    def test_lag_average_dampens_one_pause_but_tracks_sustained_lag(self) -> None:
        lag = LoopLag()
        lag.add(10.0)
        self.assertLess(lag.recent, 2.0)
        for _ in range(30):
            lag.add(3.0)
        self.assertGreater(lag.recent, 1.0)
        self.assertEqual(lag.counts, [0, 0, 0, 0, 30, 1])

    def test_time_until_disk_full_is_estimated_after_enough_observation(self) -> None:
        disk = DiskSpaceMonitor(None, free=3_600_000)
        for minute in range(61):
            disk.free = 3_600_000 - minute * 30_000
            disk.record(minute * 60.0)
            if minute == 5:
                self.assertEqual(disk.full_in(300.0), float("inf"))
            if minute == 20:
                self.assertEqual(disk.full_in(1_200.0), 6_000.0)
        self.assertEqual(disk.full_in(3_600.0), 3_600.0)

    def test_fill_rate_is_ignored_while_over_a_fifth_of_the_disk_is_free(self) -> None:
        for free, expected in (730, float("inf")), (200, 12_000.0):
            disk = DiskSpaceMonitor(None, total=1_000)
            for minute in range(11):
                disk.free = free + 10 - minute
                disk.record(minute * 60.0)
            self.assertEqual(disk.full_in(600.0), expected)

    def test_sudden_changes_in_free_space_show_in_the_next_sample(self) -> None:
        self.assertEqual(self.low(10**9, 2 * 10**8, 0, 3 * 10**8), [False, True, False])

    def test_low_space_threshold_is_100_mb_or_a_tenth_of_a_small_disk(self) -> None:
        self.assertEqual(self.low(10**12, 10**8, 10**8 - 1), [False, True])
        self.assertEqual(self.low(5 * 10**7, 5 * 10**6, 5 * 10**6 - 1), [False, True])

    def low(self, total: int, *free: int) -> list[bool]:
        """Return `is_low` for each of the `free` values on a disk of `total` bytes."""
        sizes, disk, found = [*free], DiskSpaceMonitor(Path()), []
        self.patch(shutil, "disk_usage", lambda _: (total, total - sizes[0], sizes.pop(0)))
        for second in range(len(free)):
            disk.measure(float(second))
            found.append(disk.is_low)
        return found

    def test_rate_is_averaged_only_over_the_time_since_the_start(self) -> None:
        rate = RateMeter()
        rate.record(0, 100.0)
        self.assertEqual((rate.per_second(10, 101.0), rate.per_second(200, 110.0)), (2.0, 20.0))
        for second in range(101, 300):
            rate.record((second - 100) * 20, float(second))
        self.assertEqual(rate.per_second(4_000, 300.0), 20.0)

    def test_median_offset_ignores_one_wrong_clock(self) -> None:
        self.assertIsNone(median_offset([]))
        self.assertEqual(median_offset([0.1, 4000.0, 0.2]), 0.2)
        self.assertEqual((median_offset([4000.0, 0.1]), median_offset([-4000.0, -0.1])), (0.1, -0.1))

    def test_undecodable_log_entry_has_no_timestamp(self) -> None:
        for messages in (b"[]", b"[1]", b'[{"time":"x"}]'):
            line = bundle_line("b" * 64, 7, 1, "0" * 128, messages)
            self.assertIsNone(time_of(LogEntry(1, ("b" * 64, 7), 1, line)))
        self.assertIsNone(time_of(LogEntry(1, ("b" * 64, 7), 1, None, 2)))
