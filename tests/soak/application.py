"""The program of one peer in the soak test. It uses only the public API, and records each operation in its history."""

import argparse
import contextlib
import itertools
import logging
import os
import random
import secrets
import signal
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import attrs

from tests.soak.history import History, RunDirectory, select
from tests.soak.options import (
    ARCHIVE,
    FOUNDER,
    NAMESAKE,
    NAMESAKE_HOST,
    PRIVATE_GROUP,
    PUBLISHER,
    RETENTION,
    SECRET,
    SECRET_FILE,
    group_topic,
    groups_of,
)
from tests.soak.wiretap import tap_connections
from twisted_p2p import LAN, FolderIncomplete, Gap, Network, NoAnswer, P2PError, PeerAway
from twisted_p2p import History as Backlog
from twisted_p2p.store.folders.file_hashing import manifest_of

PORT = 5050
TICK = 0.5
"""Seconds between the watchdog's checks."""
WRITE_TIMEOUT, REQUEST_TIMEOUT, WAIT_TIMEOUT, FETCH_TIMEOUT, JOIN_TIMEOUT = 30.0, 3.0, 15.0, 20.0, 30.0
KEYS_PER_WRITER = 300
LAST_BURST = 50
POST_SHARE = 0.3
LEAVE_DELAY = 5.0
"""Seconds in which a leaving member still reads its group. After a long absence, the unread messages would be gone."""


class Watchdog:
    """Records the calls that exceed their timeout. It counts ticks, so time under SIGSTOP does not count."""

    def __init__(self, history: History, grace: float) -> None:
        self._history = history
        self.grace = grace
        self._now = 0.0
        self._calls: dict[int, tuple[str, float]] = {}

    @contextlib.contextmanager
    def watch(self, what: str, timeout: float) -> Iterator[None]:
        self._calls[threading.get_ident()] = what, self._now + timeout + self.grace
        try:
            yield
        finally:
            self._calls.pop(threading.get_ident(), None)

    def tick(self) -> None:
        time.sleep(TICK)
        self._now += TICK
        for thread, (what, deadline) in self._calls.copy().items():
            if self._now > deadline and self._calls.pop(thread, None):
                self._history.record("hang", what=what)


class Messaging:
    """Broadcasts and reads in one network. The write counter and the cursor are restored from the history."""

    peer: Network

    def __init__(self, directory: RunDirectory, name: str, watchdog: Watchdog, topic: str) -> None:
        self.directory, self.name, self.watchdog, self._topic = directory, name, watchdog, topic
        self.history = directory.history(name)
        past = self.history.read_new()
        self._numbers = itertools.count(1 + max((record["n"] for record in select(past, "try")), default=0))
        self._cursor = next((record["cursor"] for record in reversed(past) if "cursor" in record), 0)

    def _record_fork(self, fork: Any) -> None:
        self.history.record("fork", origin=fork.origin, seq=fork.seq, own=fork.origin == self.peer.peer)

    def _write(self, kind: str, send: Callable[[int], Any], **fields: Any) -> None:
        """Record a numbered attempt, make it, and record an acknowledgement once the call has returned."""
        number = next(self._numbers)
        self.history.record("try", kind=kind, n=number, **fields)
        with self.watchdog.watch(kind, WRITE_TIMEOUT):
            message_id = send(number)
        self.history.record("ack", n=number)
        try:
            with self.watchdog.watch("who_has", 0):
                self.peer.who_has(message_id, timeout=0)
        except P2PError:  # On a full disk, the log may reject a message after its call has returned.
            self.history.record("rejected", n=number)
            raise

    def broadcast(self) -> None:
        """Broadcast a message, or sometimes a burst."""
        for _ in range(10 if random.random() < 0.02 else 1):
            self._write("broadcast", self._send_message)

    def _send_message(self, number: int) -> Any:
        padding = "x" * (40_000 if random.random() < 0.01 else 100)
        return self.peer.broadcast({"from": self.name, "n": number, "pad": padding}, topic=self._topic)

    def read_log(self) -> None:
        for item in self.log_items():
            if isinstance(item, Gap):
                gap = {"origin": item.origin, "epoch": item.epoch, "first": item.first, "last": item.last}
                self.history.record("gap", **gap, cursor=item.cursor)
            else:
                self.history.record(
                    "read",
                    sender=item.value["from"],
                    n=item.value["n"],
                    late=item.late,
                    began=item.time,
                    epoch=item.epoch,
                    seq=item.seq,
                    cursor=item.cursor,
                    private=bool(item.to),
                )
            self._cursor = item.cursor

    def log_items(self) -> Iterator[Any]:
        return self.peer.messages(after=self._cursor)


