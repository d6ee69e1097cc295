"""The verdict on one case, and on a run of many."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum

import attrs


class CaseFailed(Exception):
    """A case has no time, because its result is wrong or incomplete."""


class Verdict(Enum):
    """How a case compares with its reference."""

    BETTER = "better"
    LEVEL = "level"
    WORSE = "WORSE"
    FAR_WORSE = "FAR WORSE"
    FAILED = "FAILED"

    @property
    def is_bad(self) -> bool:
        """Whether a run lists the case."""
        return self not in (Verdict.BETTER, Verdict.LEVEL)


@attrs.frozen
class Finding:
    """A verdict, with the figures or the failure that it is based on."""

    verdict: Verdict
    detail: str


def passes(verdicts: Sequence[Verdict], percent_worse: int) -> bool:
    """Return whether no case has failed or is far worse, and at most this percentage of the cases is worse."""
    if Verdict.FAILED in verdicts or Verdict.FAR_WORSE in verdicts:
        return False
    return 100 * verdicts.count(Verdict.WORSE) <= percent_worse * len(verdicts)
