"""Lets one test process stand for several worker processes."""

import itertools
import secrets
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import attrs
import pytest

from twisted_p2p import WORKERS, Network


@pytest.fixture
def process_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], dict[str, Any]]]:
    """Return options for one site. Each call's differ in an unused setting, so that they get a peer of their own."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    key, numbers, before = secrets.token_hex(16), itertools.count(1), Network.running()
    yield lambda: {"key": key, "config": attrs.evolve(WORKERS, bans_max=next(numbers), leave_timeout=1.0)}
    for peer in Network.running():
        if peer not in before:
            peer.stop(timeout=0)