class GroupMessaging(Messaging):
    """The workload in one group of `main`."""

    def __init__(self, main: Messaging, group: str) -> None:
        super().__init__(main.directory.group(group), main.name, main.watchdog, group_topic(group))
        self._main, self._group, self._has_joined = main, group, False

    def join_or_broadcast(self) -> None:
        """Broadcast once this process has joined the group."""
        is_private = self._group == PRIVATE_GROUP
        if is_private and self._main.directory.away.exists():
            if self._has_joined:
                time.sleep(LEAVE_DELAY)
                self._has_joined = False
                self.peer.stop()
                self.history.record("left")
            return
        if self._has_joined:
            self.broadcast()
            return
        options = {"private": True, "about": {"room": SECRET}, "history": Backlog()} if is_private else {}
        group = self._main.peer.group(self._group, **options)
        if group is not getattr(self, "peer", None):
            self.peer = group
            group.on_fork(self._record_fork)
        invitation = self.directory.invitation(self.name)
        with self.watchdog.watch("join_network", JOIN_TIMEOUT):
            group.join_network(
                invitation.read_text(encoding="utf-8") if invitation.exists() else None, timeout=JOIN_TIMEOUT
            )
        self.history.record("joined")
        invitation.unlink(missing_ok=True)
        if is_private:
            group.dictionary("table")[self.name] = SECRET
            group.share(SECRET_FILE, name=SECRET)
        self._has_joined = True

    def read_log(self) -> None:
        if self._has_joined:
            super().read_log()


