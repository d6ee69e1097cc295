"""Compares the broadcasts of one version with those of pinned releases."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from math import inf
from pathlib import Path
from statistics import median

from tests.sim.conditions import broadcasts
from tests.sim.conditions.broadcasts import BroadcastCase
from tests.sim.conditions.verdicts import CaseFailed, Finding, Verdict
from tests.sim.conditions.versions import CHECKOUT

FACTOR, FAR_FACTOR, SLACK = 1.3, 2.0, 0.1
"""A time is worse, or far worse, if it exceeds that multiple of the reference by more than `SLACK` seconds."""
PERCENT_WORSE = 1
SAMPLES = 1, 3, 5, 15
"""The numbers of networks after which a case is judged. Versions form different overlays from one seed, and the times
of one version can differ by a factor of five between overlays, so a few networks can mislead.
"""
SEED_STRIDE = 5
"""The first network of a case has this multiple of its seed."""
ROOT = Path(__file__).resolve().parents[3]
MODEL = (
    "twisted_p2p/sim/*.py",
    "twisted_p2p/store/log/*.py",
    "twisted_p2p/core/actions.py",
    "twisted_p2p/core/wire/*.py",
    "tests/sim/conditions/*.py",
    "tests/sim/release_fuzz.py",
    "tests/released/*/code.tar.xz",
)
"""The files that the time of a pinned release depends on."""

Measure = Callable[[BroadcastCase, int, str], float]


def judge(seconds: float, reference: float) -> Verdict:
    """Return the verdict on a time."""
    if seconds > FAR_FACTOR * reference + SLACK:
        return Verdict.FAR_WORSE
    if seconds > FACTOR * reference + SLACK:
        return Verdict.WORSE
    return Verdict.BETTER if reference > FACTOR * seconds + SLACK else Verdict.LEVEL


def compare(
    case: BroadcastCase, seed: int, version: str, releases: Sequence[str], measure: Measure = broadcasts.measure
) -> Finding:
    """Compare a version with the best of the releases, by the median of their networks.

    The comparison ends with the first of the `SAMPLES` in which the version is not worse, or else with the last.
    """
    ours = list[float]()
    theirs = {release: list[float]() for release in releases}
    first = seed * SEED_STRIDE
    for count, network in enumerate(range(first, first + SAMPLES[-1]), 1):
        try:
            ours.append(measure(case, network, version))
        except CaseFailed as failure:
            return Finding(Verdict.FAILED, str(failure))
        for release, times in theirs.items():
            try:
                times.append(measure(case, network, release))
            except CaseFailed:
                times.append(inf)
        verdict = judge(median(ours), min(map(median, theirs.values())))
        if count in SAMPLES and not verdict.is_bad:
            break
    references = ", ".join(f"{median(times):.2f} ({release})" for release, times in theirs.items())
    return Finding(verdict, f"{median(ours):.2f} s against {references}, in {len(ours)} of {SAMPLES[-1]} networks")


@cache
def _model_digest(root: Path) -> bytes:
    digest = hashlib.sha256(sys.version.encode())
    for pattern in MODEL:
        for path in sorted(root.glob(pattern)):
            digest.update(path.read_bytes())
    return digest.digest()


def with_cache(folder: Path, measure: Measure = broadcasts.measure, root: Path = ROOT) -> Measure:
    """Return a `measure` that keeps the times of pinned releases in a folder, until the `MODEL` in `root` changes."""
    folder.mkdir(parents=True, exist_ok=True)

    def measure_once(case: BroadcastCase, seed: int, version: str) -> float:
        if version == CHECKOUT:
            return measure(case, seed, version)
        path = folder / hashlib.sha256(_model_digest(root) + repr((case, seed, version)).encode()).hexdigest()
        with suppress(FileNotFoundError, ValueError):  # An interrupted run may have left an empty file.
            return float(path.read_bytes())
        seconds = measure(case, seed, version)
        path.write_bytes(repr(seconds).encode())
        return seconds

    return measure_once
