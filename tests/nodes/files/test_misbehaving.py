"""The table of misbehaving peers, against look-ups, piece lists, pieces and receipts."""

import random
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.files.peers import HUGE_CLAIM, JUNK, dialect_of, files_of, honest_reply, intercept
from tests.nodes.pull.misbehaviours import MISBEHAVIOURS, Misbehaviour
from twisted_p2p import NoAnswer, Node
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork

DATA = random.Random(0).randbytes(2 * MIN_PIECE_SIZE + 1_000)
STAGES = {
    "look-up": lambda request: "part" not in request,
    "piece list": lambda request: request.get("part") == "list",
    "pieces": lambda request: isinstance(request.get("part"), int),
}


class MisbehavingHolderCase(SynchronousTestCase):
    """The set-up and helpers of the quick and the long `MisbehavingHolderTests`."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.fetcher, self.healthy, self.faulty = (self.network.node() for _ in range(3))
        self.network.settle()

    def share(self, data: bytes, *nodes: Node) -> dict[str, Any]:
        shared: list[dict[str, Any]] = [self.network.result(node.share(data)) for node in nodes]
        return shared[0]

    def start_fetch(self, file: Any) -> None:
        """Start a fetch that lasts until the end of the test."""
        self.addCleanup(
            self.fetcher.fetch(file, timeout=None).addErrback(lambda each: each.trap(CancelledError)).cancel
        )

    def delay_lookups(self, node: Node) -> None:
        """Make a node the last holder that the fetcher learns of."""

        def late(request: Any) -> Any:
            if "part" not in request:
                return pause(self.network.world, 0.3).addCallback(lambda _: honest_reply(node, request))
            return None

        intercept(node, late)

    def misbehave(self, behaviour: Misbehaviour, stage: str) -> None:
        """Make the faulty node misbehave in one stage of a fetch."""
        node = self.faulty

        def reply(peer: Any, request: Any) -> Any:
            return behaviour.reply(peer, request) if STAGES[stage](request) else peer.honest(request)

        Misbehaviour(behaviour.name, reply).install(self.network, node, dialect_of(node))


class MisbehavingHolderTests(MisbehavingHolderCase):
    """A fetcher, a healthy peer and a faulty one."""

    def test_faulty_peer_gets_no_receipt_and_hides_none(self) -> None:
        """`who_has` counts the healthy holder, and not the faulty peer that lacks the file."""
        for behaviour in MISBEHAVIOURS:
            with self.subTest(behaviour=behaviour.name):
                self.setUp()
                file = self.share(DATA, self.healthy, self.fetcher)
                behaviour.install(self.network, self.faulty, dialect_of(self.faulty))
                receipt = self.network.result(self.fetcher.who_has(file, timeout=5))
                self.assertEqual((receipt.has, receipt.waiting), ((self.healthy.peer,), (self.faulty.peer,)))

    def test_stalled_holder_delays_one_file_of_many(self) -> None:
        """A holder that replies first but never sends a piece is not used for each file."""
        files = [self.share(b"%d" % number, self.healthy, self.faulty) for number in range(50)]
        requests = intercept(self.faulty, lambda request: Deferred() if STAGES["pieces"](request) else None)
        self.delay_lookups(self.healthy)
        for number, file in enumerate(files):
            self.assertEqual(self.network.result(self.fetcher.fetch(file)), b"%d" % number)
        self.assertEqual(sum(map(STAGES["pieces"], requests)), 1)

    def test_stalled_transfers_do_not_block_lookup_of_another_file(self) -> None:
        """Sixty fetches wait for a stalled peer, and a file of another peer arrives at once."""
        photos = [self.share(b"%d" % number, self.faulty) for number in range(61)]
        self.network.result(self.fetcher.fetch(photos.pop()))
        intercept(self.faulty, lambda request: Deferred() if "part" in request else None)
        for photo in photos:
            self.start_fetch(photo)
        self.network.advance(2)
        self.assertEqual(self.network.result(self.fetcher.fetch(self.share(b"note", self.healthy)), limit=2), b"note")

    def test_huge_claim_is_not_read_beside_a_smaller_one(self) -> None:
        """A peer that claims 16 TiB for each id is not asked for its 32 MiB list, although it replies first."""
        files = [self.share(b"%d" % number, self.healthy)["file"] for number in range(20)]
        requests = intercept(self.faulty, lambda request: JUNK if "part" in request else HUGE_CLAIM)
        self.delay_lookups(self.healthy)
        for number, file in enumerate(files):
            self.assertEqual(self.network.result(self.fetcher.fetch(file)), b"%d" % number)
        self.assertEqual([request for request in requests if "part" in request], [])

    def test_huge_lists_of_one_peer_are_read_one_at_a_time(self) -> None:
        """Twenty fetches of unknown ids buffer one unverified list, not twenty."""
        requests = intercept(self.faulty, lambda request: Deferred() if "part" in request else HUGE_CLAIM)
        for number in range(20):
            self.start_fetch(f"{number:064x}")
        self.network.advance(20)
        self.assertEqual(sum("part" in request for request in requests), 1)

    def test_holder_that_always_fails_halfway_does_not_postpone_timeout_for_ever(self) -> None:
        """Bytes that never become a piece stop counting as progress."""
        file = self.share(bytes(MIN_PIECE_SIZE), self.faulty)
        intercept(self.faulty, lambda request: honest_reply(self.faulty, {}) if request.get("from") else None)
        self.assertRaises(NoAnswer, self.network.result, self.fetcher.fetch(file), limit=120)

    def test_rejected_holder_is_used_again_beside_a_stalled_one(self) -> None:
        """A holder that sent corrupt pieces for a while is not excluded for ever."""
        file = self.share(DATA, self.healthy, self.faulty)
        intercept(self.faulty, lambda request: Deferred() if STAGES["pieces"](request) else None)
        intercept(self.healthy, lambda request: "AAAA" if STAGES["pieces"](request) else None)
        fetching = self.fetcher.fetch(file, timeout=None)
        self.network.advance(20)
        self.assertNoResult(fetching)
        intercept(self.healthy)
        self.assertEqual(self.network.result(fetching, limit=150), DATA)

    def test_cancelling_in_progress_callback_stops_all_requests(self) -> None:
        """A fetch that its own callback cancels leaves no job and no search behind."""
        file = self.share(DATA, self.healthy)
        fetching: Deferred[Any] = self.fetcher.fetch(file, progress=lambda _: fetching.cancel())
        self.network.advance(1)
        self.failureResultOf(fetching)
        requests = intercept(self.healthy)
        self.network.advance(60)
        self.assertEqual((requests, files_of(self.fetcher).puller.health.running), ([], {}))
