"""Captures log events during a test."""

from typing import Any

from twisted.logger import globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase


def logged(test: SynchronousTestCase) -> list[Any]:
    """Return a list that receives all log events until the test ends."""
    events: list[Any] = []
    globalLogPublisher.addObserver(events.append)
    test.addCleanup(globalLogPublisher.removeObserver, events.append)
    return events


def texts(events: list[Any]) -> list[str]:
    """Format log events as a user would see them."""
    return [event["log_format"].format(**event) for event in events if event.get("log_format")]
