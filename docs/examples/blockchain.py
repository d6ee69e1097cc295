"""A blockchain: each line that you type is a signed transaction, and all peers converge on one chain of blocks.

    python docs/examples/blockchain.py FOLDER --lan              share a chain with the peers on your LAN
    python docs/examples/blockchain.py FOLDER PORT [HOST:PORT]   start a chain on PORT (0: any), or join HOST:PORT
    twistd -n p2p --genesis --network blockchain --app docs/examples/blockchain.py:setup

FOLDER stores the peer's key and the chain. Ctrl-C exits. docs/guides/blockchain.md explains the code.
"""

import random
import secrets
import sqlite3
import sys
import threading
from contextlib import suppress
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Annotated

import msgspec
from twisted.internet.defer import DeferredLock
from twisted.internet.task import deferLater

from twisted_p2p import InvalidMessage, Message, P2PError, verify

TARGET = 2**244  # one hash in 4,096 is below this number
TEXT_BYTES, BLOCK_SIZE = 500, 200  # together, these keep a block below the message limit of 256 KiB
PENDING_MAX = 10_000  # further transactions wait in the peer's log

Hex = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]*\Z", max_length=64)]
Number = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]


# --- Stateless rules: every peer reaches the same verdict at any time.


class Transaction(msgspec.Struct, forbid_unknown_fields=True):
    sender: Hex
    nonce: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    text: str
    signature: str  # also serves as the transaction's id

    def is_valid(self):
        is_short = self.text.isprintable() and len(self.text.encode()) <= TEXT_BYTES
        return is_short and verify(self.sender, f"blockchain {self.nonce} {self.text}", self.signature)


class Block(msgspec.Struct, forbid_unknown_fields=True):
    height: Number
    previous: Hex
    miner: Hex
    transactions: Annotated[list[Transaction], msgspec.Meta(max_length=BLOCK_SIZE)]
    work: Number = 0

    def content_hash(self):
        return sha256(msgspec.json.encode([self.height, self.previous, self.miner, self.transactions])).digest()

    def hash(self):
        return proof(self.content_hash(), self.work)

    def rank(self):
        """Fork choice: the longer chain wins. Between equally long chains, the lower last hash wins."""
        return self.height, -int(self.hash(), 16)

    def is_valid(self):
        return int(self.hash(), 16) < TARGET and all(each.is_valid() for each in self.transactions)


GENESIS = Block(0, "", "", [])


def proof(content_hash, work):
    return sha256(b"%b%d" % (content_hash, work)).hexdigest()


def parse(kind, value):
    """Return the valid Transaction or Block in an untrusted JSON value, or None."""
    with suppress(msgspec.ValidationError):
        return parsed if (parsed := msgspec.convert(value, kind)).is_valid() else None
    return None


# --- State: the chain in SQLite, and the transactions that are not in it yet.


