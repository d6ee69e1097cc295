"""A proof-of-work coin with balances, rewards, nonces and compact blocks.

    python docs/examples/blockchain.py FOLDER --lan              share a chain with the peers on your LAN
    python docs/examples/blockchain.py FOLDER PORT [HOST:PORT]   start a chain on PORT (0: any), or join HOST:PORT
    twistd -n p2p --genesis --network blockchain --app docs/examples/blockchain.py:setup

Type `mine`, `pay PEER AMOUNT` or `balances`. FOLDER stores the peer's key and the chain. Ctrl-C exits.
docs/guides/blockchain.md explains the code.
"""

import random
import sqlite3
import sys
import threading
from contextlib import closing, suppress
from hashlib import blake2b, sha256
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct, ValidationError, convert, json
from twisted.internet.task import LoopingCall, deferLater

from twisted_p2p import Message, NoHandler, P2PError, TypeMismatch, verify

TARGET = 2**240  # one hash in 65,536 is below this number
REWARD = 50  # coins for the miner of a block
BLOCK_SIZE = 500  # transactions; this keeps a full block below the message limit of 256 KiB
MEMPOOL_MAX, OWN_MAX = 10_000, 1_000  # pending transactions: in total, and of this peer
REQUEST_TIMEOUT, SYNC_INTERVAL = 10, 30  # seconds

Hash = Annotated[str, Meta(pattern=r"\A[0-9a-f]{64}\Z")]  # also the format of a peer id
ShortId = Annotated[str, Meta(pattern=r"\A[0-9a-f]{12}\Z")]
Number = Annotated[int, Meta(ge=0, lt=2**53)]


# --- Stateless rules: every peer reaches the same verdict at any time, so validators may use them.


class Transaction(Struct, forbid_unknown_fields=True):
    sender: Hash
    recipient: Hash
    amount: Number
    nonce: Number  # the number of the sender's earlier transactions
    signature: str = ""

    def signed_text(self):
        return f"blockchain pay {self.recipient} {self.amount} {self.nonce}"

    def is_valid(self):
        return self.amount > 0 and verify(self.sender, self.signed_text(), self.signature)

    def short_id(self, block_hash):
        """Return 48 bits, salted with the block's hash, so that collisions cannot be prepared in advance."""
        return blake2b(json.encode(self), key=block_hash.encode(), digest_size=6).hexdigest()


class Header(Struct, forbid_unknown_fields=True):
    height: Number
    previous: Hash
    miner: Hash
    root: Hash  # the digest of the block's transactions
    work: Number = 0

    def hash(self):
        return digest(self)

    def rank(self):
        """Fork choice: the longer chain wins. Between equally long chains, the lower last hash wins."""
        return self.height, -int(self.hash(), 16)

    def is_valid(self):
        return int(self.hash(), 16) < TARGET


class Block(Struct, forbid_unknown_fields=True):
    header: Header
    transactions: Annotated[list[Transaction], Meta(max_length=BLOCK_SIZE)]


class CompactBlock(Struct, forbid_unknown_fields=True):
    header: Header
    short_ids: Annotated[list[ShortId], Meta(max_length=BLOCK_SIZE)]

    def match(self, candidates):
        """Return the block's transactions, with None for each one that is not among the candidates."""
        block_hash = self.header.hash()
        known = {each.short_id(block_hash): each for each in candidates}
        return [known.get(short_id) for short_id in self.short_ids]


class InvalidBlock(P2PError):
    """A block or one of its ancestors breaks a rule. A correct peer never sends such a block."""


def digest(value):
    return sha256(json.encode(value)).hexdigest()


GENESIS = Block(Header(0, "0" * 64, "0" * 64, digest([])), [])


# --- State: the chain in SQLite, and the mempool of transactions that are not in it yet.


