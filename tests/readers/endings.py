"""The ways in which a run can end, and the rule that holds for each: a message is handled once, marked, or in a gap."""

import shutil
from collections import Counter
from typing import NamedTuple

POWER_FAILURES = "power failure", "power failure that loses the log's end"
ENDINGS = "return", "exception", "Ctrl-C", "SIGTERM", "SIGTERM handler", "kill", *POWER_FAILURES


class Call(NamedTuple):
    """One message that has reached the user's code."""

    value: int
    is_marked: bool
    is_finished: bool


def cut_power(ending, folder, earlier):
    """Return the data directory that a power failure leaves. `earlier` is a copy from before the run.

    It is a new directory, which a peer treats like one whose disk has been mounted again.
    """
    result = folder.with_name(f"{folder.name} after the failure")
    shutil.copytree(folder if ending == "power failure" else earlier, result, ignore=shutil.ignore_patterns("control*"))
    for synced in folder.rglob("delivered.synced"):
        shutil.copy(synced, result / synced.relative_to(folder).with_name("delivered"))
    return result


def violations(sent, runs, skipped=(), may_mark=()):
    """Describe each breach of the rule.

    Args:
        runs: the calls of each run.
        skipped: the values for which the program has received a gap.
        may_mark: the values that may have the mark, because their call was interrupted or may have been.
    """
    calls, seen = [call for run in runs for call in run], Counter()
    finished = {call.value for call in calls if call.is_finished}
    found = [f"{value} is lost" for value in sent if value not in finished and value not in skipped]
    for call in calls:
        if seen[call.value] and not call.is_marked:
            found.append(f"{call.value} is repeated without the mark")
        if call.is_marked and call.value not in may_mark:
            found.append(f"{call.value} has the mark without a reason")
        seen[call.value] += 1
    for run in runs:
        if (values := [*dict.fromkeys(call.value for call in run)]) != sorted(values):
            found.append(f"a run has the order {values}")
    return found
