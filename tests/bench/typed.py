"""Measure the CPU time of broadcasting typed values, optionally beside another version, in about a minute.

    python -m tests.bench.typed [--before VERSION] [--after .] [--rounds 15]

Each version has one process with a `Node` on a `MemoryNetwork`, and the two take turns. Only the `broadcast` calls are
timed, which encode the value and queue it: the log, the links and the receivers would add the same time to both sides.
With `--before`, the command exits with 1 if the median of the rounds' ratios exceeds the limit for a pydantic model.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import datetime
import decimal
import gc
import os
import subprocess
import sys
import tempfile
import time
import uuid
import warnings
from pathlib import Path
from statistics import median
from typing import Any

import pydantic

MAX_RATIO = 1.5
CALLS = 256
"""The broadcasts per round, so that each round has one sampled round trip."""


class Reading(pydantic.BaseModel):
    sensor: str = "kitchen"
    level: float = 21.5
    count: int = 7


class Item(pydantic.BaseModel):
    name: str = "tea"
    quantity: int = 2
    price: decimal.Decimal = decimal.Decimal("3.50")


class Order(pydantic.BaseModel):
    key: uuid.UUID = uuid.UUID(int=7)
    created: datetime.datetime = datetime.datetime(2026, 1, 2, 3, 4, 5, 6, datetime.timezone.utc)
    tags: list[str] = ["gift", "urgent"]
    items: list[Item]


class Series(pydantic.BaseModel):
    levels: list[float]


class Photo(pydantic.BaseModel):
    name: str = "cat"
    data: bytes = bytes(range(256)) * 16


class Album(Order):
    photos: list[Photo]


class Event(pydantic.BaseModel):
    details: dict[str, Any]


class Account(pydantic.BaseModel):
    name: str = "Ann"
    email: str = "ann@example.org"

    @pydantic.field_validator("name", "email")
    @classmethod
    def trimmed(cls, text: str) -> str:
        return text.strip()


@dataclasses.dataclass
class PlainReading:
    sensor: str = "kitchen"
    level: float = 21.5
    count: int = 7


VALUES: dict[str, Any] = {
    "model, 3 fields": Reading(),
    "model, validators": Account(),
    "model, 3 nested models": Order(items=[Item() for _ in range(3)]),
    "model, 100 nested models": Order(items=[Item() for _ in range(100)]),
    "model, 1,000 floats": Series(levels=[number / 7 for number in range(1000)]),
    "model, 4 KiB of bytes": Photo(),
    "model, 3 nested models and 3 with bytes": Album(
        items=[Item()] * 3, photos=[Photo(data=b"abcd") for _ in range(3)]
    ),
    "model, 50 nested models with bytes": Album(items=[], photos=[Photo(data=b"abcd") for _ in range(50)]),
    "model, 50 untyped dicts": Event(details={str(key): {"name": "tea", "sizes": [1, 2]} for key in range(50)}),
    "model, unvalidated update": Order(items=[]).model_copy(update={"items": [Item().model_dump()]}),
    "list of 20 models": [Reading() for _ in range(20)],
    "model as a pydantic dataclass, 3 fields": pydantic.dataclasses.dataclass(PlainReading)(),
    "dataclass, 3 fields": PlainReading(),
    "dict, 3 keys": Reading().model_dump(),
}


def serve() -> None:
    """Broadcast the value that each line of stdin names, and print the CPU microseconds per call."""
    from twisted_p2p.testing import MemoryNetwork

    warnings.simplefilter("ignore")  # pydantic warns of the unvalidated update
    for line in sys.stdin:
        node, value = MemoryNetwork().node(), VALUES[line.strip()]
        gc.collect()
        started = time.process_time()
        for _ in range(CALLS):
            node.broadcast(value)
        print((time.process_time() - started) / CALLS * 1e6, flush=True)


def measure(worker: Any, name: str) -> float:
    """Let a worker run one round."""
    print(name, file=worker.stdin, flush=True)
    return float(worker.stdout.readline())


def main() -> int:
    """Print the table, and return the exit code."""
    from tests.bench.meters import machine
    from tests.bench.versions import checkout

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--before", help="a release, checkout or commit to compare with")
    parser.add_argument("--after", default=".", help="a release, checkout or commit")
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    head = ["value", "before, µs", "after, µs", "ratio (range)"] if options.before else ["value", "µs"]
    worst = 0.0
    if sys.platform == "linux":  # the speed of two virtual cores can differ by half
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        workers = []
        for side, version in enumerate(filter(None, (options.before, options.after))):
            tree = checkout(version, Path(folder, str(side)))
            command = [sys.executable, "-c", f"import runpy; runpy.run_path({__file__!r}, run_name='worker')"]
            pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
            environment = os.environ | {"PYTHONPATH": tree}
            workers.append(stack.enter_context(subprocess.Popen(command, cwd=tree, env=environment, **pipes)))
        print(f"| {' | '.join(head)} |", "|---" * len(head) + "|", sep="\n")
        for name in VALUES:
            # The first round compiles the classes.
            rounds = [[measure(worker, name) for worker in workers] for _ in range(options.rounds + 1)][1:]
            cells = [name, *(f"{median(times):.1f}" for times in zip(*rounds, strict=True))]
            if options.before:
                ratios = sorted(new / old for old, new in rounds)
                cells.append(f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")
                worst = max(worst, median(ratios) if "model" in name else 0.0)
            print(f"| {' | '.join(cells)} |")
    method = f"{options.rounds} rounds, pydantic {pydantic.VERSION}, {machine()}."
    print(f"\n{method}" + (f" Highest ratio of a model: {worst:.2f}; limit: {MAX_RATIO}." if options.before else ""))
    return 0 if worst <= MAX_RATIO else 1


if __name__ == "__main__":
    sys.exit(main())
elif __name__ == "worker":
    serve()
