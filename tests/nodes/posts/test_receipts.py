"""`who_has` confirms a post only on its recipient's receipt, and the ledger counts the posts that have none."""

import attrs

from tests.nodes.archive.test_offsets import OffsetCase
from tests.nodes.posts.test_posts import PostCase, shown
from twisted_p2p import LAN, CannotPost, Checkpoint, History, Receipt, UnknownMessage
from twisted_p2p.core.directory import membership
from twisted_p2p.core.directory.metadata import POST_TOPIC
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.posts import confirmer, envelopes, ledger
from twisted_p2p.nodes.posts.confirmer import PostConfirmer
from twisted_p2p.nodes.posts.envelopes import post_name


class ReceiptCase(PostCase):
    def receipt(self, sent, timeout=1):
        return self.network.result(self.ann.who_has(sent, timeout))

    def state(self, sent):
        """Return the field of the receipt that has Bob."""
        fields = attrs.asdict(self.receipt(sent))
        [name] = [name for name, value in fields.items() if isinstance(value, list | tuple) and value]
        self.assertEqual([*fields[name]], [self.bob.id])
        return name

    def stop(self, node):
        self.network.result(node.stopService())

    @property
    def ledger(self):
        return internals_of(self.ann).post_ledger

    def count_open(self):
        self.network.advance(2)
        return sum(self.ledger.count_open().values())

    def bundles_of(self, node):
        return sum(entry.stream[0] == node.id for entry in self.cat.shell.core.log.entries(0, 2**24))


