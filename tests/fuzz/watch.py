"""Runs fuzz inputs, and monitors their CPU time, memory growth and failures."""

import contextlib
import hashlib
import signal
import sys
import time
import traceback
from collections.abc import Iterator
from pathlib import Path
from types import FrameType

import attrs
import psutil

from tests.fuzz.targets import Target

MAX_CPU_SECONDS = 10.0
"""The maximum CPU seconds per input."""
MAX_GROWTH_MIB = 128.0
"""The maximum memory growth in MiB after the first tenth of the runs. More is a finding."""


class TooSlow(Exception):
    """An input exceeded the CPU time limit."""


def resident() -> float:
    """Return the resident memory of this process, in MiB."""
    return psutil.Process().memory_info().rss / 2**20


def peak_resident() -> float:
    """Return the highest resident memory of this process so far, in MiB."""
    if sys.platform == "win32":
        return psutil.Process().memory_info().peak_wset / 2**20
    import resource

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)


@contextlib.contextmanager
def cpu_limit() -> Iterator[None]:
    """Raise TooSlow in code that takes more than MAX_CPU_SECONDS. Windows has no CPU timer, and so no limit."""
    if sys.platform == "win32":
        yield
        return
    signal.signal(signal.SIGPROF, _on_timeout)
    signal.setitimer(signal.ITIMER_PROF, MAX_CPU_SECONDS)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)


def _on_timeout(number: int, frame: FrameType | None) -> None:
    raise TooSlow(f"more than {MAX_CPU_SECONDS:g} s of CPU")


@attrs.define(eq=False)
class FuzzRunner:
    """Runs and counts inputs. `found` is the path of the saved failing input, if there is one."""

    target: Target
    runs: int
    folder: Path
    done: int = 0
    found: Path | None = None
    _began: float = attrs.field(factory=time.monotonic)
    _early: float | None = None
    _last_report_at: float = attrs.field(factory=time.monotonic)

    def run(self, data: bytes) -> bool:
        """Run one input, and return whether to continue."""
        try:
            with cpu_limit():
                self.target.call(data)
        except Exception:  # noqa: BLE001  # any exception is a finding
            self._save_finding(data)
        self.done += 1
        if self._early is None and self.done * 10 >= self.runs:
            self._early = resident()
        if time.monotonic() - self._last_report_at > 60:
            self._last_report_at = time.monotonic()
            print(self.summary(), flush=True)
        return self.found is None and self.done < self.runs

    def _save_finding(self, data: bytes) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        self.found = self.folder / f"{self.target.name}-{hashlib.sha256(data).hexdigest()[:12]}"
        self.found.write_bytes(data)
        traceback.print_exc()
        print(f"Found a failure after {self.done} runs; the input is in {self.found}.")
        print(f"To replay it: python -m tests.fuzz {self.target.name} --replay {self.found}", flush=True)

    @property
    def growth(self) -> float:
        """The memory growth in MiB since the first tenth of the runs."""
        return 0.0 if self._early is None else resident() - self._early

    def summary(self) -> str:
        """Return a line with the number of runs, their rate, and the memory use."""
        rate = self.done / max(1e-9, time.monotonic() - self._began)
        peak = peak_resident()
        return (
            f"{self.target.name}: {self.done} runs, {rate:.0f}/s, peak RSS {peak:.0f} MiB, {self.growth:+.1f} MiB "
            "since the first tenth of the runs"
        )

    def end(self) -> int:
        """Print the summary, and return the exit code."""
        print(self.summary(), flush=True)
        if self.found is None and self.growth > MAX_GROWTH_MIB:
            print(f"Memory grew by more than {MAX_GROWTH_MIB:g} MiB.", flush=True)
            return 1
        return 1 if self.found else 0
