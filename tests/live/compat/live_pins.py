"""The previous release's surface.json matches the archived code of that release."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT
from tests.released import HERE, RELEASES, unpack

pytestmark = pytest.mark.nightly

PROGRAM = "import json, surface; print(json.dumps(surface.describe_names(['twisted_p2p'])))"


def test_pinned_surface_lists_every_released_member(tmp_path: Path) -> None:
    """Deleting a name from surface.json cannot hide its removal from the package."""
    release = RELEASES[-1]
    code = unpack(release / "code.tar.xz", tmp_path / "code")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(code), str(HERE)])}
    command = [sys.executable, "-c", PROGRAM]
    output = subprocess.run(command, cwd=code, env=environment, capture_output=True, timeout=TIMEOUT, check=True)
    released = json.loads(output.stdout)
    pinned = json.loads((release / "surface.json").read_text())["names"]
    assert "twisted_p2p.Network" in released
    unpinned = [
        f"{name}.{member}"
        for name, description in released.items()
        for kind in ("attributes", "methods", "values")
        for member in description.get(kind, ())
        if member not in pinned[name][kind]
    ]
    assert (sorted(released.keys() - pinned.keys()), unpinned) == ([], [])