class Application(Messaging):
    """Runs each workload in a thread of its own."""

    def __init__(self, directory: RunDirectory, name: str, disk: Path, grace: float) -> None:
        super().__init__(directory, name, Watchdog(directory.history(name), grace), "soak")
        self.disk = disk
        self._turns = itertools.count()
        self._folder_version = 0
        self._recipients: dict[str, str] = {}
        self._posts: deque[tuple[int, str]] = deque()
        self.peer = Network(
            lan=True,
            genesis=name == FOUNDER,
            open=name == FOUNDER,  # until it has created the member list
            data_dir=disk / "data",
            about={"nick": name},
            config=attrs.evolve(LAN, retention_age=RETENTION),
        )

    def run(self) -> None:
        """Start the peer and the workloads, and run until the process is stopped."""
        self._start_peer()
        quiet = self.directory.quiet.exists
        writers = [self._repeat(self.broadcast, 0.4, until=quiet), self._repeat(self.edit_table, 1, until=quiet)]
        self._repeat(self.read_log, 1)
        for group in (GroupMessaging(self, name) for name in groups_of(self.name)):
            writers.append(self._repeat(group.join_or_broadcast, 0.8, until=quiet))
            self._repeat(group.read_log, 1)
        if self.name == NAMESAKE_HOST:
            self._repeat(self.use_namesake, 1, until=quiet)
            self._repeat(lambda: self.fetch_secret_file(self.peer), 1)
        self._repeat(self.ask, 0.5)
        self._repeat(self.ask_stream, 4)
        self._repeat(self.use_tunnel, 3)
        self._repeat(self.wait_for_members, 20)
        if self.name != PUBLISHER:
            self._repeat(self.fetch_folder, 1)
        recorded = None
        while True:
            self.watchdog.tick()
            if self.directory.last_burst(self.name).exists():
                signal.signal(signal.SIGTERM, signal.SIG_DFL)  # Only the main thread can remove the handler.
            # A table in the history also tells the checker that this peer has finished writing.
            if quiet() and not any(writer.is_alive() for writer in writers):
                content = self.table_content()
                if content != recorded:
                    self.history.record("table", content=content)
                    recorded = content

    def _start_peer(self) -> None:
        peer, record = self.peer, self.history.record
        peer.on_direct(self._echo, topic="echo")
        peer.on_direct(lambda request: stream_items(request.value), topic="count")
        peer.on_direct(lambda request: self.name, topic="ping")
        peer.on_fork(self._record_fork)
        peer.on_change(
            lambda change: record(
                "change", kind=change.kind.value, peer=change.peer[:8], reason=change.reason, ip=change.ip_addr
            )
        )
        peer.start(PORT)
        record("start", id=peer.peer)
        peer.serve_tunnel("echo", echo_at_end, allow=lambda _: True)
        invitation = self.directory.invitation(self.name)
        if invitation.exists():
            peer.join_network(invitation.read_text(encoding="utf-8"), timeout=None)
            record("joined")
            invitation.unlink()
        self.table = peer.dictionary("table")
        # After a restore, the folder has an error until it is shared again.
        if self.name == PUBLISHER and all(folder["status"]["error"] for folder in peer.shared_folders):
            peer.share(self.directory.source, name="docs", watch=True)

    def broadcast(self) -> None:
        """Broadcast as usual, unless the nemesis has asked for the last burst."""
        if (request := self.directory.last_burst(self.name)).exists() and signal.getsignal(
            signal.SIGTERM
        ) is signal.SIG_DFL:
            self._end_after_burst(int(request.read_text(encoding="utf-8")))
        super().broadcast()
        if random.random() < POST_SHARE:  # in this thread, so that the numbers give the order of both kinds
            self._post()

    def _post(self) -> None:
        """Post to a peer that was online at some time in this run, and ask for the receipt of the previous post."""
        with contextlib.suppress(PeerAway):
            self._recipients |= {name: peer_id for peer_id, name in self._partners()}
        if not self._recipients:
            return
        name, peer_id = random.choice([*self._recipients.items()])

        def post(number: int) -> str:
            sent = self.peer.post(peer_id, {"from": self.name, "n": number}, topic=self._topic)
            self._posts.append((number, sent))
            return sent

        self._write("post", post, to=name)
        if len(self._posts) > 1:
            number, sent = self._posts.popleft()
            with self.watchdog.watch("who_has", 0):
                receipt = self.peer.who_has(sent, timeout=0)
            if receipt.has or receipt.lost:
                self.history.record("receipt", n=number, correct=not receipt.lost)

    def _end_after_burst(self, signal_number: int) -> None:
        """Write, and end at once. The signal shows that all calls have returned, so no record need delay it."""
        *broadcasts, write = numbers = [*itertools.islice(self._numbers, LAST_BURST)]
        key = f"{self.name}/last"
        for number in broadcasts:
            self.history.record("try", kind="broadcast", n=number)
        self.history.record("try", kind="set", n=write, key=key)
        self.history.record("burst", numbers=numbers)
        for number in broadcasts:
            self._send_message(number)
        self.table[key] = [self.name, write]
        os.kill(os.getpid(), signal_number)

    def _echo(self, request: Any) -> list[str]:
        self.history.record("served", token=request.value)
        return [self.name, request.value]

    def _repeat(
        self, step: Callable[[], None], pause: float, until: Callable[[], bool] = lambda: False
    ) -> threading.Thread:
        """Start a thread that calls `step` about every `pause` seconds.

        Faults cause the library's own errors, so these are only recorded. Any other exception prints a traceback, which
        the checker reports.
        """

        def loop() -> None:
            while not until():
                try:
                    step()
                except P2PError as error:
                    self.history.record("error", step=step.__name__, type=type(error).__name__, text=str(error)[:300])
                time.sleep(pause * random.uniform(0.5, 1.5))

        thread = threading.Thread(target=loop, name=step.__name__, daemon=True)
        thread.start()
        return thread

    def use_namesake(self) -> None:
        """Write to a public group with the name of the private one, for as long as the nemesis asks for it."""
        if self.directory.namesake.exists():
            with self.peer.group(f"{PRIVATE_GROUP}:public") as group:
                group.join_network(timeout=JOIN_TIMEOUT)
                self.history.record(NAMESAKE)
                while self.directory.namesake.exists():
                    group.broadcast({"from": self.name, "n": -1}, topic=group_topic(NAMESAKE))
                    group.dictionary("table")[FOUNDER] = group_topic(NAMESAKE)
                    self.fetch_secret_file(group)

    def fetch_secret_file(self, network: Network) -> None:
        """Ask for the private group's file by its id, as an outsider."""
        with contextlib.suppress(NoAnswer):
            content = network.fetch(manifest_of(SECRET_FILE).id, timeout=REQUEST_TIMEOUT)
            self.history.record("private file", size=len(content))

    # --- the dictionary

    def edit_table(self) -> None:
        """Set or delete a key. Three quarters of the keys have this peer as their only writer."""
        owner = self.name if random.random() < 0.75 else "shared"
        key = f"{owner}/{random.randrange(KEYS_PER_WRITER)}"
        if key in self.table and random.random() < 0.2:
            # `pop` returns no message id, so a deletion is never acknowledged.
            self.history.record("try", kind="delete", n=next(self._numbers), key=key)
            with self.watchdog.watch("delete", WRITE_TIMEOUT):
                self.table.pop(key, None)
        else:
            self._write("set", lambda number: self.table.set(key, [self.name, number]), key=key)

    def table_content(self) -> dict[str, Any]:
        return dict(self.table.items())

    # --- requests

    def _partners(self) -> list[tuple[str, str]]:
        """Return the id and the name of each other peer that handles requests."""
        ids = sorted(node["peer"] for node in self.peer.nodes_in_network if node["peer"] != self.peer.peer)
        named = [(peer_id, self.peer.about(peer_id).get("nick")) for peer_id in ids]
        partners = [(peer_id, name) for peer_id, name in named if name not in (ARCHIVE, None)]
        if not partners:
            raise PeerAway("This peer is alone.")
        return partners

    def ask(self) -> None:
        partners = self._partners()
        peer_id, name = partners[next(self._turns) % len(partners)]
        token, began = secrets.token_hex(8), time.time()
        with self.watchdog.watch("ask", REQUEST_TIMEOUT):
            reply = self.peer.ask(peer_id, token, "echo", timeout=REQUEST_TIMEOUT)
        self.history.record("ask", to=name, began=began, correct=reply == [name, token])

    def ask_stream(self) -> None:
        peer_id, _ = random.choice(self._partners())
        count, received = random.randrange(200), []
        with self.peer.ask_stream(peer_id, count, "count", timeout=REQUEST_TIMEOUT) as items:
            while True:
                with self.watchdog.watch("ask_stream", REQUEST_TIMEOUT):
                    item = next(items, None)
                if item is None:
                    break
                received.append(item)
        self.history.record("stream", correct=received == list(stream_items(count)))

    def use_tunnel(self) -> None:
        """Have random bytes echoed. A fault may reset or stall the connection, but must never shorten the reply."""
        peer_id, _ = random.choice(self._partners())
        data = random.randbytes(random.choice((10, 300_000)))
        with self.watchdog.watch("open_tunnel", WAIT_TIMEOUT):
            sock = self.peer.open_tunnel(peer_id, "echo", timeout=WAIT_TIMEOUT)
        with sock, sock.makefile("rb") as reply, contextlib.suppress(OSError):
            sock.settimeout(WAIT_TIMEOUT)
            sock.sendall(data)
            sock.shutdown(socket.SHUT_WR)
            self.history.record("tunnel", correct=reply.read() == data)

    def wait_for_members(self) -> None:
        """Make one of the calls that wait for every member."""
        calls: dict[str, Callable[[], object]] = {
            "when_caught_up": lambda: self.peer.when_caught_up(WAIT_TIMEOUT),
            "when_complete": lambda: self.table.when_complete(WAIT_TIMEOUT),
            "ask_all": lambda: self.peer.ask_all(None, "ping", WAIT_TIMEOUT),
        }
        what = random.choice(list(calls))
        with self.watchdog.watch(what, WAIT_TIMEOUT):
            calls[what]()
        self.history.record("wait", what=what)

    # --- the shared folder

    def fetch_folder(self) -> None:
        try:
            result = self.peer.fetch(
                "docs/", self.disk / "copy", timeout=FETCH_TIMEOUT, delete=True, newer_than=self._folder_version
            )
            self._folder_version = result.version
        except FolderIncomplete as error:  # normal if a file has changed since the scan
            result = error.result
        # A version is the time of its scan, in milliseconds.
        self.history.record("folder", began=result.version / 1000, conflicts=result.conflicts, failed=result.failed)


