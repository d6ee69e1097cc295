"""The ways in which an application grows, each with an operation whose calls are counted at a size N and at 10 N.

A row's function builds a network of size `n`, and returns the operation and the number by which to divide its calls.
All nodes run in virtual time, and the counts cover all of them.
"""

import hashlib
import os
import random
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import attrs
from twisted.internet.defer import Deferred, DeferredList, execute
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import LoopingCall

from tests.growth.meters import count_calls
from tests.growth.visits import read
from tests.sim.time_lapse import DAY, Inbox, add_senders, pass_time
from twisted_p2p import History, TunnelClientEndpoint, TunnelServerEndpoint
from twisted_p2p.core import wire
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.nodes.folders.following import FolderFollower, FollowEntry
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.sim.fake_signatures import cheap_signature
from twisted_p2p.testing import MemoryNetwork

FLAT, LINEAR = 1.5, 12.0
"""Limits for the ratio of the calls at 10 N to those at N."""


@attrs.frozen
class Row:
    """One operation. A row whose `limit` exceeds `FLAT` may grow, and gives the reason in `why`."""

    title: str
    size: int
    limit: float
    why: str
    build: Callable

    def measure(self, meter=count_calls):
        """Return the cost of one operation at N and at 10 N."""
        return [self._measure_at(n, meter) for n in (self.size, 10 * self.size)]

    def _measure_at(self, n, meter):
        before = os.getcwd()
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
            os.chdir(scratch)
            try:
                operation, count = self.build(n)
                return meter(operation) / count
            finally:
                os.chdir(before)


ROWS: dict[str, Row] = {}


def row(title, size, limit=FLAT, why=""):
    assert bool(why) == (limit > FLAT), f"{title}: give a reason if, and only if, the row may grow"

    def register(build):
        ROWS[build.__name__] = Row(title, size, limit, why, build)
        return build

    return register


def nodes(count=2, **options):
    """Return a settled network, followed by its nodes."""
    network = MemoryNetwork(**options)
    made = [network.node() for _ in range(count)]
    network.settle()
    network.advance(5)
    return network, *made


def send(network, node, topic, count=1):
    """Broadcast `count` messages, each in a bundle of its own."""
    for _ in range(count):
        node.broadcast("x", topic)
        network.advance(0.02)


def messages(network, sender, topic, got=None):
    def run():
        before = len(got or ())
        send(network, sender, topic, 10)
        assert got is None or len(got) == before + 10, len(got)

    send(network, sender, topic, 3)
    return run, 10


def repeated(count, function):
    return lambda: [function(number) for number in range(count)], count


def all_of(network, calls, limit=600):
    results = network.result(DeferredList(calls, consumeErrors=True), limit)
    assert all(is_good for is_good, _ in results), next(result for is_good, result in results if not is_good)


def folder(files=0):
    """Create a folder in the working directory, which `Row.measure` deletes."""
    path = os.path.abspath(tempfile.mkdtemp(dir="."))
    for number in range(files):
        write(path, number, number)
    return path


def write(path, name, content):
    with open(f"{path}/{name}", "w", encoding="utf-8") as file:
        file.write(f"{path} {content}")
    return file.name


# --- subscribers


@row("topics used so far: a message", 1_000)
def topics(n):
    network, a, b = nodes()
    b.subscribe("user.*", (got := []).append)
    for number in range(n):
        a.broadcast("x", f"user.{number}")
    network.settle()
    return messages(network, a, "user.0", got)


def subscribed(n, pattern="user.{}"):
    network, a, b = nodes()
    got = []
    return network, a, b, got, [b.subscribe(pattern.format(number), got.append) for number in range(n)]


@row("subscriptions: a message for one", 300)
def subscription_message(n):
    network, a, _, got, _ = subscribed(n)
    return messages(network, a, "user.0", got)


@row("wildcard subscriptions: a message for one", 300)
def wildcard_message(n):
    network, a, _, got, _ = subscribed(n, "*.{}.>")
    return messages(network, a, "user.0.inbox", got)


@row(
    "subscriptions: add, close, a message",
    300,
    LINEAR,
    "The tuple of subscriptions is copied, so that readers need no lock.",
)
def subscription_churn(n):
    network, a, b, got, opened = subscribed(n)

    def step(number):
        opened.pop().close()
        opened.insert(0, b.subscribe(f"new.{number}", got.append))
        send(network, a, "user.0")

    send(network, a, "user.0")
    return repeated(10, step)


