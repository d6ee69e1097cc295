"""Distribute a file, a folder or an update of a folder, while holders are slow, leave, restart or lie.

A plan has three to seven peers, and in an update the receivers have different older versions. Peers slow down to 64
kbit/s, restart, change their address, leave or vanish. Holders corrupt or withhold the data that they read, and any
peer may garble or stall its piece links. A peer leaves or lies only once the remaining honest peers together have every
block on their disks, except in plans in which the content disappears for good. Some plans have a holder with a low
upload limit, or a slow disk, or apply the rules for crowds to their few peers. Disks pause, receivers sleep for longer
than their timeout, and some content is compressible. In some updates, the receivers' disks have room for only one or
two files.

The checks are:

- Wrong bytes: After a successful fetch, every file is right. After any other, each file is right, old or missing.
- Incomplete: Every fetch succeeds with the default timeout, unless the content has disappeared. The time limit follows
  from the lines and the faults.
- Endless: Once the content has disappeared, each fetch ends within its timeout plus 45 s after its last progress.
- Disk backlog: The data that waits for a slow disk stays within the node's limit, plus what was already requested.
- Duplicates: On average, a receiver downloads at most what it lacked plus 10 %, 256 KiB, 512 KiB per fault, and 1 kB/s
  of other traffic. Corrupting holders may cost one more copy, because they are rejected per file.
- Exceptions: No failure is logged.
"""

import gc
import random
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from math import inf
from pathlib import Path
from typing import Any
from unittest.mock import patch

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

from tests.nodes.folders.small_disks import SmallDisks, bytes_used
from tests.sim.conditions.transfers import SlowDisks
from tests.sim.piece_hosts import PieceHost, PieceWorld
from tests.sim.seed_runner import run_seeds
from tests.sim.swarm_cases import BLOCK_SIZE, KBIT, MODIFIED, Line, differing_files, random_contents, write_files
from tests.sim.swarms import JOIN_TIME, shape, stop_all, wait_for
from twisted_p2p import FolderIncomplete, NoAnswer
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.core.files import piece_selector, upload_queue
from twisted_p2p.core.folders.batches import MAX_BATCH_BYTES
from twisted_p2p.net.files.raw_chunks import pack
from twisted_p2p.nodes.files import piece_requests
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.sim.world import GARBAGE_THRESHOLD
from twisted_p2p.store.folders import staging_room

KINDS = ("file", "folder", "update")
LINES = (Line(1000, 5000), Line(2000, 10_000), Line(4000), Line(4000), Line(20_000))
SLOW_LINES = (Line(64), Line(64, 1000), Line(256, 2000))
SPELLS = ("slow spell", "restart", "new address")
"""The faults after which a peer serves its content again."""
DEPARTURES = ("leaves", "vanishes", "corrupts", "corrupts some", "withholds", "garbles", "stalls")
"""The faults after which a peer's content no longer counts."""
SPIN_UP, DISK_PAUSE, SLEEP = PAUSES = "disk spins up", "receiver's disk pauses", "receiver sleeps"
SPIN_UP_TIME, PAUSE_TIME = 12.0, 80.0
"""A receiver's pause outlasts the timeout of its fetch."""
ALL_LEAVE = "all holders vanish"
GONE = "content disappears"
THROTTLED, SLOW_DISK, CROWDED = CONDITIONS = "throttled holder", "slow disk", "crowd rules"
"""What holds from the start. The plans are small, so the disk backlog and the size of a crowd are scaled down."""
SMALL_DISKS = "small disks"
"""In an update with further large files, each receiver has room for its growth, one or two files, and `HEADROOM`."""
HEADROOM = MAX_BATCH_BYTES + 2**16
DISK_RATE, DISK_BACKLOG, CROWD_SIZE = 100_000, BLOCK_SIZE, 2
STEP = 0.5
"""The seconds between two checks of the pending faults."""
LINE_FACTOR, SECONDS_PER_FAULT, LONGEST_SPELL = 3, 60.0, 120.0
"""The fetches may take this multiple of the time for sending each receiver its own copy, plus these seconds for the
start and for each fault, plus the slow spells.
"""
TIMEOUT, TIMEOUT_SLACK = 60.0, 45.0
"""The timeout of a fetch, and the seconds by which it may be late. Progress does not show a repeated piece."""
SURPLUS_SHARE, SURPLUS_BLOCKS, BLOCKS_PER_FAULT, IDLE_RATE = 0.1, 1, 2, 1_000
"""What the average receiver may download beyond its need: a share of that need, some blocks, further blocks for each
fault, and bytes per second for the network's other traffic.
"""
MOVE_TIME = 30.0
"""The seconds after which a peer's new address is known. Until then, some other peer must stay where it is."""
REJOIN_TIME = 30.0
"""The seconds after which a restarted peer fetches although it has not joined. All other peers may have gone."""
_MARK_SIZE = 16

