"""Peers with data directories: killed at any instant, all at once, with a full disk, with their key used twice.

python -m pytest -s tests/live/live_durable.py --full
"""

from __future__ import annotations

import contextlib
import os
import random
import secrets
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.bench.meters import cpu_seconds
from tests.live.conftest import FULL, Size
from tests.live.durable import Log, Member, begin, faults_of_events, messages_in, wait_equal
from tests.live.processes import ROOT, Peers, TwistdPeer, free_port, twisted_command, wait_until
from tests.live.siege import effort
from twisted_p2p import LAN
from twisted_p2p.store.log.segments import segments_of

EXAMPLE = ROOT / "docs" / "examples" / "exactly_once.py"


@pytest.fixture
def name() -> str:
    """Of the network: the ports of the dead are soon those of another one."""
    return f"test-{secrets.token_hex(4)}"


def told(peer: TwistdPeer, after: int = 0) -> list[object]:
    """The messages that a peer was told, beginning with number `after` of its events."""
    return [event["message"] for event in peer.find("message", after)]


# --- the same peer again


def test_same_peer_again(peers: Peers, name: str, size: Size) -> None:
    """A peer is killed and started again at once, over and over: it is the same peer again as soon as at first, gets
    once and in order what it has missed, and its own stream goes on where it was."""
    genesis = peers.genesis("--network", name)
    options = ["--network", name, "--port", str(free_port()), "--data-dir", "again.data"]
    took: list[float] = []
    start = time.monotonic()
    peer = peers.peer(*options, join=genesis, name="again")
    first, seen = peer.peer, 0
    soon = 5 + 3 * (time.monotonic() - start)
    rounds = 50 if size is FULL else 5
    for life in range(rounds):
        peer.wait("ready", after=seen)
        peer.say(f"life {life}")
        genesis.wait_messages(f"life {life}", timeout=soon)
        peer.send_signal(signal.SIGKILL)
        peer.wait_end()
        seen = len(peer.events)
        genesis.say(*(f"missed {life} {number}" for number in range(10)))
        start = time.monotonic()
        peer = peers.peer(*options, join=genesis, name="again")
        peer.wait("ready", after=seen, timeout=soon)
        took.append(time.monotonic() - start)
        assert peer.peer == first
    peer.say("end")
    genesis.wait_messages("end", timeout=soon)
    wanted = [f"missed {life} {number}" for life in range(rounds) for number in range(10)]
    peer.wait_for(lambda: len(told(peer)) >= len(wanted), "what was missed")
    assert told(peer) == wanted
    heard = genesis.find("message", peer=first)
    assert [event["message"] for event in heard] == [*(f"life {life}" for life in range(rounds)), "end"]
    assert [event["seq"] for event in heard] == [*range(1, rounds + 2)]
    assert len({event["epoch"] for event in heard}) == 1
    print(f"\nkilled {rounds} times: joined again after {max(took):.2f} s at most, with the start of Python")


# --- killed at any instant


def circle(peers: Peers, name: str) -> list[Member]:
    """Four members that talk, of which two note what was accepted; the first is the genesis."""
    genesis = Member(peers, name, "genesis", rate=30)
    others = [Member(peers, name, "typed", genesis.port, rate=30)]
    others += [Member(peers, name, f"program{number}", genesis.port, rate=50, is_program=True) for number in range(2)]
    begin(genesis, *others)
    return [genesis, *others]


LAST_WORDS = """
import os, sys
from twisted_p2p import Network
with Network(data_dir="last.data") as peer:
    print([item.value for item in peer.messages(after=0, own=True, timeout=0)], flush=True)
    for number in range(100):
        sent = peer.broadcast(number)
    peer.who_has(sent, timeout=0)
    os.kill(os.getpid(), 9)
"""


def test_last_words(peers: Peers, tmp_path: Path) -> None:
    """What `who_has(id, timeout=0)` was asked about is in the log when it returns, though nobody else has it."""
    for said in ([], [*range(100)], 2 * [*range(100)]):
        program = peers.process("env", "-C", tmp_path, sys.executable, "-c", LAST_WORDS, name=f"last-{len(said)}")
        assert program.wait_end() == -signal.SIGKILL, program.output
        assert program.stdout == f"{said}\n"


