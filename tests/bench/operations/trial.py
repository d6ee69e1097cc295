"""Measures the rows of one area, for one version or rival and at one size."""

import contextlib
import gc
import json
import resource
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, TextIO

import attrs
import psutil

from tests.bench.meters import process_seconds, written_bytes
from tests.bench.operations.inputs import MARK, Inputs
from twisted_p2p import Gap

CPU, WALL, WRITTEN = "CPU µs", "wall µs", "bytes written"
TIMEOUT = 170.0
"""Seconds that one wait may take."""
POLL_SECONDS = 0.05


@attrs.frozen
class Figure:
    """One measurement.

    Attributes:
        size: The number of items that the operation handles, or that are stored beside it.
        value: None if this version lacks the operation.
    """

    operation: str
    unit: str
    size: int
    value: float | None


def children_seconds() -> float:
    """Return the CPU seconds of all descendants of this process, running or finished."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    total = usage.ru_utime + usage.ru_stime
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess, OSError):  # it has just ended
            times = child.cpu_times()
            total += process_seconds(child.pid) + times.children_user + times.children_system
    return total


def take(items: Iterable[Any], count: int) -> None:
    """Consume `count` items, and fail if there are fewer, or if one is a gap."""
    found = sum(type(item) is not Gap for item in islice(items, count))
    assert found == count, f"Only {found:,} of {count:,} items arrived."


class Trial:
    """The inputs, resources and meters of an area. Writes each figure at once, so that it survives a later failure.

    Attributes:
        stack: Stops the area's peers and servers at the end.
    """

    def __init__(self, scale: float, seed: int, stack: contextlib.ExitStack, output: TextIO) -> None:
        self.inputs, self.stack = Inputs(seed), stack
        self._scale, self._output = scale, output
        self._unmetered_seconds = 0.0
        self._costs: dict[str, float] = {}

    def scaled(self, count: int) -> int:
        """Return the size to use for an input whose full size is `count`."""
        return max(1, round(count * self._scale))

    def report(self, operation: str, unit: str, size: int, value: float | None) -> None:
        """Write a figure."""
        print(json.dumps(attrs.asdict(Figure(operation, unit, size, value))), file=self._output, flush=True)

    def reuse(self, measured: str, *operations: str) -> None:
        """Report a rival's nearest operation for those that it has no counterpart of."""
        for operation in operations:
            self.report(operation, CPU, 0, self._costs[measured])

    @contextlib.contextmanager
    def timed(self, operation: str, count: int, *units: str, beside: int | None = None) -> Iterator[None]:
        """Report the CPU time of all processes per item, for a block that handles `count` items.

        Args:
            units: Further figures to report: WALL, or WRITTEN for this process's writes.
            beside: The size to report, if that is the amount of stored data instead of `count`.
        """
        gc.collect()
        children = children_seconds()  # Listing processes is slow, so it is outside this process's own interval.
        written, began, own = written_bytes(), time.monotonic(), self._own_seconds()
        yield
        own, wall, written = self._own_seconds() - own, time.monotonic() - began, written_bytes() - written
        totals = {CPU: (own + children_seconds() - children) * 1e6, WALL: wall * 1e6, WRITTEN: written}
        self._costs[operation] = totals[CPU] / count
        for unit in CPU, *units:
            self.report(operation, unit, beside or count, totals[unit] / count)

    def _own_seconds(self) -> float:
        return time.process_time() - self._unmetered_seconds

    @contextlib.contextmanager
    def _unmetered(self) -> Iterator[None]:
        began = time.thread_time()
        yield
        self._unmetered_seconds += time.thread_time() - began

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Poll a condition. The calling thread's CPU time does not count meanwhile."""
        deadline = time.monotonic() + TIMEOUT
        with self._unmetered():
            while not condition():
                if time.monotonic() > deadline:
                    raise TimeoutError(f"Timed out waiting for {what}.")
                time.sleep(POLL_SECONDS)

    def read_items(self, read: Callable[[int], bytes], count: int, *, is_file: bool = False) -> None:
        """Read output until it has contained `count` records or lines. The calling thread's CPU time does not count.

        Args:
            is_file: Whether more data may follow an empty read.
        """
        mark, tail, deadline = MARK.encode(), b"", time.monotonic() + TIMEOUT
        with self._unmetered():
            while count > 0:
                data = read(1 << 20)
                assert (data or is_file) and time.monotonic() < deadline, f"{count:,} items are missing."
                if not data:
                    time.sleep(POLL_SECONDS)
                data = tail + data
                count -= data.count(mark)
                tail = data[1 - len(mark) :]
