"""Tests that invalid or excessive dictionary traffic neither corrupts nor overloads an honest peer."""

import base64
import zlib
from unittest import mock

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.cluster import DictionaryCluster
from twisted_p2p import AskError, DictionaryFull, KeyLocked
from twisted_p2p.nodes.dictionary import entry_exchange
from twisted_p2p.nodes.dictionary.lww_map import MAX_STAMP, PARTS, Entry, part_of
from twisted_p2p.nodes.dictionary.page_codec import PageBuilder, unpack
from twisted_p2p.nodes.pull.jobs import BadReply

TOPIC = "p2p.dictionary.d"


def page(value):
    """Encode any JSON value as a page."""
    return base64.b64encode(zlib.compress(msgspec.json.encode(value))).decode()


class HostileCase(SynchronousTestCase):
    """The fixture of `HostileTests`, which the long tests share."""

    def setUp(self):
        self.play = DictionaryCluster(2)
        self.honest, self.liar = self.play.nodes

    def write(self, value):
        self.liar.broadcast_prepared([self.liar.prepare(value, TOPIC, validates=False)])

    def ask(self, request):
        return self.play.network.result(self.liar.ask(self.honest.peer, request, TOPIC))


class HostileTests(HostileCase):
    """Peer 0 is honest, and peer 1 violates the protocol."""

    def test_broadcast_refuses_the_topic_of_a_dictionary(self):
        self.assertIn("reserved", str(self.assertRaises(ValueError, self.liar.broadcast, 1, TOPIC)))
        self.assertRaises(ValueError, self.liar.broadcast_all, [1], TOPIC)

    def test_invalid_broadcasts_are_ignored(self):
        bad = (1, "ab", [], [1], ["k"], ["k", "x", 1], ["k", -1, 1], ["k", 2**60, 1], ["k", True, 1], [["k"], 1, 1])
        for value in (*bad, ["k" * 2_000, 1, 1], ["", 1, 1], ["k", 1.5, 1], ["k", 1, "x" * 70_000], {"k": 1}):
            self.write(value)
        self.write(["good", 1, 2, "of a later version"])
        self.play.network.settle()
        self.assertEqual(dict(self.play[0]), {"good": 2})
        self.assertEqual(len(self.play.entries(0)), 1)

    def test_invalid_requests_are_refused_and_a_valid_one_still_succeeds(self):
        self.play.write(0, "a", 1)
        peer = self.liar.peer
        rows = [["k", 1, 0, 1]]
        pages = [
            page(1),
            page([]),
            page([["no peer"], rows]),
            page([[peer], [["k", 1, 5, 1]]]),
            page([[peer], [["k", 1, -1, 1]]]),
            page([[peer], [["k", MAX_STAMP + 1, 0, 1]]]),
            page([[peer], [["k" * 2_000, 1, 0, 1]]]),
            page([[peer], [["k", 1, 0, "x" * 70_000]]]),
            page([[peer], [[f"{n}" * 9, 1, 0, 1] for n in range(30_000)]]),
            "x",
            5,
            "eJwDAAAAAAE=",
        ]
        asked = [1, [], ["sums"], ["give", [1], ""]]
        asked += [["give", parts, "", 2**20] for parts in ([5_000], [-1], [1, 1], [2, 1], [*range(PARTS), 3])]
        for request in [*asked, *(["take", each] for each in pages)]:
            with self.assertRaisesRegex(AskError, "^Invalid dictionary (request|page)[.]$"):
                self.ask(request)
        self.assertEqual(len(self.play.entries(0)), 1)
        self.assertIsNone(self.ask(["take", page([[peer], rows])]))
        self.assertEqual(dict(self.play[0]), {"a": 1, "k": 1})

    def test_key_with_the_maximum_timestamp_raises_key_locked(self):
        """Other keys remain writable."""
        self.write(["a", MAX_STAMP, 2])
        self.play.network.settle()
        for _ in range(2):
            with self.assertRaises(KeyLocked):
                self.play[0]["a"] = 3
        self.play[0]["b"] = 4
        self.assertIsNotNone(self.play.converge())
        self.assertEqual(self.play.states(), [{"a": 2, "b": 4}] * 2)

    def test_false_claim_of_an_empty_complete_copy_does_not_mislead_a_newcomer(self):
        self.play.write(0, "ann", 1)
        self.play.network.advance(40)  # the logs expire
        answer = {"who": [True, "0" * 32]}
        self.liar.directs.set_internal_handler(TOPIC, lambda request: answer.get(str(request.message), [True, ""]))
        for _ in range(4):
            late = self.play.add()
            self.play.network.result(self.play[late].when_complete())
            self.assertEqual(dict(self.play[late]), {"ann": 1})

    def test_burst_of_gaps_causes_only_a_few_rounds(self):
        self.play.network.advance(5)
        there, asked = self.play.copy(0), []
        self.liar.directs.set_internal_handler(TOPIC, lambda request: asked.append(request.message) or [True, ""])
        for _ in range(500):
            there.replica.on_gap()
        self.play.network.advance(5)
        self.assertTrue(0 < len(asked) < 6, asked)

    def test_page_that_does_not_advance_ends_the_exchange(self):
        key = next(f"{n}" for n in range(10_000) if part_of(f"{n}") == 0)
        sums = base64.b64encode(b"\1" * 8 * PARTS).decode()
        packer = PageBuilder()
        packer.add(key, Entry(1, self.liar.peer, b"1"))
        for given in (
            [page([[], []]), 0, ""],
            [page([[], []]), 0, "x"],
            [packer.pack(), 0, "zz"],
            [packer.pack(), 5, "a"],
        ):
            asked = []

            def answer(request, given=given, asked=asked):
                if request.message == "who":
                    return None
                asked.append(request.message[0])
                return [True, sums] if request.message[0] == "sums" else given

            self.liar.directs.set_internal_handler(TOPIC, answer)
            replica = self.play.copy(0).replica
            source = self.honest.puller.source(entry_exchange.job_for(replica, "d"), self.liar.peer)
            self.assertRaises(
                BadReply, self.play.network.result, entry_exchange.ReplicaExchange(replica, source).pull()
            )
            self.assertEqual(asked, ["sums", "give"])

    def test_remote_writes_stop_at_twice_the_memory_limit(self):
        """The peer keeps working with the entries that it has."""
        first, second = self.play[0], self.play[1]
        self.play.copy(0).replica.memory_limit = 20_000
        for number in range(200):
            second[f"key {number:03}"] = "x" * 300
        self.play.network.settle()
        there = len(first)
        self.assertTrue(30 < there < 70, there)
        with self.assertRaises(DictionaryFull):
            first["more"] = 1
        first["key 000"] = 1  # a smaller value still fits
        del first["key 001"]
        second["key 002"] = 2
        self.play.network.advance(200)
        self.assertEqual((first["key 000"], first["key 002"], len(first)), (1, 2, there - 1))
        self.assertEqual(self.flushLoggedErrors(), [])
        with mock.patch.object(
            entry_exchange, "unpack", side_effect=AssertionError
        ):  # a full replica requests no pages
            self.play.network.result(first.when_complete())

    def test_largest_page_fits_in_one_response(self):
        for key in ("\x01" * 1_000, "語" * 340, "k" * 1_000):
            packer, number = PageBuilder(), 0
            while packer.add(f"{number:04}{key}", Entry(MAX_STAMP, f"{number:064x}", b'"%b"' % (b"%d" % number * 10))):
                number += 1
            text = packer.pack()
            self.assertLess(len(text), 250_000)
            self.assertEqual(len(unpack(text)), number)
        packer = PageBuilder()
        self.assertTrue(packer.add("\x01" * 1_024, Entry(MAX_STAMP, "a" * 64, b'"%b"' % (b"x" * 65_534))))
        self.assertEqual(len(unpack(packer.pack())), 1)
