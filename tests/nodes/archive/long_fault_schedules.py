"""Archives under seeded schedules of crashes, restarts, partitions and freezes, beside a misbehaving archive.

`P2P_ARCHIVE_SEEDS=0-199` runs more seeds, and `P2P_ARCHIVE_SEEDS=17` a single one.
"""

import os
import random

import attrs

from tests.nodes.archive.stage import ArchiveCase, Reading, dialect_of, gaps_of
from tests.nodes.archive.test_several import Archive
from tests.nodes.pull.misbehaviours import MISBEHAVIOURS
from tests.scale import sized
from twisted_p2p import LAN
from twisted_p2p.nodes.archive.selection import GRACE

VARIABLE = "P2P_ARCHIVE_SEEDS"
CONFIG = attrs.evolve(LAN, retention_count=5, retention_age=200.0, departed_keep=400.0)
STEPS = 10
PAUSES = (0.1, 1, 5, 40, 40, 100, 900)
"""Seconds between two steps. The longest makes an absent archive rejoin as a newcomer."""


def seeds() -> range:
    """Return the seeds to run."""
    first, _, last = os.environ.get(VARIABLE, sized("2-4", "0-199")).partition("-")
    return range(int(first), int(last or first) + 1)


class FaultScheduleTests(ArchiveCase):
    def test_archives_stay_durable_and_readers_complete(self) -> None:
        """No archive loses a bundle, all converge and account for each bundle, and readers get no false gap."""
        for seed in seeds():
            try:
                self.play(seed)
            except Exception as error:
                raise self.failureException(
                    f"Seed {seed}: {error!r}\nSchedule: {self.schedule}\nTo reproduce, set {VARIABLE}={seed}."
                ) from error

    def play(self, seed: int) -> None:
        self.begin(seed, CONFIG)
        self.rng, self.schedule = random.Random(seed), list[str]()
        self.archives = [self.archive() for _ in range(2)]
        self.faults = dict[int, str]()
        """The current fault of each archive, by its index."""
        self.stored = dict[int, set[int]]()
        self.readings = list[tuple[Reading, dict[int, set[int]]]]()
        """Each reader, and what each archive had at its start that has been healthy ever since."""
        self.others = [self.sender]
        if self.rng.random() < 0.7:
            behaviour = self.rng.choice(MISBEHAVIOURS)
            self.schedule.append(behaviour.name)
            behaviour.install(self.network, self.archive_node(), dialect_of(self.history))
        self.network.advance(5)
        for _ in range(STEPS):
            self.step()
            self.check_durability()
        for index in [*self.faults]:
            self.recover(index)
        self.network.advance(GRACE)
        self.check_durability()
        self.check_convergence()
        self.start_reader()
        self.wait_for(lambda: all(reading.reader.is_live for reading, _ in self.readings), 3 * GRACE)
        self.check_readers()
        for archive in self.archives:
            archive.writer.stop()

    def step(self) -> None:
        index = self.rng.randrange(len(self.archives))
        if index in self.faults:
            self.recover(index)
        else:
            self.inject(index, self.rng.choice(["crash", "crash", "freeze", "partition"]))
        if len(self.archives) < 3 and self.rng.random() < 0.2:
            self.schedule.append("new archive")
            self.archives.append(self.archive())
        count, seconds = self.rng.randrange(12), self.rng.choice(PAUSES)
        self.schedule.append(f"{count} messages, {seconds} s")
        self.send(count)
        if self.rng.random() < 0.2:
            self.start_reader()
        self.network.advance(seconds)

    def inject(self, index: int, fault: str) -> None:
        archive = self.archives[index]
        if fault == "partition" and fault in self.faults.values():
            fault = "crash"  # `heal` ends all partitions at once
        self.schedule.append(f"{fault} {index}")
        self.faults[index] = fault
        for _, promised in self.readings:
            promised.pop(index, None)
        if fault == "crash":
            archive.kill()
        elif fault == "freeze":
            self.network.freeze(archive.node)
        else:
            rest = [other.node for other in self.archives if other is not archive]
            self.network.partition([archive.node], [*self.others, *rest])

    def recover(self, index: int) -> None:
        self.schedule.append(f"recover {index}")
        fault, archive = self.faults.pop(index), self.archives[index]
        if fault == "crash":
            archive.restart()
        elif fault == "freeze":
            self.network.thaw(archive.node)
        else:
            self.network.heal()

    def start_reader(self) -> None:
        self.schedule.append("reader")
        node = self.network.node()
        self.others.append(node)
        # An archive that has only just recovered may not be a member again yet.
        members = self.sender.puller.members()
        promised = {
            index: self.numbers(archive)
            for index, archive in enumerate(self.archives)
            if index not in self.faults and archive.node.peer in members
        }
        self.readings.append((self.read(node), promised))

    def numbers(self, archive: Archive) -> set[int]:
        numbers = archive.numbers()
        self.assertEqual(numbers, sorted({*numbers}), "an archive has a message twice")
        return {*numbers}

    def check_durability(self) -> None:
        for index, archive in enumerate(self.archives):
            before, self.stored[index] = self.stored.get(index, set()), self.numbers(archive)
            self.assertLessEqual(before, self.stored[index], f"archive {index} has lost messages")
            self.assertFalse(self.stored[index] & {*gaps_of(archive)}, f"archive {index} lists a stored one as a gap")

    def check_convergence(self) -> None:
        union = set[int]().union(*self.stored.values())
        for index, archive in enumerate(self.archives):
            self.assertEqual(self.stored[index], union, f"archive {index} is not repaired")
            accounted = sorted([*union, *gaps_of(archive)])
            self.assertEqual(accounted, [*range(self.sent)], f"archive {index} does not list each missing bundle once")

    def check_readers(self) -> None:
        for reading, promised in self.readings:
            self.assertEqual(reading.order, [*range(self.sent)], "a reader has skipped, repeated or reordered")
            for index, numbers in promised.items():
                self.assertFalse(numbers & {*reading.lost}, f"a reader reports a gap that archive {index} can fill")
