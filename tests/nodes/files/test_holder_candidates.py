"""Tests for choosing among the holders of a file, and for batching look-ups into polls."""

from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.coroutines import started
from twisted_p2p.core.files.piece_selector import SLOW_PIECE_TIMEOUT
from twisted_p2p.errors import NotRunning
from twisted_p2p.nodes.files.holder_candidates import HUGE_FILE_SIZE, MAX_WASTED_TRANSFERS, NO_DATA, HolderCandidates
from twisted_p2p.nodes.files.jobs import MAX_CONNECTED_HOLDERS, Holding, LookupReply
from twisted_p2p.nodes.files.lookup_batches import FilePolls
from twisted_p2p.nodes.files.serving import MORE, MORE_MAX
from twisted_p2p.nodes.pull.jobs import BadReply, NotHeld, Unavailable


class FakePuller:
    """Knows which peers are gone or penalised, and records polls."""

    def __init__(self):
        self.gone, self.penalised, self.polls = {"own"}, set(), []
        self.sources = SimpleNamespace(is_penalised=lambda feature, peer: peer in self.penalised)

    def is_live(self, peer):
        return peer not in self.gone

    def poll(self, job, request, kind, on_reply):
        self.polls.append(SimpleNamespace(request=request, reply=on_reply, done=Deferred()))
        return self.polls[-1].done


class HolderCandidatesTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.puller, self.readers, self.closed, self.postponements = Clock(), FakePuller(), {}, [], []
        self.holders = HolderCandidates(
            self.clock, self.puller, "own", None, self.connect, lambda: self.postponements.append(None), set()
        )

    def connect(self, peer, size, on_bytes):
        self.readers[peer] = SimpleNamespace(on_bytes=on_bytes, close=lambda: self.closed.append(peer))
        return self.readers[peer]

    def add(self, *peers, size=10):
        for peer in peers:
            self.holders.add(peer, Holding(size, 1))

    def use(self, peer):
        """Start a transfer from `peer`, and return the Deferred that ends it. Its result is the raised error."""
        transfer, outcome = Deferred(), []
        running = started(self, self.holders.use(lambda *_: transfer, SimpleNamespace(peer=peer)))
        running.addErrback(lambda failure: outcome.append(failure.type))
        return SimpleNamespace(finish=transfer.callback, fail=transfer.errback, errors=outcome)

    def test_live_holders_of_the_right_size_are_usable_with_the_smallest_claim_first(self):
        self.add("large", size=2_000)
        self.add("own", "small", "gone")
        self.puller.gone.add("gone")
        self.assertEqual(self.holders.usable(), ["own", "small", "large"])
        self.holders.size = 10
        self.assertEqual(self.holders.usable(), ["own", "small"])
        wrong = "it reports a size of 2,000 bytes instead of 10"
        self.assertEqual(self.holders.reasons(), {"large": wrong, "own": NO_DATA, "small": NO_DATA})

    def test_connection_stays_open_until_a_failure_or_the_end(self):
        self.add("own", "a", "unused")
        for peer in "own", "a":
            self.use(peer).finish(None)
        reader = self.readers["a"]
        self.use("a").fail(Unavailable("slow"))
        self.assertEqual((self.readers["a"], self.closed, self.holders.active), (reader, ["a"], {}))
        self.holders.close()
        self.assertEqual((self.closed, self.holders.used), (["a", "own"], ["a"]))

    def test_kind_of_failure_decides_whether_a_holder_stays_usable_and_is_blamed(self):
        for error, raised, is_usable, is_blamed in (
            (CancelledError(), CancelledError, True, False),
            (Unavailable("cause"), Unavailable, True, True),
            (NotHeld("cause"), Unavailable, False, False),
            (BadReply("cause"), BadReply, False, True),
        ):
            self.setUp()
            self.add("a", "b")
            transfer = self.use("a")
            transfer.fail(error)
            self.assertEqual((transfer.errors, "a" in self.holders.usable()), ([raised], is_usable))
            self.assertEqual("cause" in self.holders.reasons().get("a", ""), is_blamed)
            self.assertEqual(self.holders.has_rejected, raised is BadReply)
            self.add("a")
            self.assertEqual(self.holders.usable(), ["a", "b"] if is_usable else ["b", "a"])

    def test_rejected_holder_is_avoided_while_penalised_until_it_delivers_a_piece(self):
        self.add("a", "b")
        self.use("a").fail(BadReply("wrong"))
        self.add("a")
        self.puller.penalised |= {"a", "b"}
        self.assertEqual(self.holders.usable(), ["b"])
        self.holders.on_piece("a")
        self.assertEqual((self.holders.usable(), self.holders.reasons()["a"]), (["b", "a"], NO_DATA))

    def test_huge_claim_is_used_after_a_poll_by_one_fetch_at_a_time_unless_the_size_is_known(self):
        self.add("limit", size=HUGE_FILE_SIZE)
        self.add("huge", size=HUGE_FILE_SIZE + 1)
        self.assertEqual(self.holders.usable(), ["limit"])
        self.holders.is_polled = True
        transfer = self.use("huge")
        self.assertEqual((self.holders.usable(), self.holders.huge_lists), (["limit", "huge"], {"huge"}))
        transfer.finish(None)
        self.assertEqual(self.holders.usable(), ["limit", "huge"])
        for obstacles in self.holders.huge_lists, self.puller.penalised:
            obstacles.add("huge")
            self.assertEqual(self.holders.usable(), ["limit"])
            obstacles.clear()
        self.holders.size, self.holders.is_polled = HUGE_FILE_SIZE + 1, False
        self.assertEqual(self.holders.usable(), ["huge"])

    def test_slowest_holder_is_evicted_only_if_it_has_stalled_and_all_slots_are_in_use(self):
        peers = [f"{number}" for number in range(MAX_CONNECTED_HOLDERS)]
        for count, delay, evicted in (-1, 0, set()), (None, -0.5, set()), (None, 0, {"1"}):
            self.setUp()
            self.clock.advance(100)
            self.add(*peers, "new")
            transfers = [self.use(peer) for peer in peers[:count]]
            self.clock.advance(SLOW_PIECE_TIMEOUT + delay)
            self.readers["0"].on_bytes()
            transfers.append(self.use("new"))
            self.assertEqual({*peers} - {*self.holders.usable()}, evicted)

    def test_bytes_postpone_the_timeout_until_too_many_transfers_were_wasted_since_the_last_piece(self):
        self.add("a")
        for _ in range(2):
            for _ in range(MAX_WASTED_TRANSFERS + 2):
                self.use("a").fail(Unavailable("no bytes"))
                transfer = self.use("a")
                self.readers["a"].on_bytes()
                transfer.fail(Unavailable("some bytes"))
            self.readers["a"].on_bytes()
            self.holders.on_piece("a")
        self.assertEqual(len(self.postponements), 2 * MAX_WASTED_TRANSFERS)


