"""Checks that neighbours accept whatever a peer sends, if its application uses values at the documented limits.

Each seed uses one feature of `limit_cases` through the public API, with the largest values that it accepts, and with
text that grows when it is normalised or escaped. The peers have different settings, and are public, behind symmetric
NAT, cut off from each other, or beside a released core. The feature must work, and no peer may log an error,
withhold or reject a frame, or ban another peer. `tests/sim/long_limits.py` plays each feature once.
"""

import argparse
import random
import sys
import tempfile
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from twisted.logger import LogLevel, formatEvent, globalLogBeginner, globalLogPublisher
from twisted.python.monkey import MonkeyPatcher

from tests.seeding.sources import seeded
from tests.sim.limit_cases import FEATURES, SETTINGS, TOPOLOGIES, LimitScene, dictionaries
from twisted_p2p.core.actions import Actions, Hangup, Reason
from twisted_p2p.core.trunks.trunk import Trunk
from twisted_p2p.nodes.pull.jobs import BadReply
from twisted_p2p.sim.peer import SimPeer

_VIOLATIONS = Reason.BAD_FRAME, Reason.BAD_SIGNATURE, Reason.LINE_TOO_LONG, Reason.FLOODING, Reason.ASKS_AGAIN


@contextmanager
def _recording_rejections(found: list[str]) -> Iterator[None]:
    """Record logged errors, and the rejections that a retry would hide from the feature."""
    perform, on_frame = SimPeer._perform, Trunk._on_frame

    def checked_perform(peer: SimPeer, actions: Actions) -> None:
        closed = (each for each in actions if isinstance(each, Hangup) and each.reason in _VIOLATIONS)
        found.extend(f"a link was closed as {each.reason.value}" for each in closed)
        if peer.core.turn.counts["frames_withheld"]:
            found.append("an invalid frame was withheld")
        perform(peer, actions)

    def checked_frame(trunk: Trunk, kind: int, *fields: Any) -> bool:
        if not (is_valid := on_frame(trunk, kind, *fields)):
            found.append(f"a trunk frame of type {kind} was rejected")
        return is_valid

    def on_bad_reply(error: BadReply, *args: object) -> None:
        found.append(f"a reply was rejected: {args}"[:300])
        Exception.__init__(error, *args)

    def on_log(event: dict[str, Any]) -> None:
        if event["log_level"] in (LogLevel.error, LogLevel.critical):
            found.append(f"logged: {formatEvent(event)} {event.get('log_failure', '')}"[:300])

    patches = (SimPeer, "_perform", checked_perform), (Trunk, "_on_frame", checked_frame)
    globalLogPublisher.addObserver(on_log)
    try:
        with MonkeyPatcher(*patches, (BadReply, "__init__", on_bad_reply)):
            yield
    finally:
        globalLogPublisher.removeObserver(on_log)


def play(seed: int) -> tuple[str, list[str]]:
    """Return the description of a seed's case, and its violations."""
    rng, feature, found = random.Random(seed), FEATURES[seed % len(FEATURES)], list[str]()
    topology, settings = rng.choice(TOPOLOGIES), rng.choices([*SETTINGS], k=3)
    if feature is dictionaries:
        topology = topology.removesuffix(" and old")  # A bare core never responds, so no copy would be complete.
    with tempfile.TemporaryDirectory() as folder, seeded(f"limits {seed}"), _recording_rejections(found):
        try:
            scene = LimitScene(rng.getrandbits(32), topology, settings, Path(folder))
            feature(scene)
            scene.world.run(10)
            peers = (peer for world in (scene.world, *scene.world.groups.values()) for peer in world.peers)
            found += (f"a peer was banned for {ban.reason}" for peer in peers for ban in peer.banned)
        except Exception as error:  # noqa: BLE001  # reported, so that the remaining seeds still run
            lines = [each.lineno for each in traceback.extract_tb(error.__traceback__) if each.name == feature.__name__]
            found.append(f"limit_cases.py, line {lines}: {error!r}"[:300])
    return f"{feature.__name__}, {topology}, {settings}", [*dict.fromkeys(found)]


def failing_seeds(seeds: Sequence[int]) -> list[int]:
    """Run these seeds, and print the case of each one that fails."""
    failed = []
    for seed in seeds:
        case, violations = play(seed)
        if violations:
            failed.append(seed)
            command = f"to reproduce: python -m tests.sim.limit_fuzz --first {seed} --seeds 1"
            print(f"seed {seed}: {case}", *violations[:4], command, sep="\n  ", flush=True)
    return failed


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line, and return the exit code."""
    names = [feature.__name__ for feature in FEATURES]
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.limit_fuzz", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=200, help="number of cases to run (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--features", nargs="+", choices=names, default=names, help="skip the seeds of the others")
    options = parser.parse_args(argv)
    globalLogBeginner.beginLoggingTo([lambda event: None], redirectStandardIO=False)
    seeds = range(options.first, options.first + options.seeds)
    selected = [seed for seed in seeds if names[seed % len(names)] in options.features]
    failed = failing_seeds(selected)
    print(f"{len(selected)} seeds starting at {options.first}: {len(failed)} violate the contract.")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