class Chain:
    """All known blocks, the best chain among them (`main`), and the accounts at each height of that chain."""

    def __init__(self, path):
        self.db = sqlite3.connect(path)
        self.db.executescript("""
            PRAGMA journal_mode = WAL;
            PRAGMA synchronous = NORMAL;
            CREATE TABLE IF NOT EXISTS blocks (hash TEXT PRIMARY KEY, height INTEGER, previous TEXT, json BLOB);
            CREATE TABLE IF NOT EXISTS main (height INTEGER PRIMARY KEY, hash TEXT UNIQUE);
            CREATE TABLE IF NOT EXISTS accounts (id TEXT, height, balance, nonce, PRIMARY KEY (id, height));
            CREATE TABLE IF NOT EXISTS announcements (hash TEXT PRIMARY KEY, stream TEXT, position INTEGER);
            CREATE INDEX IF NOT EXISTS accounts_by_height ON accounts (height);
        """)
        with self.db:
            self.store(GENESIS)
            self.db.execute("INSERT OR IGNORE INTO main VALUES (0, ?)", [GENESIS.header.hash()])
        self.tip = self.block(self.query("SELECT hash FROM main ORDER BY height DESC"))

    def query(self, sql, *arguments):
        row = self.db.execute(sql, arguments).fetchone()
        return row[0] if row else None

    def block(self, block_hash):
        data = self.query("SELECT json FROM blocks WHERE hash = ?", block_hash)
        return data and json.decode(data, type=Block)

    def height_of(self, block_hash):
        return self.query("SELECT height FROM blocks WHERE hash = ?", block_hash)

    def hash_at(self, height):
        return self.query("SELECT hash FROM main WHERE height = ?", height)

    def account(self, owner):
        """Return an account's balance, and the nonce of its next transaction."""
        newest = self.db.execute("SELECT balance, nonce FROM accounts WHERE id = ? ORDER BY height DESC", [owner])
        return newest.fetchone() or (0, 0)

    def announcement_of(self, block_hash):
        """Return the stream and offset of the message that has announced a block to this peer, or {}."""
        return dict(self.db.execute("SELECT stream, position FROM announcements WHERE hash = ?", [block_hash]))

    def note_announcement(self, message):
        with suppress(sqlite3.OperationalError), self.db:  # on a full disk, the next block merely names no parent
            row = message.value.header.hash(), message.stream, message.offset
            self.db.execute("INSERT OR IGNORE INTO announcements VALUES (?, ?, ?)", row)

    def store(self, block):
        row = block.header.hash(), block.header.height, block.header.previous, json.encode(block)
        self.db.execute("INSERT OR IGNORE INTO blocks VALUES (?, ?, ?, ?)", row)

    def add(self, block):
        """Store a block whose parent is known. If its branch is now the best, switch to it (a reorganisation).

        Return the hashes of the blocks that have left the main chain, and of those that have joined it.
        """
        height, parent = block.header.height - 1, block.header.previous
        if self.height_of(parent) != height:
            raise InvalidBlock("wrong height")
        with self.db:  # one database transaction, so a crash or an invalid block leaves the old chain intact
            self.store(block)
            if block.header.rank() <= self.tip.header.rank():
                return [], []
            joined = [block.header.hash()]
            while self.hash_at(height) != parent:
                joined.insert(0, parent)
                height, parent = height - 1, self.query("SELECT previous FROM blocks WHERE hash = ?", parent)
            left = [self.hash_at(each) for each in range(self.tip.header.height, height, -1)]
            self.db.execute("DELETE FROM main WHERE height > ?", [height])
            self.db.execute("DELETE FROM accounts WHERE height > ?", [height])
            for block_hash in joined:
                self.apply(self.block(block_hash))
        self.tip = block
        return left, joined

    def apply(self, block):
        """The stateful rules. Their verdict depends only on the block's ancestors, which have been applied."""
        height = block.header.height
        for each in block.transactions:
            balance, nonce = self.account(each.sender)
            if each.nonce != nonce or each.amount > balance:
                raise InvalidBlock("wrong nonce or insufficient balance")
            self.credit(each.sender, height, -each.amount, nonces=1)
            self.credit(each.recipient, height, each.amount)
        self.credit(block.header.miner, height, REWARD)
        self.db.execute("INSERT INTO main VALUES (?, ?)", [height, block.header.hash()])

    def credit(self, owner, height, amount, nonces=0):
        balance, nonce = self.account(owner)
        self.db.execute("REPLACE INTO accounts VALUES (?, ?, ?, ?)", [owner, height, balance + amount, nonce + nonces])

    def locator(self):
        """Return hashes from the tip back towards the genesis block, at doubling distances."""
        height = self.tip.header.height
        return [self.hash_at(height + 1 - 2**power) for power in range(height.bit_length())]

    def serve_blocks(self, request):
        """Stream the blocks that follow the newest block of the caller's locator that is in the main chain."""
        heights = [self.query("SELECT height FROM main WHERE hash = ?", each) for each in request.value]
        height = max(filter(None, heights), default=0)
        while block_hash := self.hash_at(height := height + 1):
            yield self.block(block_hash)

    def serve_missing(self, request):
        """Return some transactions of a block, even if it has left the main chain since it was announced."""
        block_hash, indexes = request.value
        block = self.block(block_hash)
        return [each for index, each in enumerate(block.transactions) if index in indexes] if block else []


