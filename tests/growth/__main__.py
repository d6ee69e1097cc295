"""Count the function calls of an operation at a usual size N and at 10 N, for each way in which an application grows.

    python -m tests.growth [--cpu] [WORD ...]

The counts do not depend on the machine or its load. The exit code is 1 if a row grows faster than its limit.
"""

import argparse
import gc
import sys
import time

from twisted.logger import globalLogBeginner

from tests.growth.meters import count_calls
from tests.growth.rows import ROWS


def cpu_microseconds(function):
    gc.collect()
    gc.disable()
    began = time.process_time()
    function()
    spent = time.process_time() - began
    gc.enable()
    return spent * 1e6


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", help="run only the rows whose titles contain one of these")
    parser.add_argument(
        "--cpu", action="store_true", help="print CPU time, which also shows loops within one call, and judge nothing"
    )
    options, has_failed = parser.parse_args(), False
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)  # some rows provoke warnings
    print(f"| dimension: operation | N | {'CPU µs' if options.cpu else 'calls'} at N | at 10 N | ratio | may grow |")
    print("|---" * 6 + "|")
    for row in ROWS.values():
        if not options.words or any(word in row.title for word in options.words):
            small, large = row.measure(cpu_microseconds if options.cpu else count_calls)
            is_bad = large > row.limit * small and not options.cpu
            has_failed |= is_bad
            ratio = f"{large / small:.1f}{' FAIL' * is_bad}"
            print(f"| {row.title} | {row.size:,} | {small:,.0f} | {large:,.0f} | {ratio} | {row.why} |", flush=True)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
