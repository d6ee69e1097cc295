"""The features that `limit_fuzz` uses through the public API, each with values at its documented limits."""

import random
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import attrs
from twisted.internet.defer import Deferred, execute
from twisted.internet.protocol import Factory, Protocol
from twisted.python.failure import Failure

from tests.released import PREVIOUS
from tests.released.peers import add_released
from tests.sim.piece_hosts import PieceHost, PieceWorld
from twisted_p2p import (
    LAN,
    METERED,
    WAN,
    WORKERS,
    AskError,
    Config,
    History,
    MessageTooBig,
    TunnelClientEndpoint,
    TunnelServerEndpoint,
)
from twisted_p2p.core.config_rules import corrected
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC, PageServer
from twisted_p2p.nodes.archive.writer import ArchiveWriter
from twisted_p2p.settings import check_history
from twisted_p2p.sim.nat_routers import NatPortPolicy

MIB = 2**20
SETTINGS = {
    "default": LAN,
    "wan": WAN,
    "metered": METERED,
    "workers": WORKERS,
    "largest": attrs.evolve(LAN, message_max=8 * MIB),
    "smallest": attrs.evolve(LAN, message_max=131_072, line_max=1, hello_max=1, compression=0),
    "compressing": attrs.evolve(LAN, compression=2, message_max=2 * MIB),
    "small pages": attrs.evolve(LAN, page=1, bundle_bytes=1, burst=1_000),
}
STABLE = "x", '"', "\\", "é", "語", "\U0001f600", "["
"""Characters that NFC does not change. Most of them grow in JSON, in UTF-8 or in a URL."""
GROWING = "\u095b", "\U0001d160"
"""NFC turns these into two and three characters."""
PRINTABLE = (*STABLE, *GROWING)
Accept = Callable[[Any], object]
ANY = (*PRINTABLE, "\x00", "\x1f", "\n", "\u2028", "\x7f")


TOPOLOGIES = "direct", "nat", "cut", "nat and old"
"""Ann and Bob are public, behind symmetric NAT, or unable to reach each other. "old" adds a core of release 1.10.0."""


