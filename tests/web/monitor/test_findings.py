"""What is told of a peer that is not well, and what Prometheus and scripts read of it."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families
from twisted.trial.unittest import SynchronousTestCase

from tests.web.client import Answer, connect
from twisted_p2p.core.actions import Fork, Gap, Objection, Refused
from twisted_p2p.core.directory.reachability import hidden
from twisted_p2p.core.interfaces import LogEntry
from twisted_p2p.core.links.access import Access
from twisted_p2p.core.wire import bundle_line
from twisted_p2p.errors import LogError
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.api import make_root
from twisted_p2p.web.monitor import findings
from twisted_p2p.web.monitor.findings import CODES
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.monitor.vitals import Disk, Lag, Rate, agreed, time_of

DOCS = Path(__file__).resolve().parents[3] / "docs" / "operate"


class FindingsCase(SynchronousTestCase):
    """Ann, who is looked after, and bob."""

    def setUp(self) -> None:
        self.begin()

    def begin(self, *keys: bytes) -> None:
        """Begin a network with these keys."""
        self.network = MemoryNetwork()
        self.network.world.access = Access(keys)
        self.ann = self.network.node(about={"nick": "ann"})
        self.overview = Overview(self.ann, self.network.world.seconds)
        self.findings = self.overview.findings
        self.vitals = self.findings.vitals
        self.bob = self.network.node()
        self.network.settle()
        self.overview.start()
        self.network.advance(2.5)

    def get(self, path: str) -> Answer:
        connection = connect(make_root(self.overview))
        connection.send("GET", path)
        return connection.answer

    def codes(self) -> list[str]:
        return [warning["code"] for warning in self.get("/api/status").json["warnings"]]

    def clock(self) -> tuple[bool, str]:
        """What the doctor says of it."""
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "clock"]
        return check["ok"], check["text"]

    def refuse(self, why: Objection) -> None:
        self.network._peers[self.ann].refused.append(Refused("", "192.0.2.1", why))

    def metrics(self) -> dict[Any, float]:
        """As Prometheus reads them: values by name and labels."""
        answer = self.get("/metrics")
        self.assertTrue(answer.headers["content-type"].startswith("text/plain; version=0.0.4"))
        families = text_string_to_metric_families(answer.body.decode())
        return {
            (sample.name, *sorted(sample.labels.items())): sample.value
            for family in families
            for sample in family.samples
        }


class WarningTests(FindingsCase):
    """Each warning comes when something is wrong, and goes when that is over."""

    def test_well(self) -> None:
        """A peer that is well has no warning."""
        self.assertEqual(self.codes(), [])

    def test_not_joined(self) -> None:
        """Who can't join is told why, after ten seconds of trying."""
        node = self.network.node(start=False)
        self.overview = Overview(node, self.network.world.seconds)
        self.network.kill(self.ann)
        self.network.kill(self.bob)
        node.startService()
        self.overview.start()
        self.network.advance(5.0)
        self.assertEqual(self.codes(), [])
        self.network.advance(10.0)
        (warning,) = self.get("/api/status").json["warnings"]
        self.assertEqual(warning["code"], "not-joined")
        self.assertIn("Nobody answers at ", warning["do"])
        self.assertEqual(self.get("/readyz").status, 503)

    def test_cut_off(self) -> None:
        """Who has lost the others without a farewell is told that they have ended, or that it is cut off."""
        self.network.partition([self.ann], [self.bob])
        self.network.advance(60.0)
        (warning,) = self.get("/api/status").json["warnings"]
        self.assertEqual(warning["code"], "alone")
        self.assertEqual(
            warning["text"], "The one other that it knew does not answer: it has ended, or this machine is cut off."
        )
        self.network.heal()
        self.network.advance(60.0)
        self.assertEqual(self.codes(), [])

    def test_others_killed(self) -> None:
        """Of several it is said how many."""
        others = [self.bob, self.network.node()]
        self.network.settle()
        for other in others:
            self.network.kill(other)
        self.network.advance(60.0)
        (warning,) = self.get("/api/status").json["warnings"]
        self.assertIn("The 2 others that it knew do not answer: they have ended, or ", warning["text"])

    def test_page_knows_all(self) -> None:
        """The page has words for each warning of another peer."""
        page = (Path(findings.__file__).parents[1] / "static" / "reasons.js").read_text()
        told = page.partition("CAUSES = {")[2].partition("const are")[0]
        self.assertEqual({code for code in CODES if f"  {code}: [" not in told and f'"{code}"' not in told}, set())

    def test_left_alone(self) -> None:
        """Who is alone since all others have taken leave has nothing to worry about."""
        self.network.result(self.bob.stopService())
        self.network.advance(60.0)
        self.assertEqual(self.codes(), [])

    def test_moments(self) -> None:
        """Lost messages, a copied key and a wrong key are told for an hour, and counted for good."""
        self.ann._Node__parts.told(Gap(self.bob.peer, 1, 1, 2))
        self.ann._Node__parts.told(Fork(self.ann.peer, 1, 1, b"", b""))
        self.refuse(Objection.WRONG_KEY)
        self.assertEqual(self.codes(), [])
        self.network.advance(1.5)
        self.assertEqual(self.codes(), ["gap", "key-copied", "wrong-key"])
        self.network.advance(3_700.0)
        self.assertEqual(self.codes(), [])
        metrics = self.metrics()
        self.assertEqual((metrics["p2p_gaps_total",], metrics["p2p_forks_total",]), (1, 1))
        self.assertEqual(metrics["p2p_refused_total", ("reason", "wrong_key")], 1)

    def test_key_removed(self) -> None:
        """A member whose connection was opened with a key that is removed is no stranger; who has only that key is."""
        old, new = b"o" * 32, b"n" * 32
        self.begin(old)
        ann, bob = (self.network._peers[node] for node in (self.ann, self.bob))
        for keys in ((old, new), (new, old)):
            for peer in (ann, bob):
                peer.admit(Access(keys))
        ann.admit(Access((new,)))
        self.network.advance(60.0)
        self.assertEqual(self.metrics()["p2p_refused_total", ("reason", "key_retired")], 1)
        self.assertEqual((self.codes(), len(self.vitals.state.neighbours)), ([], 1))
        bob.admit(Access((old,)))
        self.network.advance(60.0)
        self.assertIn("wrong-key", self.codes())

    def test_no_key(self) -> None:
        """Who opens a network that had a key is told at once, and by the doctor, too, until there is a key again."""
        core = self.ann.shell.core
        core.lives.had_key = True
        self.network.advance(1.5)
        self.assertEqual(self.codes(), ["no-key"])
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "keys"]
        self.assertIn("--network-key-file", check["do"])
        core.links.access = Access((b"k" * 32,))
        self.network.advance(1.5)
        self.assertEqual(self.codes(), [])

    def test_clock(self) -> None:
        """A clock that differs from those of the others is told, with by how much."""
        self.assertEqual(self.clock(), (True, "0.00 s from the others'"))
        for error, how in ((80.0, "80 s ahead of"), (-80.0, "80 s behind")):
            self.network._peers[self.ann].clock_error = error
            self.network.advance(45.0)
            self.assertEqual(self.codes(), ["clock"])
            self.assertEqual(self.clock(), (False, f"Its clock is {how} those of others."))
        self.network._peers[self.ann].clock_error = 0.0
        self.network.advance(45.0)
        self.assertEqual(self.codes(), [])

    def test_clock_of_one_who_was_away(self) -> None:
        """Messages that come late, since this peer was away, say nothing of its clock."""
        self.network.partition([self.ann], [self.bob])
        self.network.advance(60.0)
        self.bob.broadcast("x")
        self.network.advance(60.0)
        self.network.heal()
        for _ in range(60):
            self.network.advance(1.0)
            self.assertNotIn("clock", self.codes())
        self.assertEqual(self.overview.figures.heard, 1)

    def test_log_failed(self) -> None:
        """A peer that can't write is told to have a full disk, and not to need the address of another peer."""
        shell = self.ann.shell
        shell.failure = LogError("The disk is full.")  # type: ignore[attr-defined]  # as the one on sockets has it
        shell.core.belonging.member_since = None
        self.network.advance(12.0)
        self.assertEqual(self.codes(), ["log-failed"])

    def test_hidden(self) -> None:
        """Who can't connect to this peer is named, as far as they have said so."""
        core = self.ann.shell.core
        core.membership.standing = hidden()
        self.network.advance(12.0)
        self.assertIn("Nobody outside can connect to ", self.get("/api/status").json["warnings"][0]["text"])
        core.reach.in_vain.update({self.bob.peer: None, "c" * 64: None})
        self.network.advance(1.0)
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "reachable"]
        self.assertTrue(check["text"].startswith(f"{self.bob.peer[:8]} and cccccccc can't connect to "), check)

    def test_doctor(self) -> None:
        """The doctor has a word on each thing, also where all is well."""
        checks = self.get("/api/doctor").json
        self.assertTrue(all(check["ok"] and check["text"] for check in checks), checks)
        self.assertIn("1 other", checks[0]["text"])

    def test_stood_still(self) -> None:
        """A machine that was asleep is not said to be late by minutes, and well."""
        self.vitals.lag.add(300.0)
        (check,) = [check for check in self.get("/api/doctor").json if check["check"] == "machine"]
        self.assertEqual((check["ok"], check["text"][:14]), (True, "it stood still"))


