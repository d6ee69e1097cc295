"""Runs docs/examples/blockchain.py. With --full, a late node syncs 100,000 transactions."""

import re
import signal
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pytest

from tests.examples.test_blockchain import EXAMPLE, SHOP, load_example
from tests.live.netlab import Lab, available
from tests.live.processes import TIMEOUT, Peers, Process, free_port, wait_until
from tests.scale import sized
from twisted_p2p import Network

ACCOUNTS = "SELECT id, balance, max(height) FROM accounts GROUP BY id"
"""The newest row of each account."""


class ChainPeer:
    """A process of the example, which has joined and synchronised.

    Args:
        prefix: The command that runs it on another host.
    """

    def __init__(
        self, peers: Peers, folder: str, *join: str, prefix: Sequence[str] = (), timeout: float = TIMEOUT
    ) -> None:
        self.database = peers.folder / folder / "ledger.sqlite"
        self.process: Process = peers.process(*prefix, sys.executable, EXAMPLE, folder, *(join or ["0"]))
        line = r"(?m)^You are ([0-9a-f]{8}) at (\S+), and have (\d+) blocks\.$"
        found = self.process.wait_for(lambda: re.search(line, self.process.stdout), "its address", timeout)
        self.name, self.address, self.first_height = found[1], found[2], int(found[3])

    def rows(self, sql: str) -> list[Any]:
        with closing(sqlite3.connect(self.database)) as database:
            return database.execute(sql).fetchall()

    @property
    def chain(self) -> list[Any]:
        return self.rows("SELECT hash FROM main WHERE height ORDER BY height")

    def balance(self, owner: str) -> int:
        return sum(balance for each, balance, _ in self.rows(ACCOUNTS) if each == owner)

    def mine(self, blocks: int = 1) -> None:
        height = len(self.chain) + blocks
        self.process.say(*["mine"] * blocks)
        self.process.wait_for(lambda: len(self.chain) >= height, "its blocks")

    def stop(self) -> None:
        self.process.end_input()
        assert self.process.wait_end() == 0, self.process.output
        assert "Traceback" not in self.process.stderr, self.process.output


def wait_agreement(first: ChainPeer, *others: ChainPeer, balances: dict[str, int]) -> None:
    """Wait until all peers have one chain with the given balances, and check that only rewards have created coins."""

    def has_converged() -> bool:
        is_paid = all(each.balance(owner) == balances[owner] for each in (first, *others) for owner in balances)
        return is_paid and all(other.chain == first.chain for other in others)

    first.process.wait_for(has_converged, f"one chain with {balances}")
    for each in (first, *others):
        assert each.rows(f"SELECT total(balance) - 50 * (SELECT max(height) FROM main) FROM ({ACCOUNTS})") == [(0,)]
        assert "Banned" not in each.process.stdout


