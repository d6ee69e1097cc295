"""Tests for the service behind `p2p run`."""

import io
import os
import shlex
import shutil
import socket
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.run.test_options import parsed, twistd
from tests.systems import posix_only
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.wire import History
from twisted_p2p.errors import AccessError, CannotListen, NotRunning
from twisted_p2p.run.console.stdin import StdinReader
from twisted_p2p.run.startup_messages import banner, greeting
from twisted_p2p.run.twistd_service import CannotStart, PeerProcess, make_input, makeService, notify_supervisor
from twisted_p2p.system import machine

A, B = "a" * 64, "b" * 64


class BannerTests(SynchronousTestCase):
    """Tests for the start-up lines."""

    def banner(self, address: tuple[str, int], *arguments: str) -> str:
        return "\n".join(banner(A, address, parsed(*arguments)))

    def test_genesis_banner_shows_id_address_and_shortest_join_command(self) -> None:
        text = self.banner(("127.0.0.1", 5050), "-g")
        self.assertIn(A, text)
        self.assertIn("127.0.0.1:5050 in the network p2p, as a genesis peer.", text)
        self.assertIn("on this machine: p2p run\n", text)
        self.assertIn("Other machines cannot reach this peer", text)
        self.assertIn("--interface", text)

    def test_join_command_includes_non_default_port_and_network(self) -> None:
        text = self.banner(("127.0.0.1", 7), "--network", "chat", "--max-known", "50")
        self.assertIn(": p2p run --join 127.0.0.1:7 --network chat --max-known 50\n", text)

    def test_join_command_includes_the_network_key_file(self) -> None:
        text = self.banner(("127.0.0.1", 5050), "--network-key-file", "/a key")
        self.assertIn(f": p2p run --network-key-file {machine.quoted(os.path.abspath('/a key'))}\n", text)

    def test_join_command_includes_a_non_loopback_interface(self) -> None:
        text = self.banner(("10.0.0.1", 7), "--interface", "10.0.0.1")
        self.assertIn(": p2p run --join 10.0.0.1:7 --interface 10.0.0.1\n", text)
        self.assertNotIn("Other machines cannot reach", text)
        text = self.banner(("::2", 7), "--interface", "::", "--advertise", "[::2]")
        join, advertise = machine.quoted("[::2]:7"), machine.quoted("[::2]")
        self.assertIn(f": p2p run --join {join} --interface :: --advertise {advertise}\n", text)

    def test_network_name_in_the_join_command_survives_the_shell(self) -> None:
        for name in ("R&D", "a;b", "it's", "-x"):
            text = self.banner(("127.0.0.1", 5050), f"--network={name}")
            words = shlex.shlex(text.partition("p2p run ")[2].splitlines()[0], posix=True, punctuation_chars=True)
            self.assertEqual(parsed(*words)["network"], name)

    def test_proxy_is_named_with_advice_if_there_is_no_address_to_dial(self) -> None:
        for describe in (banner, greeting):
            for join in ([], ["--join", "relay.example:443"]):
                text = " ".join(describe(A, ("127.0.0.1", 7), parsed("--proxy", "http://127.0.0.1:3128", *join)))
                self.assertIn("through the proxy at 127.0.0.1:3128", text)
                self.assertEqual("add --join HOST:PORT" in text, not join)

    def test_join_command_is_accepted_by_the_option_parser(self) -> None:
        for arguments in ([], ["--interface", "::", "--advertise", "[::2]:9"], ["--interface", "::1"]):
            (line,) = [line for line in banner(A, ("::2", 7), parsed(*arguments)) if "p2p run" in line]
            options = parsed(*shlex.split(line.partition("p2p run ")[2]))
            self.assertEqual(options["join"], [("::2", 7)])


class FakeNode:
    """A node that records its method calls."""

    peer = A
    knows_all = True
    settings = None
    address = ("127.0.0.1", 7)
    port = 7
    nodes_in_network = ({"peer": A}, {"peer": B})
    connections = ({"peer": B},)

    def __init__(self, steps: list[str]) -> None:
        self.steps = steps
        self.joined: Deferred[None] = Deferred()
        self.stopped: Deferred[None] = Deferred()
        self.change: list[Any] = []
        self._Node__parts = self.wait = self
        self.discarded = 0
        self.shell = SimpleNamespace(core=SimpleNamespace(consent=SimpleNamespace(is_needed_to_create=False)))
        self.error: Exception | None = None

    def about(self, peer: str) -> dict[str, str]:
        return {}

    def reload(self) -> None:
        self.steps.append("node reloads")
        if self.error is not None:
            raise self.error

    def privilegedStartService(self) -> None:
        if self.error is not None:
            raise self.error
        if "listen" not in self.steps:
            self.steps.append("listen")

    def reopen_dictionaries(self) -> None:
        """Do nothing, because there are no dictionaries."""

    def startService(self) -> None:
        if self.error is not None:
            raise self.error
        self.steps.append("node starts")

    def stopService(self) -> Deferred[None]:
        self.steps.append("node stops")
        return self.stopped

    def when_ready(self) -> Deferred[None]:
        return self.joined

    is_refused = False

    def join_network(self) -> Deferred[None]:
        self.steps.append("node looks around")
        return self.joined

    def on_change(self, callback: Any) -> None:
        self.change.append(callback)