class FilePollsTests(SynchronousTestCase):
    def setUp(self):
        self.puller, self.found = FakePuller(), []
        self.batches, self.polls = FilePolls(self.puller), self.puller.polls

    def find(self, file):
        return started(self, self.batches.find(file, lambda *claim: self.found.append((file, *claim))))

    def test_files_queued_during_a_poll_share_the_next_up_to_the_limit(self):
        files = [f"{number}" for number in range(MORE_MAX + 3)]
        lookups = [self.find(file) for file in (*files, "1")]
        for poll in self.polls:
            poll.done.callback(None)
        self.assertEqual(
            [poll.request for poll in self.polls],
            [
                {"file": "0", "growing": True},
                {"file": "1", "growing": True, MORE: files[2:-1]},
                {"file": files[-1], "growing": True},
            ],
        )
        self.assertEqual({*map(self.successResultOf, lookups)}, {False})

    def test_each_lookup_gets_its_own_claims_and_those_of_penalised_peers_last(self):
        lookups = [self.find(file) for file in "abcd"]
        self.polls[0].done.callback(None)
        self.puller.penalised.add("bad")
        self.polls[1].reply("bad", LookupReply(7, 1))
        self.polls[1].reply("good", LookupReply(more=[(1, 9, 1), (2, 5, 1)]))
        self.assertEqual(self.found, [("d", "good", Holding(9, 1))])
        self.polls[1].done.callback(None)
        self.assertEqual(self.found[1:], [("b", "bad", Holding(7, 1))])
        self.assertEqual([*map(self.successResultOf, lookups)], [False, True, False, True])

    def test_poll_is_cancelled_with_its_last_lookup_and_a_cancelled_lookup_is_not_sent(self):
        first, *shared = map(self.find, "abc")
        self.polls[0].done.callback(None)
        dropped, last = map(self.find, "de")
        for lookup in dropped, *shared:
            self.assertEqual(len(self.polls), 2)
            lookup.cancel()
            self.failureResultOf(lookup, CancelledError)
        self.assertEqual(self.polls[2].request, {"file": "e", "growing": True})
        self.assertNoResult(last)
        self.assertFalse(self.successResultOf(first))

    def test_failure_reaches_the_lookups_and_no_poll_follows_a_stop(self):
        first, _ = map(self.find, "ab")
        self.batches.stop()
        self.polls[0].done.errback(NotRunning())
        self.failureResultOf(first, NotRunning)
        self.assertEqual(len(self.polls), 1)

    def test_direct_reply_without_a_size_is_invalid(self):
        self.assertRaises(BadReply, LookupReply().holding)
