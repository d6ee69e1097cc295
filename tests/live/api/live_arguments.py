"""Each argument that `Network` and `AsyncNetwork` pass on, with a value that changes the result.

Both classes repeat the signatures of `Node`, so either can drop an argument without a type error.
`live_unsent_at_stop.py` tests the timeout of `stop`, and `live_after.py` the effect of `after`.
"""

import asyncio
import inspect
import socket
import threading
import time
import urllib.request
from contextlib import ExitStack, contextmanager

import attrs
import pytest
from twisted.internet.defer import Deferred

from tests.fakenode import threaded
from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, wait_until
from tests.nodes.archive.stage import dialect_of
from tests.nodes.codec.test_typed import Order
from twisted_p2p import (
    AsyncNetwork,
    CannotListen,
    FileError,
    History,
    InvalidMessage,
    JoinError,
    Message,
    Network,
    NoAnswer,
    NotCaughtUp,
    TunnelRefused,
)
from twisted_p2p.core.actions import offset_after
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.archive.page_server import TOPIC
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.threaded.blocking_bridge import outcome

SHORT = 0.05
ORDER = Order(7, "tea")


class FrontEnd:
    """Gives both classes one blocking interface. An iterator is read to its end, and returned as a list."""

    def __init__(self, network, loop):
        self.wrapped, self._loop = network, loop

    def __getattr__(self, name):
        member = getattr(self.wrapped, name)
        if not callable(member):
            return member
        if isinstance(self.wrapped, AsyncNetwork):
            return lambda *arguments, **options: self._loop.run_until_complete(self._call(member, arguments, options))
        return lambda *arguments, **options: self._read(member(*arguments, **options))

    def _read(self, result):
        return [*result] if hasattr(result, "__next__") else result

    async def _call(self, method, arguments, options):
        result = method(*arguments, **options)
        if hasattr(result, "__anext__"):
            return [item async for item in result]
        return await result if inspect.isawaitable(result) else result


@pytest.fixture(params=[Network, AsyncNetwork])
def make(request):
    """Provide a function that creates a peer of the class under test, without starting it."""
    loop = asyncio.new_event_loop()
    with ExitStack() as stack:
        stack.callback(loop.close)

        def create(*arguments, **settings):
            peer = FrontEnd(request.param(*arguments, config=PATIENT, **settings), loop)
            stack.callback(peer.stop, timeout=0)
            # A reader that ignores its timeout ends only when its peer stops.
            (watchdog := threading.Timer(2 * TIMEOUT, threaded(peer.wrapped).stop)).start()
            stack.callback(watchdog.cancel)
            return peer

        began = time.monotonic()
        yield create
    assert time.monotonic() - began < 2 * TIMEOUT, "the watchdog has ended a wait"


@pytest.fixture
def peer(make):
    (made := make()).start()
    return made


@pytest.fixture
def founder(make, tmp_path):
    (made := make(genesis=True, data_dir=tmp_path / "data")).start()
    return made


@pytest.fixture
def other(peer):
    """Provide a neighbour of `peer` that echoes requests."""
    with Network(config=PATIENT) as made:
        made.on_direct(lambda request: request.value, "echo")
        join(made, peer)
        yield made


@pytest.fixture
def taken():
    """Provide a loopback port that is in use, and at which no peer responds."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def folder(tmp_path):
    (path := tmp_path / "source").mkdir()
    for name in "abcd":
        (path / name).write_text(name)
    return path


def join(joiner, peer):
    joiner.join_network(*peer.address, timeout=TIMEOUT)
    wait_until(lambda: joiner.id in [each.id for each in peer.peers], "the record of the new peer")


def values(items):
    return [each.value for each in items if isinstance(each, Message)]


@contextmanager
def frozen(peer):
    """Block the reactor thread of a peer, so that it responds to nothing."""
    is_blocked, may_continue = threading.Event(), threading.Event()
    threaded(peer).current().call_sync(lambda _: is_blocked.set() or may_continue.wait(2 * TIMEOUT))
    assert is_blocked.wait(TIMEOUT)
    try:
        yield
    finally:
        may_continue.set()


@contextmanager
def before_default_timeout(method):
    """Fail if the block lasts so long that the method's default timeout may have ended it."""
    default = inspect.signature(getattr(Network, method)).parameters["timeout"].default or TIMEOUT
    began = time.monotonic()
    yield
    assert time.monotonic() - began < default


# --- lifecycle and membership