def echo_at_end(sock: socket.socket, peer_id: str) -> None:
    with sock.makefile("rb") as request:
        sock.sendall(request.read())


def stream_items(count: int) -> Iterator[list[Any]]:
    return ([index, "y" * 500] for index in range(count))


class FaultyApplication(Application):
    """Misbehaves as a faulty library would, for --plant."""

    def log_items(self) -> Iterator[Any]:
        """Of the founder's first four new messages, drop one, repeat one, and swap two."""
        began, held = time.time(), []
        items = super().log_items()
        for item in items:
            if isinstance(item, Gap) or item.value["from"] != FOUNDER or item.time < began + 1:
                yield item
                continue
            held.append(item)
            if len(held) == 4:
                break
        yield from (held[index] for index in (1, 1, 3, 2) if len(held) == 4)
        yield from items

    def ask(self) -> None:
        """Send a private value to an outsider, and offer the private file to all."""
        self.peer.share(SECRET_FILE, name="planted")
        for peer in self.peer.peers:
            if peer.nick == PUBLISHER:
                self.peer.ask(peer.id, SECRET, "ping", timeout=REQUEST_TIMEOUT)
        super().ask()

    def table_content(self) -> dict[str, Any]:
        return {**super().table_content(), "planted": True}

    def wait_for_members(self) -> None:
        """Block forever, in a call whose grace period is already over."""
        with self.watchdog.watch("planted", -self.watchdog.grace):
            threading.Event().wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("root", type=Path)
    parser.add_argument("name")
    parser.add_argument("disk", type=Path)
    parser.add_argument("--grace", type=float, required=True)
    parser.add_argument("--plant", action="store_true")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())
    if PRIVATE_GROUP not in groups_of(options.name):
        tap_connections(RunDirectory(options.root).history(options.name))
    application = FaultyApplication if options.plant else Application
    application(RunDirectory(options.root), options.name, options.disk, options.grace).run()


if __name__ == "__main__":
    main()