@row(
    "subscriptions: close all, each", 300, LINEAR, "The tuple of subscriptions is copied, so that readers need no lock."
)
def subscription_close(n):
    opened = subscribed(n)[-1]
    return repeated(n, lambda number: opened[number].close())


def with_callbacks(n):
    network, a, b = nodes()
    got = []
    return network, a, b, got, [b.on_message(partial(got.append), f"user.{number}") for number in range(n)]


@row("on_message(topic): a message for one", 100, LINEAR, "All callbacks are in one list, which keeps their order.")
def callback_message(n):
    network, a, _, got, _ = with_callbacks(n)
    return messages(network, a, "user.0", got)


@row("on_message(topic): remove all, each", 100)
def callback_removal(n):
    _, _, b, _, added = with_callbacks(n)
    return repeated(n, lambda number: b.remove_callback(added[number]))


@row("async callbacks added and removed: a message", 100)
def removed_coroutines(n):
    network, a, b = nodes()

    async def callback(message):
        pass

    for number in range(n):
        b.remove_callback(b.on_message(callback, f"user.{number}"))
    return messages(network, a, "other")


def with_readers(n, make):
    network, a, b = nodes()
    got, readers = [], [make(b, f"user.{number}") for number in range(n)]
    for reader in readers:
        read(reader, got)
    network.advance(0.1)
    return network, a, got, readers


@row("messages(topic): a message for one", 100, LINEAR, "Each reader decodes every message for itself.")
def reader_message(n):
    network, a, got, _ = with_readers(n, lambda node, topic: node.messages(topic=topic))
    return messages(network, a, "user.0", got)


@row("messages(): close all, each", 50)
def reader_close(n):
    readers = with_readers(n, lambda node, topic: node.messages(topic=topic))[-1]
    return repeated(n, lambda number: readers[number].close())


@row("subscribe(after): close all, each", 50, 4, "The tuple of subscriptions is copied, so that readers need no lock.")
def durable_close(n):
    readers = with_readers(n, lambda node, topic: node.subscribe(topic, after=0))[-1]
    return repeated(n, lambda number: readers[number].close())


@row("messages(): a request, which no reader gets", 100)
def reader_request(n):
    network, a, b = nodes()
    b.on_direct(lambda request: 1)
    for _ in range(n):
        read(b.messages(), [])
    network.result(a.ask(b.id, 0))
    return repeated(10, lambda _: network.result(a.ask(b.id, 0)))


@row("messages(): a receipt", 100, LINEAR, "Every event of the node wakes the waiting readers.")
def reader_receipt(n):
    network, a, _b = nodes()
    sent = [network.result(a.broadcast(number)) for number in range(10)]
    for _ in range(n):
        read(a.messages(), [])
    network.advance(1)
    return repeated(10, lambda number: network.result(a.who_has(sent[number])))


@row("validators: a message for one", 100)
def validated_message(n):
    network, a, b = nodes()
    for node in a, b:
        for number in range(n):
            node.validate(lambda message: True, f"user.{number}")
    b.subscribe("user.0", (got := []).append)
    return messages(network, a, "user.0", got)


@row("named subscriptions: a message for one", 100)
def named_message(n):
    network, a, b = nodes()
    got = []
    for number in range(n):
        b.subscribe(f"user.{number}", got.append, name=f"user {number}")
    network.advance(5)
    return messages(network, a, "user.0", got)


@row("unacknowledged messages: acknowledge all in random order, each", 300)
def acknowledgements(n):
    network, a, b = nodes()
    jobs = b.subscribe("jobs", (got := []).append, auto_ack=False)
    a.broadcast_all(range(n), "jobs")
    network.settle()
    random.Random(0).shuffle(got)
    return repeated(n, lambda number: jobs.ack(got[number]))


@row("waiting messages: consumers()", 1_000)
def consumer_backlog(n):
    network, a, b = nodes()
    b.subscribe("jobs", lambda _: Deferred(), name="hung", max_messages=100)
    for first in range(0, n, 100):
        a.broadcast_all(range(first, first + 100), "jobs")
        network.advance(0.1)
    b.consumers()
    return repeated(10, lambda _: b.consumers())


