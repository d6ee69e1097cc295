"""Fixtures for the live tests of the commands."""

import pytest

from tests.live.natlab import NatLab, available


@pytest.fixture
def lab():
    """Provide one public host, and two NATs with one machine each."""
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=1, machines=[1, 1]) as made:
        yield made
