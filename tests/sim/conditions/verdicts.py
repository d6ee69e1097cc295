"""Decides from ratios of times whether a version is slower than its reference, or only unlucky.

Almost any change shifts the random choices, and with them single ratios. A slowdown is therefore *significant* only if
the standard score of Wilcoxon's signed-rank test exceeds 3. That takes at least twelve ratios, and happens by chance in
at most one test of 740.

`tests/sim/long_conditions.py` checks that the command fails with lines that are 20 % slower, and that a catch-up case
is `WORSE` if log order defeats compression.
"""

from collections.abc import Sequence
from enum import Enum
from math import copysign, hypot, log
from statistics import geometric_mean

import attrs

MAX_MEAN = 1.05
"""The geometric mean of a run's ratios that is tolerated even if it is significant."""
MAX_SCORE = 3.0
"""Chance exceeds this `rank_score` at most once in 740 runs. Fewer than twelve ratios cannot reach it."""


class CaseFailed(Exception):
    """A case has no time, because its result is wrong or incomplete."""


class Verdict(Enum):
    """How a case compares with its reference."""

    NOT_WORSE = "not worse"
    SUSPECT = "suspect"
    WORSE = "WORSE"
    FAILED = "FAILED"
    BOTH_FAILED = "FAILED WITH BOTH"
    UNPAIRED = "unpaired"


@attrs.frozen
class Finding:
    """A verdict, with the figures or the failure that it is based on.

    Attributes:
        ratio: The time divided by the reference's, or None if one is missing. It is that of the first network: only
            slow cases are repeated, so their further networks would bias the mean of a run.
    """

    verdict: Verdict
    detail: str
    ratio: float | None = None


def rank_score(ratios: Sequence[float]) -> float:
    """Return the standard score of Wilcoxon's signed-rank test, which is positive if the ratios tend to exceed 1.

    If two versions differ only in their random choices, a ratio is as likely as its inverse. The test needs no other
    assumption, and the few cases whose times differ fivefold between networks cannot dominate it.
    """
    differences = sorted((log(ratio) for ratio in ratios if ratio != 1), key=abs)
    ranks = [copysign(rank, difference) for rank, difference in enumerate(differences, 1)]
    return sum(ranks) / hypot(*ranks) if ranks else 0.0


def ratios_of(findings: Sequence[Finding]) -> list[float]:
    """Return the ratios of the cases that have one."""
    return [finding.ratio for finding in findings if finding.ratio is not None]


def objection(findings: Sequence[Finding]) -> str:
    """Return why a run does not pass, or "" if it does."""
    verdicts, ratios = [finding.verdict for finding in findings], ratios_of(findings)
    if Verdict.FAILED in verdicts or Verdict.BOTH_FAILED in verdicts:
        return "a case has failed"
    if 2 * verdicts.count(Verdict.UNPAIRED) > len(verdicts):
        return "the reference fails in most cases"
    if rank_score(ratios) > MAX_SCORE and geometric_mean(ratios) > MAX_MEAN:
        return "slower on average"
    return "a case is worse" if Verdict.WORSE in verdicts else ""
