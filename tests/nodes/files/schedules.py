"""Seeded fault schedules for file look-ups, fetches and receipts, in virtual time.

    python -m tests.nodes.files.schedules FIRST [LAST]

A schedule mixes shares and fetches with faults, and then ends all faults except those of permanently faulty peers.
The invariants:

- A fetch returns the shared bytes, or raises NoAnswer. One with a timeout ends.
- FileAbsent is never raised while an honest holder is a live member in the fetcher's directory.
- A receipt lists an honest peer only if that peer has had the whole file.
- After the faults, each file that has an honest holder arrives, and `who_has` lists all its honest holders.
- After the faults, an unknown id is confirmed absent, unless a faulty peer remains.
- When all calls have ended, no job is running and no request is sent.
"""

import random
import sys
from collections import Counter, deque
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from tests.nodes.files.peers import dialect_of, files_of, intercept
from tests.nodes.pull.misbehaviours import MISBEHAVIOURS
from twisted_p2p import FileAbsent, NoAnswer, Node, Receipt
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.nodes.files.fetching import CONFIRMATION_LEAD_TIME
from twisted_p2p.testing import MemoryNetwork

STEPS, TICK = 40, 0.25
RECOVERY = 450.0
"""Virtual seconds for the open fetches after the faults: the longest penalty, and two searches."""
MISSING = "0" * 64
BEHAVIOURS = [each for each in MISBEHAVIOURS if each.name not in ("restart in the middle", "deep nesting")]
"""The schedule restarts peers itself. Deep nesting in the reply to a poll gets a peer banned beyond the recovery."""