@pytest.mark.parametrize("who", ["one", "all"])
def test_killed_under_load(peers: Peers, name: str, size: Size, who: str) -> None:
    """Peers that talk are killed, one or all at once, whatever they are doing, and start again. Then
    all logs are the same, with all that was accepted and all that was in any log, each application has been told each
    message of the others once and in order, and nobody has begun another stream."""
    seed = secrets.randbits(32)
    chance = random.Random(seed)
    members = circle(peers, name)
    had: Log = {}
    rounds = 100 if size is FULL else 8
    for _ in range(rounds):
        time.sleep(chance.uniform(0.1, 1.2))
        victims = members if who == "all" else [chance.choice(members)]
        for victim in victims:
            victim.kill()
        for victim in victims:
            log = victim.buried()
            assert all(had.get(key, line) == line for key, line in log.items())
            had |= log
            victim.start()
    for member in members:
        member.wait_ready()
    started = time.monotonic()
    time.sleep(0.5)
    for member in members:
        member.say_no_more()
    log = wait_equal(members)
    took = time.monotonic() - started
    for member in members:
        member.stop()
    assert wait_equal(members, 1) == log
    assert {key: log.get(key) for key in had} == had
    assert faults_of_events(members, log) == []
    streams = messages_in(log)
    assert len(streams) == len(members)
    for member in members[2:]:
        (numbers,) = ([each.message for each in said] for (peer, _), said in streams.items() if peer == member.peer)
        assert numbers == sorted(set(numbers))
        assert set(member.said("accepted")) <= set(numbers) <= set(member.said("begun"))
    print(
        f"\n{who} of {len(members)} killed {rounds} times (seed {seed}): {sum(map(len, streams.values()))} messages,"
        f" the same everywhere {took:.1f} s after the last start"
    )
    assert not any("raceback" in member.process.output for member in members)


def test_apart(peers: Peers, name: str) -> None:
    """Two halves of a network that are never up at the same time both broadcast; when all are up, all have
    everything, once and in order, and each half has kept what it said."""
    genesis = Member(peers, name, "genesis", rate=100)
    members = [genesis, *(Member(peers, name, f"peer{number}", genesis.port, rate=100) for number in range(3))]
    begin(*members)
    halves = members[:2], members[2:]
    for member in halves[1]:
        member.kill()
        member.buried()
    time.sleep(1)
    for member in halves[0]:
        member.kill()
        member.buried()
    for member in halves[1]:
        member.start()
    time.sleep(3)
    for member in halves[1]:
        member.say_no_more()
    alone = wait_equal(halves[1])
    for member in halves[0]:
        member.start()
    healed = time.monotonic()
    for member in members:
        member.wait_ready()
        member.say_no_more()
    log = wait_equal(members)
    print(
        f"\ntwo halves that met again: {len(log)} bundles, the same everywhere {time.monotonic() - healed:.1f} s later"
    )
    assert alone.items() <= log.items()
    assert len(messages_in(log)) == len(members)
    for member in members:
        member.stop()
    assert faults_of_events(members, log) == []


def test_ledger(peers: Peers, size: Size) -> None:
    """An application that stores its total with the cursor of the last message, and is killed at any instant while
    others talk, has added each message exactly once."""
    chance = random.Random(secrets.randbits(32))
    genesis = peers.genesis("--network", "ledger")
    amounts: list[int] = []
    for life in range(31 if size is FULL else 6):
        ledger = peers.process(sys.executable, EXAMPLE, "ledger.db", genesis.address, name=f"ledger{life}")
        end = time.monotonic() + chance.uniform(0.3, 1.2)
        if not life:
            ledger.wait_output("Joined.")
        while time.monotonic() < end:
            amounts.append(chance.randrange(1, 1_000_000_000))
            genesis.say(str(amounts[-1]))
            time.sleep(0.005)
        if life < (30 if size is FULL else 5):
            ledger.send_signal(signal.SIGKILL)
            ledger.wait_end()
    ledger.wait_output(f"The total is {sum(amounts)}.\n")
    assert ledger.stop(signal.SIGINT) == 0, ledger.output
    assert ledger.stdout.endswith(f"The total is {sum(amounts)}.\n")
    with contextlib.closing(sqlite3.connect(peers.folder / "ledger.db")) as database:
        assert database.execute("SELECT total FROM ledger").fetchone() == (sum(amounts),)


# --- who comes later


