"""Consumers in `p2p status`, `p2p doctor` and the metrics."""

import msgspec

from tests.nodes.test_resumption import ResumptionCase
from twisted_p2p.cli.formatting import status_lines
from twisted_p2p.nodes.event_text import TerminalColours
from twisted_p2p.nodes.pubsub.consumer_status import STALL_TIMEOUT
from twisted_p2p.web.metrics import render_metrics
from twisted_p2p.web.monitor.consumers import MAX_LABELS, MAX_LISTED
from twisted_p2p.web.monitor.doctor import run_checks
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.responses import ListedConsumer


class ConsumerReportTests(ResumptionCase):
    def observe(self, seconds):
        self.overview = NodeOverview(self.bob, self.network.world.seconds)
        self.overview.start()
        self.network.advance(seconds)
        status = self.overview.status()
        msgspec.convert(status["consumers"], list[ListedConsumer])
        return status_lines(status, TerminalColours(False))

    def checks(self):
        return [
            (each["ok"], each["text"]) for each in run_checks(self.overview.findings) if each["check"] == "consumers"
        ]

    def metrics(self):
        return [line for line in render_metrics(self.overview.findings).decode().splitlines() if "p2p_consumer" in line]

    def test_healthy_consumer_is_listed_with_its_skips(self):
        self.restart(["mismatched"]).subscribe("a", self.record, type=int, name="commands")
        self.assertIn("consumer    commands: 1 skipped", self.observe(5))
        self.assertEqual(self.checks(), [(True, "commands: 1 skipped")])

    def test_hung_consumer_is_a_problem_everywhere_until_it_is_closed(self):
        hung = self.restart(range(38)).subscribe("a", self.hang_at(0), name="commands")
        lines = self.observe(STALL_TIMEOUT + 10)
        self.assertIn("has a consumer that makes no progress", lines[0])
        self.assertTrue([line for line in lines if line.startswith("consumer    commands: 37 waiting, running for")])
        self.assertEqual(
            ([ok for ok, _ in self.checks()], self.overview.findings.codes()), ([False], ["consumer-stalled"])
        )
        self.assertIn('p2p_consumer_waiting_messages{name="commands"} 37.0', self.metrics())
        hung.close()
        self.network.advance(10)
        self.assertEqual(self.overview.findings.codes(), [])

    def test_unopened_name_is_a_problem_until_it_is_deleted(self):
        self.bob.subscribe("a", name="old").close()
        self.restart([0])
        self.observe(STALL_TIMEOUT + 10)
        self.assertEqual(self.overview.findings.codes(), ["consumer-unopened"])
        self.bob.delete_consumer("old")
        self.network.advance(10)
        self.assertEqual(self.overview.findings.codes(), [])

    def test_metrics_show_no_topic_and_lists_are_bounded(self):
        for number in range(MAX_LISTED):
            self.bob.subscribe("secret", self.hang_at(0), name=f"worker{number}")
        self.bob.subscribe("secret", self.hang_at(0))
        self.publish(0, 1, topic="secret")
        self.assertIn("consumer    and 91 more", self.observe(2))
        waiting = [line for line in self.metrics() if line.startswith("p2p_consumer_waiting_messages")]
        self.assertEqual((len(waiting), waiting[0]), (MAX_LABELS + 1, 'p2p_consumer_waiting_messages{name=""} 81.0'))
        self.assertNotIn(b"secret", render_metrics(self.overview.findings))
        self.assertEqual(
            (len(self.overview.status()["consumers"]), self.checks()[-1]), (MAX_LISTED, (True, "and 91 more"))
        )