class Schedule:
    """The network and the events of one seed. `happened` counts events and outcomes."""

    def __init__(self, seed: int) -> None:
        self.seed, self.rng = seed, random.Random(seed)
        self.network = MemoryNetwork(seed, latency=self.rng.choice(((0.0005, 0.005), (0.02, 0.1), (0.1, 0.3))))
        self.nodes = [self._seeded(self.network.node()) for _ in range(self.rng.randint(4, 9))]
        self.network.settle()
        self.network.world.bandwidth = self.rng.choice((0.0, 200_000.0))
        self.violations, self.happened = list[str](), Counter[str]()
        self.contents: dict[str, bytes] = {}
        self.calls: dict[Deferred[Any], tuple[Node, str, float | None]] = {}
        """The open calls, with their node, file and timeout."""
        self.down: list[Node] = []
        self.frozen: list[Node] = []
        self.faulty: list[Node] = []
        self.ever_faulty, self.ever_whole = set[str](), set[tuple[str, str]]()
        self.visible: deque[set[tuple[str, str, str]]] = deque(maxlen=round(CONFIRMATION_LEAD_TIME / TICK) + 2)
        """For the last ticks: each peer, honest holder that this peer lists as alive, and file."""

    def run(self) -> None:
        """Play the schedule, and record the violations."""
        events: list[Callable[[], None]] = [self.share, self.fetch, self.fetch, self.who_has] * 2
        events += [self.unshare, self.crash, self.freeze, self.partition, self.misbehave, self.flood, self.recover]
        self.share()
        for event in self.rng.choices(events, k=STEPS):
            self.happened[event.__name__] += 1
            event()
            for _ in range(self.rng.choice((0, 1, 4, 30))):
                self.network.advance(TICK)
                self.visible.append(self._visible_holders())
        self.recover()
        self.visible.clear()
        for node in self.faulty[self.rng.randint(0, 2) :]:
            self.faulty.remove(node)
            intercept(node)
        self._check_completeness()
        self._check_idle()

    # --- events

    def share(self) -> None:
        data = self.rng.randbytes(self.rng.choice((1, 100, 100, 2 * MIN_PIECE_SIZE + 1)))
        for node in self.rng.sample(self._active(), self.rng.randint(1, 2)):
            file = self.network.result(node.share(data))["file"]
            self.contents[file] = data
            self.ever_whole.add((node.peer, file))

    def unshare(self) -> None:
        file = self.rng.choice([*self.contents])
        self.rng.choice(self._active()).unshare(file)
        self.visible.append(self._visible_holders())

    def fetch(self) -> None:
        node = self.rng.choice(self._active())
        for file in self.rng.choices([*self.contents, MISSING], k=self.rng.choice((1, 1, 5))):
            self._fetch(node, file, self.rng.choice((2.0, 8.0, 30.0, None)))

    def who_has(self) -> None:
        node, file = self.rng.choice(self._active()), self.rng.choice([*self.contents])
        call = node.who_has({"file": file}, timeout=10)
        self.calls[call] = node, file, 10
        call.addBoth(self._on_ended, call)

    def crash(self) -> None:
        if len(self._active()) > 2:
            node = self.rng.choice(self._active())
            self.network.kill(node)
            self.down.append(node)
            for call in [call for call, (owner, _, _) in self.calls.items() if owner is node]:
                call.cancel()
            self.visible.append(self._visible_holders())

    def freeze(self) -> None:
        if len(self._active()) > 2:
            self.frozen.append(self.rng.choice(self._active()))
            self.network.freeze(self.frozen[-1])

    def partition(self) -> None:
        left = self.rng.sample(self.nodes, self.rng.randint(1, len(self.nodes) - 1))
        self.network.partition(left, [node for node in self.nodes if node not in left])

    def misbehave(self) -> None:
        node = self.rng.choice(self._active())
        if len(self.faulty) < 2 and node not in self.faulty:
            self.rng.choice(BEHAVIOURS).install(self.network, node, dialect_of(node))
            self.faulty.append(node)
            self.ever_faulty.add(node.peer)
            self.visible.append(self._visible_holders())

    def flood(self) -> None:
        """The application uses up the rate limit for polls."""
        node = self.rng.choice(self._active())
        for _ in range(30):
            node.ask_all("hello", timeout=20).addErrback(lambda _: None)

    def recover(self) -> None:
        self.network.heal()
        while self.frozen:
            self.network.thaw(self.frozen.pop())
        while self.down:
            old = self.down.pop()
            self.faulty = [node for node in self.faulty if node is not old]
            self.nodes[self.nodes.index(old)] = self._seeded(self.network.restart(old))

    # --- state

    def _seeded(self, node: Node) -> Node:
        files_of(node)._rng.seed(self.rng.random())
        return node

    def _active(self) -> list[Node]:
        return [node for node in self.nodes if node not in self.down and node not in self.frozen]

    def _holders(self, file: str) -> list[Node]:
        honest = [node for node in self.nodes if node not in self.down and node not in self.faulty]
        return [node for node in honest if any(each["file"] == file for each in node.shared_lately)]

    def _visible_holders(self) -> set[tuple[str, str, str]]:
        held = [(holder.peer, file) for file in self.contents for holder in self._holders(file)]
        running = [node for node in self.nodes if node not in self.down]
        return {(node.peer, peer, file) for node in running for peer, file in held if node.puller.is_live(peer)}

    def _fetch(self, node: Node, file: str, timeout: float | None) -> None:
        size = len(self.contents[file]) if file in self.contents and self.rng.random() < 0.5 else None
        call = node.fetch({"file": file, "size": size}, timeout=timeout)
        self.calls[call] = node, file, timeout
        call.addBoth(self._on_ended, call)

    # --- invariants

    def _require(self, condition: object, text: str) -> None:
        if not condition:
            self.violations.append(text)

    def _on_ended(self, result: Any, call: Deferred[Any]) -> None:
        node, file, _ = self.calls.pop(call)
        self.happened[type(result.value if isinstance(result, Failure) else result).__name__] += 1
        if isinstance(result, Receipt):
            wrong = [
                peer for peer in result.has if peer not in self.ever_faulty and (peer, file) not in self.ever_whole
            ]
            self._require(not wrong, f"the receipt of {file[:8]} lists {wrong}, which never had the file")
        elif not isinstance(result, Failure):
            self._require(result == self.contents.get(file), f"{file[:8]} arrived with the wrong content")
            self.ever_whole.add((node.peer, file))
        elif result.check(FileAbsent):
            steady = self._visible_holders().intersection(*self.visible)
            holders = [holder for peer, holder, held in steady if (peer, held) == (node.peer, file)]
            self._require(not holders, f"{file[:8]} was reported absent beside the live holders {holders}")
        else:
            self._require(result.check(NoAnswer, CancelledError), f"a call for {file[:8]} raised {result.value!r}")

    def _overdue(self) -> list[str]:
        calls = self.calls.values()
        return [file[:8] for _, file, timeout in calls if timeout is not None or self._holders(file)]

    def _check_completeness(self) -> None:
        for _ in range(round(RECOVERY)):
            if not self._overdue():
                break
            self.network.advance(1)
        self._require(not self._overdue(), f"calls for {self._overdue()} did not end after the faults")
        for call in [*self.calls]:
            call.cancel()
        self.network.settle(RECOVERY)
        node = self.rng.choice([node for node in self.nodes if node not in self.faulty])
        for file, data in self.contents.items():
            if holders := {holder.peer for holder in self._holders(file)}:
                self._require(self._outcome(node.fetch(file)) == data, f"{file[:8]} did not arrive after the faults")
                receipt = self._outcome(node.who_has({"file": file}, timeout=5))
                self._require(holders - {node.peer} <= {*receipt.has}, f"the receipt of {file[:8]} lacks a holder")
        error = self._outcome(node.fetch(MISSING, timeout=10))
        self._require(isinstance(error, NoAnswer if self.faulty else FileAbsent), f"an unknown id gave {error!r}")

    def _outcome(self, call: Deferred[Any]) -> Any:
        return self.network.result(call.addErrback(lambda failure: failure.value), RECOVERY)

    def _check_idle(self) -> None:
        self.network.advance(35)
        logs = [intercept(node) for node in self.nodes]
        self.network.advance(35)
        self._require(not any(logs), "requests are sent although all calls have ended")
        self._require(not any(files_of(node).puller.health.running for node in self.nodes), "a job is still running")


def play(seed: int) -> Schedule:
    """Play the schedule of a seed. Raises AssertionError with the command that repeats a failure."""
    command = f"seed {seed}; to reproduce: python -m tests.nodes.files.schedules {seed}"
    try:
        schedule = Schedule(seed)
        schedule.run()
    except Exception as error:
        raise AssertionError(f"{error!r} ({command})") from error
    if schedule.violations:
        raise AssertionError(f"{'; '.join(schedule.violations[:5])} ({command})")
    return schedule


def main(arguments: list[str]) -> int:
    """Play a range of seeds, and return the exit code."""
    happened, failures = Counter[str](), 0
    for seed in range(int(arguments[0]), int(arguments[-1]) + 1):
        try:
            happened += play(seed).happened
        except AssertionError as error:
            failures += 1
            print(error, flush=True)
    print(f"{failures} seeds failed; {dict(happened)}")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