def test_peer_listens_on_the_given_host_and_port(make, taken):
    with pytest.raises(CannotListen):
        make(port=taken).start()
    with pytest.raises(CannotListen):
        make().start(taken)
    (peer := make("127.0.0.2", network="chat")).start()
    assert (peer.address[0], peer.network) == ("127.0.0.2", "chat")


@pytest.mark.parametrize("keyword", ["ip", "host"])
def test_join_tries_the_given_address_until_its_timeout(peer, taken, keyword):
    expected = rf"within {SHORT} s.*127\.0\.0\.2:{taken}"
    with socket.create_server(("127.0.0.2", taken)), pytest.raises(JoinError, match=expected):
        peer.join_network(**{keyword: "127.0.0.2"}, port=taken, timeout=SHORT)


def test_open_group_is_refused_with_any_other_option(peer):
    group = peer.group("video")
    assert (peer.group("video"), [each.name for each in peer.groups]) == (group, ["video"])
    for name, value in {
        "private": True,
        "ephemeral": True,
        "history": History(),
        "config": attrs.evolve(PATIENT, message_max=5_000),
        "synchronous": "FULL",
        "about": {"nick": "ann"},
        "autojoin": False,
    }.items():
        with pytest.raises(ValueError, match="other arguments"):
            peer.group("video", **{name: value})


def test_group_has_the_given_settings(founder):
    config = attrs.evolve(PATIENT, message_max=5_000)
    group = founder.group("video", ephemeral=True, history=History(), config=config, synchronous="FULL")
    settings = threaded(group).settings
    assert (group.data_dir, settings.history, settings.synchronous) == (None, History(), "FULL")
    assert settings.config.message_max == 5_000


def test_invitation_has_the_given_expiry_name_and_number_of_uses(founder):
    assert [bool(read_invitation(founder.invite(days)).last_day) for days in (0, 1)] == [False, True]
    founder.invite(name="ann")
    founder.invite(name="bob")
    founder.invite(name="team", multi_use=True)
    founder.expel("ann")
    invited = {each.name: each.kind for each in founder.members() if each.peer != founder.id}
    assert invited == {"bob": "single-use-invitation", "team": "multi-use-invitation"}


def test_ban_has_the_given_duration_and_reason_until_it_is_lifted(peer):
    peer.ban("a" * 64, 50_000, "spam")
    [ban] = peer.bans
    assert (ban.subject, ban.reason, ban.until > time.time() + 40_000) == ("a" * 64, "spam", True)
    assert (peer.lift("b" * 64), peer.lift("a" * 64), peer.bans) == (False, True, [])


def test_metadata_is_published_and_survives_a_restart(peer):
    peer.set_about({"nick": "ann"})
    assert peer.about(peer.id) == {"nick": "ann"}
    peer.stop()
    peer.start()
    assert peer.about(peer.id) == {"nick": "ann"}


def test_page_has_the_given_address_folder_and_origins(peer, folder, taken):
    with pytest.raises(CannotListen):
        peer.open_page(taken)
    origin = "http://localhost:3000"
    url = peer.open_page(host="127.0.0.2", folder=folder, origins=[origin])
    assert url.startswith("http://127.0.0.2:")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{url}own/a", timeout=TIMEOUT) as response:
        assert response.read() == b"a"
    request = urllib.request.Request(f"{url}api/peers", headers={"Origin": origin})  # noqa: S310  # the test's own peer
    with opener.open(request, timeout=TIMEOUT) as response:
        assert response.headers["Access-Control-Allow-Origin"] == origin


# --- requests


def test_requests_have_the_given_value_topic_and_type(peer, other):
    assert peer.ask(other.id, ORDER, "echo", type=Order) == ORDER
    assert peer.ask_stream(other.id, ORDER, "echo", type=Order) == [ORDER]
    assert peer.ask_all(ORDER, "echo", TIMEOUT, type=Order) == {other.id: ORDER}
    assert peer.ask_any(ORDER, "echo", type=Order) == ORDER
    assert peer.ask_any_stream(ORDER, "echo", type=Order) == [ORDER]


def test_send_without_wait_returns_before_the_recipient_has_the_message(peer, other):
    received = []
    other.on_direct(received.append, "notes")
    with frozen(other):
        peer.send(other.id, "hello", "notes", wait=False, timeout=TIMEOUT / 6)
    assert wait_until(lambda: received, "the message")[0].value == "hello"


