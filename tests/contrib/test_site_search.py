"""Tests for each step and wait of a process's search for receivers, with a mock `Network` and a scripted core."""

from concurrent.futures import Future
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock, call

from twisted.internet.defer import Deferred, fail, maybeDeferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.contrib.fakes import KEY
from twisted_p2p import WORKERS, History, NoHandler, NotRunning
from twisted_p2p.contrib import site_node
from twisted_p2p.contrib.peer_options import PeerOptions
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.directory.reachability_format import NO_ADDRESS

ADDRESS, OTHER = ("10.0.0.1", 5051), ("10.0.0.2", 5051)
STEP = 0.005


def peer(name: str, host: str = OTHER[0], is_neighbour: bool = False) -> SimpleNamespace:
    return SimpleNamespace(id=name, host=host, port=5051, is_neighbour=is_neighbour)


class SearchCase(SynchronousTestCase):
    """A process that only sends, has met receivers, and has lost them a while ago.

    Attributes:
        contact_until, dialling_until: Until when the core awaits a contact, and dials.
        searches: When each search has dialled.
        found: The neighbours after the next search.
    """

    def setUp(self) -> None:
        self.clock, self.network, self.internals, self.warnings = Clock(), Mock(), Mock(), []
        self.clock.callFromThread = lambda function, *arguments: function(*arguments)
        self.contact_until = self.dialling_until = -inf
        self.neighbours, self.found, self.searches, self.has_met_peers = [], [], [], False
        self.shell = Mock(clock=self.clock, config=WORKERS, address=(*NO_ADDRESS,))
        self.shell.look_around, self.shell.run = lambda: succeed([OTHER]), self.run_in_core
        self.node = Mock(shell=self.shell, peers=[], id="a1", settings=SimpleNamespace(join=[]))
        self.node.when_written.side_effect = lambda: succeed(None)
        self.node.ask_any.side_effect = lambda *_, **__: self.reply
        self.reply, self.lifecycle, self.use_log = Deferred(), SimpleNamespace(), Mock()
        thread = SimpleNamespace(reactor=self.clock, call=self.call_and_wait, call_sync=self.call_and_wait)
        for name, replacement in {
            "Network": self.network,
            "thread_of": lambda _: SimpleNamespace(node=self.node, thread=thread),
            "lifecycle_of": lambda _: self.lifecycle,
            "internals_of": lambda _: self.internals,
            "always_use_standard_log": self.use_log,
            "neighbour_ids": lambda _: self.neighbours,
            "has_met_peers": lambda _: self.has_met_peers,
            "watch_stalls": lambda _: lambda: False,
            "awaits_contact": lambda _: self.clock.seconds() < self.contact_until,
            "is_dialling_seeds": lambda _: self.clock.seconds() < self.dialling_until,
        }.items():
            self.patch(site_node, name, replacement)
        self.site = self.start()
        self.has_met_peers = True
        self.clock.advance(100)

    def start(self, key: str | None = KEY, **options: object) -> site_node.SiteNode:
        return site_node.SiteNode(PeerOptions.read(key, **options), Mock(), self.warnings.append, False)

    def run_in_core(self, function) -> None:
        function(self.shell.core, self.clock.seconds())
        self.searches.append(self.clock.seconds())
        self.neighbours = self.found

    def call_and_wait(self, function) -> Future:
        future = Future()
        future.set_result(self.finish(maybeDeferred(function)))
        return future

    def finish(self, work) -> object:
        """Advance the clock until a coroutine or a Deferred has ended, and return its result."""
        results, running = [], maybeDeferred(lambda: work)
        running.addBoth(lambda result: results.append(result) or result)
        for _ in range(2_000):
            if not results:
                self.clock.advance(STEP)
        return self.successResultOf(running)

    def assert_takes(self, seconds: float, work) -> None:
        began = self.clock.seconds()
        self.finish(work)
        self.assertApproximates(self.clock.seconds() - began, seconds, 0.03)

    def wait(self, seconds: float) -> None:
        self.clock.pump([STEP] * round(seconds / STEP))


