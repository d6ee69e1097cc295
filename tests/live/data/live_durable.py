"""Durability of peers with data directories: random kills, whole-network crashes, a full disk and duplicate keys.

python -m pytest -s tests/live/data/live_durable.py --full
"""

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
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.live.conftest import FULL, Size
from tests.live.durable import Log, Member, delivery_violations, messages_in, start_members, wait_equal
from tests.live.processes import ROOT, Peers, TwistdPeer, free_port, twisted_command, wait_until
from twisted_p2p import LAN
from twisted_p2p.store.log.segments import list_segments

EXAMPLE = ROOT / "docs" / "examples" / "exactly_once.py"


@pytest.fixture
def name() -> str:
    """Return a unique network name, because other tests soon reuse the ports of killed peers."""
    return f"test-{secrets.token_hex(4)}"


def told(peer: TwistdPeer, after: int = 0) -> list[object]:
    """Return the messages that a peer has received, starting at event index `after`."""
    return [event["message"] for event in peer.find("message", after)]


# --- restarts


def test_killed_peer_restarts_with_same_id_catches_up_and_continues_its_stream(
    peers: Peers, name: str, size: Size
) -> None:
    """Missed messages arrive once and in order. With --full, each restart joins about as fast as the first start."""
    genesis = peers.genesis("--network", name)
    options = ["--network", name, "--port", str(free_port()), "--data-dir", "again.data"]
    took: list[float] = []
    start = time.monotonic()
    peer = peers.peer(*options, join=genesis, name="again")
    first, seen = peer.peer, 0
    first_start = time.monotonic() - start
    rounds = 50 if size is FULL else 5
    for run in range(rounds):
        peer.wait("ready", after=seen)
        peer.say(f"life {run}")
        genesis.wait_messages(f"life {run}")
        peer.send_signal(signal.SIGKILL)
        peer.wait_end()
        seen = len(peer.events)
        genesis.say(*(f"missed {run} {number}" for number in range(10)))
        start = time.monotonic()
        peer = peers.peer(*options, join=genesis, name="again")
        peer.wait("ready", after=seen)
        took.append(time.monotonic() - start)
        assert peer.peer == first
    peer.say("end")
    genesis.wait_messages("end")
    wanted = [f"missed {run} {number}" for run in range(rounds) for number in range(10)]
    peer.wait_for(lambda: len(told(peer)) >= len(wanted), "the missed messages")
    assert told(peer) == wanted
    received = genesis.find("message", peer=first)
    assert [event["message"] for event in received] == [*(f"life {run}" for run in range(rounds)), "end"]
    assert [event["seq"] for event in received] == [*range(1, rounds + 2)]
    assert len({event["epoch"] for event in received}) == 1
    print(f"\nkilled {rounds} times: rejoined within {max(took):.2f} s, including Python's start-up")
    if size is FULL:
        assert max(took) < 5 + 3 * first_start


# --- kills at random times


def start_four_members(peers: Peers, name: str) -> list[Member]:
    """Start four publishing members. The first is the genesis, and the last two record their accepted broadcasts."""
    genesis = Member(peers, name, "genesis", rate=30)
    others = [Member(peers, name, "typed", genesis.port, rate=30)]
    others += [Member(peers, name, f"program{number}", genesis.port, rate=50, is_program=True) for number in range(2)]
    start_members(genesis, *others)
    return [genesis, *others]


def wait_published(members: Sequence[Member], count: int) -> None:
    """Wait until each member has added `count` bundles of its own to its log."""

    def own(member: Member) -> int:
        peer = member.peer
        return sum(origin == peer for origin, _, _ in member.log)

    wanted = [(member, own(member) + count) for member in members]
    wait_until(lambda: all(own(member) >= total for member, total in wanted), f"{count} more bundles from each member")


