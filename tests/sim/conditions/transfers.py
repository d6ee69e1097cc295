"""Draws a distribution of files, and measures how long one version takes for it.

A seed draws these conditions:

- Transfer workload: 1 to 200 files, 1 to 12 holders and 1 to 30 receivers; sometimes a fast server, or a holder with a
  low upload limit.
- Disks: Every third receiver may write at a half or a quarter of the lines' rate.
- Churn: Every third receiver may arrive, leave or vanish halfway through.
"""

import random
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from tests.sim.conditions.environments import Environment
from tests.sim.conditions.verdicts import CaseFailed
from tests.sim.conditions.versions import CHECKOUT, VersionedPieceWorld, module_of
from tests.sim.piece_hosts import PieceHost, PieceWorld
from tests.sim.swarm_cases import KBIT, MIB, Line, differing_files, random_contents, write_files
from tests.sim.swarms import POLL_INTERVAL, stop_all, wait_for

FACTOR, SLACK, ROUND_TRIPS = 2, 4.0, 20
"""A transfer usually takes less than this multiple of its bound, plus these seconds and round trips."""
TIME_LIMIT_FACTOR = 4
"""The multiple of the allowed time after which a transfer counts as unfinished."""
TARGET_SECONDS, MAX_TOTAL_BYTES = 30, 64 * MIB
"""The size of the content makes the bound this long, unless all copies together would exceed these bytes."""
JOIN_TIME = 10.0
SERVER, THROTTLED_LINE = Line(100_000), Line(20_000)


@attrs.frozen
class TransferCase:
    """The conditions of one distribution. `churn` and `disk` affect every third receiver, but not the same ones.

    Attributes:
        files: The number of files, which have equal sizes. Several are shared as a folder.
        holders: The number of peers that have everything at the start.
        server: Whether the last holder has 100 Mbit/s.
        throttled: The upload limit of one further holder in bytes per second, or 0 for no such holder.
        disk: The speed at which a slow disk writes, as a fraction of what the lines deliver, or 0 for no slow disks.
        churn: Whether receivers `arrive` in the network during the transfer, `leave` it then, `vanish` without closing
            their connections, or "" for none.
    """

    environment: Environment
    files: int = 1
    holders: int = 1
    receivers: int = 1
    server: bool = False
    throttled: int = 0
    disk: float = 0.0
    churn: str = ""

    @classmethod
    def draw(cls, seed: int) -> TransferCase:
        """Return the case of a seed."""
        rng = random.Random(f"transfer conditions {seed}")
        receivers = rng.choice([1, 2, 2, 5, 5, 12, 16, 30])
        return cls(
            Environment.draw(rng),
            files=rng.choice([1, 1, 8, 200]),
            holders=rng.choice([1, 1, 1, 3, 12]),
            receivers=receivers,
            server=rng.random() < 0.3,
            throttled=rng.choice([0, 0, 0, 0, 1024, 20_480]),
            disk=rng.choice([0, 0, 0, 0, 0.25, 0.5]),
            churn=rng.choice(["", "", "", "arrive", "leave", "vanish"]) if receivers > 1 else "",
        )


def fluid_rate(holders: list[Line], receivers: list[Line]) -> float:
    """Return the most bytes per second that every receiver can get, without headers, round trips or pieces."""
    seeding = sum(line.up for line in holders)
    sharing = sum(line.up for line in receivers)
    return KBIT * min(seeding, (seeding + sharing) / len(receivers), *(line.down for line in receivers))