def test_history(peers: Peers) -> None:
    """A newcomer that asks for what was said before gets it, marked as replayed, all or the newest; one that does not
    ask gets nothing of it; what comes afterwards is not marked."""
    genesis = peers.genesis("--port", str(free_port()), "--data-dir", "genesis.data")
    witness = peers.peer(join=genesis)
    witness.wait("ready")
    said = [f"line {number}" for number in range(6)]
    for text in said:
        genesis.say(text)
        # Each in a bundle of its own.
        witness.wait_messages(text)
    wanted = {"all": said, "1h": said, "3": said[-3:], "0": [], "": []}
    newcomers: dict[str, TwistdPeer] = {}
    # One after the other: each may be sent to any before it, and gets what that one has.
    for history, texts in wanted.items():
        options = ["--history", history] if history else []
        newcomer = newcomers[history] = peers.peer(*options, join=genesis, name=f"history-{history}")
        newcomer.wait("ready")
        newcomer.wait_messages(*texts)
    genesis.say("now")
    for history, newcomer in newcomers.items():
        newcomer.wait_messages("now")
        heard = [(event["message"], event.get("replayed")) for event in newcomer.find("message")]
        assert heard == [*((text, True) for text in wanted[history]), ("now", None)], history
        assert newcomer.find("gap") == []


def test_away_and_back(peers: Peers, name: str, size: Size) -> None:
    """A peer is down while 10,000 messages are said; it gets them all, once and in order, and meanwhile what
    others say is not held up, neither at them nor at the one that is back."""
    count = 100_000 if size is FULL else 10_000
    genesis = peers.genesis("--network", name)
    options = ["--network", name, "--port", str(free_port()), "--data-dir", "away.data"]
    away = peers.peer(*options, join=genesis, name="away")
    speaker, listener = (peers.peer("--network", name, join=genesis) for _ in range(2))
    for peer in (away, speaker, listener):
        peer.wait("ready")
    away.send_signal(signal.SIGKILL)
    away.wait_end()
    texts = [f"{number:06} {'x' * 90}" for number in range(count)]
    for text in texts:
        genesis.say(text)
    listener.wait_for(lambda: len(listener.find("message")) >= count, "all of it at another one", 120)

    seen, started = len(away.events), time.monotonic()
    away = peers.peer(*options, join=genesis, name="away")
    live = 0
    while len(away.find("message", peer=genesis.peer)) < count:
        speaker.say(f"live {live}")
        live += 1
        time.sleep(0.02)
        assert time.monotonic() < started + 120, f"only {len(away.find('message'))} of {count}"
    bundles = away.find("message", peer=genesis.peer)[-1]["seq"]
    caught_up = time.monotonic() - started
    speaker.say("over")
    for peer in (away, listener, genesis):
        peer.wait_messages("over")
    assert [event["message"] for event in away.find("message", peer=genesis.peer)] == texts
    assert [event["message"] for event in away.find("message", peer=speaker.peer)] == [
        *(f"live {number}" for number in range(live)),
        "over",
    ]
    delays = {
        peer.name: max(event["at"] - event["time"] for event in peer.find("message", peer=speaker.peer))
        for peer in (listener, genesis)
    }
    joined = away.wait("ready", after=seen)["at"]
    delays["away"] = max(
        (event["at"] - event["time"] for event in away.find("message", peer=speaker.peer) if event["time"] > joined),
        default=0.0,
    )
    print(
        f"\n{count} messages in {bundles} bundles missed: all there {caught_up:.1f} s after the start; live late by "
        + ", ".join(f"{delay:.2f} s ({who})" for who, delay in delays.items())
    )
    # It is to be 1 s. Other tests may run on this machine at the same time, but then links must not break, either.
    assert max(delays.values()) < LAN.ping_timeout
    assert away.find("gap") == []