class Chain:
    def __init__(self, path):
        self.db = sqlite3.connect(path)
        self.db.executescript("""
            PRAGMA journal_mode = WAL;
            PRAGMA synchronous = NORMAL;
            CREATE TABLE IF NOT EXISTS blocks (height INTEGER PRIMARY KEY, hash TEXT UNIQUE, json BLOB);
            CREATE TABLE IF NOT EXISTS confirmed (signature TEXT PRIMARY KEY) WITHOUT ROWID;
        """)
        with self.db:
            self.db.execute("INSERT OR IGNORE INTO blocks VALUES (0, ?, ?)", to_row(GENESIS)[1:])
        self.tip = self.block(self.query("SELECT max(height) FROM blocks"))
        self.pending = {}

    def query(self, sql, *arguments):
        row = self.db.execute(sql, arguments).fetchone()
        return row[0] if row else None

    def block(self, height):
        data = self.query("SELECT json FROM blocks WHERE height = ?", height)
        return data and msgspec.json.decode(data, type=Block)

    def height_of(self, block_hash):
        return self.query("SELECT height FROM blocks WHERE hash = ?", block_hash)

    def add_pending(self, transaction):
        is_confirmed = self.query("SELECT 1 FROM confirmed WHERE signature = ?", transaction.signature)
        if not is_confirmed and transaction.is_valid():
            self.pending[transaction.signature] = transaction

    def adopt(self, branch):
        """Switch to a list of linked blocks if it attaches to this chain and is better. Return whether it was."""
        start = branch[0].height
        if self.height_of(branch[0].previous) != start - 1 or branch[-1].rank() <= self.tip.rank():
            return False
        orphaned = [each for height in range(start, self.tip.height + 1) for each in self.block(height).transactions]
        added = [each.signature for block in branch for each in block.transactions]
        try:
            with self.db:  # one database transaction, so a crash leaves either the old chain or the new one
                self.db.execute("DELETE FROM blocks WHERE height >= ?", [start])
                self.db.executemany("DELETE FROM confirmed WHERE signature = ?", [[t.signature] for t in orphaned])
                self.db.executemany("INSERT INTO blocks VALUES (?, ?, ?)", map(to_row, branch))
                self.db.executemany("INSERT INTO confirmed VALUES (?)", zip(added))
        except sqlite3.IntegrityError:  # the branch spends a transaction twice
            return False
        self.tip = branch[-1]
        for transaction in orphaned:
            self.add_pending(transaction)
        for signature in added:
            self.pending.pop(signature, None)
        for block in branch:
            texts = ", ".join(each.text for each in block.transactions)
            print(f"Block {block.height} by {block.miner[:8]}: {texts}", flush=True)
        return True

    def locator(self):
        """Return hashes from the tip back to the genesis block, at doubling distances."""
        heights = [self.tip.height + 1 - 2**power for power in range(self.tip.height.bit_length())]
        return [self.query("SELECT hash FROM blocks WHERE height = ?", height) for height in [*heights, 0]]

    def blocks_after(self, request):
        """Stream the blocks that follow the newest block of the caller's locator that is in this chain."""
        locator = request.value[:64] if isinstance(request.value, list) else []
        height = max((self.height_of(str(each)) or 0 for each in locator), default=0)
        while block := self.block(height := height + 1):
            yield msgspec.to_builtins(block)


def to_row(block):
    return block.height, block.hash(), msgspec.json.encode(block)


# --- Networking.