class ReceiptTests(ReceiptCase):
    def test_receipt_arrives_although_the_two_are_never_online_together(self):
        self.stop(self.bob)
        sent = self.post()
        self.assertEqual((self.receipt(sent), self.count_open()), (Receipt(waiting=(self.bob.id,), others=1), 1))
        self.assertEqual(str(self.receipt(sent)), "0 of 1 have it, 1 waiting, 1 other has it")
        self.stop(self.ann)
        self.bob = self.restart(self.bob)
        self.stop(self.bob)
        self.ann = self.restart(self.ann)
        self.assertEqual((self.state(sent), self.count_open()), ("has", 0))

    def test_waiting_call_ends_as_soon_as_the_receipt_arrives_and_leaves_no_state(self):
        self.network.freeze(self.cat)
        self.stop(self.bob)
        call = self.ann.who_has(self.post(), timeout=None)
        self.network.advance(1)
        self.assertNoResult(call)
        self.bob = self.network.restart(self.bob)
        self.bob.on_message(lambda _: arrived.append(self.network.world.now))
        arrived = []
        self.assertEqual(self.network.result(call).has, (self.bob.id,))
        self.assertLess(self.network.world.now - arrived[0], 0.5)
        self.network.advance(0.1)
        self.assertEqual((self.ledger._watches, self.ann.shell.core.receipts._by_caller), ({}, {}))

    def test_broadcast_in_the_bundle_of_a_post_has_an_ordinary_receipt(self):
        self.ann.post(self.bob.id, 1)
        self.assertEqual(len(self.receipt(self.network.result(self.ann.broadcast(2))).has), 2)

    def test_answers_and_open_posts_survive_stops_and_kills_of_the_sender(self):
        self.bob.validate(lambda message: message.value == "tea")
        self.patch(envelopes, "BATCH_BYTES", 1)
        self.patch(ledger, "BATCH_BYTES", 1)
        sent = [self.post("tea"), self.post("coffee")]
        self.stop(self.bob)
        sent.append(self.post())
        for end in self.network.kill, self.stop, self.stop, self.network.kill:
            end(self.ann)
            self.ann = self.restart(self.ann)
            self.assertEqual((self.count_open(), [*map(self.state, sent)]), (1, ["has", "lost", "waiting"]))

    def test_post_just_before_a_stop_is_counted_in_the_next_run(self):
        self.stop(self.bob)
        self.ann.post(self.bob.id, 1)
        self.stop(self.ann)
        self.ann = self.restart(self.ann)
        self.assertEqual(self.count_open(), 1)

    def test_post_is_counted_at_once(self):
        self.stop(self.bob)
        self.network.result(self.ann.post(self.bob.id, 1))
        self.assertEqual(self.ledger.count_open(), {self.bob.id: 1})

    def test_answers_beyond_the_cache_are_found_in_the_log(self):
        self.patch(ledger, "MAX_CACHED_ANSWERS", 2)
        sent = [self.post() for _ in range(5)]
        self.network.advance(2)
        self.assertEqual([name for _, name in self.ledger._answers], [*map(post_name, sent[-2:])])
        self.assertEqual(([*map(self.state, sent)], len(self.ledger._answers)), (["has"] * 5, 2))

    def test_receipt_of_a_third_peer_does_not_count(self):
        self.stop(self.bob)
        sent = self.post()
        self.send_raw(
            self.cat, internals_of(self.cat).posts.envelopes.seal_receipt(self.ann.id, {post_name(sent): True})
        )
        self.assertEqual((self.state(sent), self.count_open()), ("waiting", 1))

    def test_expulsion_ends_a_waiting_call(self):
        self.stop(self.bob)
        call = self.ann.who_has(self.post(), timeout=None)
        self.network.advance(20)
        roster = type(self.ann.shell.core.roster)
        self.patch(roster, "is_removed", lambda _, peer: peer == self.bob.id)
        self.patch(roster, "version", 1)
        self.assertEqual((self.network.result(call).gone, self.count_open()), ((self.bob.id,), 0))
        self.assertIn("expelled", str(self.assertRaises(CannotPost, self.post)))

    def test_older_recipient_is_silent_and_is_told_after_its_upgrade(self):
        self.bob.shell.core.log.saved.values.pop("posts since")
        self.check_run_of_older_release()

    def test_recipient_is_told_of_the_posts_that_arrived_during_a_rollback(self):
        answered = self.post()
        self.check_run_of_older_release()
        self.assertEqual(self.state(answered), "has")

    def check_run_of_older_release(self):
        self.network.kill(self.bob)
        faults = [
            self.patch(membership, "OPENS_POSTS", ""),
            self.patch(PostConfirmer, "on_received", lambda *_: None),
            self.patch(PostConfirmer, "_store", lambda *_: None),
        ]
        sent = self.post()
        self.bob = self.restart(self.bob)
        self.network.kill(self.ann)
        self.ann = self.restart(self.ann)
        self.assertEqual(self.state(sent), "silent")
        for each in faults:
            each.restore()
        for _ in range(2):
            self.bob = self.restart(self.bob)
        [warning] = self.warnings("older release")
        self.assertIn(f"messages(after={self.read(self.bob)[-1].cursor - 1})", warning)

    def test_unreadable_log_leaves_the_post_waiting_until_it_can_be_read(self):
        def fail(*_, **__):
            raise LogError("The disk has failed.")

        fault = self.patch(ledger, "read_envelopes", fail)
        sent = self.post()
        self.assertEqual(self.state(sent), "waiting")
        fault.restore()
        self.network.advance(2)
        self.assertEqual(self.state(sent), "has")


