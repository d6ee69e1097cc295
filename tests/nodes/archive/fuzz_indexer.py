"""Fuzzes an indexer that resumes with `all_messages(after=offsets)`, in virtual time.

    python -m tests.nodes.archive.fuzz_indexer [--first 0] [--seeds 1000] [--feeds] [--verbose]

Each seed kills, suspends, slows down and wipes the indexer, partitions the network, makes archives lag, restart, break
and start late, cuts the power of senders, and broadcasts invalid messages and replies. Some seeds have long round
trips, a sender that never pauses, or archives that respond like release 1.10.0.

At the end, the indexer must have each archived message once, in its sender's order and after the message that it names,
and no gap that an archive could have filled. It must also follow a steady feed promptly, beside a broken replica and
without any archive. A livelock fails its seed.

A quarter of the seeds have a second run, in which a feed never pauses, so that the logs are full. One of two
archives may then be slow, and a sender may have left before both. The indexer must have processed everything, and
follow the feed, before that stops and while the archive is still slow.

Each case that the checks accept cites the sentence that tells the user. It is in the archive guide.
"""

import argparse
import random
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import globalLogBeginner

from tests.nodes.archive.indexer import Feed, Indexer, LaggingArchive, StepBudget
from tests.sim import known_failures
from tests.sim.seed_runner import command_for
from twisted_p2p import LAN, Config, Gap, History, Message, Node
from twisted_p2p.core.actions import Bundle
from twisted_p2p.core.queries import positions_of
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.nodes.archive import page_server
from twisted_p2p.nodes.archive.bundle_ranges import BundlePosition
from twisted_p2p.nodes.codec.messages import decode
from twisted_p2p.sim import feeds
from twisted_p2p.sim.fuzz import draw_reply_share
from twisted_p2p.testing import MemoryNetwork

STEPS = 10
PAUSES = (0.05, 0.05, 0.5, 2, 2, 8, 20)
"""Seconds between two steps."""
LONG_PAUSE = 650
"""Seconds that outlast the reader's wait, and in which peers with short limits forget a departed sender."""
FINAL_WAIT = 1_500
REDISCOVERY = 15
"""Seconds after a repair in which the indexer may not reach an archive yet."""
INVALID = "invalid"
DISTANT, FEED_RATE = (0.08, 0.09), 8
"""A latency in seconds, and messages per second, at which no page of an archive is empty."""
STALL_MAX = 5.0
"""Seconds for which a broken replica may delay a message."""
SLOW_QUERY, SLOW_LIMIT = 3.0, 240.0
"""Seconds that each query of a slow replica takes, and in which the indexer must pass all holes beside it.

"A hole needs the response of every archive", and the guide admits a wait of ten minutes for one.
"""
MODULE = "tests.nodes.archive.fuzz_indexer"