# --- what goes wrong


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A disk of a few megabytes."""
    disk = tmp_path / "disk"
    disk.mkdir()
    try:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3m", "none", disk], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"no disk can be mounted here: {error}")
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", disk], check=False)


def fill(disk: Path) -> None:
    """Take all that is left of a disk. Each attempt of its peer may free some: what the log can do without."""
    with contextlib.suppress(OSError), (disk / "filler").open("ab", buffering=0) as out:
        while True:
            out.write(bytes(1024))


def test_disk_is_full(peers: Peers, name: str, small_disk: Path) -> None:
    """A peer whose disk becomes full says so, stands still, and refuses to broadcast; when there is room again it goes
    on by itself, and everybody has what was accepted, once and in order, and nothing of what was refused."""
    genesis = Member(peers, name, "genesis", rate=20)
    poor = Member(peers, name, "poor", genesis.port, rate=200, is_program=True)
    poor.data_dir.symlink_to(small_disk / "data")
    (small_disk / "data").mkdir()
    begin(genesis, poor)
    poor.process.wait_for(lambda: len(poor.said("accepted")) > 50, "accepted messages")

    def has_tried(times: int) -> bool:
        fill(small_disk)
        return poor.process.stdout.count("This peer stands still, and tries again in ") >= times

    poor.process.wait_for(lambda: has_tried(2), "two attempts")
    assert "The disk is full: make room for the log " in poor.process.stdout
    assert len(poor.said("refused")) > 5
    accepted = poor.said("accepted")
    time.sleep(0.5)
    assert poor.said("accepted") == accepted
    (small_disk / "filler").unlink()
    made_room = time.monotonic()
    poor.process.wait_for(lambda: len(poor.said("accepted")) > len(accepted) + 50, "accepted messages again")
    print(f"\nthe disk was full: goes on {time.monotonic() - made_room:.1f} s after there is room")
    assert "The log works again." in poor.process.stdout
    for member in (genesis, poor):
        member.say_no_more()
    log = wait_equal([genesis, poor])
    for member in (genesis, poor):
        member.stop()
    assert faults_of_events([genesis, poor], log) == []
    streams = messages_in(log)
    numbers = [each.message for (peer, _), said in streams.items() if peer == poor.peer for each in said]
    assert numbers == sorted(set(numbers))
    assert set(poor.said("accepted")) <= set(numbers)
    assert "raceback" not in poor.process.output


def used(peers: Peers) -> Path:
    """A data directory in which a peer has lived."""
    peer = peers.genesis("--port", str(free_port()), "--data-dir", "data", name="former")
    peer.wait("ready")
    peer.say("something")
    peer.stop(signal.SIGINT)
    return peers.folder / "data"


def newer(data: Path) -> str:
    (data / "version").write_text("1000\n")
    return "is of a newer version of this program"


def newer_log(data: Path) -> str:
    with contextlib.closing(sqlite3.connect(data / "messages.sqlite")) as database:
        database.execute("PRAGMA user_version = 1000")
    return "was written by a newer version of this program"


def readable_key(data: Path) -> str:
    (data / "key").chmod(0o644)
    return "Others can read the key"


def without_segments(data: Path) -> None:
    """Else the index would be made anew from them."""
    for path in segments_of(data / "messages.sqlite").values():
        path.unlink()


def no_log(data: Path) -> str:
    without_segments(data)
    (data / "messages.sqlite").write_bytes(b"This is no database. " * 1000)
    return "is damaged or no log"


def damaged_log(data: Path) -> str:
    without_segments(data)
    log = data / "messages.sqlite"
    log.write_bytes(log.read_bytes()[:4096] + os.urandom(log.stat().st_size - 4096))
    return "is damaged"


def no_directory(data: Path) -> str:
    shutil.rmtree(data)
    data.write_text("a file")
    return "a file is in its place"


@pytest.mark.parametrize("spoil", [newer, newer_log, readable_key, no_log, damaged_log, no_directory])
def test_directory_cannot_be_used(peers: Peers, spoil: object) -> None:
    """A data directory that can't be used is told in one line, and the exit code is 1; a daemon that has begun to log
    by then says it there."""
    assert callable(spoil)
    data = used(peers)
    said = spoil(data)
    command = ["p2p", "-g", "-p", "0", "--data-dir", data]
    process = peers.process(*twisted_command("twistd", "-n"), *command)
    assert process.wait_end() == 1, process.output
    assert said in process.stderr and process.stderr.count("\n") == 1, process.output
    daemon = peers.process(*twisted_command("twistd"), *command)
    assert daemon.wait_end() == 1, daemon.output
    log = peers.folder / "twistd.log"
    if log.exists():
        # twistd quotes the first 100 characters, so without the path, and adds a line about where its log is.
        assert said in daemon.stderr and daemon.stderr.count("\n") == 2, daemon.output
        assert said in log.read_text() and "raceback" not in log.read_text()
    else:
        assert said in daemon.stderr and daemon.stderr.count("\n") == 1, daemon.output
    assert "raceback" not in process.output + daemon.output
    # What began the daemon ends before the daemon does.
    wait_until(lambda: not list(peers.folder.glob("*.pid")), "no file with a process id")


@pytest.mark.parametrize("program", [("twistd", "-n"), ("twistd", "--pidfile", "second.pid")])
def test_directory_in_use(peers: Peers, program: tuple[str, ...]) -> None:
    """A second peer on a data directory says in one line who has it, ends with 1, and does the first no harm."""
    first = peers.genesis("--data-dir", "data", program=("twistd",))
    assert first.wait_end() == 0, first.output
    pid = int((peers.folder / "twistd-p2p-0.pid").read_text())
    try:
        wait_until(lambda: first.find("ready"), "ready")
        second = peers.process(*twisted_command(*program), "p2p", "-g", "-p", "0", "--data-dir", "data")
        assert second.wait_end() == 1, second.output
        assert second.stderr.count("\n") == 1
        assert f"is in use by another peer (process {pid})" in second.stderr
        other = peers.peer(join=first)
        other.say("are you there?")
        wait_until(lambda: first.find("message", message="are you there?"), "the message")
    finally:
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: not (peers.folder / "twistd-p2p-0.pid").exists(), "the end of the daemon")


def say(members: Sequence[Member], word: str) -> None:
    """Type a line into each; wait until these are in their logs."""
    for member in members:
        assert isinstance(member.process, TwistdPeer)
        member.process.say(f"{word}, {member.name}")
    for member in members:
        text = f"{word}, {member.name}".encode()
        wait_until(lambda log=member, text=text: any(text in line for line in log.log.values()), word)  # type: ignore[misc]


def words(member: Member, origin: str) -> list[str]:
    """What a member was told of this one's messages."""
    return [event["message"] for event in member.find("message") if event["peer"] == origin]