def test_calls_to_a_silent_peer_end_at_their_timeout(peer, other):
    film = other.share(b"film")
    peer.ask_any(0, "echo")
    with frozen(other):
        for method, *arguments in (
            ("send", other.id, 0, "echo"),
            ("ask", other.id, 0, "echo"),
            ("ask_stream", other.id, 0, "echo"),
            ("ask_any", 0, "echo"),
            ("ask_any_stream", 0, "echo"),
            ("open_tunnel", other.id, "web"),
            ("fetch", film),
        ):
            with before_default_timeout(method), pytest.raises(NoAnswer):
                getattr(peer, method)(*arguments, timeout=SHORT)
        with before_default_timeout("when_caught_up"), pytest.raises(NotCaughtUp):
            peer.when_caught_up(SHORT)
        with before_default_timeout("ask_all"):
            assert peer.ask_all(0, "echo", SHORT) == {}
        for progress in None, lambda _: None:
            with before_default_timeout("who_has"):
                assert not peer.who_has(peer.broadcast(0), SHORT, progress).complete


def test_when_idle_ends_at_its_timeout(peer, other):
    has_begun, may_end = threading.Event(), threading.Event()

    def work(_):
        has_begun.set()
        may_end.wait(TIMEOUT)

    is_async = isinstance(peer.wrapped, AsyncNetwork)
    peer.on_direct((lambda request: asyncio.to_thread(work, request)) if is_async else work)
    other.send(peer.id, 0, wait=False)
    try:
        wait_until(lambda: peer.when_written() or has_begun.is_set(), "the handler")  # The call turns the event loop.
        with before_default_timeout("when_idle"), pytest.raises(TimeoutError):
            peer.when_idle(SHORT)
    finally:
        may_end.set()


@pytest.mark.parametrize(("method", "expected"), [("ask_any", "done"), ("ask_any_stream", ["done"])])
def test_retry_repeats_a_job_whose_worker_has_gone(peer, other, method, expected):
    has_job, may_end = threading.Event(), threading.Event()

    def replace_worker():
        has_job.wait(TIMEOUT)
        other.on_direct(lambda _: "done", "jobs")
        worker.ban(peer.id)  # closes the link

    with Network(config=PATIENT) as worker:
        worker.on_direct(lambda _: has_job.set() or may_end.wait(TIMEOUT), "jobs")
        join(worker, peer)
        (replacing := threading.Thread(target=replace_worker)).start()
        try:
            assert getattr(peer, method)(0, "jobs", retry=True) == expected
        finally:
            may_end.set()
            replacing.join()


# --- broadcasts and their readers


def test_broadcasts_have_the_given_topic_and_dependencies(peer):
    peer.broadcast(1, "one")
    assert peer.who_has(peer.broadcast_all([2, 3], "all")[-1], TIMEOUT).complete
    assert [(each.value, each.topic) for each in peer.messages(0, True, 0)] == [(1, "one"), (2, "all"), (3, "all")]
    too_many = {f"{'a' * 64}-{epoch}": offset_after(1) for epoch in range(1, 301)}
    for method in peer.broadcast, peer.broadcast_all:
        with pytest.raises(ValueError, match="300 streams"):
            method([4], after=too_many)


def test_validator_gets_the_given_type_on_the_given_topics(peer):
    peer.validate(lambda message: message.value == ORDER, "orders", pattern="orders.*", type=Order)
    peer.broadcast(0, "prices")
    for topic in "orders", "orders.new":
        peer.broadcast(ORDER, topic)
        with pytest.raises(InvalidMessage):
            peer.broadcast(Order(8, "tea"), topic)


def test_receipt_reports_its_progress(peer, other):
    reports = []
    assert peer.who_has(peer.broadcast(0), TIMEOUT, reports.append).complete
    assert reports


def publish(peer, other):
    """Give `peer` a log of one own and three other messages, whose values are their topics."""
    assert peer.who_has(peer.broadcast("own"), TIMEOUT).complete
    for topic in "a.x", "b.x", "c":
        assert other.who_has(other.broadcast(topic, topic), TIMEOUT).complete


def test_log_reader_applies_its_cursor_and_filters(peer, other):
    publish(peer, other)
    first, *rest = peer.messages(0, timeout=0)
    assert values([first, *rest]) == ["a.x", "b.x", "c"]
    assert values(peer.messages(first.cursor, timeout=0)) == ["b.x", "c"]
    assert values(peer.messages(0, own=True, timeout=0)) == ["own", "a.x", "b.x", "c"]
    assert values(peer.messages(0, timeout=0, topic="c", pattern="a.*")) == ["a.x", "c"]