class SlowDisks:
    """Delays the results of a host's disk tasks by the time that their writes take. Reads take no time.

    Attributes:
        peak_backlog: The most received bytes that have waited for each slow disk at once. Pieces that are copied from
            an older version of a file occupy the disk too, but do not wait in memory.
    """

    def __init__(self, world: PieceWorld) -> None:
        self._world = world
        self._written = 0
        self.peak_backlog: dict[PieceHost, float] = {}

    @contextmanager
    def counting_writes(self, version: str = CHECKOUT) -> Iterator[None]:
        """Count the bytes written to partial downloads and small files. Disks are slow only in this context."""
        part_class = module_of(version, "store.partial_downloads").PartFile
        staging_class = module_of(version, "store.folders.staging").StagingArea
        write_piece = part_class.write
        write_file = staging_class.write

        def count_piece(part: Any, number: int, data: bytes) -> None:
            self._written += len(data)
            write_piece(part, number, data)

        def count_file(staging: Any, file: str, content: bytes) -> None:
            self._written += len(content)
            write_file(staging, file, content)

        with mock.patch.object(part_class, "write", count_piece), mock.patch.object(staging_class, "write", count_file):
            yield

    def slow_down(self, host: PieceHost, rate: float) -> None:
        """Let a host's disk write `rate` bytes per second."""
        pool = host.parts.serving.disks
        submit = pool.submit
        submit_steps = pool.submit_steps
        free_at = 0.0
        received = list[tuple[float, int]]()  # When each write ends, and its size.

        def delay(result: Any, writes: list[int], is_copy: bool = False) -> Any:
            nonlocal free_at
            if not any(writes):
                return result
            free_at = max(free_at, self._world.now) + sum(writes) / rate
            if not is_copy:
                received.append((free_at, sum(writes)))
            backlog = sum(min(size, max(0.0, end - self._world.now) * rate) for end, size in received)
            self.peak_backlog[host] = max(self.peak_backlog.get(host, 0), backlog)
            delayed: Deferred[Any] = Deferred(lambda _: None)
            self._world.at(free_at, lambda: delayed.called or delayed.callback(result))
            return delayed

        def submit_slowly(file: str, function: Callable[[], Any]) -> Deferred[Any]:
            writes = list[int]()
            return submit(file, lambda: self._record(function, writes)).addCallback(delay, writes)

        def submit_steps_slowly(file: str, steps: Generator[None, None, Any]) -> Deferred[Any]:
            writes = list[int]()
            is_copy = steps.__name__ == "open_part"
            return submit_steps(file, self._record_steps(steps, writes)).addCallback(delay, writes, is_copy)

        pool.submit = submit_slowly
        pool.submit_steps = submit_steps_slowly

    def _record(self, function: Callable[[], Any], writes: list[int]) -> Any:
        """Call `function`, and append the number of bytes that it has written."""
        before = self._written
        try:
            return function()
        finally:
            writes.append(self._written - before)

    def _record_steps(self, steps: Generator[None, None, Any], writes: list[int]) -> Generator[None, None, Any]:
        with closing(steps):
            try:
                while True:
                    yield self._record(steps.__next__, writes)
            except StopIteration as end:
                return end.value