def stop_when_delivered(members: Sequence[Member], log: Log) -> None:
    """Stop the members once their events files have caught up with `log`. A peer that stops waits only briefly."""
    streams = messages_in(log)
    for member in members:
        peer = member.peer
        count = sum(len(messages) for (origin, _), messages in streams.items() if origin != peer)
        member.process.wait_for(lambda m=member, n=count: len(m.find("message")) >= n, f"{count} message events")  # type: ignore[misc]
    for member in members:
        member.stop()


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


def test_messages_are_persisted_when_who_has_returns_even_without_other_peers(peers: Peers, tmp_path: Path) -> None:
    for said in ([], [*range(100)], 2 * [*range(100)]):
        program = peers.process("env", "-C", tmp_path, sys.executable, "-c", LAST_WORDS, name=f"last-{len(said)}")
        assert program.wait_end() == -signal.SIGKILL, program.output
        assert program.stdout == f"{said}\n"


@pytest.mark.parametrize("who", ["one", "all"])
def test_logs_converge_after_peers_are_killed_under_load(peers: Peers, name: str, size: Size, who: str) -> None:
    """Peers are killed at random times, one or all at once, and restarted.

    Afterwards all logs are equal, and contain every accepted message and every bundle that was ever in a log. Each
    application has received the other peers' messages once and in order, and no peer has started a new stream.
    """
    seed = secrets.randbits(32)
    rng = random.Random(seed)
    members = start_four_members(peers, name)
    had: Log = {}
    rounds = 100 if size is FULL else 8
    for _ in range(rounds):
        time.sleep(rng.uniform(0.1, 1.2))
        victims = members if who == "all" else [rng.choice(members)]
        for victim in victims:
            victim.kill()
        for victim in victims:
            log = victim.log_after_kill()
            assert all(had.get(key, line) == line for key, line in log.items())
            had |= log
            victim.start()
    for member in members:
        member.wait_ready()
    started = time.monotonic()
    wait_published(members, 10)
    for member in members:
        member.stop_publishing()
    log = wait_equal(members)
    took = time.monotonic() - started
    stop_when_delivered(members, log)
    assert wait_equal(members, 1) == log
    assert {key: log.get(key) for key in had} == had
    assert delivery_violations(members, log) == []
    streams = messages_in(log)
    assert len(streams) == len(members)
    for member in members[2:]:
        (numbers,) = ([each.message for each in said] for (peer, _), said in streams.items() if peer == member.peer)
        assert numbers == sorted(set(numbers))
        assert set(member.recorded("accepted")) <= set(numbers) <= set(member.recorded("begun"))
    print(
        f"\n{who} of {len(members)} killed {rounds} times (seed {seed}): {sum(map(len, streams.values()))} messages, "
        f"converged {took:.1f} s after the last start"
    )
    assert not any("raceback" in member.process.output for member in members)


def test_halves_that_broadcast_at_different_times_converge_when_all_run(peers: Peers, name: str) -> None:
    """Every message is kept, and is delivered once and in order."""
    genesis = Member(peers, name, "genesis", rate=100)
    members = [genesis, *(Member(peers, name, f"peer{number}", genesis.port, rate=100) for number in range(3))]
    start_members(*members)
    halves = members[:2], members[2:]
    for member in halves[1]:
        member.kill()
        member.log_after_kill()
    wait_published(halves[0], 10)
    for member in halves[0]:
        member.kill()
        member.log_after_kill()
    for member in halves[1]:
        member.start()
    for member in halves[1]:
        member.wait_ready()
    wait_published(halves[1], 10)
    for member in halves[1]:
        member.stop_publishing()
    alone = wait_equal(halves[1])
    for member in halves[0]:
        member.start()
    healed = time.monotonic()
    for member in members:
        member.wait_ready()
        member.stop_publishing()
    log = wait_equal(members)
    print(f"\ntwo halves merged: {len(log)} bundles, converged after {time.monotonic() - healed:.1f} s")
    assert alone.items() <= log.items()
    assert len(messages_in(log)) == len(members)
    stop_when_delivered(members, log)
    assert delivery_violations(members, log) == []


