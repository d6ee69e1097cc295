"""Plays a seeded history in which a writer never rests, and bounds the age of a followed copy while it runs.

The writer appends to a log, adds pages, and may remove old ones or rewrite an index. It stays within the guide's
limits: a published index lasts longer than a fetch takes. The follower starts late, with the guide's long timeout.
"""

import random
import tempfile
from collections import Counter
from pathlib import Path

from tests.nodes.folders.trees import read_files, write_tree
from twisted_p2p import Receipt
from twisted_p2p.nodes.folders.following import FolderFollower, FollowEntry
from twisted_p2p.testing import MemoryNetwork

MAX_AGE = 20.0
"""Seconds within which a version or a later one arrives. Each manifest that was replaced too soon costs five."""
DURATION, INDEX_LIFE = 90.0, 6.0


class BusyHistory:
    """One history. `due` has the time and the serial number of each version that the copy has not reached yet."""

    def __init__(self, seed: int, root: Path) -> None:
        self.rng = rng = random.Random(seed)
        delay = rng.choice([0.01, 0.1])
        self.network = network = MemoryNetwork(seed, latency=(0.9 * delay, 1.1 * delay))
        self.publisher, self.receiver = network.node(), network.node()
        network.settle()
        self.source, self.target = root / "source", root / "target"
        self.has_index, self.window = rng.random() < 0.4, rng.choice([0, 0, 8])
        self.serial, self.due, self.seen = 0, list[tuple[float, int]](), Counter[str]()
        self.awaited: set[str] | None = None
        self.arrived, self.receipts = set[str](), list[Receipt]()
        entry = FollowEntry("source", self.publisher.peer, str(self.target), delete=True, timeout=86_400.0)
        self.follower = FolderFollower(entry, self.receiver, network.world.seconds)

    def play(self) -> None:
        write_tree(self.source, {"log": b""})
        self._publish()
        self._write()
        self.due.clear()
        self.follower.start()
        end = self.network.world.now + DURATION
        while self.network.world.now < end:
            if self.has_index:
                self._run_for(self.rng.uniform(5, 25))
            self._publish()
            if self.has_index:
                self._run_for(INDEX_LIFE)
                self._write()
            elif self.rng.random() < 0.15:  # A user shares by hand, just after a watcher has published.
                for _ in range(2):
                    self._run_for(self.rng.uniform(0.0, 0.6))
                    self._publish()
                self.seen["burst"] += 1
                self._run_for(self.rng.uniform(5, 10))
            else:
                self._run_for(self.rng.uniform(1, 3))
        self._publish()
        self._run_for(MAX_AGE + 1)
        assert (read_files(self.target), self.follower.problem) == (read_files(self.source), None)
        self.follower.stop()

    def _write(self) -> None:
        self.serial += 1
        with (self.source / "log").open("ab") as log:
            log.write(b"%d\n" % self.serial)
        write_tree(self.source, {f"page-{self.serial}": b"page %d" % self.serial})
        if self.has_index:
            write_tree(self.source, {"index": b"index %d" % self.serial})
        if self.window:
            (self.source / f"page-{self.serial - self.window}").unlink(missing_ok=True)

    def _publish(self) -> None:
        self._write()
        folder, now = self.network.result(self.publisher.share(self.source)), self.network.world.now
        self.due.append((now, self.serial))
        if self.awaited is None and self.serial > 1:
            self.awaited = {*read_files(self.source)}
            self.publisher.who_has(folder, timeout=MAX_AGE).addCallback(self.receipts.append)

    def _run_for(self, seconds: float) -> None:
        end = self.network.world.now + seconds
        while self.network.world.now < end:
            self.network.advance(min(0.25, seconds))
            self._check()

    def _check(self) -> None:
        files, now = read_files(self.target) if self.target.exists() else {}, self.network.world.now
        self.arrived |= files.keys()
        self.seen["incomplete"] += self.follower.problem is not None and self.follower.problem.code == "fetch"
        reached = min(int((b"0 " + files.get(name, b"")).split()[-1]) for name in ["log", *["index"] * self.has_index])
        self.due = [(time, serial) for time, serial in self.due if serial > reached]
        assert not self.due or now - self.due[0][0] <= MAX_AGE, f"the copy is more than {MAX_AGE:g} s behind"
        if self.receipts and self.awaited is not None:
            paths, self.awaited = self.awaited, None
            if self.receipts.pop().complete:
                assert paths <= self.arrived, "a receipt counts a peer that has never had an awaited file"
                self.seen["receipt"] += 1
            else:
                assert not paths <= read_files(self.source).keys(), "a receipt has not counted a current copy"


def play_busy(seed: int) -> Counter[str]:
    """Play the history of a seed, and return how often each kind of event has occurred."""
    with tempfile.TemporaryDirectory() as root:
        history = BusyHistory(seed, Path(root).resolve())
        try:
            history.play()
        except Exception as error:
            command = f"from tests.nodes.folders.busy import play_busy; play_busy({seed})"
            raise AssertionError(f"To reproduce: python -c '{command}'") from error
        return history.seen