Contents = dict[str, bytes]


def has_fast_publisher(seed: int) -> bool:
    """Return whether the publisher is so fast that it can vanish long before any receiver has everything."""
    return seed % 4 == 1


def generate_plan(seed: int) -> FaultPlan:
    rng = random.Random(f"swarm {seed}")
    names = rng.choices([*SPELLS, *SPELLS, *DEPARTURES], k=rng.choice((0, 1, 2, 2, 3, 4)))
    steps = [FaultStep(round(rng.uniform(0, 6), 2), what, rng.getrandbits(32)) for what in names]
    steps += [FaultStep(0.0, ALL_LEAVE, 0)] * (has_fast_publisher(seed) or rng.random() < 0.15)
    latency, at_home = rng.choice(((0.002, 0.003), (0.02, 0.021), (0.06, 0.065))), rng.choice((0.0, 0.0, 0.0, 0.4))
    peers = rng.randint(5 if has_fast_publisher(seed) else 3, 7)
    steps += [FaultStep(0.0, what, rng.getrandbits(32)) for what in CONDITIONS if rng.random() < 0.3]
    steps += [FaultStep(round(rng.uniform(1, 8), 2), GONE, rng.getrandbits(32))] * (rng.random() < 0.2)
    steps += [
        FaultStep(round(rng.uniform(0, 4), 2), what, rng.getrandbits(32)) for what in PAUSES if rng.random() < 0.25
    ]
    if KINDS[seed % len(KINDS)] == "update" and rng.random() < 0.6:
        steps.append(FaultStep(0.0, SMALL_DISKS, rng.getrandbits(32)))
    timed = tuple(sorted(steps, key=lambda step: step.at))
    return FaultPlan(seed, peers, LAN, latency, 0.0, 0.0, timed, at_home)


def draw_versions(kind: str, rng: random.Random, more_large_files: int = 0) -> list[Contents]:
    """Return the contents of each version, oldest first."""
    if kind == "file":
        return [random_contents({"film.bin": rng.choice((300_000, 2**21, 3_000_001, 5_000_000))})]
    sizes = [rng.choice((0, 1, rng.randrange(20_000), rng.randrange(20_000))) for _ in range(rng.choice((3, 20, 50)))]
    sizes += [rng.randrange(100_000, 500_000) for _ in range(rng.randint(1, 4))]
    sizes += [rng.randrange(1_100_000, 1_800_000) for _ in range(rng.randint(0, 2) + more_large_files)]
    rng.shuffle(sizes)
    versions = [random_contents({f"d{number % 3}/f{number}": size for number, size in enumerate(sizes)})]
    versions[0]["twin"] = rng.choice([*versions[0].values()])
    for number in range(2 * (kind == "update")):
        edited = {name: _edit(data, rng) for name, data in versions[-1].items() if rng.random() > 0.05}
        versions.append({**edited, f"new{number}": rng.randbytes(rng.randrange(400_000))})
    return versions


def _edit(data: bytes, rng: random.Random) -> bytes:
    blocks = [data[at : at + BLOCK_SIZE] for at in range(0, len(data), BLOCK_SIZE)]
    return b"".join(rng.randbytes(len(block)) if rng.random() < 0.4 else block for block in blocks)