class ConfirmerTests(ReceiptCase):
    def test_kill_before_the_receipt_only_delays_it(self):
        self.patch(confirmer, "RECEIPT_DELAY", 3)
        sent = self.post()
        self.network.kill(self.bob)
        self.assertEqual(self.state(sent), "waiting")
        self.bob = self.restart(self.bob)
        self.assertEqual(self.state(sent), "has")

    def test_kill_after_the_receipt_neither_repeats_nor_changes_it(self):
        self.patch(envelopes, "BATCH_BYTES", 1)
        self.bob.validate(lambda message: message.value == "tea")
        sent = self.post("coffee")
        self.bob = self.restart(self.bob)  # without the validator
        self.assertEqual((self.state(sent), self.bundles_of(self.bob)), ("lost", 1))

    def test_receipt_in_the_log_is_not_answered_after_a_kill(self):
        self.post()
        self.ann = self.restart(self.ann)
        self.assertEqual(self.bundles_of(self.ann), 1)

    def test_post_from_before_the_first_join_is_confirmed_after_a_kill(self):
        self.patch(confirmer, "RECEIPT_DELAY", 30)
        self.bob = self.network.node(start=False, history=History())
        sent = self.post()
        self.bob.startService()
        self.network.advance(5)
        self.assertEqual(([each.replayed for each in self.read(self.bob)], self.state(sent)), ([True], "waiting"))
        self.bob = self.restart(self.bob)
        self.assertEqual(self.state(sent), "has")

    def test_post_that_is_hidden_from_a_peer_without_history_is_not_confirmed_after_a_kill(self):
        self.patch(confirmer, "RECEIPT_DELAY", 30)
        self.bob = self.network.node(start=False, history=History())
        earlier = self.post()
        self.bob.startService()
        self.network.advance(5)
        later = self.post()
        self.patch(confirmer.queries, "hidden_from", lambda _: 0)
        self.bob = self.restart(self.bob)
        self.assertEqual([*map(self.state, (earlier, later))], ["waiting", "has"])

    def test_post_is_confirmed_after_a_kill_although_the_log_grows_during_the_search(self):
        self.patch(confirmer, "RECEIPT_DELAY", 3)
        sent = self.post()
        self.network.kill(self.bob)
        self.bob = self.network.restart(self.bob)
        parts = internals_of(self.bob)
        self.bob.shell.broadcast(parts.encoder.groups([self.bob.prepare("news")]))
        self.network.advance(5)
        self.assertEqual(self.state(sent), "has")

    def test_stop_sends_the_receipt_and_the_next_run_does_not_repeat_it(self):
        self.patch(confirmer, "RECEIPT_DELAY", 3)
        sent = self.post()
        self.bob.shell.is_in_turn = False  # as in a real peer that is stopped from outside a callback
        self.stop(self.bob)
        self.assertEqual(self.state(sent), "has")
        self.bob = self.restart(self.bob)
        self.assertEqual(self.bundles_of(self.bob), 1)

    def test_position_is_stored_now_and_then_so_that_a_kill_repeats_few_receipts(self):
        self.patch(confirmer, "MARK_ENTRIES", 2)
        self.bob = self.restart(self.bob)
        self.post()
        for number in range(4):
            self.ann.broadcast(number)
            self.network.advance(0.5)
        self.bob = self.restart(self.bob)
        self.assertEqual(self.bundles_of(self.bob), 1)

    def test_reply_shares_its_bundle_with_the_receipt(self):
        self.bob.on_message(lambda message: self.bob.post(message.origin, "done"))
        self.assertEqual((self.state(self.post()), self.bundles_of(self.bob)), ("has", 1))

    def test_receipt_that_the_log_rejects_is_sent_later(self):
        def fail(_):
            raise LogError("The disk is full.")

        fault = self.patch(internals_of(self.bob)._confirmer, "_publish", fail)
        sent = self.post()
        self.assertEqual(self.state(sent), "waiting")
        fault.restore()
        self.network.advance(2)
        self.assertEqual(self.state(sent), "has")

    def test_receipts_cause_no_receipts(self):
        self.post()
        self.network.advance(30)
        self.assertEqual([*map(self.bundles_of, (self.ann, self.bob, self.cat))], [1, 1, 0])


class ExpiryTests(ReceiptCase):
    config = attrs.evolve(LAN, retention_count=20)

    def test_post_that_the_log_has_dropped_is_unknown_and_not_counted(self):
        self.stop(self.bob)
        sent = self.post()
        self.assertEqual(self.count_open(), 1)
        for number in range(60):
            self.ann.broadcast(number)
            self.network.advance(0.5)
        self.assertEqual(self.count_open(), 0)
        self.assertRaises(UnknownMessage, self.receipt, sent)


class ArchiveTests(OffsetCase):
    def read(self, node, handled):
        return [each for each in self.rest(handled, node, topic="mail") if not isinstance(each, Checkpoint)]

    def test_reader_gets_posts_and_their_gaps_from_an_archive_once(self):
        reader, sender = self.network.node(start=False), self.sender
        self.network.settle()
        parts = internals_of(sender)
        good = parts.posts.envelopes.seal_post(reader.id, "mail", b'"tea"', False)
        self.network.result(
            sender.broadcast_prepared([parts.encoder.prepare(each, 1.0, POST_TOPIC) for each in (good[:-1], good)])
        )
        self.store()
        self.send(10)  # The logs drop the posts.
        self.mock()
        reader.startService()
        self.network.settle()
        items = self.read(reader, [])
        self.assertEqual((shown(items), items[1].to), (["rejected", "tea"], reader.id))
        self.assertEqual(shown(self.read(reader, items[:1])), ["tea"])