def test_late_node_syncs_pays_and_keeps_the_chain_after_a_kill(peers: Peers) -> None:
    total, step = sized(200, 100_000), sized(100, 500)
    first = ChainPeer(peers, "one")
    first.mine()
    (owner,) = first.rows("SELECT id FROM accounts")[0]
    for sent in range(step, total + 1, step):
        # Pending payments must be covered by the confirmed balance, so the peer first mines enough coins.
        first.mine(max(0, step - first.balance(owner)) // 50)
        first.process.say(*[f"pay {owner} 1"] * step)
        query = "SELECT max(nonce) FROM accounts"
        first.process.wait_for(lambda sent=sent, query=query: first.rows(query) == [(sent,)], "the payments")
    late = ChainPeer(peers, "two", "0", first.address, timeout=sized(1, 15) * TIMEOUT)
    assert late.first_height == len(first.chain)
    late.mine()
    late.process.say(f"pay {SHOP} 7")
    wait_agreement(first, late, balances={SHOP: 7})

    late.process.stop(signal.SIGKILL)
    first.process.say(f"pay {SHOP} 1")
    wait_agreement(first, balances={SHOP: 8})
    again = ChainPeer(peers, "two", "0", first.address)
    assert "Block 1 by" not in again.process.stdout
    again.process.say(f"pay {SHOP} 2")
    wait_agreement(first, again, balances={SHOP: 10})
    again.process.say("balances")
    again.process.wait_output(f"{SHOP[:8]} has 10\n")
    again.stop()
    first.stop()


def test_newcomer_restores_the_chain_from_an_archive_after_all_miners_have_left(peers: Peers) -> None:
    first, port = ChainPeer(peers, "one"), str(free_port())
    options = ["--network", "blockchain", "--data-dir", "archive.data", "--port", port, "--join", first.address]
    peers.process(sys.executable, "-m", "twisted_p2p", "archive", *options).wait_output("Archiving all messages")
    first.mine()
    first.process.say(f"pay {SHOP} 3", f"pay {SHOP} 4")
    wait_agreement(first, balances={SHOP: 7})
    with closing(sqlite3.connect(peers.folder / "archive.data" / "archive.sqlite")) as database:
        query = "SELECT count(*) FROM p2p_messages WHERE topic = 'compact-block'"
        wait_until(lambda: database.execute(query).fetchone() == (len(first.chain),), "all blocks in the archive")
    first.stop()
    heir = ChainPeer(peers, "two", "0", f"127.0.0.1:{port}")
    assert (heir.chain, heir.balance(SHOP)) == (first.chain, 7)
    heir.stop()


def test_partition_heals_to_the_longer_chain_and_abandoned_payment_is_mined_again(peers: Peers) -> None:
    if why_not := available():
        pytest.skip(why_not)
    with Lab(hosts=2) as lab:
        left, right = lab.hosts
        ann = ChainPeer(peers, "one", "--lan", prefix=left.command)
        bob = ChainPeer(peers, "two", "--lan", prefix=right.command)
        ann.mine()
        wait_agreement(ann, bob, balances={})
        lab.partition([left], [right])
        ann.process.say(f"pay {SHOP} 5")
        wait_agreement(ann, balances={SHOP: 5})
        abandoned = ann.chain[-1]
        bob.mine(3)
        assert bob.balance(SHOP) == 0
        lab.heal()
        wait_agreement(ann, bob, balances={SHOP: 5})
        assert abandoned not in ann.chain


def test_double_spend_is_confirmed_once_and_missing_transaction_is_requested(peers: Peers) -> None:
    """The test's peer is a wallet and a miner. It broadcasts a double spend, and then mines a private payment."""
    example, miner = load_example(), ChainPeer(peers, "one")
    host, port = miner.address.split(":")

    def payment(recipient: str, amount: int, nonce: int) -> Any:
        transaction = example.Transaction(wallet.id, recipient, amount, nonce)
        transaction.signature = wallet.sign(transaction.signed_text())
        return transaction

    def announce(*transactions: Any) -> None:
        chain = miner.chain or [(example.GENESIS.header.hash(),)]
        header = example.Header(len(miner.chain) + 1, chain[-1][0], wallet.id, example.digest(transactions))
        while not header.is_valid():
            header.work += 1
        wallet.on_direct(lambda request: [transactions[each] for each in request.value[1]], topic="missing")
        short_ids = [each.short_id(header.hash()) for each in transactions]
        wallet.broadcast(example.CompactBlock(header, short_ids), "compact-block")

    with Network(network="blockchain") as wallet:
        wallet.join_network(host, int(port))
        announce()
        loser = payment("b" * 64, 50, 0)
        wallet.broadcast_all([payment("a" * 64, 50, 0), loser], "payment")
        wait_agreement(miner, balances={"a" * 64: 50, "b" * 64: 0})

        announce()
        wait_agreement(miner, balances={wallet.id: 50})
        public = payment(SHOP, 2, 2)  # it cannot be mined without its predecessor
        wallet.broadcast(public, "payment")
        announce(payment(SHOP, 1, 1), public)
        wait_agreement(miner, balances={SHOP: 3})
        assert f"Requesting 1 of 2 transactions from {wallet.id[:8]}." in miner.process.stdout

        announce(loser)
        miner.process.wait_output(f"Banned {wallet.id[:8]} for an invalid block")
        wait_until(lambda: not wallet.connections, "the ban")
        assert miner.balance("b" * 64) == 0
    miner.stop()


def test_data_directory_of_the_example_without_coins_opens_with_a_notice(peers: Peers) -> None:
    folder = peers.folder / "one"
    with Network(genesis=True, network="blockchain", data_dir=folder) as old:
        name = old.id[:8]
        old.broadcast({"sender": old.id, "nonce": "0" * 16, "text": "ann pays bob 5", "signature": ""}, "transaction")
    with closing(sqlite3.connect(folder / "chain.sqlite")) as database:
        database.execute("CREATE TABLE blocks (height INTEGER PRIMARY KEY, hash TEXT UNIQUE, json BLOB)")
    before = (folder / "chain.sqlite").read_bytes()
    peer = ChainPeer(peers, "one")
    assert "Ignoring chain.sqlite" in peer.process.stdout
    assert (peer.name, peer.first_height) == (name, 0)
    peer.mine()
    peer.stop()
    assert (folder / "chain.sqlite").read_bytes() == before
