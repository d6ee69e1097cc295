"""Selects the pinned releases against which a live test runs in every CI run."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.released import MINOR_RELEASES


def release_params(releases: Sequence[Path]) -> list[object]:
    """Return a parameter for each release. All but the oldest and the last two minor versions are marked `nightly`."""
    regular = [releases[0], *MINOR_RELEASES[-2:]]
    return [
        pytest.param(release, id=release.name, marks=[] if release in regular else [pytest.mark.nightly])
        for release in releases
    ]
