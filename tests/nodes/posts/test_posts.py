"""Posts reach only their recipient, and bad envelopes become gaps. `test_receipts.py` tests `who_has`."""

import pickle
import re
import sys
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p import LAN, CannotPost, Gap, InvalidMessage, MessageTooBig, NotRunning
from twisted_p2p.core.actions import MessageGap
from twisted_p2p.core.directory import membership
from twisted_p2p.core.directory.metadata import POST_TOPIC
from twisted_p2p.nodes.codec.messages import as_early, as_repeated, with_offset
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.posts.envelopes import Envelopes
from twisted_p2p.nodes.pubsub import queue
from twisted_p2p.store import identity
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.testing import MemoryNetwork, make_message

SPECIFICATION = Path(__file__).parents[3] / "docs/internals/protocol/posts.md"


def shown(items):
    return [each.reason if isinstance(each, Gap) else each.value for each in items]


class PostCase(SynchronousTestCase):
    """Ann posts to Bob. Cat carries the posts, and is the genesis."""

    config, real_keys = LAN, False

    def setUp(self):
        self.network, self.log = MemoryNetwork(config=self.config, real_keys=self.real_keys), logged(self)
        self.cat, self.ann, self.bob = (self.network.node() for _ in range(3))
        self.network.settle()

    def post(self, value="tea", topic="mail", **options):
        sent = self.network.result(self.ann.post(self.bob.id, value, topic, **options))
        self.network.advance(0.5)
        return sent

    def listen(self, node, **options):
        items = []
        node.on_message(items.append, **options)
        node.on_gap(items.append)
        return items

    def read(self, node, **options):
        async def read():
            return [each async for each in node.messages(after=0, timeout=0, **options)]

        return self.network.result(read())

    def restart(self, node):
        if node.running:
            self.network.kill(node)
        node = self.network.restart(node)
        self.network.advance(5)
        return node

    def seal(self, value=b"1", topic="mail", node=None):
        return internals_of(node or self.ann).posts.envelopes.seal_post(self.bob.id, topic, value, False)

    def send_raw(self, node, *envelopes):
        encoder = internals_of(node).encoder
        prepared = [encoder.prepare(each, 1.0, POST_TOPIC) for each in envelopes]
        self.network.result(node.broadcast_prepared(prepared))
        self.network.advance(0.5)
        return prepared[-1].id

    def warnings(self, text):
        return [each for each in texts(self.log) if text in each]


class DeliveryTests(PostCase):
    def test_post_reaches_each_kind_of_reader_in_order_with_broadcasts(self):
        each, batches, subscribed = self.listen(self.bob), [], []
        self.bob.on_messages(batches.extend)
        self.bob.subscribe("*", subscribed.append)
        self.ann.broadcast(1, "news")
        self.ann.post(self.bob.id, {"a": 2}, "mail")
        self.ann.post(self.bob.id, b"\0three", "mail")
        self.ann.broadcast(4, "news")
        self.network.advance(1)
        expected = [
            (1, "news", ""),
            ({"a": 2}, "mail", self.bob.id),
            (b"\0three", "mail", self.bob.id),
            (4, "news", ""),
        ]
        for found in each, batches, subscribed, self.read(self.bob):
            self.assertEqual([(message.value, message.topic, message.to) for message in found], expected)
        self.assertEqual(shown(self.read(self.bob, topic="news")), [1, 4])

    def test_bystander_sees_nothing_and_its_log_has_no_plain_text(self):
        items, checked = self.listen(self.cat), []
        self.cat.validate(checked.append)
        self.post("secret value", "secret-topic")
        self.assertEqual((items, checked, self.read(self.cat), self.read(self.cat, topic=POST_TOPIC)), ([],) * 4)
        lines = b"".join(entry.line for entry in self.cat.shell.core.log.entries(0, 2**20))
        self.assertEqual((lines.count(POST_TOPIC.encode()), b"secret" in lines), (2, False))

    def test_sender_gets_its_post_only_with_own(self):
        others, own = self.listen(self.ann), self.listen(self.ann, own=True)
        sent = self.post()
        self.assertEqual((others, self.read(self.ann)), ([], []))
        for found in own, self.read(self.ann, own=True):
            self.assertEqual([(each.id, each.value, each.to) for each in found], [(sent, "tea", self.bob.id)])

    def test_late_and_resumed_consumers_get_the_post(self):
        self.bob.subscribe("other")
        self.post()
        first = self.network.result(anext(self.bob.subscribe("mail")))
        again = self.network.result(anext(self.restart(self.bob).subscribe("mail")))
        self.assertEqual(
            [(each.to, each.repeated) for each in (first, again)], [(self.bob.id, False), (self.bob.id, True)]
        )

    def test_post_works_in_a_group_and_stays_there(self):
        ann, bob = (node.group("team") for node in (self.ann, self.bob))
        for group in ann, bob:
            group.startService()
            self.network.result(group.join_network())
        inside, outside = self.listen(bob), self.listen(self.bob)
        receipt = self.network.result(ann.who_has(self.network.result(ann.post(bob.id, "tea"))))
        self.assertEqual((shown(inside), outside, receipt.has), (["tea"], [], (bob.id,)))

    def test_reply_waits_for_the_message_that_it_names(self):
        questions, items = self.listen(self.ann), self.listen(self.bob)
        self.network.result(self.cat.broadcast("question"))
        self.network.advance(0.5)
        self.post("answer", after=questions[0])
        self.assertEqual(shown(items), ["question", "answer"])
        self.assertIn(self.cat.id.encode(), self.ann.shell.core.log.entries(0, 2**20)[1].line)

    def test_unsent_counts_posts_but_no_receipts(self):
        self.network.partition([self.ann], [self.bob, self.cat])
        self.post()
        self.assertEqual(self.ann.unsent().messages, 1)
        self.network.heal()
        self.network.settle()
        self.network.kill(self.cat)
        self.bob.on_message(lambda _: self.network.kill(self.ann), resume=False)
        self.post()
        self.assertEqual(self.bob.unsent().messages, 0)

    def test_envelopes_are_no_dictionary_writes(self):
        self.post()
        self.network.advance(60)
        self.assertIsNone(internals_of(self.cat).indexer.keeper)

    def test_marks_and_copies_keep_the_recipient(self):
        post = make_message("tea", to=self.bob.id, cursor=1)
        marked = with_offset(as_repeated(as_early(post)), 7)
        for each in marked, pickle.loads(pickle.dumps(marked)):  # noqa: S301  # the test's own data
            self.assertEqual((each.to, each.early, each.repeated, each.offset), (self.bob.id, True, True, 7))
        self.assertIn(f"to={self.bob.id!r})", repr(post))


