"""Things that come and go: each visit uses a feature under a new name, and then removes all that it has added.

To cover a new feature, add a visit. `long_visits.py` checks that the server's calls and memory return afterwards.
"""

import tempfile
from pathlib import Path

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory, Protocol

from tests.nodes.folders.trees import write_tree
from tests.web.client import connect
from twisted_p2p import LAN, TunnelClientEndpoint, TunnelServerEndpoint
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.routing_table import make_root

CONFIG = attrs.evolve(LAN, retention_age=30.0, departed_keep=30.0)
"""With the defaults, a sender is forgotten after two days."""
QUIET_TIME = 240

VISITS = {}


def visit(function):
    VISITS[function.__name__] = function
    return function


def read(reader, into):
    """Iterate over a reader or a subscription in the background."""

    async def loop():
        async for item in reader:
            into.append(item)

    return Deferred.fromCoroutine(loop())


class Site:
    """A server with the HTTP API, and another peer."""

    def __init__(self):
        self.network = MemoryNetwork(config=CONFIG)
        self.result, self.advance = self.network.result, self.network.advance
        self.server, self.other = self.network.node(), self.network.node()
        # Its clock is fast, so that the hour for which it lists a departed peer passes within the quiet time.
        self.overview = NodeOverview(self.server, lambda: 60 * self.network.world.seconds())
        self.api = make_root(self.overview, AdminHandlers(self.overview, self.server.reload, self.server.stopService))
        self.scratch = tempfile.TemporaryDirectory()
        self.root = Path(self.scratch.name).resolve()
        # With no listener left, a node discards its routes, which would hide what the others have left there.
        self.server.subscribe("news", lambda message: None)
        self.network.settle()

    def send(self, topic):
        self.other.broadcast("x", topic)
        self.advance(0.02)

    def open_stream(self, method, path, value=None, status=200):
        connection = connect(self.api)
        connection.send(method, path, value)
        assert self.network.world.run_until(connection.transport.value, 30)
        answer = connection.answer
        assert answer.status == status, answer
        return connection, answer

    def request(self, method, path, value=None, status=200):
        connection, answer = self.open_stream(method, path, value, status)
        connection.lose()
        return answer


# --- listeners


def listen(site, name, add):
    """Let the callback that `add(got)` registers receive a message, and remove it."""
    got = []
    callback = add(got)
    site.send(name)
    assert len(got) == 1 and site.server.remove_callback(callback)


@visit
def callback(site, name):
    listen(site, name, lambda got: site.server.on_message(got.append, name))


@visit
def async_callback(site, name):
    def add(got):
        async def on_message(message):
            got.append(message)

        return site.server.on_message(on_message, name, type=str)

    listen(site, name, add)


def iterate(site, name, reader):
    got = []
    reading = read(reader, got)
    site.send(name)
    reader.close()
    site.result(reading)
    assert got


@visit
def log_reader(site, name):
    iterate(site, name, site.server.messages(topic=name))


@visit
def subscription(site, name):
    iterate(site, name, site.server.subscribe(name))


@visit
def durable_subscription(site, name):
    iterate(site, name, site.server.subscribe(name, after=site.server.messages().cursor))


@visit
def event_callbacks(site, name):
    def ignore(event):
        return True

    for add in site.server.on_change, site.server.on_gap, site.server.on_send_failure, site.server.validate:
        add(ignore)
    assert site.server.remove_callback(ignore)


# --- handlers and callers


@visit
def handler(site, name):
    added = site.server.on_direct(lambda request: 1, name, concurrency=2)
    assert site.result(site.other.ask(site.server.id, 0, name)) == 1
    site.result(site.other.send(site.server.id, 0, name))
    site.server.remove_callback(added)


@visit
def service(site, name):
    added = site.other.on_direct(lambda request: 1, name)
    assert site.result(site.server.ask_any(0, name)) == 1
    site.other.remove_callback(added)


@visit
def poll(site, name):
    added = site.other.on_direct(lambda request: 1, name)
    assert site.result(site.server.ask_all(0, name)) == {site.other.id: 1}
    site.other.remove_callback(added)


