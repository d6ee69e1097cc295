"""What the application of an expelled peer experiences: its calls fail with the reason, until it is readmitted."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from tests.nodes.members.club import Club, ClubCase
from twisted_p2p import JoinError, Kind, NotAMember
from twisted_p2p.core.actions import Changed
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.nodes.archive.client import ArchiveClient
from twisted_p2p.threaded.joining import JoinTracker


class ExpelledPeerCase(ClubCase):
    def setUp(self) -> None:
        self.club = Club()
        self.club.add("bob", "eve")
        self.eve = self.club["eve"]

    def expel(self) -> None:
        self.club["ann"].expel("eve")
        self.club.run(0.1)


class CallTests(ExpelledPeerCase):
    def setUp(self) -> None:
        super().setUp()
        club, eve, bob = self.club, self.eve, self.club["bob"]
        bob.on_direct(lambda _: Deferred())
        self.patch(ArchiveClient, "archives", lambda _: [bob.peer])
        file, own = club.network.result(bob.share(b"secret")), club.network.result(eve.share(b"own"))
        bob.unshare(file)
        message = club.network.result(eve.broadcast("x"))
        self.calls: dict[str, Callable[[], Deferred[Any]]] = {
            "send": lambda: eve.send(bob.peer, 1),
            "ask": lambda: eve.ask(bob.peer, 1),
            "ask_all": lambda: eve.ask_all(1),
            "ask_stream": lambda: Deferred.fromCoroutine(eve.ask_stream(bob.peer, 1).next_batch()),
            "who_has": lambda: eve.who_has(message),
            "who_has of a file": lambda: eve.who_has(own),
            "fetch": lambda: eve.fetch(file),
            "when_caught_up": eve.when_caught_up,
            "when_complete": lambda: eve.dictionary("d").when_complete(),
            "all_messages": lambda: Deferred.fromCoroutine(eve.all_messages().next_batch()),
        }

    def assert_all_failed(self, calls: dict[str, Deferred[Any]]) -> None:
        outcomes = dict.fromkeys(calls, "pending")
        for name, call in calls.items():
            call.addBoth(lambda result, name=name: outcomes.update({name: repr(getattr(result, "value", result))}))
        for name, outcome in outcomes.items():
            self.assertRegex(outcome, r"^NotAMember\(.*the founder expelled it. To return", name)

    def test_new_calls_that_need_other_peers_fail_at_once(self) -> None:
        self.expel()
        calls = {name: call() for name, call in self.calls.items()}
        self.club.run(0.01)
        self.assert_all_failed(calls)

    def test_pending_calls_fail_when_the_notice_arrives(self) -> None:
        self.club["ann"].expel("eve")
        pending = {name: call() for name, call in self.calls.items()}
        self.club.run(0.1)
        self.assert_all_failed(pending)

    def test_call_that_a_member_cancels_fails_with_cancelled_error(self) -> None:
        call = self.calls["ask"]()
        call.cancel()
        self.failureResultOf(call, CancelledError)

    def test_unproven_notice_fails_no_call_while_the_peer_has_neighbours(self) -> None:
        club = Club()
        tom = club.start("tom")
        club.run()
        club.peers["tom"].core.member_enforcer.expulsion = Changed(Kind.EXPELLED, self.eve.peer, reason="expelled")
        club.network.result(tom.when_caught_up())
        club.kill("ann")
        club.run(60)
        self.failureResultOf(tom.when_caught_up(), NotAMember)


class JoinTests(ExpelledPeerCase):
    def join(self, line: str) -> Deferred[None]:
        """Join as `Network.join_network` does."""
        tracker = JoinTracker(self.eve, self.eve.shell.clock)
        self.eve.on_change(tracker.on_change)
        return tracker.join(read_invitation(line), 30.0)

    def test_join_with_the_old_invitation_fails_without_waiting_for_the_timeout(self) -> None:
        self.expel()
        joined = self.join(self.club.lines["eve"])
        self.club.run(1)
        self.assertIn("expelled", str(self.failureResultOf(joined, JoinError).value))

    def test_join_with_a_new_invitation_succeeds_only_once_a_member_has_admitted_the_peer(self) -> None:
        self.expel()
        joined = self.join(self.club.invite("eve"))
        self.assertNoResult(joined)
        self.club.network.result(joined, 1)
        self.club.run(1)
        self.assertEqual(self.club.member_names("bob"), ["ann", "bob", "eve"])
        self.club["bob"].on_direct(lambda _: "answer")
        self.assertEqual(self.club.network.result(self.eve.ask(self.club["bob"].peer, 1)), "answer")
        self.club.network.result(self.eve.when_caught_up(), 3)
        self.assertNotEqual(self.eve.connections, [])