def test_history_reader_applies_its_offsets_and_filters_and_reports_progress(peer, other):
    async def serve(node):
        database = open_sqlite(":memory:", "p2p")
        honest = dialect_of(database).honest
        node.directs.set_internal_handler(TOPIC, lambda direct: honest(direct.message))
        database.add(await node.lines(0).next_batch())
        return database

    publish(peer, other)
    with Network(config=PATIENT, about={"roles": "archive"}, history=History()) as archive:
        join(archive, peer)
        archive.when_caught_up(TIMEOUT)
        database = outcome(threaded(archive).current().call_async(lambda node: Deferred.fromCoroutine(serve(node))))
        reports = []
        items = peer.all_messages(timeout=0, progress=reports.append, after={})
        assert (values(items), bool(reports)) == (["a.x", "b.x", "c"], True)
        first = next(each for each in items if isinstance(each, Message))
        assert values(peer.all_messages(timeout=0, after={first.stream: first.offset})) == ["b.x", "c"]
        assert values(peer.all_messages(own=True, timeout=0)) == ["own", "a.x", "b.x", "c"]
        assert values(peer.all_messages(timeout=0, topic="c", pattern="a.*")) == ["a.x", "c"]
        outcome(threaded(archive).current().call_sync(lambda _: database.close()))


# --- tunnels


def test_served_tunnel_has_the_given_name_target_and_clients(peer, other):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT)
        peer.serve_tunnel("closed", server.getsockname()[1], allow=["a" * 64])
        peer.serve_tunnel("open", server.getsockname()[1], allow=[other.id])
        with pytest.raises(TunnelRefused):
            other.open_tunnel(peer.id, "closed")
        with other.open_tunnel(peer.id, "open"):
            server.accept()[0].close()


def test_forward_connects_the_given_port_to_the_given_tunnel(peer, other, taken):
    other.serve_tunnel("web", lambda sock, _: sock.sendall(b"x"), allow=[peer.id])
    with pytest.raises(CannotListen):
        peer.forward_tunnel(other.id, "web", taken)
    with socket.create_connection(("127.0.0.1", peer.forward_tunnel(other.id, "web").port), TIMEOUT) as client:
        assert client.recv(1) == b"x"


# --- files and folders


def test_share_applies_its_name_and_filters(peer, folder, tmp_path):
    (tmp_path / "patterns").write_text("b\n")
    (folder / ".gitignore").write_text("c\n.gitignore\n")
    plan = peer.share(folder, exclude=["a"], exclude_from=tmp_path / "patterns", gitignore=True, dry_run=True)
    assert (plan["paths"], peer.shared_folders) == (["d"], [])
    shared = peer.share(folder, "docs", watch=True)
    assert [(each["name"], each["watch"]) for each in peer.shared_folders] == [("docs", True)]
    assert (peer.unshare(shared), peer.shared_folders) == (True, [])


def test_upload_rate_becomes_the_limit(peer):
    peer.set_upload_rate("500K")
    assert internals_of(threaded(peer.wrapped).current().node).upload_limit.rate == 500 * 1024


def test_fetch_of_a_file_reports_progress_and_overwrites_on_request(peer, other, folder):
    film, reports = other.share(b"film"), []
    with pytest.raises(FileError):
        peer.fetch(film, folder / "a")
    peer.fetch(film, folder / "a", progress=reports.append, overwrite=True)
    assert ((folder / "a").read_bytes(), bool(reports)) == (b"film", True)


def test_fetch_of_a_folder_applies_its_options(peer, other, folder, tmp_path):
    name, copy = f"source@{other.id}", tmp_path / "copy"
    other.share(folder)
    assert [each["path"] for each in peer.fetch(name, list_only=True).entries] == [*"abcd"]
    assert (peer.fetch(name, copy, dry_run=True).written, (copy / "a").exists()) == ([*"abcd"], False)
    first = peer.fetch(name, copy, only=["a", "b"])
    assert first.written == ["a", "b"]

    for each in "ab":
        (folder / each).unlink()
    # A call that does not wait for the next version returns the first one.
    (publishing := threading.Timer(0.2, other.share, [folder])).start()
    assert peer.fetch(name, copy, newer_than=first.version).version > first.version
    publishing.join()
    with pytest.raises(FileError, match="delete"):
        peer.fetch(name, copy, delete=True, max_delete=1)
    assert peer.fetch(name, copy, delete=True).deleted == ["a", "b"]

    (folder / "c").unlink()
    other.share(folder, "renamed")
    for adopt, deleted in (False, []), (True, ["c"]):
        assert peer.fetch(f"renamed@{other.id}", copy, delete=True, dry_run=True, adopt=adopt).deleted == deleted


def test_dictionaries_are_distinguished_by_name(peer):
    assert peer.dictionary("a") is peer.dictionary("a") is not peer.dictionary("b")