def compressible(data: bytes) -> bytes:
    """Return random data as text of the same length, which shrinks to a half."""
    return data.translate(b"0123456789abcdef" * 16)


def marks_in(files: Iterable[bytes]) -> dict[bytes, int]:
    """Return the size of each block of some files, by its first bytes."""
    blocks = (memoryview(data)[at : at + BLOCK_SIZE] for data in files for at in range(0, len(data), BLOCK_SIZE))
    return {bytes(block[:_MARK_SIZE]): len(block) for block in blocks}


def marks_on_disk(folder: Path) -> set[bytes]:
    """Return the first bytes of each block of all files below a folder, including partial downloads."""
    marks = set[bytes]()
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb", buffering=0) as file:
            for at in range(0, path.stat().st_size, BLOCK_SIZE):
                file.seek(at)
                marks.add(file.read(_MARK_SIZE))
    return marks


def flip_a_byte(data: bytes, rng: random.Random) -> bytes:
    at = rng.randrange(len(data))
    return data[:at] + bytes([data[at] ^ 0x55]) + data[at + 1 :]


class Swarm:
    """The state of a running plan.

    Attributes:
        reliable: The peers that have not left, and do not lie.
        results: The result of each receiver's fetch, once it has ended.
        active: The receivers whose current fetch has reported progress, and therefore has the hashes of the content.
        advanced: For each receiver, the bytes that its current fetch has, and when they last grew.
        overdue: The receivers whose fetch has outlasted its timeout since the content has disappeared.
    """

    def __init__(self, plan: FaultPlan, world: PieceWorld, root: Path) -> None:
        self.plan, self.world, self.root = plan, world, root
        rng = self.rng = random.Random(f"swarm hosts {plan.seed}")
        self.kind = KINDS[plan.seed % len(KINDS)]
        self.versions = draw_versions(self.kind, rng, 3 * any(step.what == SMALL_DISKS for step in plan.steps))
        # The check of the disk backlog assumes that content arrives no faster than the line's rate.
        if plan.seed % 5 == 4 and all(step.what != SLOW_DISK for step in plan.steps):
            self.versions = [{name: compressible(data) for name, data in each.items()} for each in self.versions]
        self.hosts = [world.launch() for _ in range(plan.peers)]
        count = min(plan.peers - 1, rng.choice((1, 1, 2, 3)))
        self.holders, self.receivers = self.hosts[:count], self.hosts[count:]
        self.lines = {host: rng.choice(LINES + SLOW_LINES * (host in self.holders[1:])) for host in self.hosts}
        if has_fast_publisher(plan.seed):
            self.lines |= {self.hosts[0]: Line(20_000), **dict.fromkeys(self.receivers, Line(2000))}
        self.older = {host: rng.randrange(len(self.versions)) - 1 for host in self.receivers}
        """The index of the version with which each receiver starts, or -1."""
        self.reliable, self.active = [*self.hosts], set[PieceHost]()
        self.results: dict[PieceHost, Any] = {}
        self.happened = Counter([self.kind])
        self.descriptor: Any = None
        self.began = 0.0
        self.moved_at: dict[PieceHost, float] = {}
        self.disks, self.small_disks = SlowDisks(world), SmallDisks()
        self.gone_at, self.paused_until = inf, 0.0
        self.advanced: dict[PieceHost, tuple[int, float]] = {}
        self.overdue = set[PieceHost]()

    def folder(self, host: PieceHost) -> Path:
        return self.root / host.name / "share"

    def path(self, host: PieceHost) -> Path:
        return self.folder(host) / ("film.bin" if self.kind == "file" else "")

    def fetch(self, host: PieceHost) -> Deferred[Any]:
        options: Any = {} if self.kind == "file" else {"delete": True, "max_delete": 100}
        self.advanced[host] = 0, self.world.now

        def on_progress(progress: Any) -> None:
            self.active.add(host)
            if progress.done > self.advanced[host][0]:
                self.advanced[host] = progress.done, self.world.now
                self.overdue.discard(host)  # The new data has waited behind a duplicate.

        return host.node.fetch(self.descriptor, self.path(host), timeout=TIMEOUT, progress=on_progress, **options)

    def prepare(self) -> None:
        """Give the holders the last version and the receivers their older ones, and then limit the lines."""
        publisher, world = self.hosts[0], self.world
        for host in self.hosts:
            self.folder(host).mkdir(parents=True)
        world.run(JOIN_TIME)
        for number, (before, contents) in enumerate(zip([{}, *self.versions], self.versions, strict=False)):
            for name in before.keys() - contents.keys():
                (self.folder(publisher) / name).unlink()
            changed = {name: data for name, data in contents.items() if before.get(name) != data}
            write_files(self.folder(publisher), changed, MODIFIED + number)
            self.descriptor = wait_for(world, publisher.node.share(self.path(publisher)))
            for host in self.hosts[1:]:
                if self.older.get(host, len(self.versions) - 1) == number:
                    wait_for(world, self.fetch(host))
        world.run(JOIN_TIME)
        self.active.clear()
        for host, line in self.lines.items():
            shape(world, host, line)
            world.lines[host].down.payload = host.relayed = 0

    def run(self) -> None:
        """Start the fetches, and inject each fault as soon as it is due and leaves the content available."""
        world, pending = self.world, [*self.plan.steps]
        self.began = world.now
        self.packed, self.world.on_write = 0, self._count_packed
        for host in self.receivers:
            world.callLater(self.rng.choice((0, 0, 0, 2, 6)), self.start_fetch, host, host.lives)
        seconds = 0.0
        while len(self.results) < len(self.receivers) and world.now <= self.began + seconds:
            pending = [step for step in pending if world.now < self.began + step.at or not self.inject(step)]
            world.run(STEP)
            seconds = max(seconds, self.time_limit())
            for host, (_, advanced_at) in self.advanced.items():
                is_running = host in self.receivers and host.running and host not in self.results
                if (
                    is_running
                    and world.now > max(advanced_at, self.gone_at, self.paused_until) + TIMEOUT + TIMEOUT_SLACK
                ):
                    self.overdue.add(host)

    def time_limit(self) -> float:
        """Return the seconds that all fetches may take, given the peers that are still reliable."""
        uplinks = [self.lines[host].up for host in self.holders if host in self.reliable]
        # Behind NAT, any peer may be the relay.
        others = self.hosts if self.plan.at_home else self.receivers
        rate = KBIT * min(max(uplinks, default=inf), *(self.lines[host].up for host in others))
        size = sum(map(len, self.versions[-1].values()))
        seconds = LINE_FACTOR * size * (len(self.receivers) / rate + self.happened[SLOW_DISK] / DISK_RATE)
        faults = sum(self.happened[what] for what in (*SPELLS, *PAUSES, *DEPARTURES, ALL_LEAVE))
        seconds += SECONDS_PER_FAULT * (1 + faults) + LONGEST_SPELL * self.happened["slow spell"]
        seconds += PAUSE_TIME * sum(self.happened[what] for what in PAUSES)
        return seconds + (TIMEOUT + TIMEOUT_SLACK) * self.happened[GONE]

    def start_fetch(self, host: PieceHost, life: int) -> None:
        def on_end(result: Any) -> None:
            if host.running:
                self.results[host] = result

        if host.running and host.lives == life and host in self.receivers and host not in self.results:
            self.fetch(host).addBoth(on_end)

    # --- faults

    def inject(self, step: FaultStep) -> bool:
        """Inject a fault, or return False if it must wait."""
        rng = random.Random(step.chance)
        if step.what in (*CONDITIONS, SMALL_DISKS):
            self._set_condition(step.what, rng)
            return True
        if not all(host.running for host in self.reliable) or self.world.now < self.paused_until:
            return False
        if step.what in PAUSES:
            return self._pause(step.what, rng)
        if step.what == GONE:
            self._remove_content(rng)
            return True
        if step.what in SPELLS:
            return self._begin_spell(step.what, rng)
        # A receiver must finish its fetch, so it lies only on its piece links.
        pool = self.hosts if step.what in ("garbles", "stalls") else self.holders
        candidates = [host for host in pool if host in self.reliable]
        victims = candidates if step.what == ALL_LEAVE else rng.sample(candidates, min(1, len(candidates)))
        staying = [host for host in self.reliable if host not in victims]
        if not self._have_everything(staying):
            return False
        self.reliable = staying
        for host in victims:
            self._depart(step.what, host, rng)
            self.happened[step.what] += 1
        self.happened["no complete holder stays"] += not any(map(self._is_complete, staying))
        return True

    def _set_condition(self, what: str, rng: random.Random) -> None:
        if what == SLOW_DISK:
            self.disks.slow_down(rng.choice(self.receivers), DISK_RATE)
        elif what == SMALL_DISKS:
            new = self.versions[-1]
            for host in self.receivers:
                old = self.versions[self.older[host]] if self.older[host] >= 0 else {}
                growth = sum(max(0, len(data) - len(old.get(name, b""))) for name, data in new.items())
                # Equal files are copied from the staged one.
                largest = max(len(data) * copies for data, copies in Counter(new.values()).items())
                room = growth + rng.choice((1, 1, 2)) * largest + HEADROOM
                self.small_disks.sizes[self.folder(host)] = bytes_used(self.folder(host)) + room
        elif what == THROTTLED:
            if self.holders[0] not in self.reliable or self.holders[-1] not in self.reliable[1:]:
                return
            self.holders[-1].node.set_upload_rate(rng.choice((1024, 1024, 20_480)))
            self.reliable.remove(self.holders[-1])
        self.happened[what] += 1

    def _pause(self, what: str, rng: random.Random) -> bool:
        """Pause the disks of all holders briefly, or for long a receiver on which no other peer depends."""
        if what == SPIN_UP:
            for host in self.holders:
                host.pause_disk(SPIN_UP_TIME)
            self.paused_until = self.world.now + SPIN_UP_TIME
        else:
            host = rng.choice(self.receivers)
            others = [other for other in self.reliable if other is not host]
            if host not in self.active or host not in self.reliable or not self._have_everything(others):
                return False
            (host.sleep if what == SLEEP else host.pause_disk)(PAUSE_TIME)
            self.paused_until = self.world.now + PAUSE_TIME + REJOIN_TIME * (what == SLEEP)
        self.happened[what] += 1
        return True

    def _remove_content(self, rng: random.Random) -> None:
        """Let every peer that has a complete copy leave or vanish, whatever the others have."""
        for host in filter(self._is_complete, self.hosts):
            if host.running:
                self._depart(rng.choice(("leaves", "vanishes")), host, rng)
        self.reliable = [host for host in self.reliable if not self._is_complete(host)]
        self.gone_at = self.world.now
        self.happened[GONE] += 1

    def _is_complete(self, host: PieceHost) -> bool:
        return host in self.holders or not isinstance(self.results.get(host, Failure(KeyError())), Failure)

    def _is_dialable(self, host: PieceHost) -> bool:
        has_moved = host in self.moved_at and self.world.now < self.moved_at[host] + MOVE_TIME
        return not (has_moved or host in self.world.routers.public_ips)

    def _have_everything(self, hosts: list[PieceHost]) -> bool:
        """Return whether some peers together have the content, and can be reached without the others."""
        if not any(map(self._is_dialable, hosts)):
            return False
        if any(map(self._is_complete, hosts)):
            return True
        held = {mark for host in hosts if host in self.active for mark in marks_on_disk(self.root / host.name)}
        contents, active = self.versions[-1], [host for host in hosts if host in self.active]
        # A block that two different files have in common is served only as a part of the file that it was found in.
        users = Counter(mark for data in {*contents.values()} if len(data) > BLOCK_SIZE for mark in marks_in([data]))
        related = {name: data for name, data in contents.items() if any(users[mark] > 1 for mark in marks_in([data]))}
        lacking = {*related}.intersection(*(differing_files(self.folder(host), related) for host in active))
        return held >= marks_in(contents.values()).keys() and not lacking

    def _begin_spell(self, what: str, rng: random.Random) -> bool:
        if not self.reliable:
            return True
        world, host = self.world, rng.choice(self.reliable)
        if what == "slow spell":
            shape(world, host, rng.choice(SLOW_LINES))
            world.callLater(rng.choice((10, 40, LONGEST_SPELL)), shape, world, host, self.lines[host])
        elif what == "new address":
            if host in world.routers.public_ips or self.plan.at_home:
                return True
            if not any(self._is_dialable(other) for other in self.reliable if other is not host):
                return False
            self.moved_at[host] = world.now
            host.move((f"10.200.{self.happened[what]}.1", 5050))
        elif self._is_complete(host) or any(self._has_hashes(other) for other in self.reliable if other is not host):
            self.active.discard(host)
            host.crash()
            world.callLater(rng.choice((0.2, 3, 15)), self._restart, host)
        else:
            return False
        self.happened[what] += 1
        return True

    def _has_hashes(self, host: PieceHost) -> bool:
        return host in self.active or self._is_complete(host)

    def _restart(self, host: PieceHost) -> None:
        host.restart()
        life = host.lives
        self.advanced.pop(host, None)

        def fetch_once() -> None:
            if host not in self.advanced:
                self.start_fetch(host, life)

        host.node.when_ready().addCallbacks(lambda _: fetch_once(), lambda _: None)
        self.world.callLater(REJOIN_TIME, fetch_once)

    def _depart(self, what: str, host: PieceHost, rng: random.Random) -> None:
        if what == "leaves":
            host.node.stopService()
        elif what in ("vanishes", ALL_LEAVE):
            self.world.unplug(host)
        elif what == "garbles":
            host.tamper = lambda data: flip_a_byte(data, rng) if rng.random() < 0.3 else data
        elif what == "stalls":
            host.tamper = lambda data: b""
        elif what == "withholds":
            _alter_reads(host, lambda data: Deferred())
        else:
            share = 1.0 if what == "corrupts" else 0.2
            _alter_reads(host, lambda data: flip_a_byte(data, rng) if rng.random() < share else data)

    # --- invariants

    def wrong_bytes(self) -> list[str]:
        """Check that a fetch that has succeeded has every byte right, and that no other has stored a wrong file."""
        found, contents = list[str](), self.versions[-1]
        for host in self.receivers:
            folder = self.folder(host)
            wrong = differing_files(folder, contents)
            if not self._is_complete(host):
                older = self.versions[self.older[host]]
                wrong = [name for name in wrong if (folder / name).is_file()]
                wrong = [name for name in wrong if (folder / name).read_bytes() != older.get(name)]
            found += [f"wrong bytes: {host.name} has wrong or missing files: {wrong[:3]}"] * bool(wrong)
        return found

    def incomplete(self) -> list[str]:
        """Check that every fetch has succeeded, or has timed out if the content has disappeared."""
        results = {host: self.results.get(host) for host in self.receivers if not self._is_complete(host)}
        return [
            f"incomplete: the fetch of {host.name} " + ("has not ended" if end is None else f"failed: {end.value!r}")
            for host, end in results.items()
            if end is None or not (self.happened[GONE] and end.check(NoAnswer, FolderIncomplete))
        ]

    def endless(self) -> list[str]:
        """Check that each fetch has ended within its timeout after its last new byte."""
        return [
            f"endless: the fetch of {host.name} outlasted its timeout" for host in self.hosts if host in self.overdue
        ]

    def disk_backlog(self) -> list[str]:
        """Check that no more has waited for a disk than the limit, and what was already requested at that limit."""
        found = list[str]()
        for host, peak in self.disks.peak_backlog.items():
            allowed = DISK_BACKLOG + KBIT * self.lines[host].down + BLOCK_SIZE * (len(self.hosts) + 1)
            found += [f"disk backlog: {peak:,.0f} bytes waited at {host.name}, of {allowed:,} allowed"] * (
                peak > allowed
            )
        return found

    def _count_packed(self, action: WriteLines) -> None:
        """Count what sockets save by sending Base64 as raw chunks. The simulator sends it as text."""
        responses = (line for line in action.lines if line.startswith((b'{"title":"#ANSWER"', b'{"title":"#LETTER"')))
        self.packed += sum(len(line) - len(pack(line)) for line in responses)

    def duplicates(self) -> list[str]:
        """Check that the receivers have not downloaded much more than they lacked."""
        wanted, needed = marks_in(self.versions[-1].values()), 0
        for host in self.receivers:
            older, newest = self.versions[self.older[host]].values(), self.versions[-1].values()
            # A small file that has changed is transferred whole.
            reused = [data for data in older if len(data) > MAX_BATCH_BYTES or data in newest]
            had = marks_in(reused if self.older[host] >= 0 else ())
            needed += sum(size for mark, size in wanted.items() if mark not in had)
        got = sum(self.world.lines[host].down.payload - host.relayed for host in self.receivers) - self.packed
        faults = sum(self.happened[what] for what in (*SPELLS, *PAUSES, *DEPARTURES, ALL_LEAVE, GONE, THROTTLED))
        each = BLOCK_SIZE * (SURPLUS_BLOCKS + BLOCKS_PER_FAULT * faults) + IDLE_RATE * (self.world.now - self.began)
        allowed = round((1 + SURPLUS_SHARE) * needed + each * len(self.receivers))
        # Each file and each batch is verified by itself, so a corrupting holder can spoil each of them once.
        allowed += needed * bool(self.happened["corrupts"] or self.happened["corrupts some"])
        return [f"duplicates: the receivers lacked {needed:,} bytes, and got {got:,} of {allowed:,} allowed"] * (
            got > allowed
        )