class Miner:
    def __init__(self, reactor, node):
        self.reactor, self.node = reactor, node
        self.chain = Chain(Path(node.data_dir, "chain.sqlite") if node.data_dir else ":memory:")
        self.syncing = DeferredLock()
        node.validate(lambda message: parse(Transaction, message.value) is not None, topic="transaction")
        node.validate(lambda message: parse(Block, message.value) is not None, topic="block")
        node.on_message(self.on_block, topic="block")
        node.on_direct(self.chain.blocks_after, topic="chain")

    def submit(self, text):
        nonce = secrets.token_hex(8)
        transaction = Transaction(self.node.peer, nonce, text, self.node.sign(f"blockchain {nonce} {text}"))
        try:
            self.node.broadcast(msgspec.to_builtins(transaction), topic="transaction")
        except InvalidMessage:
            print(f"Not sent: a transaction is printable text of up to {TEXT_BYTES} bytes.", flush=True)

    async def on_block(self, message):
        block = msgspec.convert(message.value, Block)  # the validator has checked it
        async with self.syncing:
            if block.rank() > self.chain.tip.rank() and not self.chain.adopt([block]):
                await self.sync([message.origin, *self.random_peers()], goal=block)

    def random_peers(self):
        others = [each["peer"] for each in self.node.nodes_in_network if each["peer"] != self.node.peer]
        return random.sample(others, min(3, len(others)))

    async def sync(self, peers, goal=None):
        """Download from each peer in turn, because some may be behind. Stop once the chain is as good as `goal`."""
        for peer in peers:
            if goal and self.chain.tip.rank() >= goal.rank():
                return
            try:
                await self.download(peer)
            except P2PError as error:
                print(f"Cannot sync with {peer[:8]}: {str(error)!r}", flush=True)

    async def download(self, peer):
        branch, last = [], None
        with self.node.ask_stream(peer, self.chain.locator(), topic="chain", timeout=10) as stream:
            async for value in stream:
                block = parse(Block, value)
                if block is None:
                    self.node.ban(peer, seconds=600, reason="invalid block")
                    raise P2PError("It sent an invalid block.")
                if last and (block.height, block.previous) != (last.height + 1, last.hash()):
                    raise P2PError("It switched to another branch during the download.")
                last = block
                if self.chain.height_of(block.hash()) is None:
                    branch.append(block)
                    if self.chain.adopt(branch):
                        branch = []
                    elif block.height > self.chain.tip.height:
                        raise P2PError("Its chain is invalid.")

    async def start(self):
        """Join, catch up, and announce our tip, in case our chain is the better one."""
        await self.node.when_ready()
        async with self.syncing:
            await self.sync(self.random_peers())
            if not self.chain.tip.height:
                with suppress(P2PError):  # raised if the network has no archive
                    await self.restore_from_archive()
        if self.chain.tip.height:
            self.node.broadcast(msgspec.to_builtins(self.chain.tip), topic="block")

    async def restore_from_archive(self):
        """Rebuild the chain from all blocks that were ever broadcast, which may be in any order."""
        reader, blocks, attached = self.node.all_messages(topic="block"), [], {GENESIS.hash(): GENESIS}
        while batch := await reader.next_batch(timeout=0):
            blocks += filter(None, (parse(Block, item.value) for item in batch if isinstance(item, Message)))
        reader.close()
        for block in sorted(blocks, key=Block.rank):
            if (parent := attached.get(block.previous)) and parent.height == block.height - 1:
                attached[block.hash()] = block
        for tip in reversed(attached.values()):  # the best branch may repeat a transaction
            branch = [tip]
            while branch[-1].height > 1:
                branch.append(attached[branch[-1].previous])
            if self.chain.adopt(branch[::-1]):
                return

    async def mine(self):
        # Reading the log from its start also restores the pending transactions after a restart.
        reader, pending = self.node.messages(after=0, own=True, topic="transaction"), self.chain.pending
        while True:
            await deferLater(self.reactor, 0.01)
            if len(pending) < PENDING_MAX:
                for item in await reader.next_batch(timeout=0 if pending else 0.5):
                    if isinstance(item, Message):
                        with suppress(msgspec.ValidationError):  # a peer without validators may have written the log
                            self.chain.add_pending(msgspec.convert(item.value, Transaction))
            if pending and not self.syncing.locked:
                self.try_block([*islice(pending.values(), BLOCK_SIZE)])

    def try_block(self, transactions):
        """Search for a proof of work for a few milliseconds, which is short enough not to stall the reactor."""
        block = Block(self.chain.tip.height + 1, self.chain.tip.hash(), self.node.peer, transactions)
        content_hash, first = block.content_hash(), random.getrandbits(50)
        for block.work in range(first, first + 4_096):
            if int(proof(content_hash, block.work), 16) < TARGET and self.chain.adopt([block]):
                self.node.broadcast(msgspec.to_builtins(block), topic="block")
                return


async def setup(node, stop_at_eof=False):
    """The entry point for --app. It runs up to its first `await` before the node joins."""
    from twisted.internet import reactor  # imported late, because twistd chooses the reactor

    def read_input():
        with open(0, encoding="utf-8", errors="replace", closefd=False) as lines:
            for line in filter(None, map(str.strip, lines)):
                reactor.callFromThread(miner.submit, line)
        if stop_at_eof:
            reactor.callFromThread(reactor.stop)

    miner = Miner(reactor, node)
    await miner.start()
    host, port = node.address
    print(f"You are {node.peer[:8]} at {host}:{port}, and have {miner.chain.tip.height} blocks.", flush=True)
    threading.Thread(target=read_input, daemon=True).start()
    await miner.mine()


def interactive(node):
    return setup(node, stop_at_eof=True)


if __name__ == "__main__":
    from twisted_p2p.cli.entrypoint import main as p2p

    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    _, folder, port, *seed = sys.argv
    where = ["--lan"] if port == "--lan" else ["--port", port]
    how = ["--join", *seed] if seed else [] if port == "--lan" else ["--genesis"]
    app = ["--app", f"{__file__}:interactive", "--network", "blockchain"]
    sys.exit(p2p(["run", *app, "--data-dir", folder, *where, *how]))