class Mempool:
    """Signed transactions by (sender, nonce). One that is unfunded now is kept: this peer may just be behind."""

    def __init__(self, chain, owner):
        self.chain, self.owner = chain, owner
        self.pending = {}
        self.ready = []  # the transactions for the next block, in order
        self.is_sorted = True

    def wants(self, transaction):
        """Of two transactions with one nonce (a double spend), keep the first. A block may still confirm the other."""
        is_unused = transaction.nonce >= self.chain.account(transaction.sender)[1]
        return is_unused and (transaction.sender, transaction.nonce) not in self.pending

    def add(self, transaction):
        if self.wants(transaction):
            self.pending[transaction.sender, transaction.nonce] = transaction
            self.is_sorted = False
        if len(self.pending) > MEMPOOL_MAX:
            self.sort()  # evict in bulk, because sorting is expensive
            self.pending = dict([*self.pending.items()][: MEMPOOL_MAX * 3 // 4])
            print("The mempool is full. Dropped the transactions with the lowest priority.", flush=True)

    def sort(self):
        """Drop used nonces, and order the rest: ours, then executable ones, with the senders taking turns."""
        accounts = {sender: self.chain.account(sender) for sender in {sender for sender, _ in self.pending}}
        expected, ranked = dict(accounts), []
        for each in sorted(self.pending.values(), key=lambda each: each.nonce):
            balance, nonce = expected[each.sender]
            if is_ready := each.nonce == nonce and each.amount <= balance:
                expected[each.sender] = balance - each.amount, nonce + 1
            if (turn := each.nonce - accounts[each.sender][1]) >= 0:
                ranked.append(((each.sender != self.owner, not is_ready, turn), is_ready, each))
        ranked.sort(key=lambda row: row[0])
        self.pending = {(each.sender, each.nonce): each for _, _, each in ranked}
        self.ready = [each for _, is_ready, each in ranked if is_ready][:BLOCK_SIZE]
        self.is_sorted = True


# --- Networking.


async def read_stored(open_reader, kinds, **options):
    """Yield the well-formed values from the log or an archive. `kinds` has the type of each wanted topic."""
    with closing(open_reader(topic=[*kinds], own=True, timeout=0, **options)) as reader:
        async for item in reader:
            with suppress(ValidationError):
                if isinstance(item, Message):
                    yield convert(item.value, kinds[item.topic])


class Miner:
    def __init__(self, reactor, node):
        self.reactor, self.node = reactor, node
        self.chain = Chain(Path(node.data_dir, "ledger.sqlite") if node.data_dir else ":memory:")
        self.mempool = Mempool(self.chain, node.peer)
        self.blocks_to_mine = 0
        node.validate(lambda message: message.value.is_valid(), topic="payment", type=Transaction)
        node.validate(lambda message: message.value.header.is_valid(), topic="compact-block", type=CompactBlock)
        node.on_message(lambda each: self.mempool.add(each.value), topic="payment", type=Transaction, name="mempool")
        node.on_message(self.on_compact_block, topic="compact-block", type=CompactBlock, name="blocks")
        node.on_direct(self.chain.serve_missing, topic="missing", type=tuple[Hash, set[Number]])
        node.on_direct(self.chain.serve_blocks, topic="blocks", type=Annotated[list[Hash], Meta(max_length=64)])

    def accept(self, block):
        """Check a full block whose parent is known, add it to the chain, and update the mempool."""
        unchecked = [each for each in block.transactions if self.mempool.pending.get((each.sender, each.nonce)) != each]
        if not block.header.is_valid() or block.header.root != digest(block.transactions):
            raise InvalidBlock("wrong proof of work or root")
        if not all(each.is_valid() for each in unchecked):
            raise InvalidBlock("invalid transaction")
        left, joined = self.chain.add(block)
        self.mempool.is_sorted = False
        for abandoned in map(self.chain.block, left):
            for transaction in abandoned.transactions:
                self.mempool.add(transaction)
        for new in map(self.chain.block, joined):
            print(f"Block {new.header.height} by {new.header.miner[:8]}, payments: {len(new.transactions)}", flush=True)

    def announce(self):
        """Broadcast our tip. Every peer gets the announcement of its parent first, even after an absence."""
        header, block_hash = self.chain.tip.header, self.chain.tip.header.hash()
        short_ids = [each.short_id(block_hash) for each in self.chain.tip.transactions]
        parent = self.chain.announcement_of(header.previous)
        return self.node.broadcast(CompactBlock(header, short_ids), topic="compact-block", after=parent)

    def is_better(self, header):
        return header.rank() > self.chain.tip.header.rank()

    async def on_compact_block(self, message):
        """Obtain an announced block if it is better than our tip. Meanwhile, further announcements wait in the log."""
        peer, header = message.origin, message.value.header
        self.chain.note_announcement(message)
        if self.is_better(header) and self.chain.height_of(header.previous) is not None:
            await self.attempt(peer, self.reconstruct(peer, message.value))
        for source in dict.fromkeys([peer, *self.random_peers()]):
            if self.is_better(header):  # a parent from before our join, a collision or a failed request
                await self.attempt(source, self.download(source))

    async def reconstruct(self, peer, compact):
        """Rebuild a block from our mempool and our tip, which may be a rival block, and request the rest."""
        transactions = compact.match([*self.mempool.pending.values(), *self.chain.tip.transactions])
        if missing := [index for index, each in enumerate(transactions) if each is None]:
            print(f"Requesting {len(missing)} of {len(transactions)} transactions from {peer[:8]}.", flush=True)
            request = compact.header.hash(), missing
            fetched = await self.node.ask(peer, request, "missing", REQUEST_TIMEOUT, type=list[Transaction])
            for index, each in zip(missing, fetched, strict=False):
                transactions[index] = each
        # A wrong root is not the peer's fault if a short id has matched another transaction in our mempool.
        if None not in transactions and digest(transactions) == compact.header.root:
            self.accept(Block(compact.header, transactions))

    async def download(self, peer):
        """Fetch the full blocks of a peer's main chain that we lack. An interrupted download keeps its blocks."""
        height = 0
        with self.node.ask_stream(peer, self.chain.locator(), "blocks", REQUEST_TIMEOUT, type=Block) as stream:
            async for block in stream:
                if self.chain.height_of(block.header.previous) is None or block.header.height <= height:
                    return  # the peer has switched to another branch meanwhile, or repeats itself
                height = block.header.height
                if self.chain.height_of(block.header.hash()) is None:
                    self.accept(block)

    async def attempt(self, peer, exchange):
        """Await an exchange with a peer. Ban the peer only for data that is invalid on every chain that contains it."""
        try:
            with suppress(NoHandler):  # an archive or a console has no chain
                await exchange
        except (InvalidBlock, TypeMismatch) as error:
            print(f"Banned {peer[:8]} for an invalid block: {str(error)!r}", flush=True)
            self.node.ban(peer, seconds=600, reason="invalid block")
        except (P2PError, sqlite3.OperationalError) as error:  # the latter if our disk is full
            print(f"Cannot sync with {peer[:8]}: {str(error)!r}", flush=True)

    def random_peers(self):
        others = [each.id for each in self.node.peers]
        return random.sample(others, min(3, len(others)))

    async def sync(self):
        for peer in self.random_peers():  # several, because some may be behind
            await self.attempt(peer, self.download(peer))

    async def start(self):
        """Join, catch up, restore the mempool from the log, and announce our tip, in case it is the best one."""
        await self.node.when_ready()
        await self.sync()
        if not self.chain.tip.header.height:
            with suppress(P2PError):  # raised if the network has no archive
                await self.restore_from_archive()
        async for transaction in read_stored(self.node.messages, {"payment": Transaction}, after=0):
            if self.mempool.wants(transaction) and transaction.is_valid():  # the log may predate our validator
                self.mempool.add(transaction)
        if self.chain.tip.header.height:
            await self.announce()

    async def restore_from_archive(self):
        """Rebuild the chain in one pass over all payments and announcements that were ever broadcast."""
        payments, postponed = [], []
        async for each in read_stored(self.node.all_messages, {"payment": Transaction, "compact-block": CompactBlock}):
            if isinstance(each, Transaction):
                payments.append(each)
            elif not await self.restore(each, payments):
                postponed.append(each)  # it precedes one of its payments, or its miner had only downloaded its parent
        for compact in sorted(postponed, key=lambda each: each.header.rank()):
            await self.restore(compact, payments)

    async def restore(self, compact, payments):
        await deferLater(self.reactor, 0)
        with suppress(InvalidBlock):  # a missing payment gives a wrong root
            self.accept(Block(compact.header, [*filter(None, compact.match(payments))]))
            return True
        return False

    async def mine(self):
        """Search for a proof of work in slices of a few milliseconds, which do not stall the reactor."""
        while True:
            if not self.mempool.is_sorted:
                self.mempool.sort()
            tip, transactions = self.chain.tip.header, self.mempool.ready
            if is_busy := transactions or self.blocks_to_mine:
                header = Header(tip.height + 1, tip.hash(), self.node.peer, digest(transactions))
                first = random.getrandbits(50)
                for header.work in range(first, first + 4_096):
                    if header.is_valid():
                        self.accept(Block(header, transactions))
                        self.blocks_to_mine = max(0, self.blocks_to_mine - 1)
                        await self.announce()
                        break
            await deferLater(self.reactor, 0.01 if is_busy else 0.1)

    def pay(self, prefix, amount):
        """Sign and broadcast a payment that follows our pending ones. Return why it was not sent, or None."""
        me, peers = self.node.peer, [each.id for each in self.node.peers if each.id.startswith(prefix)]
        recipients = [prefix] if len(prefix) == 64 and not prefix.strip("0123456789abcdef") else peers
        if len(recipients) != 1:
            return "Not sent: give a whole peer id, or the start of the id of exactly one running peer."
        balance, confirmed = self.chain.account(me)
        for nonce in range(confirmed, confirmed + OWN_MAX):
            if (me, nonce) not in self.mempool.pending:
                break
            balance -= self.mempool.pending[me, nonce].amount
        else:
            return f"Not sent: {OWN_MAX} of your payments are pending."
        if not 0 < amount <= balance:
            return f"Not sent: the amount must be positive, and you can spend {max(0, balance)}. Type `mine` for coins."
        transaction = Transaction(me, recipients[0], amount, nonce)
        transaction.signature = self.node.sign(transaction.signed_text())
        self.node.broadcast(transaction, topic="payment")
        self.mempool.add(transaction)
        return None

    def on_command(self, line):
        match line.split():
            case ["mine"]:
                self.blocks_to_mine += 1
            case ["pay", prefix, amount] if amount.isdecimal() and len(amount) < 16:
                if refusal := self.pay(prefix, int(amount)):
                    print(refusal, flush=True)
            case ["balances"]:
                for (owner,) in self.chain.db.execute("SELECT DISTINCT id FROM accounts"):
                    print(f"{owner[:8]} has {self.chain.account(owner)[0]}", flush=True)
            case _:
                print("Commands: mine, pay PEER AMOUNT, balances", flush=True)


async def setup(node, stop_at_eof=False):
    """The entry point for --app. It runs up to its first `await` before the node joins."""
    from twisted.internet import reactor  # imported late, because twistd chooses the reactor

    def read_input():
        with open(0, encoding="utf-8", errors="replace", closefd=False) as lines:
            for line in lines:
                reactor.callFromThread(miner.on_command, line)
        if stop_at_eof:
            reactor.callFromThread(reactor.stop)

    if node.data_dir and Path(node.data_dir, "chain.sqlite").exists():
        print("Ignoring chain.sqlite: it holds an earlier version's chain, without coins. You may delete it.")
    miner = Miner(reactor, node)
    await miner.start()
    host, port = node.address
    print(f"You are {node.peer[:8]} at {host}:{port}, and have {miner.chain.tip.header.height} blocks.", flush=True)
    threading.Thread(target=read_input, daemon=True).start()
    LoopingCall(miner.sync).start(SYNC_INTERVAL, now=False)  # for blocks whose miner was unreachable when we asked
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