class StartTests(SearchCase):
    def test_peer_has_no_history_and_no_port_and_logs_through_logging(self) -> None:
        self.use_log.assert_called_once_with()
        self.assertEqual(self.network.call_args.kwargs["history"], History(age=0, count=0))
        self.assertEqual(self.lifecycle.make_node.keywords["shell"].keywords, {"receives": False})
        steps = ["on_gap", "on_change", "start", "on_messages", "join_network"]
        self.assertEqual([name for name, *_ in self.network.return_value.method_calls], steps)
        self.network.return_value.join_network.assert_called_once_with(timeout=30.0)

    def test_default_address_is_skipped_only_with_a_derived_key_and_any_port(self) -> None:
        skip = self.internals.contacts.search.skip_default_address
        skip.assert_called_once_with()
        self.start(port=5050)
        self.start(None, key_file="site.key", network="site")
        skip.assert_called_once_with()

    def test_join_that_finds_a_peer_goes_on_to_those_that_are_not_linked(self) -> None:
        self.node.peers = [peer("b", ADDRESS[0], is_neighbour=True), peer("c")]
        self.node.settings.join = [ADDRESS, OTHER, seed := ("10.0.0.3", 5051)]
        site = self.start()
        self.shell.core.meet_all.assert_called_once_with([OTHER, seed], 100)
        self.finish(site.when_written())  # No search has failed, so there is no pause.
        self.assertEqual(self.searches, [100, 100])

    def test_failed_join_counts_as_a_search_for_a_moment(self) -> None:
        site = self.start()
        self.assertIn("is reachable", self.warnings.pop())
        self.finish(site.confirm())
        self.wait(0.24)
        self.finish(site.when_written())
        self.assertEqual(self.searches, [])
        self.wait(0.02)
        self.finish(site.when_written())
        self.assertEqual(len(self.searches), 1)

    def test_first_consumer_opens_the_port_and_then_waits_for_a_search(self) -> None:
        def open_port() -> None:
            self.assertEqual(self.searches, [])
            self.shell.address = ADDRESS

        self.shell.open_port, self.contact_until = open_port, 101
        self.assertIs(self.site.start_receiving(), self.site)
        self.assertApproximates(self.clock.seconds(), 101, 0.03)
        self.site.start_receiving()
        self.assertEqual((self.searches, self.shell.address, self.shell.warns_if_alone), ([100], ADDRESS, False))

    def test_shell_defers_its_port_and_announces_it_once_it_is_open(self) -> None:
        steps = Mock()

        def create(shell: object, *_: object) -> None:
            steps.created()
            shell._listen_address = steps.address

        self.patch(site_node.PeerService, "__init__", create)
        for receives in True, False:
            site_node._SiteShell(self.clock, Mock(), receives)
            self.assertIs(steps.address.defers_port, not receives)
        site_node._SiteShell.open_port(shell := Mock())
        opening = call._listen_address.open_port(shell.connections.listener)
        self.assertEqual(
            shell.method_calls, [opening, call._on_address_changed(), call.discovery.stop(), call._advertise()]
        )


class WaitTests(SearchCase):
    def setUp(self) -> None:
        super().setUp()
        self.found = ["b"]

    def test_search_ends_at_once_if_no_dial_is_open(self) -> None:
        self.assert_takes(0, self.site.when_written())
        self.shell.core.meet_all.assert_called_once_with([OTHER], 100)

    def test_dial_to_a_known_receiver_gets_a_quarter_of_a_second(self) -> None:
        self.dialling_until = inf
        self.assert_takes(0.25, self.site.when_written())

    def test_that_grace_restarts_after_a_contact_and_may_pass_the_deadline(self) -> None:
        self.dialling_until, self.contact_until = inf, 104.7
        self.assert_takes(4.95, self.site.when_written())
        self.assertEqual(self.warnings, [])

    def test_silent_receiver_is_reported_just_before_its_handshake_times_out(self) -> None:
        self.contact_until = inf
        self.assert_takes(WORKERS.handshake_timeout - 0.25, self.site.when_written())
        self.assertIn("does not respond", self.warnings.pop())

    def test_silent_receiver_gets_the_grace_even_after_a_slow_lookup(self) -> None:
        self.shell.look_around, self.contact_until = lambda: self.clock.advance(6) or succeed([]), inf
        began = self.clock.seconds()
        self.finish(self.site.when_written())
        self.assertApproximates(self.clock.seconds() - began, 6.25, 0.03)

    def test_send_waits_for_its_write_before_and_after_a_search_and_reports_a_link_that_ends(self) -> None:
        self.node.when_written.side_effect = writes = [Deferred(), Deferred()]
        sending = Deferred.fromCoroutine(self.site.when_written())
        self.assertEqual(self.searches, [])
        writes[0].callback(None)
        self.assertEqual((self.searches, sending.called), ([100], False))
        self.neighbours = []
        writes[1].callback(None)
        self.successResultOf(sending)
        self.assertIn("is reachable", self.warnings.pop())