# --- posts


def with_open_posts(n):
    """Return a network in which the first node has posted `n` messages to a third, which is off."""
    network, a, b, c = nodes(3)
    network.result(c.stopService())
    all_of(network, [a.post(c.id, number) for number in range(n)])
    network.advance(5)
    return network, a, b


@row("posts that await a receipt: a post to another peer, and its receipt", 300)
def open_posts(n):
    network, a, b = with_open_posts(n)
    return repeated(10, lambda number: network.result(a.who_has(network.result(a.post(b.id, number)))))


@row("posts that await a receipt: counting them", 300)
def counted_posts(n):
    ledger = internals_of(with_open_posts(n)[1]).post_ledger
    return repeated(10, lambda _: ledger.count_open())


@row("posts at once: each, with its receipt", 200)
def confirmed_posts(n):
    network, a, b = nodes()

    def run():
        all_of(network, [a.post(b.id, number).addCallback(a.who_has) for number in range(n)])

    return run, n


# --- receipts, requests and services


def sent_singly(network, node, n):
    return [network.result(node.broadcast(number)) for number in range(n)]


@row("receipts at once: each", 200)
def receipts(n):
    network, a, *_ = nodes(3)
    sent = sent_singly(network, a, n)
    return lambda: all_of(network, [a.who_has(each) for each in sent]), n


@row("receipts at once, one peer frozen: each", 200)
def receipts_frozen(n):
    network, a, _, c = nodes(3)
    network.freeze(c)
    sent = sent_singly(network, a, n)
    return lambda: all_of(network, [a.who_has(each, 3) for each in sent]), n


def serving(n_nodes=2, **options):
    network, a, *workers = nodes(n_nodes)
    for each in workers:
        each.on_direct(lambda request: 1, "job", **options)
    network.result(a.ask_any(0, "job"))
    return network, a, workers[0]


@row("ask at once: each", 300)
def asks(n):
    network, a, b = serving()
    return lambda: all_of(network, [a.ask(b.id, 0, "job") for _ in range(n)]), n


@row("ask_any at once: each", 300)
def service_calls(n):
    network, a, _ = serving(3, concurrency=4)
    return lambda: all_of(network, [a.ask_any(0, "job") for _ in range(n)]), n


@row("ask at once, each on its own topic: each", 300)
def asks_by_topic(n):
    network, a, b = nodes()
    b.on_direct(lambda request: 1)
    return lambda: all_of(network, [a.ask(b.id, 0, f"user.{number}") for number in range(n)]), n


@row("send at once: each", 300)
def sends(n):
    network, a, b = serving()
    return lambda: all_of(network, [a.send(b.id, 0, "job") for _ in range(n)]), n


@row("streams one after another: each", 30)
def streams(n):
    network, a, b = nodes()
    b.on_direct(lambda request: (number for number in range(3)))
    return repeated(n, lambda _: network.result(read(a.ask_stream(b.id, 0), [])))


@row("handlers: an ask", 300)
def handlers(n):
    network, a, b = serving()
    for number in range(n):
        b.on_direct(lambda request: 1, f"room.{number}")
    return repeated(20, lambda _: network.result(a.ask(b.id, 0, "job")))


@row("own handlers: an ask_any", 300)
def own_handlers(n):
    network, a, _ = serving()
    for number in range(n):
        a.on_direct(lambda request: 1, f"room.{number}")
    return repeated(20, lambda _: network.result(a.ask_any(0, "job")))


@row("services in use: an ask_any", 40)
def services(n):
    network, a, b = nodes()
    b.on_direct(lambda request: 1, [f"job.{number}" for number in range(n)])
    all_of(network, [a.ask_any(0, f"job.{number}", None) for number in range(n)])
    return repeated(400, lambda number: network.result(a.ask_any(0, f"job.{number % n}")))


@row("workers: an ask_any", 3)
def workers(n):
    network, a, _ = serving(n + 1, concurrency=4)
    all_of(network, [a.ask_any(0, "job") for _ in range(200)])
    return lambda: all_of(network, [a.ask_any(0, "job") for _ in range(500)]), 500


# --- groups and tunnels


def join_groups(network, members, names):
    groups = [member.group(name) for member in members for name in names]
    for group in groups:
        group.startService()
    all_of(network, [group.join_network() for group in groups])
    network.settle(120)
    return groups