class RefusalTests(PostCase):
    real_keys = True

    def test_recipient_that_cannot_get_the_post_is_refused_with_the_cause(self):
        self.patch(membership, "OPENS_POSTS", "")
        old = self.network.node()
        self.network.settle()
        for peer, cause in (self.ann.id, "itself"), ("00" * 32, "not a public key"), (old.id, "release 2.0"):
            self.assertIn(cause, str(self.assertRaises(CannotPost, self.ann.post, peer, 1)))
        self.assertRaises(ValueError, self.ann.post, "bob", 1)
        self.assertIn("lower-case", str(self.assertRaises(ValueError, self.ann.post, self.bob.id.upper(), 1)))
        self.assertRaises(TypeError, self.ann.post, None, 1)
        self.assertRaises(ValueError, self.ann.post, self.bob.id, 1, "p2p.dictionary.d")
        self.assertEqual(self.ann.said, 0)
        self.network.result(self.ann.stopService())
        self.assertRaises(NotRunning, self.ann.post, self.bob.id, 1)

    def test_only_an_unknown_recipient_causes_a_warning(self):
        self.ann.post(self.ann.peers[0], 1)
        self.assertEqual(self.warnings("does not know"), [])
        self.ann.post(Ed25519Signer().peer, 1)
        self.assertEqual(len(self.warnings("does not know")), 1)

    def test_sender_that_the_directory_has_forgotten_causes_no_warning(self):
        self.bob.broadcast(1)
        self.network.advance(1)
        del self.ann.shell.core.membership.entries[self.bob.id]
        self.ann.post(self.bob.id, 1)
        self.assertEqual(self.warnings("does not know"), [])

    def test_size_error_names_the_limit_of_a_post(self):
        items, limit = self.listen(self.bob), LAN.message_max - 76 - len("mail")
        error = self.assertRaises(MessageTooBig, self.ann.post, self.bob.id, bytes(limit + 1), "mail")
        self.post(bytes(limit))
        self.network.settle()
        self.assertEqual((error.size, error.limit, shown(items)), (limit + 1, limit, [bytes(limit)]))

    def test_senders_validator_sees_the_opened_post(self):
        self.ann.validate(lambda message: (message.value, message.to) == ("tea", self.bob.id), "mail")
        self.post("tea")
        self.assertRaises(InvalidMessage, self.post, "coffee")


