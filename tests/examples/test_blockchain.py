"""Tests for docs/examples/blockchain.py with faulty peers, in virtual time."""

import importlib.util
import io
import random
import re
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, InvalidMessage, Message, Node
from twisted_p2p.core.wire import dependencies_of, read_bundle
from twisted_p2p.testing import MemoryNetwork

EXAMPLE = Path(__file__).parents[2] / "docs" / "examples" / "blockchain.py"
SHOP = "5" * 64


def load_example() -> Any:
    """Return a new copy of the example's module."""
    spec: Any = importlib.util.spec_from_file_location("blockchain", EXAMPLE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class BlockchainCase(SynchronousTestCase):
    """Ann and Bob run the example, but mine only when a test says so. `other` does whatever a test gives it."""

    def setUp(self) -> None:
        self.example = load_example()
        self.example.TARGET = 2**256  # every hash is a proof of work
        self.output = io.StringIO()
        self.patch(sys, "stdout", self.output)
        self.network = MemoryNetwork(real_keys=True)
        self.ann, self.bob = self.miner(self.network.node()), self.miner(self.network.node())
        self.other = self.network.node()
        self.network.settle()

    def miner(self, node: Node) -> Any:
        miner = self.example.Miner(self.network.clock(node), node)
        self.addCleanup(miner.chain.db.close)
        return miner

    def payment(self, amount: int, nonce: int = 0, recipient: str = SHOP, sender: Node | None = None) -> Any:
        sender = sender or self.other
        transaction = self.example.Transaction(sender.peer, recipient, amount, nonce)
        transaction.signature = sender.sign(transaction.signed_text())
        return transaction

    def block(self, parent: Any, *transactions: Any) -> Any:
        """Return a block whose reward goes to `other`."""
        root = self.example.digest(transactions)
        header = self.example.Header(parent.header.height + 1, parent.header.hash(), self.other.peer, root)
        return self.example.Block(header, [*transactions])

    def extend(self, miner: Any, *transactions: Any) -> None:
        """Add a block to a miner's chain, and announce it."""
        miner.accept(self.block(miner.chain.tip, *transactions))
        miner.announce()
        self.network.advance(0.2)

    def mine(self, miner: Any) -> None:
        mining = Deferred.fromCoroutine(miner.mine())
        self.network.advance(0.2)
        mining.addErrback(lambda failure: failure.trap(CancelledError)).cancel()

    def accounts(self, miner: Any) -> dict[str, tuple[int, int]]:
        owners = miner.chain.db.execute("SELECT DISTINCT id FROM accounts").fetchall()
        return {owner: miner.chain.account(owner) for (owner,) in owners}

    def assert_agreement(self, height: int) -> None:
        self.assertEqual((self.ann.chain.tip.header.height, self.ann.chain.tip), (height, self.bob.chain.tip))
        self.assertEqual(self.accounts(self.ann), self.accounts(self.bob))
        self.assertEqual(sum(balance for balance, _ in self.accounts(self.ann).values()), 50 * height)
        self.assertEqual(self.ann.node.bans + self.bob.node.bans, [])


class LedgerTests(BlockchainCase):
    def test_commands_earn_and_spend_coins_and_refuse_an_overdraft(self) -> None:
        self.ann.on_command("mine")
        self.mine(self.ann)
        for amount in (20, 20, 20):
            self.ann.on_command(f"pay {self.bob.node.peer[:8]} {amount}")
        self.assertIn("you can spend 10", self.output.getvalue())
        self.network.advance(0.1)
        self.mine(self.bob)
        self.assert_agreement(2)
        self.assertEqual(self.accounts(self.ann), {self.ann.node.peer: (10, 2), self.bob.node.peer: (90, 0)})

    def test_malformed_commands_send_nothing(self) -> None:
        lines = ["", "pay", f"pay {SHOP} -1", f"pay {SHOP} 0", f"pay {SHOP} ²", f"pay {SHOP} {'9' * 5000}", "pay z 1"]
        for line in lines:
            self.ann.on_command(line)
        self.assertEqual((self.output.getvalue().count("\n"), self.ann.node.said), (len(lines), 0))

    def test_invalid_block_leaves_the_chain_unchanged(self) -> None:
        self.extend(self.ann)
        tip, before = self.ann.chain.tip, self.accounts(self.ann)
        forged = msgspec.structs.replace(self.payment(1), amount=2)
        too_high = self.block(tip)
        too_high.header.height += 1
        for block in (
            self.block(tip, self.payment(51)),
            self.block(tip, self.payment(1, nonce=1)),
            self.block(tip, self.payment(1), self.payment(1)),
            self.block(tip, forged),
            self.example.Block(self.block(tip).header, [self.payment(1)]),
            too_high,
        ):
            self.assertRaises(self.example.InvalidBlock, self.ann.accept, block)
            self.assertEqual((self.ann.chain.tip, self.accounts(self.ann)), (tip, before))

    def test_reorganisation_to_a_branch_with_an_invalid_ancestor_is_rolled_back(self) -> None:
        self.extend(self.ann)
        self.extend(self.ann, self.payment(5))
        self.extend(self.ann)
        before = self.accounts(self.ann)
        block = self.block(self.example.GENESIS, self.payment(1))
        with self.assertRaises(self.example.InvalidBlock):
            for _ in range(4):
                self.ann.accept(block)
                block = self.block(block)
        self.assertEqual(self.accounts(self.ann), before)
        self.assert_agreement(3)

    def test_double_spend_across_a_partition_is_confirmed_once_and_other_payments_are_mined_again(self) -> None:
        self.extend(self.ann)
        self.extend(self.ann, self.payment(10, recipient=self.ann.node.peer))
        self.network.partition([self.ann.node], [self.bob.node, self.other])
        self.extend(self.ann, self.payment(90, 1, "a" * 64), self.payment(10, sender=self.ann.node))
        self.extend(self.bob, self.payment(90, 1, "b" * 64))
        self.extend(self.bob)
        self.network.heal()
        self.network.settle()
        self.network.advance(1)
        self.mine(self.ann)
        self.assert_agreement(5)
        self.assertEqual([self.bob.chain.account(owner)[0] for owner in ("a" * 64, "b" * 64, SHOP)], [0, 90, 10])


class MempoolTests(BlockchainCase):
    def test_early_and_conflicting_payments_cause_no_ban_and_are_mined_once_funded(self) -> None:
        self.other.broadcast_all([self.payment(7, 1), self.payment(5), self.payment(6), self.payment(9, 3)], "payment")
        self.mine(self.ann)
        self.assertEqual(self.ann.chain.tip.header.height, 0)
        self.extend(self.bob)
        self.mine(self.ann)
        self.assert_agreement(2)
        self.assertEqual(self.bob.chain.account(SHOP), (12, 0))

    def test_unsigned_padding_or_missing_work_is_rejected_by_the_validators(self) -> None:
        padded = {**msgspec.to_builtins(self.payment(1)), "padding": "x"}
        self.assertRaises(InvalidMessage, self.ann.node.broadcast, padded, "payment")
        self.example.TARGET = 0
        self.assertRaises(InvalidMessage, self.ann.announce)

    def test_full_mempool_evicts_unfunded_payments_and_the_tail_of_a_busy_sender(self) -> None:
        self.example.MEMPOOL_MAX = 8
        self.extend(self.ann)
        self.extend(self.ann, self.payment(10, recipient=self.bob.node.peer))
        honest = self.payment(1, sender=self.bob.node)
        unfunded = [self.example.Transaction(f"{number:064x}", SHOP, 1, 0) for number in range(20)]
        for each in [*unfunded, *(self.payment(1, nonce) for nonce in range(1, 20)), honest, *unfunded]:
            self.ann.mempool.add(each)
            self.assertLessEqual(len(self.ann.mempool.pending), 8)
        self.mine(self.ann)
        self.assertIn(honest, self.ann.chain.tip.transactions)
        self.assertIn("The mempool is full", self.output.getvalue())

    def test_start_restores_logged_payments_except_forged_ones(self) -> None:
        valid = self.payment(1)
        self.network.partition([self.other], [self.ann.node, self.bob.node])
        self.other.broadcast_all([msgspec.structs.replace(valid, amount=2), valid], "payment")
        self.network.advance(0.1)
        miner = self.miner(self.other)
        self.network.result(miner.start())
        self.assertEqual([*miner.mempool.pending.values()], [valid])


class CompactBlockTests(BlockchainCase):
    def setUp(self) -> None:
        super().setUp()
        self.extend(self.ann)
        self.payments = [self.payment(1, nonce) for nonce in range(3)]

    def forbid_downloads(self) -> None:
        self.ann.node.on_direct(lambda _: self.fail("a download"), topic="blocks")

    def test_block_of_known_transactions_needs_no_request(self) -> None:
        self.forbid_downloads()
        self.other.broadcast_all(self.payments, "payment")
        self.network.advance(0.1)
        self.extend(self.ann, *self.payments)
        self.assert_agreement(2)
        self.assertNotIn("Requesting", self.output.getvalue())

    def test_only_the_missing_transactions_are_requested(self) -> None:
        self.forbid_downloads()
        self.bob.mempool.add(self.payments[1])
        self.extend(self.ann, *self.payments)
        self.assert_agreement(2)
        self.assertIn("Requesting 2 of 3", self.output.getvalue())

    def test_announcement_names_the_announcement_of_its_parent(self) -> None:
        lines = self.other.lines(0)
        self.extend(self.bob)
        parent, child = (read_bundle(each.value) for each in self.network.result(lines.next_batch()))
        self.assertEqual(dependencies_of(child.origin, child.messages), {parent.stream: parent.seq})

    def test_short_ids_differ_between_blocks(self) -> None:
        self.assertNotEqual(self.payments[0].short_id("a" * 64), self.payments[0].short_id("b" * 64))

    def test_collision_falls_back_to_the_full_block_without_a_ban(self) -> None:
        self.patch(self.example.Transaction, "short_id", lambda *_: "0" * 12)
        self.bob.mempool.add(self.payment(2))
        self.extend(self.ann, *self.payments)
        self.assert_agreement(2)

    def test_next_block_is_accepted_once_the_requests_for_a_withheld_one_have_timed_out(self) -> None:
        self.other.on_direct(lambda _: Deferred(), topic=["missing", "blocks"])
        withheld = self.example.CompactBlock(self.block(self.ann.chain.tip, *self.payments).header, ["0" * 12])
        self.other.broadcast(withheld, "compact-block")
        self.network.advance(0.2)
        self.extend(self.ann)
        self.extend(self.ann)
        self.network.advance(2 * self.example.REQUEST_TIMEOUT)
        self.assert_agreement(3)

    def test_block_of_an_unresponsive_announcer_comes_from_another_peer(self) -> None:
        self.ann.accept(self.block(self.ann.chain.tip, *self.payments))
        self.other.broadcast(self.example.CompactBlock(self.ann.chain.tip.header, ["0" * 12]), "compact-block")
        self.network.advance(0.5)
        self.assert_agreement(2)

    def test_announcer_of_an_overdraft_is_banned(self) -> None:
        block = self.block(self.ann.chain.tip, self.payment(51))
        self.other.on_direct(lambda _: block.transactions, topic="missing")
        self.other.broadcast(self.example.CompactBlock(block.header, ["0" * 12]), "compact-block")
        self.network.advance(0.5)
        self.assertEqual([ban.subject for ban in self.bob.node.bans], [self.other.peer])
        self.assertEqual(self.bob.chain.tip.header.height, 1)


class SyncTests(BlockchainCase):
    def test_sync_fetches_blocks_that_were_not_announced(self) -> None:
        for _ in range(3):
            self.ann.accept(self.block(self.ann.chain.tip))
        self.network.result(self.bob.sync())
        self.assert_agreement(3)

    def test_archive_recovery_sorts_the_messages_and_skips_malformed_detached_and_incomplete_blocks(self) -> None:
        payments = [self.payment(1, nonce) for nonce in range(3)]
        for transactions in ([], payments[:2], []):
            self.ann.accept(self.block(self.ann.chain.tip, *transactions))
        blocks = [self.ann.chain.block(self.ann.chain.hash_at(height)) for height in (3, 2, 1)]
        incomplete = self.block(blocks[0], payments[2])
        stored: dict[str, list[Any]] = {"payment": ["junk", payments[1], payments[0]], "compact-block": [7]}
        for block in (self.block(incomplete), incomplete, *blocks):
            short_ids = [each.short_id(block.header.hash()) for each in block.transactions]
            stored["compact-block"].append(self.example.CompactBlock(block.header, short_ids))

        class ArchiveReader:
            def __init__(self, topic: list[str], **options: object) -> None:
                self.values = [(each, value) for each in reversed(topic) for value in msgspec.to_builtins(stored[each])]

            async def __aiter__(self) -> AsyncIterator[Message]:
                for topic, value in self.values:
                    yield Message(value, 0.0, SHOP, 0, 0, "", topic=topic)

            def close(self) -> None:
                pass

        self.patch(self.bob.node, "all_messages", ArchiveReader)
        self.network.result(self.bob.restore_from_archive())
        self.assert_agreement(3)

    def test_endless_stream_of_known_blocks_ends_at_the_first_repetition(self) -> None:
        self.extend(self.ann)

        async def trickle(request: object) -> AsyncIterator[Any]:
            while True:
                yield await deferLater(self.network.clock(self.other), 1, lambda: self.ann.chain.tip)

        self.other.on_direct(trickle, topic="blocks")
        self.network.result(self.bob.download(self.other.peer), limit=5)
        self.assert_agreement(1)

    def test_rival_branch_is_adopted_however_long_its_download_takes(self) -> None:
        for _ in range(9):
            self.bob.accept(self.block(self.bob.chain.tip))
        self.ann.accept(self.block(self.ann.chain.tip))
        for nonce in range(9):
            self.ann.accept(self.block(self.ann.chain.tip, self.payment(1, nonce)))

        async def slow_line(request: object) -> AsyncIterator[Any]:
            for block in self.ann.chain.serve_blocks(request):
                yield await deferLater(self.network.clock(self.other), 9, lambda block=block: block)

        self.other.on_direct(slow_line, topic="blocks")
        self.network.result(self.bob.download(self.other.peer), limit=100)
        self.assert_agreement(10)

    def test_full_disk_does_not_end_the_synchronisation(self) -> None:
        self.ann.accept(self.block(self.ann.chain.tip))
        self.bob.chain.db.execute("PRAGMA query_only = ON")
        self.network.result(self.bob.sync())
        self.assertIn("Cannot sync", self.output.getvalue())
        self.bob.chain.db.execute("PRAGMA query_only = OFF")
        self.network.result(self.bob.sync())
        self.assert_agreement(1)

    def test_malformed_requests_cause_no_logged_failure(self) -> None:
        peer = self.ann.node.peer
        for locator in (None, 7, {}, [[]], ["0" * 64] * 65):
            self.assertRaises(
                AskError, self.network.result, self.other.ask_stream(peer, locator, "blocks").next_batch()
            )
        for block in ("f" * 64, self.example.GENESIS.header.hash()):
            self.assertEqual(self.network.result(self.other.ask(peer, [block, [9]], "missing")), [])

    def test_error_from_a_peer_is_printed_without_control_characters(self) -> None:
        def refuse(request: object) -> None:
            raise AskError("\x1b[2J\nBlock 1 by 00000000")

        self.other.on_direct(refuse, topic="blocks")
        self.network.result(self.ann.sync())
        self.assertIn("Cannot sync", self.output.getvalue())
        self.assertTrue(self.output.getvalue().strip().isprintable())


class LargeBlockRecipeTests(SynchronousTestCase):
    """Runs the code in the section "Large blocks" of the guide."""

    def setUp(self) -> None:
        page = (EXAMPLE.parents[1] / "guides" / "blockchain.md").read_text(encoding="utf-8")
        self.recipe = load_example()
        self.recipe.TARGET = 2**256
        exec(re.findall(r"(?s)```py\n(.*?)```", page)[0], vars(self.recipe))  # noqa: S102 (our own guide)
        self.network = MemoryNetwork()
        self.miner = self.network.node()
        self.receiver = self.network.node()
        self.blocks: list[tuple[Any, bytes]] = []
        self.recipe.receive_blocks(self.receiver, lambda *block: self.blocks.append(block))
        self.network.settle()

    def header_for(self, body: bytes) -> Any:
        return self.recipe.Header(1, SHOP, self.miner.peer, self.recipe.root_of(body))

    def test_block_above_the_default_message_limit_arrives_whole_and_once(self) -> None:
        body = random.randbytes(400_000)
        self.recipe.broadcast_block(self.miner, self.header_for(body), body)
        self.network.advance(1)
        self.assertEqual(self.blocks, [(self.header_for(body), body)])

    def test_block_with_equal_parts_arrives_once(self) -> None:
        body = bytes(360_000)
        self.recipe.broadcast_block(self.miner, self.header_for(body), body)
        self.network.advance(1)
        self.assertEqual([data == body for _, data in self.blocks], [True])

    def test_part_of_the_largest_block_fits_the_default_message_limit(self) -> None:
        part = self.recipe.Part(self.header_for(b""), [SHOP] * 64, self.recipe.split(bytes(300_000))[0])
        self.network.result(self.miner.broadcast(part, topic="other"))

    def test_validator_judges_a_part_without_the_others(self) -> None:
        hashes = [self.recipe.digest(data) for data in (b"first", b"second")]
        header = self.recipe.Header(1, SHOP, self.miner.peer, self.recipe.digest(hashes))

        def send(hashes: list[str], data: bytes) -> None:
            self.network.result(self.receiver.broadcast(self.recipe.Part(header, hashes, data), topic="part"))

        send(hashes, b"second")
        self.assertRaises(InvalidMessage, send, hashes, b"forged")
        self.assertRaises(InvalidMessage, send, [self.recipe.digest(b"forged")], b"forged")
        self.recipe.TARGET = 0
        self.assertRaises(InvalidMessage, send, hashes, b"second")