class TransferRun:
    """Plays a case with real nodes, and real files below `root`.

    Attributes:
        bound: The least seconds until the last receiver that stays has a copy.
    """

    def __init__(
        self, case: TransferCase, seed: int, root: Path, target_seconds: float = TARGET_SECONDS, version: str = CHECKOUT
    ) -> None:
        self.version = version
        self.case = case
        self.world = case.environment.make_world(VersionedPieceWorld, seed)
        self.disks = SlowDisks(self.world)
        self._root = root
        self._results: dict[PieceHost, tuple[float, Any]] = {}
        lines = case.environment.draw_lines(seed, case.holders + case.receivers)
        if case.server:
            lines[case.holders - 1] = SERVER
        self._lines = {self.world.add_host(version): line for line in lines}
        self.holders = self.world.peers[: case.holders]
        self.receivers = self.world.peers[case.holders :]
        self.churning = self.receivers[1::3] if case.churn else []
        self.staying = [host for host in self.receivers if case.churn == "arrive" or host not in self.churning]
        if case.throttled:
            self.holders.append(self.world.add_host(version, pieces_rate=case.throttled))
            self._lines[self.holders[-1]] = THROTTLED_LINE
        # A receiver that leaves may have been a burden or a help.
        rate = min(self._rate_for(self.receivers), self._rate_for(self.staying)) * (case.disk or 1)
        size = int(min(target_seconds * rate, MAX_TOTAL_BYTES / (case.receivers + case.holders / 4)))
        self.contents = random_contents({f"{number}.bin": size // case.files for number in range(case.files)})
        self._disk_rate = rate
        self._churn_after = size / rate / 2
        self.bound = size / rate
        if case.churn == "arrive":
            slowest_downlink = KBIT * min(self._lines[host].down for host in self.churning)
            self.bound = max(self.bound, self._churn_after + size / slowest_downlink)

    def _rate_for(self, receivers: list[PieceHost]) -> float:
        """Return the fluid rate to these receivers. The throttled holder adds nothing to it."""
        holders = self.holders[: self.case.holders]
        rate = fluid_rate([self._lines[host] for host in holders], [self._lines[host] for host in receivers])
        hidden = [host for host in receivers if host in self.world.routers.public_ips]
        if self.case.environment.nat == "symmetric" and hidden:
            # All that such a receiver gets has crossed the uplink of a public peer, which is its source or its relay.
            public = [host for host in holders + receivers if host not in self.world.routers.public_ips]
            return min(rate, KBIT * sum(self._lines[host].up for host in public) / len(hidden))
        return rate

    @property
    def allowed(self) -> float:
        """The seconds above which the transfer is slow."""
        return FACTOR * self.bound + SLACK + ROUND_TRIPS * sum(self.case.environment.latency)

    def play(self) -> float:
        """Return the seconds until the last receiver that stays has a copy. Raises CaseFailed."""
        try:
            with self.disks.counting_writes(self.version):
                return self._distribute()
        finally:
            stop_all(self.world)

    def _distribute(self) -> float:
        world = self.world
        early = [host for host in self.receivers if self.case.churn != "arrive" or host not in self.churning]
        for host in self.holders + early:
            self._launch(host)
            world.run(0.05)
        world.run(JOIN_TIME)
        for host in self.holders:
            write_files(self._folder(host), self.contents)
            item = wait_for(world, host.node.share(self._path(host)))
        began = world.now
        for host in early:
            self._fetch(host, item)
        for host in self.churning:
            world.callLater(self._churn_after, self._churn, host, item)
        while unfinished := [host for host in self.staying if host not in self._results]:
            if world.now > began + TIME_LIMIT_FACTOR * self.allowed:
                raise CaseFailed(f"{len(unfinished)} fetches are unfinished after {world.now - began:.0f} s")
            world.run(POLL_INTERVAL)
        for host in self.staying:
            self._check(host)
        return max(self._results[host][0] for host in self.staying) - began

    def _launch(self, host: PieceHost) -> None:
        first = self.world.peers[0]
        self.case.environment.shape(self.world, host, self._lines[host])
        self._folder(host).mkdir(parents=True)
        host.launch(genesis=host is first, join=[] if host is first else [first.address])

    def _fetch(self, host: PieceHost, item: Any) -> None:
        if self.case.disk and host in self.receivers[::3]:
            self.disks.slow_down(host, self._disk_rate)
        fetch = host.node.fetch(item, self._path(host))
        fetch.addBoth(lambda result: self._results.setdefault(host, (self.world.now, result)))

    def _churn(self, host: PieceHost, item: Any) -> None:
        if self.case.churn == "arrive":
            self._launch(host)
            host.node.join_network(*self.world.peers[0].address).addCallback(lambda _: self._fetch(host, item))
        elif self.case.churn == "leave":
            host.node.stopService()
        else:
            self.world.unplug(host)

    def _check(self, host: PieceHost) -> None:
        _, result = self._results[host]
        if isinstance(result, Failure):
            raise CaseFailed(f"the fetch of {host.name} raised {result.value!r}")
        if wrong := differing_files(self._folder(host), self.contents):
            raise CaseFailed(f"{host.name} has wrong or missing files: {wrong[:3]}")

    def _folder(self, host: PieceHost) -> Path:
        return self._root / host.name / "share"

    def _path(self, host: PieceHost) -> Path:
        return self._folder(host) / "0.bin" if self.case.files == 1 else self._folder(host)


def measure(case: TransferCase, seed: int, version: str, target_seconds: float = TARGET_SECONDS) -> float:
    """Play one network of a case, and return its seconds. Raises CaseFailed."""
    with tempfile.TemporaryDirectory(prefix="p2p-conditions-") as root:
        return TransferRun(case, seed, Path(root), target_seconds, version).play()