@row("groups per peer: an idle second, each", 8)
def idle_groups(n):
    network, *members = nodes()
    join_groups(network, members, [f"g{number}" for number in range(n)])
    network.advance(30)
    return lambda: network.advance(20), 20 * n


@row("members per group: a delivery", 3)
def group_members(n):
    network, *members = nodes(n + 1)
    sender = join_groups(network, members, ["g"])[0]
    send(network, sender, "", 20)
    return lambda: send(network, sender, "", 20), 20 * n


def tunnel(n):
    network, a, b = nodes()

    class Echo(Protocol):
        def dataReceived(self, data):
            self.transport.write(data)

    network.result(TunnelServerEndpoint(b, "echo", allow=[a.id]).listen(Factory.forProtocol(Echo)))

    def connect(_=None):
        return network.result(TunnelClientEndpoint(a, b.id, "echo").connect(Factory.forProtocol(Protocol)))

    return network, connect, [connect() for _ in range(n)]


@row("tunnel connections: open, echo and close one", 80)
def tunnel_connections(n):
    network, connect, _ = tunnel(n)

    def step(_):
        client = connect()
        client.transport.write(b"x")
        network.advance(0.02)
        client.transport.loseConnection()
        network.advance(0.02)

    return repeated(10, step)


# --- dictionaries


def filled(n):
    network, a, b = nodes()
    ours, theirs = a.dictionary("d"), b.dictionary("d")
    for number in range(n):
        ours[f"key {number}"] = number
    network.settle()
    network.advance(1)
    return network, ours, theirs


def writes(network, dictionary):
    def step(number):
        dictionary[f"new {number}"] = number
        network.advance(0.3)

    return repeated(10, step)


@row("dictionary keys: a write", 1_000)
def keys(n):
    return writes(*filled(n)[:2])


@row("dictionary deletions: a write and a listing", 1_000)
def deletions(n):
    network, ours, _ = filled(n)
    ours.clear()
    network.settle()
    run, count = writes(network, ours)
    assert not list(ours)
    return lambda: (run(), dict(ours)), count


@row("dictionary watchers: a change, each", 100)
def watchers(n):
    network, ours, theirs = filled(1)
    for _ in range(n):
        theirs.on_change(lambda change: None)
    run, count = writes(network, ours)
    return run, count * n


@row("open dictionaries: a write", 30)
def open_dictionaries(n):
    network, a, b = nodes()
    opened = [node.dictionary(f"game {number}") for node in (a, b) for number in range(n)]
    all_of(network, [each.when_complete(None) for each in opened])
    return writes(network, opened[0])


@row(
    "earlier games in the log: open a new dictionary",
    30,
    LINEAR,
    "It reads the whole log, the only place that is sure to have every write.",
)
def games(n):
    network, a, _b = nodes()

    def play(number):
        game = a.dictionary(f"game {number}")
        for move in range(5):
            network.result(game.set(f"move {move}", move))
        game.remove()

    for number in range(n):
        play(number)
    network.advance(10)
    return repeated(5, lambda number: a.dictionary(f"new {number}"))


@row(
    "messages in the log: open a new dictionary",
    300,
    LINEAR,
    "It reads the whole log, the only place that is sure to have every write.",
)
def log_and_dictionary(n):
    network, a, b = nodes()
    b.dictionary("first")
    sent_singly(network, a, n)
    network.advance(1)
    return repeated(5, lambda number: b.dictionary(f"new {number}"))


# --- archive and members


def archived(rows):
    network, a = nodes(1)
    node, database = network.node(about={"roles": "archive"}, history=History()), open_sqlite(":memory:", "p2p")
    writer = ArchiveWriter(node, database, network.world, execute, print)
    server = PageServer(database, execute, writer.is_withheld, progress_of=writer.progress_of)
    node.directs.set_internal_handler(TOPIC, server.answer)
    writer.start()
    network.advance(40)
    sent_singly(network, a, rows)
    network.advance(5)
    return network, a


@row("archive rows: store a message", 300)
def archive_write(n):
    return messages(*archived(n), "")