def test_key_on_two_machines(peers: Peers, name: str) -> None:
    """A peer and a copy of its data directory both run, and both broadcast: both are told of it, and all that
    they say is heard, once; then the network is quiet, and the streams of the others are as they were."""
    genesis = Member(peers, name, "genesis", rate=20)
    witness = Member(peers, name, "witness", genesis.port, rate=20)
    twin = Member(peers, name, "twin", genesis.port)
    begin(genesis, witness, twin)
    say([twin], "one of us")
    wait_until(lambda: any(key[0] == twin.peer for key in genesis.log), "its first message")
    twin.stop()
    other = Member(peers, name, "other", witness.port)
    shutil.copytree(twin.data_dir, other.data_dir)
    both, others = (twin, other), (genesis, witness)
    for member in both:
        member.start()
        member.wait_ready()
    everybody = [*others, *both]
    wait_until(lambda: all(member.find("fork") for member in both), "both know of each other")
    assert {event["peer"] for member in everybody for event in member.find("fork")} == {twin.peer}
    for word in ("first", "second"):
        say(both, word)
    texts = sorted(f"{word}, {member.name}" for word in ("first", "second") for member in both)
    wait_until(lambda: all(len(words(member, twin.peer)) > len(texts) for member in others), "what both have said")
    assert all(sorted(words(member, twin.peer)) == sorted(["one of us, twin", *texts]) for member in others)
    for member in everybody:
        member.say_no_more()
    time.sleep(2)
    before = [len(member.events()) for member in everybody]
    cpu = sum(cpu_seconds(member.process.popen.pid) for member in everybody)
    time.sleep(3)
    cpu = (sum(cpu_seconds(member.process.popen.pid) for member in everybody) - cpu) / 3
    told = [
        sum(e["event"] in ("joined", "link-up", "fork") for e in m.events()[b:])
        for m, b in zip(everybody, before, strict=True)
    ]
    forks = {member.name: len(member.find("fork")) for member in everybody}
    print(f"\none key twice: forks told {forks}; then {cpu:.0%} of a core for all, events about peers {told}")
    assert cpu < 5_000 * effort() and max(told) < 10
    for member in (genesis, witness):
        wanted = {key: line for key, line in member.log.items() if key[0] == member.peer}
        for reader in everybody:
            theirs = {key: line for key, line in reader.log.items() if key[0] == member.peer}
            assert theirs == wanted, f"{member.name}'s stream at {reader.name}"