class LimitScene:
    """A hub, which is also the relay, and the peers Ann and Bob. `settings` names the `SETTINGS` of these three."""

    def __init__(self, seed: int, topology: str, settings: Sequence[str], folder: Path) -> None:
        self.rng, self.folder = random.Random(seed), folder
        self.world = PieceWorld(seed, network="p2p", at_home=float("nat" in topology))
        self.world.compresses = True
        self.world.routers.usual = NatPortPolicy.DRAWS
        self.hub, self.ann, self.bob = (self.add(SETTINGS[name]) for name in settings)
        if "old" in topology:
            old = add_released(self.world, PREVIOUS, address=("30.9.9.9", 5050))
            old._hand_over = lambda action: None
            old.start()
            old.join([self.hub.address])
        self.world.run(20)
        if "cut" in topology:
            self.world.cut(self.ann, self.bob)
            self.world.run(150)  # A metered peer needs that long to notice.

    def add(self, config: Config = LAN, **settings: Any) -> PieceHost:
        host, first = self.world.add(config=corrected(config)[0]), self.world.peers[0]
        if "history" in settings:
            host.history = check_history(settings["history"])
        host.launch(genesis=host is first, join=[] if host is first else [first.address], **settings)
        return host

    def result(self, deferred: Any, limit: float = 200) -> Any:
        results = []
        (deferred if isinstance(deferred, Deferred) else Deferred.fromCoroutine(deferred)).addBoth(results.append)
        assert self.world.run_until(lambda: results, limit), "no result"
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]

    def wait(self, condition: Callable[[], object], what: str, limit: float = 200) -> None:
        end = self.world.now + limit
        while not condition() and self.world.now < end:
            self.world.run(0.5)
        assert condition(), what

    def text(self, length: int) -> str:
        return self.rng.choice(PRINTABLE) * length

    def longest(self, accept: Accept, most: int, characters: Sequence[str] = PRINTABLE, prefix: str = "") -> str:
        """Return the longest text of one character that `accept` does not refuse."""
        character = self.rng.choice(characters)
        return largest(accept, lambda size: prefix + character * size, most)

    def value(self, accept: Accept, most: int, is_json: bool = False) -> Any:
        """Return the largest value of a random kind that `accept` does not refuse."""
        character, noise = self.rng.choice(ANY), self.rng.randbytes(most)
        kinds = (
            lambda size: noise[:size],
            lambda size: character * size,
            lambda size: noise[: size // 2].hex(),
            lambda size: nested(character * size, 200),
            lambda size: [nested(0, 199)] * min(size // 400, 100),
        )
        return largest(accept, self.rng.choice(kinds[is_json:]), most)


def largest(accept: Accept, make: Callable[[int], Any], most: int) -> Any:
    """Return `make(size)` for the largest size up to `most` for which `accept` raises no error."""
    low, high = 0, most
    while low < high:
        middle = (low + high + 1) // 2
        try:
            accept(make(middle))
            low = middle
        except ValueError, MessageTooBig:
            high = middle - 1
    return make(low)


def nested(value: Any, depth: int) -> Any:
    for level in range(depth):
        value = [value] if level % 2 else {"": value}
    return value


def broadcasts(net: LimitScene) -> None:
    ann, topic, got = net.ann.node, net.text(64), []
    net.bob.node.on_message(lambda message: got.append(message.value))
    sent = [net.value(lambda each: ann.prepare(each, topic), net.ann.config.message_max) for _ in range(2)]
    sent += [0] * 17_000
    ids = net.result(ann.broadcast_all(sent, topic))
    net.wait(lambda: len(got) == len(sent), "broadcasts are missing")
    assert got == sent
    net.result(ann.who_has(ids[0], timeout=net.rng.choice([None, 1e9, 60, 61])))


def requests(net: LimitScene) -> None:
    ann, bob, topic = net.ann.node, net.bob.node, net.text(64)
    request = net.value(net.ann.parts.encoder.encode_direct, net.ann.config.message_max)
    reply = net.value(net.bob.parts.encoder.encode_direct, net.bob.config.message_max)
    failure, got = net.rng.choice((*ANY, "\ud800")) * 5_000, []

    def handle(direct: Any) -> Any:
        if direct.value == "fail":
            raise AskError(failure)
        got.append(direct.value)
        return (each for each in [reply, reply]) if "stream" in got else reply

    bob.on_direct(handle, topic=topic)
    timeout = net.rng.choice([None, 1e18, 120])
    assert net.result(ann.ask(bob.id, request, topic, timeout)) == reply
    assert net.result(ann.ask_any(request, topic, timeout)) == reply
    net.result(ann.send(bob.id, request, topic, timeout=timeout))
    assert got == [request] * 3
    with suppress(AskError):
        net.result(ann.ask(bob.id, "fail", topic))
    question = net.value(net.ann.parts.encoder.encode_poll, 20_000)
    assert net.result(ann.ask_all(question, topic, 60)) == {bob.id: reply}
    got.append("stream")
    request = net.value(lambda each: net.ann.parts.stream_client.prepare(each, topic), net.ann.config.message_max)

    async def read(stream: Any) -> list[Any]:
        return [item async for item in stream]

    assert net.result(read(ann.ask_stream(bob.id, request, topic, timeout))) == [reply, reply]
    assert net.result(read(ann.ask_any_stream(request, topic, timeout))) == [reply, reply]


def services(net: LimitScene) -> None:
    topics = [f"{number:03}{net.text(61)}" for number in range(150)]
    for topic in topics:
        net.bob.node.on_direct(lambda direct: direct.topic, topic=topic, concurrency=1_000)
    calls = {topic: net.ann.node.ask_any(0, topic, 120) for topic in topics[-30:]}
    assert all(net.result(call) == topic for topic, call in calls.items())


def dictionaries(net: LimitScene) -> None:
    ann = net.ann.node
    name = net.longest(lambda each: ann.dictionary(each or "x").close(), 64)
    shared = ann.dictionary(name)
    for number in range(6):
        key = net.longest(lambda each: shared.pop(each, None), 1_024, ANY, str(number))
        shared[key] = net.value(lambda each: fits_dictionary(net, each), 66_000, is_json=True)
    longest = net.longest(lambda each: ann.dictionary(each).close(), 64, prefix="0")
    names = [f"{number:03}{longest[4:]}" for number in range(120)]
    for each in names:
        ann.dictionary(each)["key"] = 1
    net.world.run(5)
    for host in net.bob, net.add(SETTINGS["smallest"]):
        net.world.run(10)
        copy = host.node.dictionary(name)
        net.result(copy.when_complete(120))
        assert dict(copy) == dict(shared), "the copy differs"
    for each in names:
        ann.dictionary(each).remove()
    net.world.run(120)


def fits_dictionary(net: LimitScene, value: Any) -> None:
    if len(net.ann.parts.encoder.encode(value)) > 65_536:
        raise ValueError("too long")


def metadata_and_groups(net: LimitScene) -> None:
    names = [f"{number:03}".ljust(40, "g") for number in range(net.rng.choice([1, 100]))]
    groups = [[host.node.group(name, ephemeral=True) for name in names] for host in (net.ann, net.bob)]
    about = {"nick": net.longest(lambda each: net.ann.node.set_about({"nick": each}), 400, ANY)}
    net.ann.node.set_about(about)
    for members in groups:
        for group in members:
            group.startService()
        joins = [group.join_network() for group in members]
        for join in joins:
            net.result(join)
    net.wait(lambda: all(group.peers for group in groups[1]), "groups are not joined")
    sender, got = groups[0][-1], []
    groups[1][-1].on_message(lambda message: got.append(message.value))
    sender.set_about({"nick": net.longest(lambda each: sender.set_about({"nick": each}), 400, ANY)})
    value = net.value(sender.prepare, sender.settings.config.message_max)
    net.result(sender.broadcast(value))
    net.wait(lambda: got == [value], "the group's broadcast is missing")
    net.wait(lambda: net.bob.node.about(net.ann.node.id) == about, "the metadata differs")


def members(net: LimitScene) -> None:
    """The members chose their nicknames before the list existed."""
    founder = net.hub.node
    line, character = founder.invite(), net.rng.choice(net.rng.choice([PRINTABLE, GROWING]))
    nick = net.rng.choice([character * 4 + "x" * 51, "x" * 54 + character, character * 28, "x" * 360 + character])
    for host in net.ann, net.bob:
        host.node.accept(line)
        host.node.set_about({"nick": nick})
    net.world.run(40)
    for number in range(net.rng.choice([1, 350])):
        line = founder.invite(name=f"{number:03}{net.rng.choice(STABLE) * 61}")
    late = net.add(about={"nick": "x" * 378})
    late.node.accept(line)
    net.wait(lambda: late.node.peers and len(late.node.members()) == len(founder.members()), "the list is missing")
    founder.expel(late.node.id)
    net.world.run(30)


class EchoServer(Protocol):
    def dataReceived(self, data: bytes) -> None:
        self.transport.write(data)


class ByteCounter(Protocol):
    size = 0

    def dataReceived(self, data: bytes) -> None:
        self.size += len(data)


def tunnels(net: LimitScene) -> None:
    name = "t" * 32
    net.result(
        TunnelServerEndpoint(net.ann.node, name, allow=[net.bob.node.id]).listen(Factory.forProtocol(EchoServer))
    )
    endpoint, clients = TunnelClientEndpoint(net.bob.node, net.ann.node.id, name), []
    clients.append(net.result(endpoint.connect(Factory.forProtocol(ByteCounter))))
    for _ in range(1_000):
        endpoint.connect(Factory.forProtocol(ByteCounter)).addCallbacks(clients.append, lambda refusal: None)
    net.world.run(30)
    for client in clients:
        client.transport.write(b"x" * (3 * MIB if client is clients[0] else 100))
    net.wait(lambda: clients[0].size == 3 * MIB and all(each.size for each in clients), "tunnel data is missing")
    for client in clients:
        client.transport.abortConnection()
    net.world.run(10)


def files_and_folders(net: LimitScene) -> None:
    ann, bob, source, target = net.ann.node, net.bob.node, net.folder / "s", net.folder / "t"
    character = net.rng.choice([*PRINTABLE, "\x01", "\n"])
    name = character * (250 // len(character.encode()))
    deep = source.joinpath(*[name] * 14)
    deep.mkdir(parents=True)
    source.joinpath(*["d"] * 127).mkdir(parents=True)
    source.joinpath(*["d"] * 127, "f").write_bytes(b"deep")
    for number in range(300):
        (deep / f"{name}{number:05}").write_bytes(net.rng.randbytes(number % 2 * 50))
    (source / f"{name}-link").write_bytes(net.rng.randbytes(MIB + 1))
    label = net.rng.choice(PRINTABLE)
    shared = net.result(ann.share(source, label * (200 // len(label.encode()) // 3)))
    net.result(bob.fetch(shared, target))
    assert tree(source) == tree(target), "the copy differs"
    files = [net.result(ann.share(net.rng.randbytes(100), f"{name}{number:05}")) for number in range(150)]
    fetches = [bob.fetch(file["file"], timeout=120) for file in files]
    assert all(len(net.result(fetch)) == 100 for fetch in fetches)


def tree(folder: Path) -> dict[Path, object]:
    paths = (path for path in folder.rglob("*") if ".p2p-sync" not in path.parts)
    return {path.relative_to(folder): path.is_file() and path.read_bytes() for path in paths}


def archive(net: LimitScene) -> None:
    errors = list[object]()
    host = net.add(net.hub.config, about={"roles": "archive"}, history=History())
    database = open_sqlite(":memory:", "p2p")
    writer = ArchiveWriter(host.node, database, net.world, execute, errors.append)
    server = PageServer(database, execute, lambda: writer.is_filling, progress_of=writer.progress_of)
    host.node.directs.set_internal_handler(TOPIC, server.answer)
    writer.start()
    net.world.run(20)
    ann, topic = net.ann.node, net.text(64)
    sent = [net.value(lambda each: ann.prepare(each, topic), net.ann.config.message_max) for _ in range(2)]
    net.result(ann.broadcast_all(sent, topic))
    net.world.run(30)
    reader = net.add(SETTINGS["smallest"]).node
    net.result(reader.when_ready())
    history, got = reader.all_messages(after={f"{'f' * 64}-{10**16 - 1}": 2**63 - 1}), []
    while len(got) < 2:
        got += [item.value for item in net.result(history.next_batch(), 600) if hasattr(item, "value")]
    assert (got, errors) == (sent, [])


def history(net: LimitScene) -> None:
    net.result(net.ann.node.broadcast("earlier"))
    net.world.run(5)
    wanted = net.rng.choice(
        [History(count=sys.maxsize), History(age=float("inf")), History(age=sys.maxsize, count=10**9)]
    )
    late, got = net.add(history=wanted).node, []
    late.on_message(got.append)
    net.wait(lambda: got, f"{wanted} has delivered nothing", 60)


FEATURES = [
    broadcasts,
    requests,
    services,
    dictionaries,
    metadata_and_groups,
    members,
    tunnels,
    files_and_folders,
    archive,
    history,
]