@row("archive rows: read all, each", 300)
def archive_read(n):
    network, _ = archived(n)
    reader, got = network.node(), []
    network.settle()

    def run():
        read(reader.all_messages(), got)
        assert network.world.run_until(lambda: len(got) >= n, 60)

    return run, n


@row("archive rows: resume a reader", 300)
def archive_resume(n):
    network, _a = archived(n)
    reader, got = network.node(), []
    network.settle()
    network.result(read(reader.all_messages(after={}, timeout=2), got))
    offsets = {each.stream: each.offset for each in got}
    return lambda: network.result(read(reader.all_messages(after=offsets, timeout=2), [])), 1


def listed(n):
    network, a = nodes(1)
    for number in range(n):
        a.invite(name=f"user{number}")
    network.advance(1)
    return network, a


@row("member list: an invitation and an expulsion", 50, 3, "Each change signs a new copy of the list.")
def members(n):
    _, a = listed(n)
    return repeated(5, lambda number: (a.invite(name=f"new{number}"), a.expel(f"user{number}")))


# --- files and folders


def sharing(n, on_disk):
    network, a, b = nodes()
    path = folder()
    for number in range(n):
        last = network.result(a.share(write(path, number, number) if on_disk else b"%d" % number))
    return network, a, b, path, last


@row("shared bytes: share one more", 300)
def share_bytes(n):
    network, a, *_ = sharing(n, False)
    return repeated(20, lambda number: network.result(a.share(b"new %d" % number)))


@row("shared files: share one more", 300)
def share_file(n):
    network, a, _, path, _ = sharing(n, True)
    return repeated(20, lambda number: network.result(a.share(write(path, f"new{number}", -number - 1))))