def _alter_reads(host: PieceHost, alter: Callable[[bytes], object]) -> None:
    """Alter the file data that a holder reads, whether it serves that on a piece link or in a response."""
    disks = host.parts.serving.disks
    submit = disks.submit

    def on_result(result: object) -> object:
        return alter(result) if isinstance(result, bytes) and result else result

    disks.submit = lambda file, task: (
        submit(file, task) if "\0compress" in file else submit(file, task).addCallback(on_result)
    )


def _play_and_check(plan: FaultPlan, swarm_class: type[Swarm]) -> FuzzResult:
    world = PieceWorld(plan.seed, latency=plan.latency, at_home=plan.at_home)
    with tempfile.TemporaryDirectory(prefix="p2p-swarm-") as root, ExitStack() as patches:
        names = {step.what for step in plan.steps}
        if SLOW_DISK in names:
            patches.enter_context(patch.object(piece_requests, "MAX_DISK_BACKLOG", DISK_BACKLOG))
        if CROWDED in names:
            for module in piece_selector, upload_queue:
                patches.enter_context(patch.object(module, "CROWD_SIZE", CROWD_SIZE))
        try:
            swarm = swarm_class(plan, world, Path(root))
            patches.enter_context(swarm.disks.counting_writes())
            if SMALL_DISKS in names:
                patches.enter_context(patch.object(staging_room, "HEADROOM", HEADROOM))
                patches.enter_context(swarm.small_disks.enforced())
            swarm.prepare()
            swarm.run()
            found = swarm.wrong_bytes() + swarm.incomplete() + swarm.endless()
            found += swarm.duplicates() + swarm.disk_backlog()
        finally:
            stop_all(world)
    return FuzzResult(plan, found, swarm.happened, world.events)


def play(plan: FaultPlan, swarm_class: type[Swarm] = Swarm) -> FuzzResult:
    logged = list[str]()

    def observe(event: LogEvent) -> None:
        if "log_failure" in event:
            logged.append(f"exception: {formatEvent(event)} {event['log_failure'].getTraceback()}")

    globalLogPublisher.addObserver(observe)
    try:
        result = _play_and_check(plan, swarm_class)
        gc.collect()  # A Deferred logs its unhandled failure only when it is collected.
    finally:
        globalLogPublisher.removeObserver(observe)
    return attrs.evolve(result, violations=[*result.violations, *logged])


if __name__ == "__main__":
    gc.set_threshold(GARBAGE_THRESHOLD)
    sys.exit(run_seeds("tests.sim.swarm_fuzz", __doc__, generate_plan, play))