class BadEnvelopeTests(PostCase):
    real_keys = True

    def test_bad_envelope_is_a_gap_in_its_place_and_causes_no_ban(self):
        items, good = self.listen(self.bob), self.seal()
        for_cat = internals_of(self.ann).posts.envelopes.seal_post(self.cat.id, "mail", b"1", False)
        bad = [
            good[:-1] + bytes([good[-1] ^ 1]),
            good[:33],
            good[:33] + for_cat[33:],
            b"\x02" + good[1:],
            self.seal(b"{"),
            self.seal(topic="p2p.dictionary.d"),
        ]
        self.send_raw(self.ann, self.seal(b"1"), *bad, self.seal(b"2"))
        self.send_raw(self.cat, good)
        expected = [1, *["rejected"] * len(bad), 2, "rejected"]
        self.assertEqual((shown(items), shown(self.read(self.bob))), (expected, expected))
        self.assertEqual([node.bans for node in (self.bob, self.cat)], [[], []])
        self.assertTrue(self.warnings("Cannot open a post"))

    def test_value_without_a_recipient_and_an_unknown_notice_vanish(self):
        items = self.listen(self.bob)
        self.send_raw(self.ann, self.seal()[:32], b"\x90" + self.seal()[1:])
        self.send_raw(self.ann, "text")
        self.assertEqual((items, self.read(self.bob)), ([], []))

    def test_post_that_a_validator_rejects_is_a_gap_also_for_a_later_consumer(self):
        self.bob.validate(lambda message: message.value == "tea", "mail")
        self.bob.subscribe("other")
        self.post("coffee")
        self.post("tea")
        items = []
        self.bob.subscribe("mail", items.append, on_gap=items.append)
        self.network.advance(1)
        self.assertEqual((shown(items), self.bob.bans), (["rejected", "tea"], []))
        self.assertTrue(self.warnings("A validator has rejected a post"))

    def test_gaps_of_a_burst_are_not_compared_with_each_other(self):
        """One bundle can cause 16,384 gaps, so a linear search for each would block the reactor for seconds."""
        items, subscribed, compared, is_equal = self.listen(self.bob), [], [], MessageGap.__eq__
        self.bob.subscribe("mail", subscribed.append, on_gap=subscribed.append, after=0)
        self.patch(MessageGap, "__eq__", lambda *gaps: compared.append(None) or is_equal(*gaps))
        self.send_raw(self.ann, *[self.seal()[:33]] * 200)
        self.assertEqual((len(items), len(subscribed)), (200, 200))
        self.assertLess(len(compared), 1_000)

    def test_gaps_wait_in_the_log_while_a_subscription_is_not_read(self):
        items = []
        subscription = self.bob.subscribe("mail", on_gap=items.append, max_messages=10)
        self.network.advance(1)
        self.send_raw(self.ann, *[self.seal()[:33]] * 50, self.seal(b"1"))
        [consumer] = internals_of(self.bob).subscriptions.consumers
        self.assertLessEqual(len(consumer.queue), 10)
        items.append(self.network.result(anext(subscription)))
        self.assertEqual((shown(items), len({each.cursor for each in items})), ([*["rejected"] * 50, 1], 51))

    def test_gaps_wait_in_the_log_before_the_queue_of_the_callbacks_drops_them(self):
        self.patch(queue, "_MAX_OTHER_EVENTS", 4)
        events = queue.DeliveryQueue(False, 100, 100, drops_newest=True)
        events.put([queue.EventEntry(0.0, Gap("", 0, 1, 1))] * 2)
        self.assertEqual((events.is_nearly_full, events.is_full), (True, False))

    def test_validator_that_exits_rejects_only_its_post(self):
        self.bob.validate(lambda message: message.value == "tea" or sys.exit(1), "mail")
        items = self.listen(self.bob)
        self.send_raw(self.ann, self.seal(b'"tea"'), self.seal(b'"coffee"'), self.seal(b'"tea"'))
        self.assertEqual((shown(items), len(self.flushLoggedErrors(SystemExit))), (["tea", "rejected", "tea"], 1))

    def test_sender_whose_key_allows_no_key_exchange_blocks_no_broadcast_or_receipt(self):
        """An Ed25519 key outside the prime-order subgroup can sign bundles, but libsodium does not convert it."""
        box, envelope, items = Ed25519Signer._box, self.seal(node=self.cat), self.listen(self.ann)
        self.patch(Ed25519Signer, "_box", lambda signer, peer: None if peer == self.cat.id else box(signer, peer))
        self.bob.on_gap(lambda _: self.bob.broadcast("news"))
        self.send_raw(self.cat, envelope)
        receipt = self.network.result(self.ann.who_has(self.post(), 1))
        self.assertEqual((shown(items), receipt.has), (["news"], (self.bob.id,)))


class FormatTests(SynchronousTestCase):
    def test_vectors_of_the_specification_open(self):
        a, b = (Ed25519Signer.from_seed(bytes([each]) * 32) for each in (1, 2))
        vectors = dict(re.findall(r"(?m)^    (post|receipt): +(\w+)$", SPECIFICATION.read_text(encoding="utf-8")))

        def envelope(kind, sender):
            return make_message(bytes.fromhex(vectors[kind]), POST_TOPIC, origin=sender.peer)

        self.assertEqual(Envelopes(b).open_post(envelope("post", a)), ("t", 1))
        self.assertEqual(Envelopes(a).open_receipt(envelope("receipt", b)), {bytes(12): True})

    def test_cache_of_shared_keys_is_bounded(self):
        self.patch(identity, "MAX_SHARED_KEYS", 2)
        signer, others = Ed25519Signer(), [Ed25519Signer() for _ in range(5)]
        for other in others:
            self.assertEqual(signer.shared_secret(other.peer), other.shared_secret(signer.peer))
            self.assertIn(other.peer, signer._boxes)
            self.assertLessEqual(len(signer._boxes), 2)


class SmallLimitTests(PostCase):
    config = attrs.evolve(LAN, message_max=1_024)

    def test_receipt_may_exceed_the_applications_limit(self):
        sent = [self.ann.post(self.bob.id, number) for number in range(200)]
        self.network.advance(2)
        self.assertEqual(self.network.result(self.ann.who_has(self.successResultOf(sent[-1]))).has, (self.bob.id,))