def test_ledger_example_processes_each_message_exactly_once_despite_kills(peers: Peers, size: Size) -> None:
    """The application stores its total together with the cursor of the last message."""
    rng = random.Random(secrets.randbits(32))
    genesis = peers.genesis("--network", "ledger")
    amounts: list[int] = []
    for run in range(31 if size is FULL else 6):
        ledger = peers.process(sys.executable, EXAMPLE, "ledger.db", genesis.address, name=f"ledger{run}")
        end = time.monotonic() + rng.uniform(0.3, 1.2)
        if not run:
            ledger.wait_output("Joined.")
        while time.monotonic() < end:
            amounts.append(rng.randrange(1, 1_000_000_000))
            genesis.say(str(amounts[-1]))
            time.sleep(0.005)
        if run < (30 if size is FULL else 5):
            ledger.send_signal(signal.SIGKILL)
            ledger.wait_end()
    ledger.wait_output(f"The total is {sum(amounts)}.\n")
    assert ledger.stop(signal.SIGINT) == 0, ledger.output
    assert ledger.stdout.endswith(f"The total is {sum(amounts)}.\n")
    with contextlib.closing(sqlite3.connect(peers.folder / "ledger.db")) as database:
        assert database.execute("SELECT total FROM ledger").fetchone() == (sum(amounts),)


# --- late joiners


def test_history_option_selects_which_messages_are_replayed_to_a_newcomer(peers: Peers) -> None:
    """Only the earlier messages are marked as replayed. Without the option, none are delivered."""
    genesis = peers.genesis("--port", str(free_port()), "--data-dir", "genesis.data")
    witness = peers.peer(join=genesis)
    witness.wait("ready")
    said = [f"line {number}" for number in range(6)]
    for text in said:
        genesis.say(text)
        # Wait, so that each message gets its own bundle.
        witness.wait_messages(text)
    wanted = {"all": said, "1h": said, "3": said[-3:], "0": [], "": []}
    newcomers: dict[str, TwistdPeer] = {}
    # Start them in order: a newcomer may be redirected to any earlier one, and gets only the history which that peer
    # has.
    for history, texts in wanted.items():
        options = ["--history", history] if history else []
        newcomer = newcomers[history] = peers.peer(*options, join=genesis, name=f"history-{history}")
        newcomer.wait("ready")
        newcomer.wait_messages(*texts)
    genesis.say("now")
    for history, newcomer in newcomers.items():
        newcomer.wait_messages("now")
        received = [(event["message"], event.get("replayed")) for event in newcomer.find("message")]
        assert received == [*((text, True) for text in wanted[history]), ("now", None)], history
        assert newcomer.find("gap") == []


def test_restarted_peer_catches_up_on_large_backlog_during_live_traffic(peers: Peers, name: str, size: Size) -> None:
    """The missed messages arrive once and in order. With --full, live messages must not be delayed meanwhile."""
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
    listener.wait_for(lambda: len(listener.find("message")) >= count, "all messages at the listener", 120)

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
        f"\nmissed {count} messages in {bundles} bundles: caught up {caught_up:.1f} s after the start; live latency "
        + ", ".join(f"{delay:.2f} s ({who})" for who, delay in delays.items())
    )
    if size is FULL:
        assert max(delays.values()) < LAN.ping_timeout
    assert away.find("gap") == []


