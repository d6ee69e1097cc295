"""The conditions that broadcasts and transfers have in common: lines, delay, jitter, queue discipline and NAT.

A seed draws these conditions:

- Lines: 1, 10 or 100 Mbit/s, ADSL, cable, or two mixtures.
- Delay: 1 to 150 ms one way, plus a jitter of up to 2, 20 or 50 %.
- Router queue: FIFO or fair queueing.
- NAT: None, or 60 % of the hosts behind NATs that allow hole punching or need relays.
"""

import random

import attrs

from tests.sim.swarm_cases import KBIT, Line
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

ADSL, CABLE = Line(1000, 16_000), Line(10_000, 100_000)
LINES = {
    "1M": [Line(1000)],
    "10M": [Line(10_000)],
    "100M": [Line(100_000)],
    "adsl": [ADSL],
    "cable": [CABLE],
    "mixed": [Line(100_000), Line(50_000), CABLE, ADSL, ADSL],
    "few-slow": [Line(50_000)] * 4 + [ADSL],
}
"""The kinds of networks. Each host's line is drawn from the list."""
NAT_POLICIES = {"punchable": NatPortPolicy.KEEPS, "symmetric": NatPortPolicy.DRAWS}
"""Two hosts behind symmetric NATs cannot punch a hole, and need a relay."""
NAT_SHARE = 0.6


@attrs.frozen
class Environment:
    """The network between the hosts.

    Attributes:
        lines: A key of `LINES`.
        delay: The least one-way delay in seconds.
        jitter: The fraction of `delay` by which a packet may take longer.
        queue: "fifo" or "fair", in all routers.
        nat: "none", or the key of `NAT_POLICIES` for `NAT_SHARE` of the hosts. The first host is always public.
    """

    lines: str = "10M"
    delay: float = 0.025
    jitter: float = 0.02
    queue: str = "fifo"
    nat: str = "none"

    @classmethod
    def draw(cls, rng: random.Random) -> Environment:
        """Return a random environment."""
        return cls(
            lines=rng.choice([*LINES]),
            delay=rng.choice([0.001, 0.01, 0.025, 0.075, 0.15]),
            jitter=rng.choice([0.02, 0.02, 0.2, 0.5]),
            queue=rng.choice(["fifo", "fifo", "fair"]),
            nat=rng.choice(["none"] * 4 + [*NAT_POLICIES]),
        )

    @property
    def latency(self) -> tuple[float, float]:
        """The least and the greatest one-way delay in seconds."""
        return self.delay, self.delay * (1 + self.jitter)

    def draw_lines(self, seed: int, count: int) -> list[Line]:
        """Return the lines of `count` hosts."""
        return random.Random(f"lines {seed}").choices(LINES[self.lines], k=count)

    def make_world[WorldT: World](self, world_class: type[WorldT], seed: int) -> WorldT:
        """Return a world without peers."""
        at_home = NAT_SHARE if self.nat in NAT_POLICIES else 0.0
        world = world_class(seed, network="p2p", latency=self.latency, at_home=at_home)
        world.routers.usual = NAT_POLICIES.get(self.nat, NatPortPolicy.KEEPS)
        return world

    def shape(self, world: World, host: SimPeer, line: Line) -> None:
        """Give a host its line and its router's queue."""
        world.shape(host, line.up * KBIT, line.down * KBIT, is_fair=self.queue == "fair")


def describe(case: object) -> str:
    """Return the fields of a case and of its environment, on one line."""
    fields = attrs.asdict(case)
    fields |= fields.pop("environment")
    return " ".join(f"{name}={value}" for name, value in fields.items() if value)