class MetricsTests(FindingsCase):
    """What Prometheus reads."""

    def test_read_back(self) -> None:
        """Its own parser understands all of it, and the figures are true."""
        self.network.result(self.ann.broadcast_all(["a", "b"]))
        self.network.result(self.bob.broadcast("c"))
        self.network.advance(1.0)
        metrics = self.metrics()
        self.assertEqual({name[1][1] for name in metrics if name[0] == "p2p_warning"}, {*CODES})
        self.assertEqual((metrics["p2p_peers",], metrics["p2p_neighbours",], metrics["p2p_ready",]), (2, 1, 1))
        self.assertEqual(metrics["p2p_messages_total", ("direction", "in")], 1)
        self.assertEqual(metrics["p2p_messages_total", ("direction", "out")], 2)
        self.assertGreater(metrics["p2p_link_bytes_total", ("direction", "out")], 0)
        self.assertEqual(metrics["p2p_relayed_bytes_total",], 0)
        self.assertEqual(metrics["p2p_loop_lag_seconds_bucket", ("le", "+Inf")], metrics["p2p_loop_lag_seconds_count",])

    def test_used(self) -> None:
        """The alert rules and the dashboard in docs/operate ask for nothing that a peer does not tell."""
        self.refuse(Objection.DENIED)
        self.vitals.disk.free = 1
        known = {name[0] for name in self.metrics()}
        alerts = (DOCS / "alerts.yml").read_text()
        panels = json.loads((DOCS / "dashboard.json").read_text())["panels"]
        asked = [alerts, *(target["expr"] for panel in panels for target in panel["targets"])]
        names = {name for expression in asked for name in re.findall(r"\b(?:p2p|process)_\w+", expression)}
        self.assertGreater(len(names), 15)
        self.assertEqual(names - known - {"p2p_links_ended_total"}, set())

    def test_no_names(self) -> None:
        """Nobody else can make a time series: no peer, topic or address is in them."""
        text = self.get("/metrics").body.decode()
        for name in (self.ann.peer, self.bob.peer[:8], "ann", *map(str, self.bob.address)):
            self.assertNotIn(f'"{name}', text)

    def test_probes(self) -> None:
        """A container is well while it answers, and ready once it is in the network."""
        self.assertEqual((self.get("/healthz").status, self.get("/readyz").status), (200, 200))

    def test_comes_back(self) -> None:
        """Who knows others is ready once it has heard from one, or when there is nobody for half a minute."""
        self.network.kill(self.bob)
        self.network.advance(2.0)
        alone = Overview(self.ann, self.network.world.seconds).findings
        self.network.advance(5.0)
        self.assertEqual((self.ann.connections, alone.is_ready), ([], False))
        self.network.advance(31.0)
        self.assertTrue(alone.is_ready)