# --- failures


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a 3 MB tmpfs."""
    disk = tmp_path / "disk"
    disk.mkdir()
    try:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3m", "none", disk], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"cannot mount a tmpfs here: {error}")
    try:
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", disk], check=False)


def fill(disk: Path) -> None:
    """Use up the free space of a disk. Each retry by the peer may free some again, by trimming its log files."""
    with contextlib.suppress(OSError), (disk / "filler").open("ab", buffering=0) as out:
        while True:
            out.write(bytes(1024))


def test_peer_is_suspended_while_disk_is_full_and_resumes_without_loss(
    peers: Peers, name: str, small_disk: Path
) -> None:
    """It logs the error and refuses broadcasts. Afterwards all peers have the accepted messages once and in order."""
    genesis = Member(peers, name, "genesis", rate=20)
    poor = Member(peers, name, "poor", genesis.port, rate=200, is_program=True)
    poor.data_dir.symlink_to(small_disk / "data")
    (small_disk / "data").mkdir()
    start_members(genesis, poor)
    poor.process.wait_for(lambda: len(poor.recorded("accepted")) > 50, "accepted messages")

    def has_tried(times: int) -> bool:
        fill(small_disk)
        return poor.process.stdout.count("This peer is suspended, and retries in ") >= times

    poor.process.wait_for(lambda: has_tried(2), "two attempts")
    assert "The disk is full. Free some space for the log " in poor.process.stdout

    def keeps_refusing() -> bool:
        fill(small_disk)
        return max(Counter(poor.recorded("refused")).values(), default=0) > 10  # a refused number is tried again

    poor.process.wait_for(keeps_refusing, "more than ten refusals in a row")
    accepted = poor.recorded("accepted")
    (small_disk / "filler").unlink()
    made_room = time.monotonic()
    poor.process.wait_for(lambda: len(poor.recorded("accepted")) > len(accepted) + 50, "accepted messages again")
    print(f"\nthe disk was full: resumed {time.monotonic() - made_room:.1f} s after space was freed")
    assert "The message log has recovered." in poor.process.stdout
    for member in (genesis, poor):
        member.stop_publishing()
    log = wait_equal([genesis, poor])
    stop_when_delivered([genesis, poor], log)
    assert delivery_violations([genesis, poor], log) == []
    streams = messages_in(log)
    numbers = [each.message for (peer, _), said in streams.items() if peer == poor.peer for each in said]
    assert numbers == sorted(set(numbers))
    assert set(poor.recorded("accepted")) <= set(numbers)
    assert "raceback" not in poor.process.output


def used_data_dir(peers: Peers) -> Path:
    """Return a data directory that a peer has used."""
    peer = peers.genesis("--port", str(free_port()), "--data-dir", "data", name="former")
    peer.wait("ready")
    peer.say("something")
    peer.stop(signal.SIGINT)
    return peers.folder / "data"


def newer(data: Path) -> str:
    (data / "version").write_text("1000\n")
    return "was written by a newer version of this program"


def newer_log(data: Path) -> str:
    with contextlib.closing(sqlite3.connect(data / "messages.sqlite")) as database:
        database.execute("PRAGMA user_version = 1000")
    return "was written by a newer version of this program"


def readable_key(data: Path) -> str:
    (data / "key").chmod(0o644)
    return "Other users can read the key"


def without_segments(data: Path) -> None:
    """Delete the segment files, from which the peer would otherwise rebuild the index."""
    for path in list_segments(data / "messages.sqlite").values():
        path.unlink()


def no_log(data: Path) -> str:
    without_segments(data)
    (data / "messages.sqlite").write_bytes(b"This is no database. " * 1000)
    return "is damaged or is not a log"


def damaged_log(data: Path) -> str:
    without_segments(data)
    log = data / "messages.sqlite"
    log.write_bytes(log.read_bytes()[:4096] + os.urandom(log.stat().st_size - 4096))
    return "is damaged"


def no_directory(data: Path) -> str:
    shutil.rmtree(data)
    data.write_text("a file")
    return "a file is in the way"


@pytest.mark.parametrize("spoil", [newer, newer_log, readable_key, no_log, damaged_log, no_directory])
def test_unusable_data_directory_prints_one_error_line_and_exits_1(peers: Peers, spoil: object) -> None:
    """A daemon that has already opened its log file also logs the error there."""
    assert callable(spoil)
    data = used_data_dir(peers)
    said = spoil(data)
    command = ["p2p", "-g", "-p", "0", "--data-dir", data]
    process = peers.process(*twisted_command("twistd", "-n"), *command)
    assert process.wait_end() == 1, process.output
    assert said in process.stderr and process.stderr.count("\n") == 1, process.output
    daemon = peers.process(*twisted_command("twistd"), *command)
    assert daemon.wait_end() == 1, daemon.output
    log = peers.folder / "twistd.log"
    if log.exists():
        # twistd quotes only the first 100 characters, so ignore the path. It adds a line with the location of its log.
        assert said in daemon.stderr and daemon.stderr.count("\n") == 2, daemon.output
        assert said in log.read_text() and "raceback" not in log.read_text()
    else:
        assert said in daemon.stderr and daemon.stderr.count("\n") == 1, daemon.output
    assert "raceback" not in process.output + daemon.output
    # The parent process exits before the daemon does.
    wait_until(lambda: not list(peers.folder.glob("*.pid")), "the pidfile to be removed")


@pytest.mark.parametrize("program", [("twistd", "-n"), ("twistd", "--pidfile", "second.pid")])
def test_second_peer_on_data_directory_reports_owner_and_exits_1(peers: Peers, program: tuple[str, ...]) -> None:
    """The first peer is unaffected."""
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
    wait_until(lambda: not (peers.folder / "twistd-p2p-0.pid").exists(), "the daemon to exit")


def say(members: Sequence[Member], word: str) -> None:
    """Broadcast a line from each member, and wait until it is in that member's log."""
    for member in members:
        member.process.say(f"{word}, {member.name}")
    for member in members:
        member.wait_logged(f"{word}, {member.name}")