class FakePart:
    """A console or events writer that records its method calls."""

    def __init__(self, name: str, steps: list[str]) -> None:
        self.name, self.steps = name, steps
        self.error: Exception | None = None

    def __getattr__(self, step: str) -> Any:
        def note() -> None:
            if self.error is not None:
                raise self.error
            self.steps.append(f"{self.name} {step}")

        return note


class PeerProcessTests(SynchronousTestCase):
    """Tests for the lifecycle of `PeerProcess`."""

    def setUp(self) -> None:
        self.steps: list[str] = []
        self.node = FakeNode(self.steps)
        self.console = FakePart("console", self.steps)
        self.events_file = FakePart("events", self.steps)
        self.stderr = io.StringIO()
        self.clock = Clock()
        self.clock.callWhenRunning = lambda call: None  # type: ignore[attr-defined]  # a reactor method
        self.log = logged(self)

    def service(self, *arguments: str, console: bool = True, parent: dict[str, Any] | None = None) -> PeerProcess:
        parts = (self.console if console else None, self.events_file)
        return PeerProcess(self.node, self.clock, parsed(*arguments, parent=parent), *parts, self.stderr)  # type: ignore[arg-type]  # fakes

    def started(self, *arguments: str, console: bool = True) -> PeerProcess:
        service = self.service(*arguments, console=console)
        service.startService()
        self.addCleanup(service.stopService)
        return service

    def texts(self) -> list[str]:
        return texts(self.log)

    def test_input_stops_before_the_node_leaves_and_outputs_close_afterwards(self) -> None:
        service = self.service()
        service.privilegedStartService()
        service.startService()
        self.node.joined.callback(None)
        self.assertEqual(
            self.steps, ["listen", "events open", "node starts", "node looks around", "console start", "events ready"]
        )
        del self.steps[:]
        stopped = service.stopService()
        self.assertEqual(self.steps, ["console stop_reading", "node stops"])
        self.assertNoResult(stopped)
        self.node.stopped.callback(None)
        self.successResultOf(stopped)
        self.assertEqual(self.steps[2:], ["console close", "events close"])

    def test_stop_that_discards_messages_sets_the_exit_code(self) -> None:
        for discarded, before, code in (0, 0, 0), (2, 0, 1), (2, 7, 7):
            service = self.service()
            service.startService()
            service.exit_code, self.node.discarded, self.node.stopped = before, discarded, succeed(None)
            self.successResultOf(service.stopService())
            self.assertEqual(service.exit_code, code)

    def test_control_socket_listens_before_the_banner_and_the_ready_event(self) -> None:
        """A script may run a `p2p` command as soon as it sees either."""
        earlier: list[str] = []
        control: Any = SimpleNamespace(
            start=lambda name: earlier.extend([*self.steps, *self.texts()]), stop=lambda: succeed(None)
        )
        events: Any = self.events_file
        node: Any = self.node
        self.node.joined.callback(None)
        service = PeerProcess(node, self.clock, parsed("--genesis"), events=events, control=control)
        service.startService()
        self.addCleanup(self.node.stopped.callback, None)
        self.addCleanup(service.stopService)
        self.assertEqual(earlier, ["events open", "listen", "node starts"])
        self.assertIn("events ready", self.steps)

    def test_peer_that_may_not_create_its_network_exits_before_it_starts_unless_it_joins(self) -> None:
        self.node.shell.core.consent.is_needed_to_create = True
        self.assertRaises(SystemExit, self.service().startService)
        self.assertIn("needs --network-key-file FILE or --open", self.stderr.getvalue())
        self.assertNotIn("node starts", self.steps)
        self.started("--join", "192.0.2.1:5050")

    def test_banner_and_join_are_logged(self) -> None:
        self.started()
        self.assertIn("p2p run --join 127.0.0.1:7", "\n".join(self.texts()))
        del self.log[:]
        self.node.joined.callback(None)
        self.assertEqual(self.texts(), ["Joined the network p2p: 2 peers, including this peer."])

    def test_peer_that_restarts_alone_logs_its_join_only_with_the_first_neighbour(self) -> None:
        self.started()
        del self.log[:]
        neighbours, self.node.connections = self.node.connections, []
        self.node.joined.callback(None)
        self.assertEqual(self.texts(), [])
        self.node.connections = neighbours
        for callback in 2 * self.node.change:
            callback(Changed(Kind.LINK_UP, B))
        self.assertEqual(self.texts(), ["Joined the network p2p: 2 peers, including this peer."])

    def test_expelled_peer_that_continues_alone_does_not_log_a_join(self) -> None:
        self.started()
        del self.log[:]
        for callback in self.node.change:
            callback(Changed(Kind.EXPELLED, B, reason="expelled"))
        self.node.joined.callback(None)
        [text] = self.texts()
        self.assertIn("no longer a member", text)

    def test_sighup_reloads_in_a_later_turn_and_logs_errors(self) -> None:
        service = self.service("--deny", "x")
        calls: list[Any] = []
        self.clock.callFromThread = calls.append  # type: ignore[attr-defined]  # a reactor method
        del self.log[:]
        assert service._signals._reload is not None
        service._signals._reload()
        self.assertEqual((len(calls), self.steps), (1, []))
        calls[0]()
        self.assertEqual(self.texts(), ["SIGHUP: reloaded the access rules and bans."])
        for error, lines in (
            (
                AccessError("The file x can't be read."),
                ["SIGHUP: The file x can't be read. The previous access rules remain in effect."],
            ),
            (NotRunning(), []),
        ):
            del self.log[:]
            self.node.error = error
            calls[0]()
            self.assertEqual(self.texts(), lines)
        self.assertIsNone(self.service()._signals._reload)

    def test_sighup_reopens_the_events_file_even_without_other_files(self) -> None:
        service = self.service("--events", "x")
        self.clock.callFromThread = lambda call: call()  # type: ignore[attr-defined]  # a reactor method
        del self.log[:]
        assert service._signals._reload is not None
        service._signals._reload()
        self.assertEqual(self.steps, ["events reopen"])
        self.assertIn("nothing to reload", self.texts()[0])

    def test_membership_changes_are_logged_if_there_is_no_console(self) -> None:
        self.started(console=False)
        del self.log[:]
        for change in self.node.change:
            change(Changed(Kind.JOINED, B, "10.0.0.1", 5))
        self.clock.advance(0)
        self.assertEqual(self.texts(), ["bbbbbbbb joined (10.0.0.1:5)"])

    def test_port_in_use_prints_one_line_and_exits_1(self) -> None:
        self.node.error = CannotListen("Cannot listen on port 7.")
        service = self.service()
        for start in (service.privilegedStartService, service.startService):
            error = self.assertRaises(CannotStart, start)
            # Python needs a SystemExit, and twistd needs an Exception in order to clean up.
            self.assertIsInstance(error, SystemExit)
            self.assertIsInstance(error, Exception)
            self.assertEqual(error.code, 1)
            self.assertEqual(str(error), "Cannot listen on port 7.")
        self.assertEqual(self.stderr.getvalue(), "p2p: Cannot listen on port 7.\n" * 2)

    def test_daemon_logs_port_in_use_instead_of_printing_it(self) -> None:
        """twistd prints the error on the terminal."""
        self.node.error = CannotListen("Cannot listen on port 7.")
        self.assertRaises(CannotStart, self.service(parent=twistd(nodaemon=0)).privilegedStartService)
        self.assertEqual(self.texts(), ["Cannot listen on port 7."])
        self.assertEqual(self.stderr.getvalue(), "")

    def test_unopenable_events_file_prints_one_line(self) -> None:
        self.events_file.error = FileNotFoundError(2, "No such file or directory", "/x/y")
        self.assertRaises(CannotStart, self.service().startService)
        self.assertEqual(self.stderr.getvalue(), "p2p: Cannot write events to /x/y: No such file or directory.\n")


