"""Runs calls in a forked child of the test process."""

import os
import pickle
import signal
from collections.abc import Callable
from typing import Any

PATIENCE = 20  # seconds, so that a hanging call fails the test


def in_child(*calls: Callable[[], Any]) -> list[Any]:
    """Run the calls in one child, and return the result or exception of each. Fail if the child hangs or dies."""
    there, back = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            signal.alarm(PATIENCE)
            results = []
            for call in calls:
                try:
                    results.append(call())
                except BaseException as error:  # noqa: BLE001  # every exception is returned to the test
                    results.append(error)
            os.write(back, pickle.dumps(results))
        finally:
            os._exit(0)
    os.close(back)
    with open(there, "rb") as said:
        told = said.read()
    os.waitpid(child, 0)
    assert told, "the child hung or died"
    results = pickle.loads(told)  # noqa: S301  # written by our own child
    return results