@visit
def abandoned_stream(site, name):
    added = site.server.on_direct(lambda request: (number for number in range(10**6)), name)
    stream = site.other.ask_stream(site.server.id, 0, name)
    assert site.result(stream.__anext__()) == 0
    stream.close()
    site.server.remove_callback(added)


@visit
def tunnel(site, name):
    factory = Factory.forProtocol(Protocol)
    port = site.result(TunnelServerEndpoint(site.server, name, allow=[site.other.id]).listen(factory))
    client = site.result(TunnelClientEndpoint(site.other, site.server.id, name).connect(factory))
    client.transport.loseConnection()
    site.advance(0.1)
    port.stopListening()


# --- peers and groups


@visit
def sender(site, name):
    node = site.network.node(join=[site.server])
    site.result(node.when_ready())
    node.broadcast("done", name)
    site.result(node.stopService())


@visit
def group(site, name):
    groups = [node.group(name) for node in (site.server, site.other)]
    for each in groups:
        each.startService()
        site.result(each.join_network())
    site.result(groups[1].broadcast(1))
    for each in groups:
        site.result(each.leave())


@visit
def group_member(site, name):
    if not (ours := site.server.group("room")).running:
        ours.startService()
        site.result(ours.join_network())
    theirs = site.other.group("room")
    theirs.startService()
    site.result(theirs.join_network())
    site.result(theirs.broadcast(1))
    site.result(theirs.leave())


# --- dictionaries


@visit
def dictionary_watcher(site, name):
    got, scores = [], site.server.dictionary("scores")
    scores.on_change(got.append)
    site.other.dictionary("scores")["key"] = name
    site.advance(0.3)
    assert got and scores.remove_callback(got.append)


@visit
def closed_dictionary(site, name):
    game = site.server.dictionary(name)
    site.result(game.set("move", 1))
    game.close()


@visit
def removed_dictionary(site, name):
    games = [node.dictionary(name) for node in (site.server, site.other)]
    site.result(games[0].set("move", 1))
    site.result(games[1].when_complete())
    for each in games:
        each.remove()


# --- files and folders


def share(site, name, publisher, receiver, content):
    shared = site.result(publisher.share(content))
    site.result(receiver.fetch(shared, site.root / f"copy-{name}"))
    assert publisher.unshare(shared) and receiver.unshare(shared)


@visit
def shared_bytes(site, name):
    share(site, name, site.server, site.other, name.encode())


@visit
def fetched_file(site, name):
    write_tree(site.root, {name: name.encode()})
    share(site, name, site.other, site.server, site.root / name)


@visit
def shared_folder(site, name):
    write_tree(site.root / name, {"page": name.encode()})
    share(site, name, site.server, site.other, site.root / name)


@visit
def fetched_folder(site, name):
    write_tree(site.root / name, {"page": name.encode()})
    share(site, name, site.other, site.server, site.root / name)


# --- the HTTP API


@visit
def http_events(site, name):
    connection, _ = site.open_stream("GET", f"/api/events?topic={name}")
    site.send(name)
    assert name.encode() in connection.transport.value()
    connection.lose()


@visit
def http_worker(site, name):
    connection, _ = site.open_stream("POST", "/api/workers", {"topics": [name]})
    asked = site.other.ask(site.server.id, 0, name).addErrback(lambda failure: None)
    site.advance(0.05)
    assert b'"request"' in connection.transport.value()
    connection.lose()
    site.result(asked)


@visit
def http_broadcast(site, name):
    site.request("POST", "/api/messages", {"value": 1, "topic": name, "wait": "all"})


@visit
def http_dictionary_reader(site, name):
    site.request("GET", f"/api/dictionaries/{name}/key", status=404)


@visit
def http_dictionary_watcher(site, name):
    site.request("GET", "/api/dictionaries/scores?watch=1")


@visit
def http_file(site, name):
    write_tree(site.root, {name: name.encode()})
    shared = site.request("POST", "/api/files", {"path": str(site.root / name)}).json
    site.request("DELETE", f"/api/files/{shared['file']}")
