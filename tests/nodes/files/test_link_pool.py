"""Tests for the pool of piece links, and for which fetches share a link."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.errors import PeerAway
from twisted_p2p.nodes.files.link_pool import (
    BLOCKED_TIME,
    DIAL_ROUND_TRIPS,
    LINGER_TIME,
    MAX_DEDICATED_LINKS,
    MAX_LINKLESS_FETCHES,
    MAX_SHARED_LINK_FILE_SIZE,
    MIN_DIAL_WAIT,
    SMALL_FILE_SIZE,
    PieceLinkPool,
)

PEER = "a" * 64


class FakePieceLink:
    """A fake piece link."""

    def __init__(self, relay="") -> None:
        self.peer, self.relay = PEER, relay
        self.has_ended = self.is_doubted = False
        self.proposals = dict[str, int]()

    def doubt(self) -> None:
        self.is_doubted = True

    def end(self) -> None:
        self.has_ended = True


class PieceLinkPoolTests(SynchronousTestCase):
    """The test case acts as `PieceLinks`, and controls when each link opens."""

    def setUp(self) -> None:
        self.clock, self.opening = Clock(), list[Deferred[Any]]()
        self.connections = PieceLinkPool(self.clock, self, self.ask, lambda peer: self.can_dial)  # type: ignore[arg-type]
        self.can_dial = True

    def ask(self, *_: Any) -> Deferred[Any]:
        return succeed(True)

    def open(self, peer: str, is_dialled: bool) -> Deferred[Any]:
        """Stand in for `PieceLinks.open`."""
        self.assertEqual(is_dialled, self.can_dial)
        self.opening.append(Deferred())
        return self.opening[-1]

    def fetch(self, file: str, size: int | None) -> Deferred[Any]:
        self.connections.acquire(PEER)
        return Deferred.fromCoroutine(self.connections.open(PEER, file, size))

    def test_stop_cancels_the_linger_timer(self) -> None:
        for file in "ab":
            self.fetch(file, 1)
            self.connections.release(PEER, file, None)
        self.connections.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_stop_cancels_a_shared_link_that_is_still_opening(self) -> None:
        waiting = self.fetch("f", 2 * SMALL_FILE_SIZE)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.connections.release(PEER, "f", None)
        self.clock.advance(LINGER_TIME)
        self.assertFalse(self.opening[0].called)
        self.connections.stop()
        self.assertTrue(self.opening[0].called)

    def test_all_open_links_of_a_peer_that_may_have_moved_are_doubted(self) -> None:
        links = [FakePieceLink(), FakePieceLink()]
        for link, size in zip(links, (2 * SMALL_FILE_SIZE, None), strict=True):
            self.fetch(f"{size}", size)
            self.opening.pop().callback(link)
        self.fetch("still opening", None)
        for peer in "stranger", PEER:
            self.connections.doubt(peer)
            self.assertEqual([link.is_doubted for link in links], [peer == PEER] * 2)
        self.opening.pop().errback(PeerAway())

    def test_medium_files_share_one_link_that_closes_after_the_linger_time(self) -> None:
        for self.can_dial in (True, False):
            waiting = [self.fetch(f"{number}", 3 * SMALL_FILE_SIZE) for number in range(30)]
            self.opening.pop().callback(link := FakePieceLink())
            self.assertEqual(self.opening, [])
            self.assertEqual({self.successResultOf(each) for each in waiting}, {link})
            for number in range(30):
                self.connections.release(PEER, f"{number}", link)  # type: ignore[arg-type]
            self.assertIs(self.successResultOf(self.fetch("x", 5)), link)
            self.clock.advance(LINGER_TIME)
            self.assertFalse(link.has_ended)
            self.connections.release(PEER, "x", link)  # type: ignore[arg-type]
            self.clock.advance(LINGER_TIME)
            self.assertTrue(link.has_ended)
            self.assertEqual((self.connections._peers, self.clock.getDelayedCalls()), ({}, []))

    def test_small_files_get_a_link_only_when_many_are_fetched(self) -> None:
        for _ in range(MAX_LINKLESS_FETCHES):
            self.assertIsNone(self.successResultOf(self.fetch("f", SMALL_FILE_SIZE)))
        waiting = self.fetch("f", SMALL_FILE_SIZE)
        self.opening.pop().callback(link := FakePieceLink())
        self.assertIs(self.successResultOf(waiting), link)

    def test_large_files_get_dedicated_links_up_to_the_limit_and_then_share_one(self) -> None:
        films = [self.fetch(f"{number}", 2 * MAX_SHARED_LINK_FILE_SIZE) for number in range(MAX_DEDICATED_LINKS + 2)]
        links = list[FakePieceLink]()
        for _ in range(MAX_DEDICATED_LINKS + 1):
            # Links to one peer are opened one at a time.
            [opening] = self.opening
            self.opening.clear()
            links.append(FakePieceLink())
            opening.callback(links[-1])
        self.assertEqual([self.successResultOf(film) for film in films], [*links, links[-1]])
        self.connections.release(PEER, "0", links[0])  # type: ignore[arg-type]
        self.assertEqual([link.has_ended for link in links], [True, False, False])

    def test_cancelled_fetch_does_not_abort_the_link_that_others_wait_for(self) -> None:
        """If the link fails to open, the waiting fetches continue without it, and a later fetch retries."""
        first, second, film = (
            self.fetch("a", 2 * SMALL_FILE_SIZE),
            self.fetch("b", 2 * SMALL_FILE_SIZE),
            self.fetch("c", None),
        )
        for each in (first, film):
            each.cancel()
            self.failureResultOf(each, CancelledError)
        self.opening.pop().errback(PeerAway())
        self.assertIsNone(self.successResultOf(second))
        again = self.fetch("c", None)
        self.opening.pop().callback(link := FakePieceLink())
        self.assertIs(self.successResultOf(again), link)

    def test_link_that_opens_after_its_last_fetch_has_ended_is_closed(self) -> None:
        waiting = self.fetch("a", 3 * SMALL_FILE_SIZE)
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        self.connections.release(PEER, "a", None)
        self.opening.pop().callback(link := FakePieceLink())
        self.assertTrue(link.has_ended)

    def test_peer_that_declines_to_dial_is_not_awaited(self) -> None:
        self.can_dial, self.connections.ask_to_dial = False, lambda *_: succeed(False)
        self.assertEqual((self.successResultOf(self.fetch("a", None)), self.opening.pop().called), (None, True))

    def test_shared_link_stays_open_for_a_fetch_that_starts_within_the_linger_time(self) -> None:
        self.fetch("a", MAX_SHARED_LINK_FILE_SIZE)
        self.opening.pop().callback(link := FakePieceLink())
        link.proposals["a"] = 1
        self.connections.release(PEER, "a", link)
        self.assertIs(self.successResultOf(self.fetch("b", 1)), link)
        self.clock.advance(LINGER_TIME)
        self.assertEqual((link.has_ended, link.proposals), (False, {}))


class HiddenHolderTests(SynchronousTestCase):
    """The holder is behind NAT and has a relay, and the local peer is publicly reachable."""

    def setUp(self):
        self.clock, self.reply, self.opening = Clock(), Deferred(), {}
        self.pool = PieceLinkPool(self.clock, self, lambda *_: self.reply, lambda peer: True, lambda peer: True)
        self.pool.acquire(PEER)
        self.link = Deferred.fromCoroutine(self.pool.open(PEER, "f", None))

    def first_dial_of_the_next_link(self):
        self.reply, self.opening = Deferred(), {}
        self.link = Deferred.fromCoroutine(self.pool.open(PEER, "g", None))
        [dial] = self.opening
        return dial

    def open(self, peer, is_dialled):
        self.opening["ours" if is_dialled else "theirs"] = opening = Deferred()
        return opening

    def assert_falls_back_after(self, seconds):
        self.clock.advance(seconds - 0.125)
        self.assertEqual([*self.opening], ["theirs"])
        self.clock.advance(0.125)
        self.assert_uses("ours")

    def assert_uses(self, dial):
        self.opening[dial].callback(link := FakePieceLink("a relay" if dial == "ours" else ""))
        self.assertIs(self.successResultOf(self.link), link)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_holder_that_dials_is_not_dialled(self):
        self.reply.callback(True)
        self.assert_uses("theirs")
        self.assertNotIn("ours", self.opening)
        self.assertEqual(self.first_dial_of_the_next_link(), "theirs")

    def test_holder_that_has_needed_a_circuit_is_not_asked_again_for_a_while(self):
        self.reply.callback(True)
        self.assert_falls_back_after(MIN_DIAL_WAIT)
        self.clock.advance(BLOCKED_TIME - 1)
        self.assertEqual(self.first_dial_of_the_next_link(), "ours")
        self.opening["ours"].errback(PeerAway())
        self.assertIsNone(self.successResultOf(self.link))
        self.clock.advance(1)
        self.assertEqual(self.first_dial_of_the_next_link(), "theirs")

    def test_late_dial_replaces_the_circuit_and_further_unexpected_links_are_closed(self):
        self.reply.callback(True)
        self.clock.advance(MIN_DIAL_WAIT)
        circuit, late, surplus = links = FakePieceLink("a relay"), FakePieceLink(), FakePieceLink()
        self.opening["ours"].callback(circuit)
        self.pool.on_late_link(late)
        self.pool.on_late_link(surplus)
        self.assertEqual([link.has_ended for link in links], [True, False, True])
        self.assertIs(self.successResultOf(Deferred.fromCoroutine(self.pool.open(PEER, "h", None))), late)
        self.assertEqual(self.first_dial_of_the_next_link(), "theirs")

    def test_holder_that_declines_is_dialled_at_once(self):
        self.reply.callback(False)
        self.assert_uses("ours")

    def test_holder_that_does_not_reply_is_dialled(self):
        self.reply.errback(PeerAway())
        self.assert_uses("ours")

    def test_near_holder_has_the_minimum_time_to_dial(self):
        self.reply.callback(True)
        self.assert_falls_back_after(MIN_DIAL_WAIT)

    def test_distant_holder_has_some_round_trips_to_dial(self):
        self.clock.advance(0.5)
        self.reply.callback(True)
        self.assert_falls_back_after(DIAL_ROUND_TRIPS * 0.5)
