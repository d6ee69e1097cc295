"""Real power failures: a peer's ext4 file system drops everything that was not synced. The tests need root."""

import fcntl
import json
import os
import re
import secrets
import signal
import struct
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.live.processes import TIMEOUT, Peers, Process, free_port, twisted_command, wait_until
from twisted_p2p import Network

PROGRAM = """
import json, sys
from twisted_p2p import Network

peer = Network("127.0.0.1", data_dir=sys.argv[1], network=sys.argv[2])
peer.start(0)
for number, line in enumerate(sys.stdin, 1):
    print(f"result {number}:", json.dumps(eval(line), default=str), flush=True)
"""
"""Evaluates each line of its input."""
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
"""From linux/ext4.h: stop a file system at once, without writing its journal or its dirty pages."""


def system(*command: str | Path) -> None:
    subprocess.run(command, check=True, capture_output=True, timeout=TIMEOUT)


class Machine:
    """A disk with a boot id of its own, and one process that uses it."""

    def __init__(self, peers: Peers, folder: Path, network: str) -> None:
        self.disk, self.data_dir = folder / "disk", folder / "disk" / "state" / "data"
        self._image, self._boot_id = folder / "image", folder / "boot"
        self.process: Process
        self._peers, self._network, self._calls = peers, network, 0

    def install(self) -> None:
        """Create and mount the file system."""
        self.disk.mkdir()
        system("mkfs.ext4", "-q", self._image, "64M")
        self._boot()

    def _boot(self) -> None:
        system("mount", "-o", "loop", self._image, self.disk)
        self._boot_id.write_text(f"{uuid.uuid4()}\n")

    def remove(self) -> None:
        system("umount", "--lazy", self.disk)
        self._image.unlink()

    def run(self, *command: str | Path) -> None:
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        self.process = self._peers.process("unshare", "-m", "sh", "-c", script, self._boot_id, *command)

    def start(self) -> None:
        """Start a peer that `call` controls."""
        self._calls = 0
        self.run(sys.executable, "-c", PROGRAM, self.data_dir, self._network)

    def call(self, expression: str) -> Any:
        """Return the value of an expression, in which `peer` is the machine's `Network`."""
        self._calls += 1
        prefix = f"result {self._calls}:"
        self.process.say(expression)
        found = self.process.wait_for(lambda: re.search(f"{prefix}(.*)\n", self.process.stdout), expression)
        return json.loads(found[1])

    def write_back(self, pattern: str) -> None:
        """Sync some files of the data directory. The kernel may do that at any time, in any order."""
        for path in self.data_dir.glob(pattern):
            with path.open("rb") as file:
                os.fsync(file.fileno())

    def lose_power(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        directory = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        os.close(directory)
        self.process.stop(signal.SIGKILL)
        # Boot from a copy: the mount namespace of another test may keep the stopped file system mounted.
        copy = self._image.with_suffix(".copy")
        system("cp", "--sparse=always", self._image, copy)
        self.remove()
        copy.rename(self._image)
        self._boot()


@pytest.fixture
def name() -> str:
    return f"test-{secrets.token_hex(4)}"


@pytest.fixture
def machine(peers: Peers, tmp_path: Path, name: str) -> Iterator[Machine]:
    machine = Machine(peers, tmp_path, name)
    try:
        system("unshare", "-m", "true")
        machine.install()
    except (OSError, subprocess.SubprocessError) as error:
        pytest.skip(f"needs root, mkfs.ext4, a loop device and mount namespaces: {error}")
    yield machine
    machine.remove()


@pytest.fixture
def ann(name: str) -> Iterator[Network]:
    """A genesis whose power never fails."""
    with Network("127.0.0.1", genesis=True, network=name) as peer:
        yield peer


def deliver(sender: Network, *values: int) -> None:
    """Broadcast the values, and wait until another peer has confirmed them."""
    sent = [sender.broadcast(value) for value in values][-1]
    wait_until(lambda: sender.who_has(sent, timeout=1).has, "a receipt")


def test_new_member_receives_the_messages_that_it_lost_and_that_it_missed(machine: Machine, ann: Network) -> None:
    join = f"peer.join_network('127.0.0.1:{ann.port}', timeout={TIMEOUT})"
    machine.start()
    machine.call(join)
    deliver(ann, 1, 2, 3)
    machine.lose_power()
    ann.who_has(ann.broadcast(4), timeout=0)
    machine.start()
    machine.call(join)
    deliver(ann, 5)
    assert machine.call("[item.value for item in peer.messages(after=0, timeout=0)]") == [1, 2, 3, 4, 5]


def test_peer_that_has_just_been_restored_keeps_its_id_and_its_log(machine: Machine, ann: Network) -> None:
    """`cp` does not sync the files that it writes."""
    join = f"peer.join_network('127.0.0.1:{ann.port}', timeout={TIMEOUT})"
    machine.start()
    machine.call(join)
    identity = machine.call("peer.peer")
    deliver(ann, 1, 2)
    machine.call("peer.stop()")
    machine.process.stop(signal.SIGKILL)
    backup = machine.disk.with_name("backup")
    system("mv", machine.data_dir, backup)
    system("cp", "-a", backup, machine.data_dir)
    machine.start()
    machine.call(join)
    machine.lose_power()
    machine.start()
    assert machine.call("peer.peer") == identity
    assert machine.call("[item.value for item in peer.messages(after=0, timeout=0)]") == [1, 2]


def test_only_copy_that_who_has_has_confirmed_survives(machine: Machine) -> None:
    machine.start()
    machine.call("[peer.who_has(peer.broadcast(number), timeout=0) for number in range(20)]")
    machine.lose_power()
    machine.start()
    assert machine.call("[each.value for each in peer.messages(after=0, own=True, timeout=0)]") == [*range(20)]


def test_peer_that_has_not_joined_yet_keeps_its_id_and_accepts_any_invitation(machine: Machine, tmp_path: Path) -> None:
    machine.start()
    identity = machine.call("peer.peer")
    machine.lose_power()
    key = tmp_path / "key"
    key.write_text(secrets.token_hex(32))
    key.chmod(0o600)
    with Network("127.0.0.1", genesis=True, network="another", network_key_file=key) as inviter:
        machine.start()
        machine.call(f"peer.join_network({inviter.invite()!r}, timeout={TIMEOUT})")
        assert machine.call("peer.peer") == identity


def test_shared_file_stays_shared_and_unshared_file_stays_unshared(machine: Machine, tmp_path: Path) -> None:
    paths = [tmp_path / "withdrawn", tmp_path / "kept"]
    for path in paths:
        path.write_text(path.name)
    machine.start()
    withdrawn, _ = (machine.call(f"peer.share({str(path)!r})") for path in paths)
    machine.lose_power()
    machine.start()
    assert machine.call(f"peer.unshare({withdrawn!r})")
    machine.lose_power()
    machine.start()
    assert [each["name"] for each in machine.call("peer.shared")] == ["kept"]


def test_fetched_file_is_complete(machine: Machine, ann: Network) -> None:
    content, target = secrets.token_bytes(300_000), machine.disk / "fetched"
    machine.start()
    machine.call(f"peer.join_network('127.0.0.1:{ann.port}', timeout={TIMEOUT})")
    machine.call(f"peer.fetch({ann.share(content)!r}, {str(target)!r})")
    machine.lose_power()
    assert target.read_bytes() == content


def messages_in(*paths: Path) -> list[Any]:
    """Return the messages in events files, without an incomplete last line."""
    lines = [line for path in paths if path.exists() for line in path.read_bytes().split(b"\n")[:-1]]
    return [event["message"] for event in map(json.loads, lines) if event["event"] == "message"]


@pytest.mark.parametrize("is_rotated", [False, True])
def test_events_file_that_lost_more_than_the_log_is_completed(
    machine: Machine, ann: Network, name: str, is_rotated: bool
) -> None:
    """The log and the stored cursor have reached the disk, but the lines have not."""
    events, old = machine.disk / "events", machine.disk / "events.1"
    options = ["--network", name, "--port", str(free_port()), "--join", f"127.0.0.1:{ann.port}"]
    command = [*twisted_command("twistd", "-n"), "p2p", *options, "--data-dir", machine.data_dir, "--events", events]
    machine.run(*command)
    machine.process.wait_for(lambda: events.exists() and b'"ready"' in events.read_bytes(), "the join")
    deliver(ann, 1, 2, 3)
    machine.process.wait_for(lambda: messages_in(events) == [1, 2, 3], "the first messages")
    machine.write_back("messages.sqlite-0*")
    if is_rotated:
        machine.write_back("events")
    machine.lose_power()
    if is_rotated:
        events.rename(old)
    machine.run(*command)
    deliver(ann, 4)
    machine.process.wait_for(lambda: 4 in messages_in(events), "the last message")
    assert [*dict.fromkeys(messages_in(old, events))] == [1, 2, 3, 4]


@pytest.mark.parametrize("is_durable", [True, False])
def test_confirmed_direct_messages_are_in_the_events_file(
    machine: Machine, ann: Network, name: str, is_durable: bool
) -> None:
    events = machine.disk / "events"
    options = ["--network", name, "--join", f"127.0.0.1:{ann.port}", "--events", str(events)]
    state = ["--data-dir", str(machine.data_dir)] if is_durable else ["--ephemeral"]
    machine.run(*twisted_command("twistd", "-n"), "p2p", *options, *state)
    machine.process.wait_for(lambda: events.exists() and b'"ready"' in events.read_bytes(), "the join")

    def written(kind: str) -> list[Any]:
        lines = events.read_bytes().split(b"\n")[:-1]
        return [event for event in map(json.loads, lines) if event["event"] == kind]

    for number in range(5):
        ann.send(written("ready")[0]["peer"], number)
    machine.lose_power()
    assert [event["message"] for event in written("direct")] == [*range(5)]


OPEN_BOTH = """
import sys
from pathlib import Path
from twisted_p2p.core.config import LAN
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.archive.database import DatabaseUnavailable, open_sqlite
from twisted_p2p.store.log.sqlite_log import SqliteLog

def write_log():
    log = SqliteLog(Path(sys.argv[1], "log"), LAN)
    log.load()
    log.close()

def write_archive():
    open_sqlite(f"{sys.argv[1]}/archive", "p2p").page(0, 1, None)

for write in (write_log, write_archive):
    try:
        write()
    except (LogError, DatabaseUnavailable):
        pass
"""


def test_databases_on_a_full_disk_with_small_blocks_do_not_kill_the_process(machine: Machine) -> None:
    """A file system of this size has 1 KiB blocks, so SQLite's shared memory is allocated only in part."""
    command = [sys.executable, "-c", OPEN_BOTH, machine.disk]
    system(*command)
    filler = machine.disk / "filler"
    for free in (8, 24):
        for shared_memory in machine.disk.glob("*-shm"):
            shared_memory.unlink()
        for _ in range(2):
            subprocess.run(["dd", "if=/dev/zero", f"of={filler}", "bs=1k", "oflag=append", "conv=notrunc,fsync"])
        os.truncate(filler, filler.stat().st_size - free * 1024)
        system("sync", "-f", filler)
        system(*command)
