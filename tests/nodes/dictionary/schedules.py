"""Seeded fault schedules for dictionaries: `python -m tests.nodes.dictionary.schedules FIRST [LAST]`.

Honest peers write while they stop, crash, freeze, are partitioned beyond the retention of their logs, and close the
dictionary. The invariants:

- durability: a copy never lacks a write that this peer has confirmed, even after a crash and an expired log;
- completeness: `when_complete` returns with every entry, or a newer one, that a member had at the call, unless that
  member is reported as skipped or was no member any more;
- convergence: once the faults end, all copies have the highest entry of each key, without any call.
"""

import random
import sys

import attrs

from twisted_p2p import LAN, NotCaughtUp, NotRunning
from twisted_p2p.core.links.compression import MIN_BYTES
from twisted_p2p.testing import MemoryNetwork

STEPS, PEERS_MAX = 40, 7
CONFIG = attrs.evolve(LAN, retention_age=45.0)


def entries_of(node):
    """Return all entries of a peer's copy, which this opens."""
    return {key: entry for part in node.dictionaries.open("d").replica.entries.parts for key, entry in part.items()}


def lacking(expected, actual):
    """Return the keys of which `actual` has neither the expected entry nor a newer one."""
    return sorted(key for key, entry in expected.items() if key not in actual or actual[key] < entry)


class Schedule:
    """One seed. `violations` lists the broken invariants."""

    def __init__(self, seed, compresses=False):
        self.random = random.Random(seed)
        self.network = MemoryNetwork(seed, CONFIG, latency=(0.002, 0.06))
        self.network.world.compresses = compresses
        self.nodes = [self.network.node() for _ in range(3)]
        self.confirmed = [{} for _ in self.nodes]
        self.down, self.violations = set(), []
        self.network.settle()

    def run(self):
        """Play the schedule, and return the violations."""
        faults = [self.stop, self.kill, self.freeze, self.split, self.heal, self.close, self.join, self.outage]
        for _ in range(STEPS):
            number = self.random.randrange(len(self.nodes))
            self.start(number)
            self.random.choice([self.write] * 6 + [self.complete] * 3 + faults)(number)
            self.network.advance(self.random.choice([0, 0, 0.05, 0.05, 1, 1, 8, 50]))
        self.converge()
        return self.violations

    def write(self, number):
        node, key = self.nodes[number], f"k{self.random.randrange(12)}"
        if self.random.random() < 0.2 and key in node.dictionary("d"):
            del node.dictionary("d")[key]
            sent = node.broadcast_prepared([])
        else:
            value = self.random.random()
            if self.network.world.compresses:
                value = str(value).ljust(MIN_BYTES)
            sent = node.dictionary("d").set(key, value)
        entry = entries_of(node)[key]
        self.network.result(sent)
        self.confirmed[number][key] = entry
        if self.random.random() < 0.25:
            self.kill(number)

    def complete(self, number):
        node, copy = self.nodes[number], self.nodes[number].dictionary("d")
        self.network.advance(0.001)
        others = [other for other in self.running() if other is not node and node.puller.is_live(other.peer)]
        had = {other.peer: dict(self.confirmed[self.nodes.index(other)]) for other in others}
        departed = set()
        node.on_change(lambda change: node.puller.is_live(change.peer) or departed.add(change.peer))

        def check(_):
            for peer in sorted(had.keys() - copy.skipped.keys() - departed):
                if keys := lacking(had[peer], entries_of(node)):
                    self.violations.append(f"completeness: peer {number} lacks {keys} of member {peer[:8]}")

        copy.when_complete(60).addCallbacks(check, lambda failure: failure.trap(NotCaughtUp, NotRunning))

    def running(self):
        return [node for number, node in enumerate(self.nodes) if number not in self.down]

    def start(self, number):
        if number in self.down:
            self.down.remove(number)
            node = self.nodes[number] = self.network.restart(self.nodes[number])
            self.network.advance(self.random.choice([0, 0, 0, 20]))  # the log expires in the background
            if keys := lacking(self.confirmed[number], entries_of(node)):
                self.violations.append(f"durability: peer {number} has lost {keys} at a restart")

    def stop(self, number):
        self.network.result(self.nodes[number].stopService())
        self.down.add(number)

    def kill(self, number):
        self.network.kill(self.nodes[number])
        self.down.add(number)

    def freeze(self, number):
        self.network.freeze(self.nodes[number])
        self.network.advance(self.random.choice([3, 15]))
        self.network.thaw(self.nodes[number])

    def split(self, _):
        left = self.random.sample(self.nodes, len(self.nodes) // 2)
        self.network.partition(left, [node for node in self.nodes if node not in left])

    def heal(self, _):
        self.network.heal()

    def close(self, number):
        self.nodes[number].dictionary("d").close()

    def join(self, _):
        if len(self.nodes) < PEERS_MAX:
            self.nodes.append(self.network.node(join=self.running()))
            self.confirmed.append({})

    def outage(self, _):
        """Crash all peers, for so long that their logs expire."""
        if self.random.random() < 0.3:
            for number in sorted({*range(len(self.nodes))} - self.down):
                self.kill(number)
            self.network.advance(3 * 86_400)

    def converge(self):
        self.network.heal()
        for number in sorted(self.down):
            self.start(number)
        highest = {}
        for confirmed in self.confirmed:
            highest |= {key: max(entry, highest.get(key, entry)) for key, entry in confirmed.items()}
        for _ in range(150):
            if all(entries_of(node) == highest for node in self.nodes):
                return
            self.network.advance(10)
        self.violations.append(f"convergence: missing {[lacking(highest, entries_of(node)) for node in self.nodes]}")


def check_seed(seed):
    """Play one schedule. Raises AssertionError, with the command that reproduces the failure."""
    command = f"python -m tests.nodes.dictionary.schedules {seed}"
    try:
        violations = Schedule(seed).run()
    except Exception as error:
        raise AssertionError(f"seed {seed} raises {error!r}. To reproduce: {command}") from error
    assert not violations, f"seed {seed}: {'; '.join(violations)}. To reproduce: {command}"


if __name__ == "__main__":
    for each in range(int(sys.argv[1]), int(sys.argv[-1]) + 1):
        check_seed(each)
    sys.stdout.write("All invariants hold.\n")