@row("shared files: fetch one", 300)
def fetch_one(n):
    network, a, b, *_ = sharing(n, True)
    shared = a.shared
    return repeated(10, lambda number: network.result(b.fetch(shared[number * n // 10])))


@row("fetches at once: each", 50)
def fetches(n):
    network, a, b, *_ = sharing(n, False)
    shared = a.shared
    return lambda: all_of(network, [b.fetch(each, timeout=None) for each in shared]), n


@row("file receipts at once: each", 50)
def file_receipts(n):
    network, a, b, *_ = sharing(n, False)
    shared = a.shared
    all_of(network, [b.fetch(each, timeout=None) for each in shared])
    return lambda: all_of(network, [a.who_has(each) for each in shared]), n


@row("files per folder: share and fetch, each", 100)
def folder_files(n):
    network, a, b = nodes()
    source, target = folder(n), folder()
    return lambda: network.result(b.fetch(network.result(a.share(source, "f")), target), 600), n


@row("versions of a folder: the next one", 10)
def versions(n):
    network, a, b = nodes()
    source, target = folder(5), folder()

    def update(number):
        write(source, 0, "x" * (number + 1))
        network.result(b.fetch(network.result(a.share(source, "f")), target))

    for number in range(n):
        update(number)
    return repeated(3, lambda number: update(n + number))


@row("shared folders: share and fetch one more", 20, 2.5, "A share and a fetch look through the folders of the peer.")
def folders(n):
    network, a, b = nodes()

    def add(number):
        network.result(b.fetch(network.result(a.share(folder(2), f"f{number}")), folder()))

    for number in range(n):
        add(number)
    return repeated(3, lambda number: add(n + number))


def followed(n, busy_bytes):
    """Start `n` followers, 50 ms away, of a folder with a log and a version each second.

    With `busy_bytes`, the folder also has a file of this size that is rewritten too often to arrive. Return a
    function that runs the network for a minute, and returns the bytes that were sent.
    """
    network, publisher, *others = nodes(n + 1, latency=(0.02, 0.03))
    source, world, rng = Path(folder()), network.world, random.Random(1)
    targets, followers = [Path(folder()) for _ in others], []

    def rewrite(_=None):
        if busy_bytes:
            (source / "status").write_bytes(rng.randbytes(busy_bytes))

    def publish():
        with (source / "log").open("a", encoding="utf-8") as log:
            print(world.now, file=log)
        return publisher.share(source, "site").addCallback(rewrite)

    def run_a_minute():
        before = sum(peer.traffic.bytes_out for peer in world.peers)
        network.advance(60)
        for follower in followers:
            follower.stop()
        oldest = min(float((each / "log").read_text(encoding="utf-8").split()[-1]) for each in targets)
        assert world.now - oldest < 6, "a copy of the log is out of date"
        assert not any((each / "status").exists() for each in targets)
        return sum(peer.traffic.bytes_out for peer in world.peers) - before

    rewrite()
    loop = LoopingCall(publish)
    loop.clock = network.clock(publisher)
    loop.start(1)
    network.advance(2)
    for node, target in zip(others, targets, strict=True):
        entry = FollowEntry("site", publisher.peer, str(target), delete=True)
        followers.append(FolderFollower(entry, node, world.seconds))
        followers[-1].start()
    network.advance(10)  # The first fetch tries several versions.
    return run_a_minute


@row("followers beside a busy file: a second, each", 1)
def busy_followers(n):
    return followed(n, 2_000), 60 * n


# --- peers that came and went


def run_script(network, through):
    """Run a program that joins, sends one message and leaves."""
    node = network.node(join=[through])
    network.result(node.when_ready())
    node.broadcast("done", "jobs")
    network.result(node.stopService())


def add_departed(network, node, count):
    """Give a node what `count` runs of `run_script` leave behind, but far more quickly: records and positions."""
    core, now = node.shell.core, int(network.world.now * 1000)
    for number in range(count):
        peer = hashlib.sha256(b"script %d" % number).hexdigest()
        fields = peer, now - 1000 - number, "left", "10.99.0.1", 20_000 + number, core.membership.own.more
        signature = cheap_signature(peer, wire.record_bytes(core.network, *fields))
        assert core.membership.merge([wire.Record(*fields[:5], signature, fields[5])])
        core.positions.move((peer, now - 2000 - number), 2)
    network.advance(1)


def after_scripts(n):
    network = MemoryNetwork()
    a = network.node()
    add_departed(network, a, n)
    b = network.node()
    network.result(b.when_ready())
    network.advance(70)
    return network, a, b


@row("programs that came and went: a message", 1_000)
def departed_message(n):
    network, a, _ = after_scripts(n)
    return messages(network, a, "")


@row("programs that came and went: an idle second", 1_000, LINEAR, "Periodic work visits the records of the last day.")
def departed_idle(n):
    network, *_ = after_scripts(n)
    return lambda: network.advance(60), 60


@row(
    "programs that came and went: the next one",
    1_000,
    LINEAR,
    "A new peer downloads and verifies the records of the last day.",
)
def departed_join(n):
    network, a, _ = after_scripts(n)
    return lambda: run_script(network, a), 1


def weeks_after_senders(n, missed=0):
    """Return a network in which `n` senders have left a week ago, with a server and a stopped laptop.

    The laptop has missed `missed` further senders.
    """
    network, server, laptop = nodes()
    add_senders(server, n)
    add_senders(laptop, n)
    network.result(laptop.stopService())
    network.advance(60)
    add_senders(server, missed, first=n)
    pass_time(network, [server], 7 * DAY)
    network.advance(70)
    return network, server, laptop


@row("senders that left last week: a message", 500)
def retired_message(n):
    network, server, laptop = weeks_after_senders(n)
    network.restart(laptop)
    network.advance(70)
    return messages(network, server, "")


@row("senders that left last week: a join", 1_000, 3.0, "The baseline ranks them once a minute, and lists 1,000.")
def retired_join(n):
    network, server, _ = weeks_after_senders(n)
    return lambda: run_script(network, server), 1


@row("senders that left last week: an idle second", 500, LINEAR, "The expiry visits each stream once a minute.")
def retired_idle(n):
    network, *_ = weeks_after_senders(n)
    return lambda: network.advance(60), 60


@row("senders that left during an absence: each one at the return", 300)
def retired_return(n):
    network, _, laptop = weeks_after_senders(0, missed=n)

    def run():
        inbox = Inbox()
        network.result(inbox.start(network.restart(laptop, start=False)).when_caught_up())
        assert len(inbox.messages) == n, len(inbox.messages)

    return run, n


@row("restarts of one peer: the next one", 10)
def restarts(n):
    network, _a, b = nodes()

    def restart(_):
        nonlocal b
        network.result(b.stopService())
        b = network.restart(b)
        network.advance(1)
        network.result(b.broadcast("up"))
        network.advance(1)

    for number in range(n):
        restart(number)
    return repeated(3, restart)