class MakeServiceTests(SynchronousTestCase):
    """Tests for building the service without starting it."""

    def setUp(self) -> None:
        # Without options, a peer would resume a member in the developer's own state folder.
        self.patch(os, "environ", {**os.environ, "XDG_STATE_HOME": os.path.abspath(self.mktemp())})

    def test_options_reach_the_node_and_unusable_files_cause_an_exit(self) -> None:
        folder = self.mktemp()
        options = ["-g", "--network", "chat", "--port", "7", "--interface", "127.0.0.2", "--data-dir", folder]
        log = ["--history", "9", "--synchronous", "off", "--retention", "16M"]
        service = makeService(parsed(*options, "--events", "x", *log))
        self.assertTrue(service.node.genesis)
        self.assertEqual(service.node.address, ("127.0.0.2", 7))
        settings = service.node.shell.settings
        self.assertEqual(settings.data_dir, os.path.abspath(folder))
        self.assertEqual((settings.history, settings.synchronous), (History(count=9), "OFF"))
        self.assertEqual(settings.config.retention_bytes, 16 << 20)
        deny = Path(self.mktemp()).absolute()
        deny.write_text("peer.example\n", encoding="utf-8")
        error = self.assertRaises(SystemExit, makeService, parsed("--deny", str(deny)))
        self.assertTrue(str(error.code).startswith(f"p2p: {deny}, line 1: 'peer.example' is not a peer id"))
        # A second service cannot use the same data directory.
        error = self.assertRaises(SystemExit, makeService, parsed(*options))
        self.assertIn("is in use by another peer in this process", str(error.code))

    @posix_only("Windows stores the locations of user folders in its registry")
    def test_second_genesis_exits_with_the_command_for_joining_the_first(self) -> None:
        for options, command in (["-g"], "p2p run"), (["-g", "-p", "7"], "p2p run --join 127.0.0.1:7"):
            makeService(parsed(*options))
            error = self.assertRaises(SystemExit, makeService, parsed(*options))
            self.assertTrue(str(error.code).endswith(f". To start another peer on this machine: {command}"), error.code)
        error = self.assertRaises(SystemExit, makeService, parsed("-g", "--deny", "/missing"))
        self.assertNotIn("another peer", str(error.code))

    def test_console_exists_only_in_the_foreground_with_stdout_unused(self) -> None:
        for arguments, parent, expected in (
            ([], twistd(), True),
            ([], {"logFile": None}, True),
            (["--no-console"], twistd(), False),
            (["--events", "-"], twistd(), False),
            (["--events", "file"], twistd(), True),
            ([], twistd(nodaemon=0), False),
        ):
            self.assertEqual(makeService(parsed(*arguments, parent=parent))._console is not None, expected)