class PauseTests(SearchCase):
    def fail_search(self) -> None:
        """Let a search fail after a second."""
        self.contact_until = self.clock.seconds() + 1
        self.finish(self.site.when_written())
        self.assertEqual(["is reachable" in each for each in self.warnings], [True])
        self.warnings.clear()
        self.searches.clear()

    def test_process_with_a_link_or_a_port_does_not_search(self) -> None:
        for self.neighbours, self.shell.address in (["b"], NO_ADDRESS), ([], ADDRESS):
            self.finish(self.site.when_written())
        self.assertEqual((self.searches, self.warnings, self.node.when_written.call_count), ([], [], 2))

    def test_process_that_has_never_met_a_receiver_does_not_warn(self) -> None:
        self.has_met_peers = False
        self.finish(self.site.when_written())
        self.assertEqual((self.searches, self.warnings), ([100], []))

    def test_concurrent_sends_share_a_search_and_wait_for_it(self) -> None:
        self.contact_until = 101
        sends = [Deferred.fromCoroutine(self.site.when_written()) for _ in range(2)]
        self.assert_takes(1, sends[1])
        self.assertEqual((self.searches, sends[0].called), ([100], True))

    def test_sends_and_probes_neither_search_nor_warn_for_nine_times_the_failed_search(self) -> None:
        self.fail_search()
        self.clock.advance(8.8)
        self.finish(self.site.when_written())
        self.finish(self.site.probe([], 1))
        self.assertEqual((self.searches, self.warnings), ([], []))
        self.clock.advance(0.4)
        self.finish(self.site.probe([], 1))
        self.assertEqual(len(self.searches), 1)

    def test_search_that_fails_within_one_tick_of_the_clock_causes_no_pause(self) -> None:
        for _ in range(2):
            self.finish(self.site.when_written())
        self.assertEqual(self.searches, [100, 100])

    def test_only_a_new_link_ends_the_pause(self) -> None:
        self.fail_search()
        [on_change] = self.network.return_value.on_change.call_args.args
        for kind in [*(each for each in Kind if each is not Kind.LINK_UP), Kind.LINK_UP]:
            self.assertEqual(self.searches, [])
            on_change(Changed(kind, "b"))
            self.finish(self.site.when_written())
        self.assertEqual(len(self.searches), 1)

    def test_urgent_calls_share_only_a_search_that_has_just_failed(self) -> None:
        self.reply = succeed("b")
        for urgent in lambda: self.finish(self.site.confirm()), self.site.leave, lambda: self.site.ask_any(b"", "t", 2):
            self.clock.advance(20)
            self.fail_search()
            self.clock.advance(0.04)
            urgent()
            self.assertEqual(self.searches, [])
            self.clock.advance(0.02)
            urgent()
            self.assertEqual(len(self.searches), 1)
            self.warnings.clear()

    def test_leave_searches_only_for_unsent_messages_and_before_it_stops(self) -> None:
        stops = []
        self.network.return_value.stop = lambda: stops.append(len(self.searches))
        for messages in 0, 1:
            self.node.unsent.return_value = SimpleNamespace(messages=messages)
            self.site.leave()
        self.assertEqual(stops, [0, 1])