class Run:
    """One seed."""

    """The share of the archives that respond like release 1.10.0."""
    histories: Sequence[History | None] = History(), History(), None
    """The history that an archive requests."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.is_forgetful = rng.random() < 0.06
        config = attrs.evolve(LAN, retention_count=rng.choice([5, 5, 20, 1000]), ban_time=5.0, ban_max=10.0)
        if self.is_forgetful:
            config = attrs.evolve(config, retention_age=60.0, departed_keep=120.0)
        self.feed_rng = random.Random(f"feed {seed}")
        self.has_feed = self.feed_rng.random() < 0.3
        if self.has_feed:  # The send window of a smaller log would pause the feed.
            config = attrs.evolve(config, retention_count=max(60, config.retention_count))
        self.join_time = 4 if self.has_feed else 1
        """Seconds in which a new archive becomes a member at the network's latency."""
        self.network = self.make_network(seed, config)
        self.hub = self.network.node()
        self.senders = [self.hub, self.network.node()]
        self.nodes = [*self.senders]
        self.archives = list[LaggingArchive]()
        self.schedule, self.counts = list[str](), Counter[str]()
        self.repairs = dict[object, Callable[[], object]]()
        """How to end each current fault, by its subject."""
        self.repaired_at = 0.0
        self.sent = dict[BundlePosition, list[Message]]()
        self.recorded = set[Node]()
        self.reply_rng, self.reply_share = random.Random(f"replies {seed} indexer"), draw_reply_share(seed)
        self.heard = dict[Node, Message]()
        """The last message of another peer that each sender has received."""
        self.named = dict[str, Message]()
        """The message that each reply names, by the reply's id."""
        self.may_be_late = set[BundlePosition]()
        """The bundles that their sender has lost."""
        self.witnesses = dict[Gap, int]()
        """The value of `established` when each gap was reported."""
        self.established = 0
        """How many archives have had time to join. A reader cannot wait for one that is not a member yet."""
        self.topic = rng.choice([None, "entry"])
        self.indexer = Indexer(self.network, own=True, topic=self.topic)
        self.indexer.on_item = self._on_item
        self.violations = list[str]()

    def make_network(self, seed: int, config: Config) -> MemoryNetwork:
        network = MemoryNetwork(seed, config=config, **({"latency": DISTANT} if self.has_feed else {}))
        StepBudget(network, limit=30_000 if self.has_feed else 10_000)
        return network

    def begin(self) -> None:
        if self.rng.random() < 0.6:
            self.add_archive()
        self.send()
        self.start_indexer(self.new_node(start=False))

    def play(self) -> list[str]:
        """Run the schedule, and return the violations."""
        self.network.settle()
        self.begin()
        faults = [self.kill_indexer] * 3 + [self.lag_archive] * 3 + [self.add_archive, self.kill_archive] * 2
        faults += [self.partition, self.cut_power] * 2 + [self.suspend_indexer, self.slow_down, self.visit]
        long_step = self.rng.randrange(STEPS) if self.is_forgetful else None
        for step in range(STEPS):
            for subject in [*self.repairs]:
                if self.rng.random() < 0.35:
                    self.repair(subject)
            self.rng.choice(faults)()
            if self.has_feed and self.feed_rng.random() < 0.15:
                self.break_archive()
            self.send()
            self.wait(LONG_PAUSE if step == long_step else self.rng.choice(PAUSES))
        self.finish()
        if self.has_feed and not self.violations:
            self.check_feed()
        return self.violations

    def wait(self, seconds: float) -> None:
        is_fed = self.has_feed and seconds <= 8 and self.feed_rng.random() < 0.5
        self.schedule.append(f"wait {seconds}{' beside a feed' * is_fed}")
        count = int(seconds * FEED_RATE) if is_fed and self.hub in self.recorded else 0
        for _ in range(count):
            self.hub.broadcast(self.feed_rng.getrandbits(60), "entry")
            self.network.advance(1 / FEED_RATE)
        self.network.advance(seconds - count / FEED_RATE)

    def close(self) -> None:
        for archive in self.archives:
            archive.close()
        if self.indexer.done is not None:
            self.indexer.done.addErrback(lambda _: None)  # It is among the violations.

    def note(self, fault: str) -> None:
        self.schedule.append(fault)
        self.counts[fault] += 1

    def repair(self, subject: object) -> None:
        self.schedule.append(f"repair {subject}")
        self.repairs.pop(subject)()
        self.repaired_at = self.network.world.now

    def new_node(self, **options: Any) -> Node:
        self.nodes.append(self.network.node(**options))
        return self.nodes[-1]

    def restart(self, node: Node, **options: Any) -> Node:
        self.nodes.append(self.network.restart(node, **options))
        return self.nodes[-1]

    # --- senders

    def send(self, senders: list[Node] | None = None) -> None:
        count = self.rng.choice([0, 1, 3, 8, 12])
        self.schedule.append(f"send {count}")
        for _ in range(count):
            sender = self.rng.choice(senders or self.senders)
            if sender.is_joining:
                continue
            if sender not in self.recorded:
                self.recorded.add(sender)
                Deferred.fromCoroutine(self.record(sender))
            for topic in self.rng.choice([["entry"], ["entry"], ["other"], ["entry", "entry", "other", "entry"]]):
                is_invalid = sender is not self.hub and self.rng.random() < 0.03
                self.broadcast(sender, INVALID if is_invalid else self.rng.getrandbits(60), topic)
            self.network.advance(0.02)

    def broadcast(self, sender: Node, value: object, topic: str) -> None:
        question = self.heard.get(sender) if self.reply_rng.random() < self.reply_share else None
        prepared = sender.prepare(value, topic, after=question)
        if question is not None:
            self.named[prepared.id] = question
        sender.broadcast_prepared([prepared])

    async def record(self, sender: Node) -> None:
        """Note each message when it is published. The send window of a small log can delay that for long."""
        async for item in sender.messages(own=True):
            if isinstance(item, Message) and item.origin == sender.peer:
                self.sent.setdefault((item.origin, item.epoch, item.seq), []).append(item)
            elif isinstance(item, Message):
                self.heard[sender] = item
            elif isinstance(item, Gap) and not item.origin:
                self.record_stored(sender)

    def record_stored(self, sender: Node) -> None:
        """Note the own bundles that a reader cannot see.

        A log with as many streams as it may have bundles drops each entry at once, but keeps its bundle.
        """
        log = sender.shell.core.log
        for stream, seq in log.history(0.0, None, None).items():
            if stream[0] == sender.peer and (*stream, seq) not in self.sent:
                [line] = log.read(stream, seq, 0)
                self.sent[(*stream, seq)] = decode(Bundle(*stream, seq, read_bundle(line).messages, 0))

    def cut_power(self) -> None:
        self.note("power failure")
        old = self.senders[1]
        disk = self.network._peers[old]
        disk.write_back()
        self.send([old])
        self.network.kill(old)
        disk.lose_power()
        new = self.senders[1] = self.restart(old)
        positions = positions_of(new.shell.core)
        self.may_be_late |= {each for each in self.sent if each[0] == new.peer and each[2] >= positions.of(each[:2])}

    def visit(self) -> None:
        self.note("visitor")
        visitor = self.new_node()
        self.network.advance(1)
        self.send([visitor])
        self.network.kill(visitor)

    def partition(self) -> None:
        if "partition" not in self.repairs:
            self.note("partition")
            cut = self.rng.choice([self.indexer.node, self.senders[1], *(each.node for each in self.archives)])
            self.network.partition([cut], [each for each in self.nodes if each.peer != cut.peer])
            self.repairs["partition"] = self.network.heal

    # --- archives

    def add_archive(self) -> None:
        # A reader does not wait for an archive that is down once peers "forget it after `departed_keep`".
        if len(self.archives) < (1 if self.is_forgetful else 2):
            self.note("late archive" if self.sent else "archive")
            node = self.new_node(about={"roles": "archive"}, history=self.rng.choice(self.histories))
            self.archives.append(LaggingArchive(self.network, node))
            self.network.advance(self.join_time)
            self.established += 1

    def healthy_archive(self) -> int | None:
        return self.rng.choice([number for number in range(len(self.archives)) if number not in self.repairs] or [None])

    def lag_archive(self) -> None:
        if (number := self.healthy_archive()) is not None:
            self.note("lagging archive")
            self.archives[number].lag()
            self.repairs[number] = self.archives[number].catch_up

    def break_archive(self) -> None:
        if (number := self.healthy_archive()) is not None:
            self.note("broken archive")
            self.archives[number].fault = self.feed_rng.choice(["refused", "hanging"])
            self.repairs[number] = self.archives[number].recover

    def kill_archive(self) -> None:
        if (number := self.healthy_archive()) is not None:
            self.note("killed archive")
            self.archives[number].kill()
            self.repairs[number] = partial(self.restart_archive, self.archives[number])

    def restart_archive(self, archive: LaggingArchive) -> None:
        archive.restart()
        self.nodes.append(archive.node)

    # --- the indexer

    def start_indexer(self, node: Node) -> None:
        node.validate(lambda message: message.value != INVALID)
        node.startService()
        self.indexer.start(node)

    def kill_indexer(self) -> None:
        if "indexer" in self.repairs:
            return
        # The process hangs at a random item, which is often inside a bundle.
        self.indexer.budget = self.rng.randrange(6)
        self.send()
        self.network.kill(self.indexer.node)
        self.indexer.budget = float("inf")
        if self.rng.random() < 0.3:
            self.note("lost data directory")
            self.repairs["indexer"] = lambda: self.start_indexer(self.new_node(start=False))
        else:
            self.note("killed indexer")
            self.repairs["indexer"] = lambda: self.start_indexer(self.restart(self.indexer.node, start=False))

    def suspend_indexer(self) -> None:
        if "indexer" not in self.repairs:
            self.note("suspended indexer")
            # The simulator would report the failure of a pending first dial to the core that replaces this one.
            self.network.advance(0.5)
            self.network.freeze(self.indexer.node)
            self.repairs["indexer"] = partial(self.network.thaw, self.indexer.node)

    def slow_down(self) -> None:
        self.note("slow indexer")
        self.indexer.delay = 1.0
        self.repairs["delay"] = partial(setattr, self.indexer, "delay", 0.0)

    def _on_item(self, item: Any) -> None:
        if item.offset <= self.indexer.offsets.get(item.stream, 0):
            self.violations.append(f"the offset of {item} does not advance")
        if isinstance(item, Message) and item.id in self.named:
            self.check_reply(item, self.named[item.id])
        if isinstance(item, Gap):
            self.witnesses[item] = self.established
            self.counts[f"{item.reason} gaps"] += 1

    # --- checks

    def finish(self) -> None:
        for subject in [*self.repairs]:
            self.repair(subject)
        if not self.archives:
            self.add_archive()
        self.network.advance(15)
        for _ in range(FINAL_WAIT // 5):
            if not self.unprocessed():
                break
            self.network.advance(5)
        self.violations += [f"{each} was never processed" for each in sorted(self.unprocessed())[:3]]
        if self.indexer.done.called:
            self.violations.append(f"the loop has ended: {self.indexer.done.result}")
        self.check_rows()
        self.check_gaps()
        self.counts.update(type(error).__name__ for error in self.indexer.errors)

    def check_feed(self) -> None:
        """After a restart, the indexer follows a steady feed beside a broken replica, and then without any archive."""
        indexer = self.indexer
        self.network.advance(REDISCOVERY)
        # "A hole needs the response of every archive", so the indexer must have passed all holes that are known.
        self.hub.broadcast(0, "entry")
        self.network.advance(REDISCOVERY)
        self.network.kill(indexer.node)
        if len(self.archives) > 1:
            self.note("broken replica")
            self.feed_rng.choice(self.archives).fault = self.feed_rng.choice(["refused", "hanging"])
        self.start_indexer(self.restart(indexer.node, start=False))
        feed = Feed(self.network, self.hub, self.feed_rng.choice([1, FEED_RATE]), "entry")
        self.network.result(indexer.node.when_ready())
        began, delays = self.network.world.now, list[tuple[float, float]]()
        indexer.on_item = lambda item: isinstance(item, Message) and delays.append((item.time, self.network.world.now))
        self.network.advance(16)
        stalled = max((now - max(sent, began) for sent, now in delays), default=16)
        if max(stalled, self.network.world.now - delays[-1][1] if delays else 0) > STALL_MAX + 1:
            self.violations.append("a broken replica has stalled the indexer")
        for archive in self.archives:
            archive.kill()
        self.network.advance(STALL_MAX + 1)
        feed.stop()
        if not delays or self.network.world.now - delays[-1][0] > STALL_MAX:
            self.violations.append("beside a steady feed, the indexer has never switched to its log")

    def unprocessed(self) -> set[BundlePosition]:
        """Return the bundles beyond the offsets that an archive has, or that all archives can declare lost."""
        due = set[BundlePosition]().union(*(archive.positions() for archive in self.archives))
        positions = positions_of(self.indexer.node.shell.core)
        due |= {each for each in self.sent if each[2] < positions.of(each[:2])}
        offsets = self.indexer.offsets
        return {
            each
            for each in due & {*self.sent}
            if offsets.get(self.sent[each][0].stream, 0) < self.sent[each][-1].offset
        }

    def check_rows(self) -> None:
        """Up to the offsets, the rows are exactly the wanted messages outside the gaps, in their senders' order."""
        rows = [item for item in self.indexer.items if isinstance(item, Message)]
        in_gaps = {(gap.origin, gap.epoch, seq) for gap in self.witnesses for seq in range(gap.first, gap.last + 1)}
        self.counts["rows"] += len(rows)
        applied = Counter((row.id, row.offset) for row in rows)
        self.violations += [f"{each} was applied {count} times" for each, count in applied.items() if count > 1]
        for position, messages in self.sent.items():
            is_valid = all(each.value != INVALID for each in messages)
            for each in messages:
                is_due = each.offset <= self.indexer.offsets.get(each.stream, 0) and self.topic in (None, each.topic)
                if (each.id, each.offset) in applied and not (is_due and is_valid):
                    self.violations.append(f"{each} was applied, but is invalid or unwanted")
                if (each.id, each.offset) not in applied and is_due and position not in in_gaps:
                    self.violations.append(f"{each} was skipped silently")
        newest = dict[str, int]()
        for row in rows:
            is_overtaken = row.epoch < newest.setdefault(row.origin, row.epoch)
            if is_overtaken and not (row.late and self.may_arrive_late(row)):
                self.violations.append(f"{row} is out of its sender's order")
            newest[row.origin] = max(row.epoch, newest[row.origin])

    def may_arrive_late(self, row: Message) -> bool:
        """Return whether its sender has lost a message, or neither it nor all archives can vouch for its place.

        "Each sender's messages arrive in order, unless they are marked `late`", which links to the causes.
        """
        return (row.origin, row.epoch, row.seq) in self.may_be_late

    def check_reply(self, reply: Message, question: Message) -> None:
        """The named message or its gap comes first.

        A reply is "`early` only if neither the log nor a reachable archive has what it names".
        """
        self.counts["early replies" if reply.early else "replies"] += 1
        position = question.origin, question.epoch, question.seq
        is_wanted = self.topic in (None, question.topic)
        if is_wanted and not reply.early and self.indexer.offsets.get(question.stream, 0) < question.offset:
            self.violations.append(f"{reply} precedes the message that it names, {question}")
        is_calm = not self.repairs and self.network.world.now > self.repaired_at + REDISCOVERY
        is_archived = any(position in each.positions() for each in self.archives) if reply.early else False
        if is_calm and is_archived:
            self.violations.append(f"{reply} is early, although an archive has {question}")

    def check_gaps(self) -> None:
        """A gap has the right reason, and no archive that existed at the time ever stores a lost bundle."""
        stored = [archive.positions() for archive in self.archives]
        for gap, count in self.witnesses.items():
            # "A stored gap is final: you never get those messages, even if an archive that joins later has them."
            fillable = set[BundlePosition]().union(*stored[:count]).difference(*stored[count:])
            for position in ((gap.origin, gap.epoch, seq) for seq in range(gap.first, gap.last + 1)):
                is_invalid = any(each.value == INVALID for each in self.sent.get(position, ()))
                if gap.reason != "lost" and not (gap.reason == "rejected" and is_invalid):
                    self.violations.append(f"{gap} has the wrong reason")
                if gap.reason == "lost" and position in fillable:
                    self.violations.append(f"{gap} is false: an archive has seq {position[2]}")


class FeedRun(Run):
    """A seed in which the hub never pauses."""

    def __init__(self, seed: int, feed: feeds.Feed) -> None:
        self.feed = feed
        super().__init__(seed)
        self.is_forgetful, self.has_feed, self.join_time = False, False, 8
        if self.feed_rng.random() < 0.5:
            self.histories = [None]  # The messages of the first visitor are then in no archive.

    def make_network(self, seed: int, config: Config) -> MemoryNetwork:
        config = attrs.evolve(LAN, retention_count=self.feed.retention_count, ban_time=5.0, ban_max=10.0)
        network = MemoryNetwork(seed, config=config, latency=self.feed.latency)
        StepBudget(network, limit=30_000)
        return network

    def begin(self) -> None:
        self.recorded.add(self.hub)
        Deferred.fromCoroutine(self.record(self.hub))
        self.stop_feed = self.feed.start(self.network.world, lambda: self.hub.broadcast(0, "entry"))
        visitor = self.new_node()
        self.network.advance(3)
        while visitor not in self.recorded:
            self.send([visitor])
        self.network.advance(1)
        self.network.kill(visitor)
        self.network.advance(self.feed.cover + 2)
        super().begin()

    def finish(self) -> None:
        for subject in [*self.repairs]:
            self.repair(subject)
        while len(self.archives) < self.feed_rng.choice([1, 2, 2]):
            self.add_archive()
        # "A hole needs the response of every archive", and a new one first copies the others.
        self.network.advance(REDISCOVERY)
        world, limit = self.network.world, feeds.catch_up_limit(LAN)
        if not world.run_until(lambda: not any(each.writer.is_filling for each in self.archives), 2 * limit):
            self.violations.append("stall: beside a feed, an archive does not finish copying the history")
        if len(self.archives) > 1 and self.feed_rng.random() < 0.7:
            self.slow_down_archive()
            limit = SLOW_LIMIT
        newest = partial(self.newest, self.unprocessed())
        self.violations += feeds.wait_until_live(world, limit, newest)
        self.stop_feed()
        super().finish()

    def slow_down_archive(self) -> None:
        """Make one replica slow, and let the indexer start again without offsets. It then meets every hole."""
        self.note("slow replica")
        self.feed_rng.choice(self.archives).delay = SLOW_QUERY
        self.network.kill(self.indexer.node)
        self.network.advance(1)
        self.indexer.items.clear()
        self.indexer.offsets.clear()
        self.witnesses.clear()
        self.start_indexer(self.restart(self.indexer.node, start=False))

    def newest(self, backlog: set[BundlePosition]) -> dict[str, float]:
        """Return until when the indexer has processed the feed and the backlog of all senders."""
        due = (messages[-1] for each, messages in self.sent.items() if each in backlog or each[0] == self.hub.peer)
        times = [each.time for each in due if self.indexer.offsets.get(each.stream, 0) < each.offset]
        return {"the indexer": min(times, default=self.network.world.now)}


def run_seed(seed: int, feed: feeds.Feed | None = None) -> Run:
    """Play one seed. Its pages are small, unless they have to outpace a feed."""
    page_bytes = page_server.PAGE_BYTES
    page_server.PAGE_BYTES = 2_000 if feed is None else page_bytes
    run = Run(seed) if feed is None else FeedRun(seed, feed)
    try:
        run.play()
    except Exception:  # noqa: BLE001  # reported with its seed
        run.violations.append(traceback.format_exc())
    finally:
        page_server.PAGE_BYTES = page_bytes
        run.close()
    return run


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=1_000)
    parser.add_argument("--feeds", action="store_true", help=feeds.FEEDS_HELP)
    parser.add_argument("--verbose", action="store_true", help="print the schedule of each failed seed")
    options = parser.parse_args()
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    counts, failed = Counter[str](), 0
    number = 0
    for number, (seed, feed) in enumerate(feeds.select_runs(options.first, options.seeds, options.feeds), 1):
        run, command = run_seed(seed, feed), command_for(MODULE, seed, feed=feed)
        counts += run.counts
        if run.violations and not known_failures.report(MODULE, run.violations, command):
            failed += 1
            print(f"seed {seed}: {run.violations[0]}\n  to reproduce: {command} --verbose", flush=True)
            if options.verbose:
                print(*run.violations[1:], ", ".join(run.schedule), *run.indexer.errors[-3:], sep="\n")
        if number % 20 == 0:
            print(f"{number} runs up to seed {seed}, {failed} failed", flush=True)
    print(f"{options.seeds} seeds in {number} runs, {failed} failed")
    print(", ".join(f"{name}: {count:,}" for name, count in sorted(counts.items())))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
