"""Runs several peers of one network inside the test process."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, wait_until
from twisted_p2p import Network, P2PError


@contextmanager
def together(count: int) -> Iterator[list[Network]]:
    """Provide `count` peers in one network, and stop them on exit."""
    running = [Network(config=PATIENT) for _ in range(count)]
    try:
        for peer in running:
            peer.start()
            if peer is not running[0]:
                peer.join_network("127.0.0.1", running[0].port)
        wait_until(lambda: len(running[0].nodes_in_network) == len(running), "all peers to join")
        yield running
    finally:
        for peer in running:
            peer.stop()


def wait_refusal(call: Callable[[float], object], refusal: type[P2PError], why: str) -> P2PError:
    """Repeat a call that must fail, until its error message matches `why`, and return that error.

    Args:
        call: Receives the timeout. It starts short and grows, because a slow machine takes longer to find the cause.
        refusal: The exception class that `call` raises.
        why: A regular expression to search for in the error message.
    """
    timeout = 0.5
    while True:
        with pytest.raises(refusal) as caught:
            call(timeout)
        if re.search(why, str(caught.value)):
            return caught.value
        assert timeout < TIMEOUT, caught.value
        timeout *= 4
