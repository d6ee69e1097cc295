"""The tunnels and forwarded ports of a configuration file."""

from unittest.mock import patch

from twisted.logger import capturedLogs, formatEvent

from tests.run.test_config_file import ConfigFileCase
from twisted_p2p import AccessError, CannotListen
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.run.declared_tunnels import LIST_DELAY, open_declared_tunnels
from twisted_p2p.run.options.tunnel_tables import ForwardEntry, ServeEntry
from twisted_p2p.run.reload_check import check_unchanged
from twisted_p2p.testing import MemoryNetwork

SERVE = '[serve.ssh]\nport = 22\nallow = ["laptop"]\n'
FORWARD = '[[forward]]\npeer = "home"\nname = "ssh"\nlisten = 2222\n'
SERVE_ALL = "[serve.ssh]\nport = 22\nallow-all = true\n"


class TunnelTableTests(ConfigFileCase):
    def test_tables_become_entries(self):
        options = self.read(f'{SERVE}{FORWARD}[serve.web]\nport = "printer:80"\nallow = "{"A" * 64}"')
        expected = [
            ServeEntry("[serve.ssh]", "ssh", 22, ["laptop"], False),
            ServeEntry("[serve.web]", "web", "printer:80", ["a" * 64], False),
            ForwardEntry("[[forward]] number 1", "home", "ssh", 2222),
        ]
        self.assertEqual((options.tunnels, options.warnings), (expected, []))

    def test_error_names_the_wrong_entry(self):
        for text, expected in {
            SERVE.replace('"laptop"', "\u201claptop\u201d"): "Replace the typographic quote",
            SERVE.replace("port", "\xa0port"): "Replace the non-breaking space",
            SERVE.replace("\n", "\r"): "LF or CRLF",
            f"```toml\n{SERVE}```": "Remove the backticks",
            "# \u201ca\u201d\xa0\r\nnetwork =\r\n": "Write text in quotes",
            "network =": "Write text in quotes",
            "serve = 22": "such as [serve.ssh]",
            "[serve]\nport = 22": "such as [serve.ssh]",
            "[forward]\nlisten = 22": "double brackets",
            "forward = 22": "double brackets",
            FORWARD.replace("home", Invitation([("127.0.0.1", 1)]).line()): "number 1: peer takes",
            "forward = [22]": "double brackets",
            "[[forwards]]": "Did you mean forward?",
            SERVE.replace("ssh", "SSH"): "[serve.SSH]: A tunnel name has",
            SERVE.replace("22", "0"): "[serve.ssh]: port: 0 is not",
            SERVE.replace("22", "true"): "[serve.ssh]: port: True is not",
            SERVE.replace("22", "[22]"): "[serve.ssh]: port must be",
            SERVE.replace("port = 22", ""): "[serve.ssh]: The key port is missing",
            SERVE.replace('"laptop"', ""): "[serve.ssh]: Give either",
            SERVE.replace('"laptop"', "1"): "[serve.ssh]: allow takes",
            SERVE.replace("laptop", "a" * 65): "[serve.ssh]: allow takes",
            SERVE + "allow-all = true": "[serve.ssh]: Give either",
            SERVE_ALL.replace("true", '"false"'): "[serve.ssh]: allow-all must be",
            SERVE + "lan = true": "above the first table",
            FORWARD + FORWARD.replace("listen", "port"): "[[forward]] number 2: Unknown key port",
            FORWARD.replace("home", ""): "number 1: peer takes",
            FORWARD.replace('"ssh"', "22"): "number 1: name must be",
            FORWARD.replace("2222", "-1"): "number 1: listen: -1 is not",
        }.items():
            self.assertIn(expected, self.error(text))

    def test_windows_path_is_accepted_if_escaped_or_in_a_comment(self):
        for text in 'x = "C:\\\\exe"', "x = 'C:\\exe'", 'x = 1 # not "C:\\exe"':
            self.assertNotIn("Windows", self.error(text))

    def test_error_ends_with_advice_only_if_that_corrects_the_mistake(self):
        for text, ending in {
            "lan = True": "in lower case.",
            "lan = yes # or no\n": "in lower case.",
            "network = Team\n": 'as in retention = "16M".',
            "retention = 16M\n": 'as in retention = "16M".',
            'data-dir = "C:\\Users"\n': "Windows paths in single quotes.",
            'data-dir = "C:\\p2p"\n': "Windows paths in single quotes.",
            FORWARD + 'peer = "nas"\n': "needs a header of its own.",
            "[protocol]\n[protocol]\n": "needs a header of its own.",
            "[protocol\n": "(at line 1, column 10).",
            "lan\n": "(at line 1, column 4).",
            FORWARD.replace("listen", "port"): "The keys are: peer, name, listen.",
        }.items():
            self.assertEqual(self.error(text)[-len(ending) :], ending)

    def test_allow_all_prevents_the_start_only_in_an_open_network(self):
        network = MemoryNetwork()
        founder, newcomer = network.node(), network.node(start=False)
        error = self.assertRaises(CannotListen, open_declared_tunnels, founder, self.read(SERVE_ALL))
        self.assertIn(f"{self.file}: [serve.ssh]: Any peer can join", str(error))
        open_declared_tunnels(founder, self.read(SERVE.replace("ssh", "named")))
        invitation = founder.invite(name="home")
        open_declared_tunnels(founder, self.read(SERVE_ALL))
        open_declared_tunnels(newcomer, self.read(SERVE_ALL, "--join", invitation, "--data-dir", self.mktemp()))

    def test_unknown_name_and_the_web_ui_cause_warnings(self):
        network = MemoryNetwork()
        (node := network.node()).invite(name="phone")
        with capturedLogs() as events:
            open_declared_tunnels(node, self.read("web = 22\n" + SERVE.replace('"]', '", "phone"]')))
            network.advance(LIST_DELAY + 1)
        text = "\n".join(map(formatEvent, events))
        self.assertIn("until a member has that name: laptop.", text)
        self.assertIn("[serve.ssh]: That port is this peer's web UI", text)

    def test_reload_fails_if_the_entries_have_changed_or_are_invalid(self):
        options = self.read(SERVE)
        for text in SERVE.replace("laptop", "phone"), "":
            self.file.write_bytes(text.encode())
            self.assertIn("Restart the peer", str(self.assertRaises(AccessError, check_unchanged, options)))
        self.file.write_bytes(SERVE.replace("allow", "alow").encode())
        error = str(self.assertRaises(AccessError, check_unchanged, options))
        self.assertRegex(error, "would prevent a restart: .*Unknown key .?alow")
        self.assertNotIn("Restart the peer", error)
        with patch("os.access", return_value=False):  # as after twistd has dropped its privileges
            check_unchanged(options)
        self.file.write_bytes(f"# a comment\n{SERVE}".encode())
        check_unchanged(options)
        self.file.unlink()
        self.file.mkdir()
        check_unchanged(options)
