"""What the fuzzers share for seeds with a *feed*: a writer that never pauses, beside logs that are full.

Some faults end when the traffic does, because a full log then stops dropping bundles. Such a seed therefore checks
its peers before it stops the feed.

"Catching up beside full logs" in delivery.md bounds the time until a peer is live. These details complete it:

- A reply that waits for another sender's gap can add another such period, if the logs drop the messages after it
  meanwhile.
- A sender whose only neighbour is catching up waits for it (`nodes.outbox`).
- The bound needs logs that cover more time than the gap timeout. With shorter ones, peers that are behind can keep
  displacing each other among the sender's neighbours, and get one gap after another.

Full logs keep dropping messages during the catch-up, so the gap also includes:

- what the logs drop while the peer searches for a holder, for the gap timeout;
- a second or two of messages that were about to expire, because the peer requests a message that will still be there
  when its request arrives;
- expiring messages that only another peer has caught, if that peer has passed a gap in the same stream up to a second
  earlier;
- what the logs drop in a few more seconds, if a faulty neighbour offers earlier messages and does not send them.
"""

import itertools
import random
from collections.abc import Callable, Iterator, Mapping

import attrs

from twisted_p2p.core.config import Config
from twisted_p2p.sim.world import World

FEED_SHARE = 0.25
"""The share of a fuzzer's seeds that have a second plan, with a feed."""
CATCH_UP_FACTOR = 3
"""The gap timeouts within which a peer must be live. See "Catching up beside full logs" in delivery.md."""
MAX_LAG, STEADY_TIME = 4.0, 10.0
"""A peer is *live* once the newest message that it has is at most `MAX_LAG` seconds old, for `STEADY_TIME` seconds."""
FEEDS_HELP = "run only the plans with full logs and a steady feed, which a quarter of the seeds have"


@attrs.frozen
class Feed:
    """A feed of `rate` bundles per second, of which a log holds `cover` seconds.

    The logs outlast the search for a gap, and drop about one bundle in each round trip, or more.
    """

    rate: float
    cover: float
    latency: tuple[float, float]

    @property
    def retention_count(self) -> int:
        """The bundles that a log holds."""
        return round(self.rate * self.cover)

    def start(self, world: World, write: Callable[[], object]) -> Callable[[], None]:
        """Call `write` at the feed's rate, and return the function that ends that."""
        is_running = True

        def tick() -> None:
            if is_running:
                world.callLater(1 / self.rate, tick)
                write()

        def stop() -> None:
            nonlocal is_running
            is_running = False

        world.callLater(0, tick)
        return stop


def draw_feed(seed: int) -> Feed | None:
    """Return the feed of a seed, if it has one. The draw has its own generator, so it changes no other."""
    rng = random.Random(f"steady feed {seed}")
    if rng.random() >= FEED_SHARE:
        return None
    rate, latency = rng.choice(((6, (0.08, 0.12)), (6, (0.12, 0.18)), (12, (0.04, 0.06))))
    return Feed(rate, rng.choice((10, 25, 25, 30)), latency)


def select_runs(first: int, count: int, only_feeds: bool) -> Iterator[tuple[int, Feed | None]]:
    """Yield the runs of `count` seeds from `first` on. A seed with a feed runs without it, and then with it.

    Args:
        only_feeds: Skip the runs without a feed, and count only the other seeds.
    """
    for seed in itertools.islice((each for each in itertools.count(first) if not only_feeds or draw_feed(each)), count):
        if not only_feeds:
            yield seed, None
        if feed := draw_feed(seed):
            yield seed, feed


def catch_up_limit(config: Config) -> float:
    """Return the seconds within which a peer that has neighbours must be live."""
    return CATCH_UP_FACTOR * config.gap_patience


def count_hops(world: World, newest: Mapping[str, float]) -> int:
    """Return how many peers are behind, or 1. A peer fetches what each of them holds, and searches again after that.

    delivery.md: "Each other peer that is behind too, for example after a partition, can add another 60 s."
    """
    return max(1, sum(at < world.now - MAX_LAG for at in newest.values()))


def wait_until_live(world: World, limit: float, newest: Callable[[], Mapping[str, float]]) -> list[str]:
    """Run until all readers are live, and return a violation for each that is not within `limit` seconds.

    Args:
        newest: Returns, by a description of each reader, when its newest message was sent; 0 if it has none.
    """
    began = since = world.now
    while world.now < since + STEADY_TIME:
        world.run(0.5)
        if behind := {reader: at for reader, at in newest().items() if at < world.now - MAX_LAG}:
            since = world.now
            if since > began + limit:
                lags = {
                    reader: f"is {since - at:.0f} s behind" if at else "has nothing" for reader, at in behind.items()
                }
                return [f"stall: after {limit:g} s beside a feed, {reader} {lag}" for reader, lag in lags.items()]
    return []