class RequestTests(SearchCase):
    def test_waiting_request_repeats_its_search_and_its_lookup_until_it_ends(self) -> None:
        refresh = self.internals.services.balancer.refresh
        self.contact_until = 100.2  # The pause after this search outlasts the test.
        self.clock.callLater(0.65, lambda: self.assertEqual((len(self.searches), refresh.call_count), (1, 0)))
        self.clock.callLater(0.75, lambda: self.assertEqual((len(self.searches), refresh.call_count), (2, 1)))
        self.clock.callLater(0.8, setattr, self, "found", ["b"])
        self.clock.callLater(1.3, self.reply.callback, "b")
        self.assertEqual(self.site.ask_any(b"task", "topic", 2), "b")
        self.assertEqual((len(self.searches), self.clock.getDelayedCalls()), (3, []))
        refresh.assert_called_once_with("topic")

    def test_request_does_not_wait_for_the_pause_after_its_own_failed_search(self) -> None:
        self.clock.callLater(0.4, setattr, self, "contact_until", 100.7)
        self.clock.callLater(1.2, self.reply.callback, "b")
        self.site.ask_any(b"task", "topic", 2)
        self.assertEqual(len(self.searches), 3)

    def test_probe_tells_which_requests_were_handled(self) -> None:
        self.node.ask_any.side_effect = [failed := fail(NoHandler()), succeed("b")]
        self.assertEqual(self.finish(self.site.probe([("a", b"1"), ("b", b"2")], 1)), [False, True])
        self.successResultOf(failed)  # Otherwise Twisted would log the error.
        self.assertEqual(self.node.ask_any.call_args_list, [call(b"1", "a", 1), call(b"2", "b", 1)])

    def test_delayed_call_runs_only_while_the_peer_does(self) -> None:
        calls = []

        async def record() -> None:
            calls.append(self.clock.seconds())
            raise NotRunning

        for seconds in 1, 2:
            self.site.call_later(seconds, record)
        self.clock.advance(1)
        self.node.running = False
        self.clock.advance(1)
        self.assertEqual(calls, [101])

    def test_broadcast_groups_runs_of_one_topic_and_waits_for_the_last(self) -> None:
        self.node.broadcast_all.side_effect = ["first", "second", "last"]
        self.assertEqual(self.site.broadcast([("a", b"1"), ("a", b"2"), ("b", b"2"), ("a", b"3")], 4), "last")
        self.assertEqual(self.node.broadcast_all.call_args_list[0], call([b"1", b"2"], "a"))


class ConfirmationTests(SearchCase):
    def setUp(self) -> None:
        super().setUp()
        no_host = NO_ADDRESS[0].encode().decode()  # A host from the wire is equal to the constant, but not identical.
        self.node.peers, self.neighbours = [peer("b1"), peer("c1"), peer("d1", no_host)], ["b1"]
        [self.on_messages] = self.network.return_value.on_messages.call_args.args

    def receive(self, topic: str, value: bytes, origin: str = "b1") -> None:
        self.on_messages([SimpleNamespace(topic=f"workers.{topic}", value=value, origin=origin, cursor=1)])

    def assert_waits_for(self, names: list[str], *arguments: object) -> None:
        confirming = Deferred.fromCoroutine(self.site.confirm(*arguments))
        token = self.node.broadcast.call_args.args[0].split()[0]
        for name in names:
            self.assertNoResult(confirming)
            self.receive("confirmation", token, name)
        self.successResultOf(confirming)
        self.assertEqual(self.site._barriers, {})

    def test_all_receivers_confirm_but_no_process_that_only_sends(self) -> None:
        self.assert_waits_for(["b1", "c1"])

    def test_process_with_the_prefix_confirms_even_if_its_port_is_not_known_yet(self) -> None:
        self.assert_waits_for(["d1"], "d")

    def test_close_asks_only_the_neighbours(self) -> None:
        self.assert_waits_for(["b1"], "", True)

    def test_departure_ends_the_wait_within_a_quarter_of_a_second(self) -> None:
        confirming = Deferred.fromCoroutine(self.site.confirm())
        self.node.peers = []
        self.assert_takes(0.25, confirming)

    def test_barrier_is_confirmed_only_by_the_process_with_its_prefix(self) -> None:
        self.node.broadcast.side_effect = NotRunning
        for topic, value in ("barrier", b"1 b"), ("confirmation", b"2"), ("barrier", b"3 a"):
            self.receive(topic, value)
        self.node.broadcast.assert_called_once_with(b"3", "workers.confirmation")