class VitalsTests(SynchronousTestCase):
    """The measurements by themselves."""

    def test_lag(self) -> None:
        """One long pause is no reason to call a peer busy, a minute of them is."""
        lag = Lag()
        lag.add(10.0)
        self.assertLess(lag.recent, 2.0)
        for _ in range(30):
            lag.add(3.0)
        self.assertGreater(lag.recent, 1.0)
        self.assertEqual(lag.counts, [0, 0, 0, 0, 30, 1])

    def test_disk(self) -> None:
        """It is foretold when a disk is full, once it was watched for a while."""
        disk = Disk(None, free=3_600_000)
        for minute in range(61):
            disk.free = 3_600_000 - minute * 30_000
            disk.note(minute * 60.0)
            if minute == 5:
                self.assertEqual(disk.full_in(300.0), float("inf"))
            if minute == 20:
                self.assertEqual(disk.full_in(1_200.0), 6_000.0)
        self.assertEqual(disk.full_in(3_600.0), 3_600.0)

    def test_disk_fills_at_once(self) -> None:
        """Another program fills the disk, and makes room again: the next look sees either."""
        self.assertEqual(self.low(10**9, 2 * 10**8, 0, 3 * 10**8), [False, True, False])

    def test_small_disk(self) -> None:
        """A large disk is almost full with less than 100 MB, and a small one with less than a tenth of it."""
        self.assertEqual(self.low(10**12, 10**8, 10**8 - 1), [False, True])
        self.assertEqual(self.low(5 * 10**7, 5 * 10**6, 5 * 10**6 - 1), [False, True])

    def low(self, total: int, *free: int) -> list[bool]:
        """Whether a disk of this size is almost full, each second with another free space."""
        sizes, disk, found = [*free], Disk(Path()), []
        self.patch(shutil, "disk_usage", lambda _: (total, total - sizes[0], sizes.pop(0)))
        for second in range(len(free)):
            disk.look(float(second))
            found.append(disk.is_low)
        return found

    def test_rate(self) -> None:
        """A peer that was just started is told how much it says now, and not a mean over a time when it did not run."""
        rate = Rate()
        rate.look(0, 100.0)
        self.assertEqual((rate.a_second(10, 101.0), rate.a_second(200, 110.0)), (2.0, 20.0))
        for second in range(101, 300):
            rate.look((second - 100) * 20, float(second))
        self.assertEqual(rate.a_second(4_000, 300.0), 20.0)

    def test_clocks(self) -> None:
        """One peer with a wrong clock does not make all others' wrong."""
        self.assertIsNone(agreed([]))
        self.assertEqual(agreed([0.1, 4000.0, 0.2]), 0.2)
        self.assertEqual((agreed([4000.0, 0.1]), agreed([-4000.0, -0.1])), (0.1, -0.1))

    def test_unreadable(self) -> None:
        """Messages that can't be read tell no time, and harm nothing."""
        for messages in (b"[]", b"[1]", b'[{"time":"x"}]'):
            line = bundle_line("b" * 64, 7, 1, "0" * 128, messages)
            self.assertIsNone(time_of(LogEntry(1, ("b" * 64, 7), 1, line)))
        self.assertIsNone(time_of(LogEntry(1, ("b" * 64, 7), 1, None, 2)))