def messages_from(member: Member, origin: str) -> list[str]:
    """Return the messages from `origin` that `member` has received."""
    return [event["message"] for event in member.find("message") if event["peer"] == origin]


def test_duplicate_identity_is_reported_and_both_copies_are_delivered_once(peers: Peers, name: str) -> None:
    """A peer and a copy of its data directory both broadcast.

    Both report the fork. The network then becomes idle again, and the streams of the other peers are unaffected.
    """
    genesis = Member(peers, name, "genesis", rate=20)
    witness = Member(peers, name, "witness", genesis.port, rate=20)
    original = Member(peers, name, "twin", genesis.port)
    start_members(genesis, witness, original)
    say([original], "one of us")
    wait_until(lambda: any(key[0] == original.peer for key in genesis.log), "its first message")
    original.stop()
    other = Member(peers, name, "other", witness.port)
    shutil.copytree(original.data_dir, other.data_dir)
    both, others = (original, other), (genesis, witness)
    for member in both:
        member.start()
        member.wait_ready()
    all_members = [*others, *both]
    wait_until(lambda: all(member.find("fork") for member in both), "both copies to report the fork")
    assert {event["peer"] for member in all_members for event in member.find("fork")} == {original.peer}
    for word in ("first", "second"):
        say(both, word)
    texts = sorted(f"{word}, {member.name}" for word in ("first", "second") for member in both)
    wait_until(
        lambda: all(len(messages_from(member, original.peer)) > len(texts) for member in others),
        "the messages of both copies",
    )
    assert all(sorted(messages_from(member, original.peer)) == sorted(["one of us, twin", *texts]) for member in others)
    for member in all_members:
        member.stop_publishing()

    def is_calm() -> bool:
        before = [len(member.events()) for member in all_members]
        time.sleep(3)
        return all(
            sum(event["event"] in ("joined", "link-up", "fork") for event in member.events()[seen:]) < 10
            for member, seen in zip(all_members, before, strict=True)
        )

    wait_until(is_calm, "three seconds with few membership events")
    for member in all_members:
        member.process.wait_idle()

    def streams_at(reader: Member) -> dict[Any, bytes]:
        return {key: line for key, line in reader.log.items() if key[0] != original.peer}

    # The copies keep replacing each other's links, so each is certain to catch up only while it runs alone.
    wanted = {key: line for member in others for key, line in member.log.items() if key[0] == member.peer}
    wait_until(lambda: all(streams_at(reader) == wanted for reader in others), "the other peers to catch up")
    other.stop()
    wait_until(lambda: streams_at(original) == wanted, "the original to catch up")
    original.stop()
    other.start()
    wait_until(lambda: streams_at(other) == wanted, "the copy to catch up")
