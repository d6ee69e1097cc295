"""Plays a case with two versions in the same networks, and compares their times."""

from collections.abc import Callable
from statistics import geometric_mean

from tests.sim.conditions.verdicts import MAX_SCORE, CaseFailed, Finding, Verdict, rank_score

FACTOR, SLACK = 1.3, 0.1
"""A case is slow while its mean time exceeds this multiple of the reference's by more than `SLACK` seconds."""
MAX_NETWORKS = 15

Measure = Callable[[int, str], float]
"""Takes the seed of a network and a version, and returns the seconds of one case. Raises CaseFailed."""


def _attempt(measure: Measure, network: int, version: str) -> float | CaseFailed:
    try:
        return measure(network, version)
    except CaseFailed as failure:
        return failure


def _is_slow(pairs: list[tuple[float, float]]) -> bool:
    ours, theirs = map(geometric_mean, zip(*pairs, strict=True))
    return ours > FACTOR * theirs + SLACK


def compare(measure: Measure, first: int, version: str, reference: str, min_networks: int = 1) -> Finding:
    """Compare two versions in the networks from the seed `first` on, for as long as `version` is slow."""
    pairs, ratios = list[tuple[float, float]](), list[float]()
    while len(pairs) < min_networks or (len(pairs) < MAX_NETWORKS and _is_slow(pairs)):
        ours, theirs = (_attempt(measure, first + len(pairs), each) for each in (version, reference))
        if isinstance(ours, CaseFailed):
            verdict = Verdict.BOTH_FAILED if isinstance(theirs, CaseFailed) else Verdict.FAILED
            return Finding(verdict, str(ours), *ratios[:1])
        if isinstance(theirs, CaseFailed):
            return Finding(Verdict.UNPAIRED, f"with {reference}, {theirs}", *ratios[:1])
        pairs.append((ours, theirs))
        ratios.append(ours / theirs)
    verdict = Verdict.NOT_WORSE
    if _is_slow(pairs):
        # The first network has selected the case, so it is no evidence.
        verdict = Verdict.WORSE if rank_score(ratios[1:]) > MAX_SCORE else Verdict.SUSPECT
    times = ", ".join(f"{ours:.2f}/{theirs:.2f}" for ours, theirs in pairs)
    return Finding(verdict, f"ratio {geometric_mean(ratios):.3f}, from {times} s", ratios[0])
