"""The field `after` of `POST /api/messages`, `p2p send --after`, and the health of a peer while a reply waits."""

import json
from urllib.parse import quote

from tests.cli.test_entrypoint import CommandCase
from tests.web.test_routing_table import ApiCase
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.core.actions import offset_after, stream_key
from twisted_p2p.core.wire import dependencies_of, read_bundle
from twisted_p2p.nodes.event_json import events_of
from twisted_p2p.web.monitor.overview import NodeOverview


class Questions:
    """Ann, who sends, has received two messages of Bob."""

    def setUp(self):
        super().setUp()
        self.questions = []
        self.ann.on_message(self.questions.append)
        for value in "first", "second":
            self.bob.broadcast(value)
            self.network.advance(0.1)
        self.events = events_of(0.0, self.questions)
        self.lines = self.ann.lines(self.questions[-1].cursor)

    def named_seqs(self):
        """Return the seq of Bob that each new bundle names."""
        bundles = [read_bundle(each.value) for each in self.network.result(self.lines.next_batch(0))]
        return [dependencies_of("", each.messages).get((self.bob.peer, self.questions[0].epoch)) for each in bundles]


class FieldTests(Questions, ApiCase):
    def post(self, after, **fields):
        return self.request("POST", "/api/messages", {"value": "answer", "after": after, **fields}, wait=0.5)

    def test_event_list_of_events_and_offsets_are_named(self):
        first, short = self.questions[0], {name: self.events[0][name] for name in ("peer", "epoch", "seq")}
        for after in self.events[0], short, self.events, {first.stream: first.offset}, []:
            self.assertEqual(self.post(after).status, 200)
        self.assertEqual(self.named_seqs(), [1, 1, 2, 1, None])

    def test_raw_body_takes_it_from_the_query(self):
        path = f"/api/messages?after={quote(json.dumps(self.events[1]))}"
        self.request("POST", path, b"answer", wait=0.5, content_type="application/octet-stream")
        self.assertEqual(self.named_seqs(), [2])

    def test_invalid_value_is_refused_with_the_cause_and_nothing_is_sent(self):
        for after, text in (
            (self.questions[0].id, "must contain message events"),
            ({"event": "gap", "peer": self.bob.peer, "epoch": 1}, "missing required field `seq`"),
            (self.events[0] | {"peer": "bob"}, "invalid origin, epoch or seq"),
            (self.events[0] | {"seq": 9}, "not received in this network or group"),
            ({"bob": 1}, "Invalid stream 'bob'"),
            ({self.questions[0].stream: None}, "Invalid offset"),
        ):
            response = self.post(after)
            self.assertEqual(response.status, 400)
            self.assertIn(text, response.json["error"])
        self.assertIn('cannot be combined with "to"', self.post(self.events, to="bob").json["error"])
        self.assertEqual(self.named_seqs(), [])


class OptionTests(Questions, CommandCase):
    def test_one_line_several_lines_and_indented_json_are_named(self):
        lines = [*map(json.dumps, self.events)]
        for after in lines[0], "\r\n".join([*lines, ""]), json.dumps(self.events[0], indent=2):
            self.assertEqual(self.run_p2p("send", "--after", after, "answer"), 0)
        self.assertEqual(self.named_seqs(), [1, 2, 1])

    def test_id_empty_variable_and_recipient_are_refused(self):
        for after in "ab" * 32, "":
            with self.assertRaisesRegex(CommandLineError, "as p2p follow --json prints it"):
                self.run_p2p("send", "--after", after, "answer")
        self.assertRaises(RequestRejected, self.run_p2p, "send", "--after", "{}", "--to", "bob", "answer")
        self.assertEqual(self.named_seqs(), [])


class FalseNameTests(ApiCase):
    """Bob names a message that does not exist."""

    def send_false_name(self):
        stream = stream_key(self.other.peer, int(self.network.world.now * 1000))
        self.bob.broadcast("answer", after={stream: offset_after(1)})

    def test_restarted_peer_becomes_ready_during_the_wait(self):
        self.network.kill(self.ann)
        self.send_false_name()
        self.network.advance(1)
        restarted = self.network.restart(self.ann)
        self.network.advance(2)  # The first check must already see the reply.
        self.overview = NodeOverview(restarted, self.network.world.seconds)
        self.overview.start()
        self.network.advance(15)
        self.assertEqual(
            (self.overview.findings.is_ready, self.request("GET", "/api/status").json["behind"]), (True, 1)
        )

    def test_warning_names_the_sender_instead_of_blaming_this_machine(self):
        self.send_false_name()
        self.network.advance(45)
        [warning] = self.request("GET", "/api/status").json["warnings"]
        self.assertEqual(warning["code"], "behind")
        self.assertIn("A message of peer bob waits", warning["do"])
