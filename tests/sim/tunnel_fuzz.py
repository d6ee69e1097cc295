"""Takes the ends of a tunnel connection offline in every way that the simulator knows.

A plan takes either end of a connection offline for up to 100 s: silently, without a route, without an address, behind a
router that sends ICMP errors or resets, and behind a login page. It draws two or three peers, the profile, the NAT,
idle and busy programs, and a return to the same or another network. The connection must survive, deliver every byte
within 30 s of the return, and be reset after a kill.
"""

import argparse
import logging
import random
import sys
import traceback
from collections.abc import Sequence

import attrs
from twisted.internet.error import ConnectionLost
from twisted.internet.protocol import Factory

from tests import withheld
from tests.nodes.tunnels.case import Recorder
from tests.sim.group_hosts import HostWorld
from twisted_p2p import LAN, METERED, WAN, TunnelClientEndpoint, TunnelServerEndpoint
from twisted_p2p.core.trunks.resumption import RECONNECT_TIME
from twisted_p2p.core.trunks.trunk import MAX_KEEPALIVE_INTERVAL, TUNNEL_SILENCE_TIMEOUT
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.sim.outages import Outage, OutageKind

PROFILES = {"lan": LAN, "wan": WAN, "metered": METERED}
CLIENT, SERVER = 0, 1
RECOVERY_TIME = 30.0
"""The seconds after an outage within which data must flow again."""
IDLE_TIME = 65.0
"""The seconds without data after which a trunk has its rare keepalives."""


@attrs.frozen
class Step:
    """One outage. `moves` ends it in another network. `writers` are the ends that write every second meanwhile."""

    end: int
    kind: OutageKind
    seconds: float
    moves: bool = False
    writers: tuple[int, ...] = ()
    pause_before: float = 2.0


@attrs.frozen
class Plan:
    """A network and its outages. `public_end` has a public address; if it is None, a third peer is the relay."""

    steps: tuple[Step, ...]
    profile: str = "wan"
    public_end: int | None = None
    nat: NatPortPolicy = NatPortPolicy.KEEPS
    killed_end: int | None = None
    seed: int = 0


def generate_plan(seed: int) -> Plan:
    rng = random.Random(f"tunnel {seed}")
    public_end = rng.choice((None, None, CLIENT, SERVER))

    def draw_step() -> Step:
        end = rng.choice((CLIENT, SERVER))
        return Step(
            end,
            rng.choice([*OutageKind]),
            seconds=round(rng.uniform(1, rng.choice((30, 100))), 1),
            moves=end != public_end and rng.random() < 0.5,
            writers=rng.choice(((), (), (CLIENT,), (SERVER,), (CLIENT, SERVER))),
            pause_before=round(rng.choice((0, IDLE_TIME)) + rng.uniform(0, 10), 1),
        )

    return Plan(
        tuple(draw_step() for _ in range(rng.choice((1, 1, 2)))),
        rng.choice([*PROFILES]),
        public_end,
        rng.choice((NatPortPolicy.KEEPS, NatPortPolicy.DRAWS)),
        rng.choice((CLIENT, SERVER)) if rng.random() < 0.2 else None,
        seed,
    )


class Scene:
    """An open connection in the network of a plan. The lists are indexed by `CLIENT` and `SERVER`."""

    def __init__(self, plan: Plan) -> None:
        self.world = HostWorld(plan.seed, PROFILES[plan.profile], network="p2p", at_home=1.0)
        self.world.routers.usual = plan.nat
        public, *self.hosts = self.world.launch(3 if plan.public_end is None else 2)
        if plan.public_end is not None:
            self.hosts.insert(plan.public_end, public)
        self.world.run(15)
        self.programs, self._written, self._networks = (Recorder(), Recorder()), (bytearray(), bytearray()), 0
        client, server = self.hosts
        served = TunnelServerEndpoint(server.node, "db", allow=[client.peer])
        served.listen(Factory.forProtocol(lambda: self.programs[SERVER]))
        TunnelClientEndpoint(client.node, server.peer, "db").connect(Factory.forProtocol(lambda: self.programs[CLIENT]))
        assert self.world.run_until(lambda: self.programs[CLIENT].transport, 10), "the connection has not opened"

    def _write(self, end: int) -> None:
        data = b"%d " % len(self._written[end])
        self._written[end].extend(data)
        self.programs[end].transport.write(data)

    def _has_all_data(self) -> bool:
        return all(self.programs[1 - end].data == self._written[end] for end in (CLIENT, SERVER))

    def survive(self, step: Step) -> None:
        self.world.run(step.pause_before)
        outage, until = Outage(self.world, self.hosts[step.end], step.kind), self.world.now + step.seconds
        while self.world.now < until:
            for end in step.writers:
                self._write(end)
            self.world.run(min(1.0, until - self.world.now))
        if step.moves:
            self._networks += 1
            outage.end((f"192.168.{self._networks}.9", 5050), f"99.1.{self._networks}.1")
        else:
            outage.end()
        self._write(CLIENT), self._write(SERVER)
        has_recovered = self.world.run_until(self._has_all_data, RECOVERY_TIME)
        for name, program in zip(("client", "server"), self.programs, strict=True):
            assert program.end is None, f"the {name} was reset: {program.text}"
        assert has_recovered, f"the data has not arrived within {RECOVERY_TIME:g} s"

    def kill(self, end: int, seconds: float) -> None:
        self.hosts[end].kill()
        is_reset = self.world.run_until(lambda: self.programs[1 - end].end is ConnectionLost, seconds)
        assert is_reset, f"a kill has caused no reset within {seconds:g} s"


def play(plan: Plan) -> None:
    """Raise AssertionError if the connection violates its contract."""
    scene = Scene(plan)
    for step in plan.steps:
        scene.survive(step)
    if plan.killed_end is not None:
        scene.kill(plan.killed_end, MAX_KEEPALIVE_INTERVAL + TUNNEL_SILENCE_TIMEOUT + RECONNECT_TIME)


def failing_seeds(first: int, count: int) -> list[int]:
    """Run all seeds, and print the plan of each one that fails."""
    failed = []
    for seed in range(first, first + count):
        try:
            with withheld.forbidden():
                play(plan := generate_plan(seed))
        except Exception as error:  # noqa: BLE001  # reported, so that the remaining seeds still run
            failed.append(seed)
            cause = error if isinstance(error, AssertionError) else traceback.format_exc()
            command = f"python -m tests.sim.tunnel_fuzz --first {seed} --seeds 1"
            print(f"seed {seed}: {cause}\n  {plan}\n  to reproduce: {command}", flush=True)
    return failed


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.tunnel_fuzz",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=int, default=200, help="number of plans to run (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    options = parser.parse_args(argv)
    logging.disable(logging.WARNING)  # Each kill causes a warning.
    failed = failing_seeds(options.first, options.seeds)
    print(f"{options.seeds} seeds starting at {options.first}: {len(failed)} violate the contract.")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
