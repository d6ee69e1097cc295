"""Lists the areas. As a program, runs one trial in the current directory.

python -m tests.bench.operations.areas AREA ours|rival SCALE SEED FILE
"""

import contextlib
import sys
from collections.abc import Callable

import attrs

from tests.bench.operations import (
    archiving,
    consuming,
    copying,
    dictionaries,
    posting,
    reading,
    returning,
    sending,
    startup,
    values,
)
from tests.bench.operations.trial import Trial


@attrs.frozen
class Area:
    """Rows that share a set-up, and the same rows for the tool that a user would pick instead."""

    measure: Callable[[Trial], None]
    measure_rival: Callable[[Trial], None] | None = None
    rival: str = ""


AREAS = {
    "dict": Area(dictionaries.measure, dictionaries.measure_rival, "Redis"),
    "interfaces": Area(dictionaries.measure_async, dictionaries.measure_async_rival, "Redis"),
    "open": Area(dictionaries.measure_opening, dictionaries.measure_opening_rival, "Redis"),
    "log": Area(reading.measure, reading.measure_rival, "JetStream"),
    "http": Area(sending.measure_http, sending.measure_http_rival, "Redis"),
    "send": Area(sending.measure_lines, sending.measure_lines_rival, "Redis"),
    "start": Area(startup.measure, startup.measure_rival, "a redis-py script"),
    "archive": Area(archiving.measure, archiving.measure_rival, "sqlite3 alone"),
    "values": Area(values.measure, values.measure_rival, "NATS or PyNaCl"),
    "consumers": Area(consuming.measure_consumers),
    "spool": Area(consuming.measure_spool),
    "posts": Area(posting.measure),
    "folder": Area(copying.measure, copying.measure_rival, "rsync"),
    "resume": Area(returning.measure),
}


def main(area: str, side: str, scale: str, seed: str, path: str) -> None:
    """Run a trial, and write its figures to `path` as lines of JSON."""
    measure = AREAS[area].measure_rival if side == "rival" else AREAS[area].measure
    with open(path, "w", encoding="utf-8") as output, contextlib.ExitStack() as stack:
        measure(Trial(float(scale), int(seed), stack, output))


if __name__ == "__main__":
    main(*sys.argv[1:])
