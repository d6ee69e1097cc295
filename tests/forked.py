"""Runs calls in a forked child of the test process."""

import os
import pickle
import signal
from collections.abc import Callable
from typing import Any

CHILD_TIMEOUT = 300  # seconds, so that a hanging call fails the test; CI runs the long tests at idle priority


def in_child(*calls: Callable[[], Any]) -> list[Any]:
    """Run the calls in one child, and return the result or exception of each. Fail if the child hangs or dies."""
    read_end, write_end = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            signal.alarm(CHILD_TIMEOUT)
            results = []
            for call in calls:
                try:
                    results.append(call())
                except BaseException as error:  # noqa: BLE001  # every exception is returned to the test
                    results.append(error)
            os.write(write_end, pickle.dumps(results))
        finally:
            os._exit(0)
    os.close(write_end)
    with open(read_end, "rb") as pipe:
        pickled = pipe.read()
    os.waitpid(child, 0)
    assert pickled, "the child hung or died"
    results = pickle.loads(pickled)  # noqa: S301  # written by our own child
    return results