class SupervisorNotificationTests(SynchronousTestCase):
    """Tests for sd_notify messages, using a socket in place of systemd's."""

    def listen(self, address: str, named: str) -> socket.socket:
        """Bind a socket to `address`, and set NOTIFY_SOCKET to `named`."""
        taken = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(taken.close)
        taken.bind(address)
        taken.setblocking(False)
        self.patch_environment(named)
        return taken

    def patch_environment(self, named: str) -> None:
        """Set NOTIFY_SOCKET, as systemd does."""
        self.patch(os, "environ", {**os.environ, "NOTIFY_SOCKET": named})

    @posix_only("Python has no Unix sockets on Windows")
    def test_utf8_notification_reaches_a_socket_path(self) -> None:
        folder = tempfile.mkdtemp()  # `mktemp` gives paths that may be too long for a socket
        self.addCleanup(shutil.rmtree, folder)
        path = os.path.join(folder, "notify")
        taken = self.listen(path, path)
        notify_supervisor("STATUS=Zoë")
        self.assertEqual(taken.recv(100).decode(), "STATUS=Zoë")

    def test_at_sign_selects_an_abstract_socket(self) -> None:
        if sys.platform != "linux":
            self.skipTest("abstract sockets require Linux")
        name = f"twisted-p2p-{id(self)}"
        taken = self.listen(f"\0{name}", f"@{name}")
        notify_supervisor("READY=1")
        self.assertEqual(taken.recv(100), b"READY=1")

    def test_unset_missing_or_unsupported_socket_is_ignored(self) -> None:
        for named in ("", "/nowhere/at/all", "vsock:2:1234"):
            self.patch_environment(named)
            notify_supervisor("READY=1")

    def test_full_notification_queue_does_not_block(self) -> None:
        if sys.platform != "linux":
            self.skipTest("abstract sockets require Linux")
        name = f"twisted-p2p-full-{id(self)}"
        self.listen(f"\0{name}", f"@{name}")
        for _ in range(1_000):
            notify_supervisor("READY=1")


class InputChoiceTests(SynchronousTestCase):
    def test_redirected_stream_or_dumb_terminal_gets_the_plain_reader(self) -> None:
        file = open(self.mktemp(), "w+", encoding="utf-8")  # noqa: SIM115  # closed by the cleanup
        self.addCleanup(file.close)
        terminal = SimpleNamespace(isatty=lambda: True, fileno=file.fileno)
        for stdin, stdout, term in (
            (terminal, file, "xterm"),
            (terminal, None, "xterm"),
            (file, terminal, "xterm"),
            (terminal, terminal, "dumb"),
            (terminal, terminal, ""),
        ):
            self.assertIsInstance(make_input(Clock(), stdin, stdout, term), StdinReader)
