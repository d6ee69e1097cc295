"""Takes a screenshot of the web page in Chromium, with simulated peers: python -m tests.web.picture docs/page.png

It takes half a minute. Check the result, because the labels of simultaneous senders may overlap.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.live.browser import Browser

WARM_UP = 25.0
"""Seconds until the lists and charts have data to show."""
ANIMATION_MIDPOINT = 0.35
"""Seconds until a message's animation is halfway to the farthest peer."""


def main(path: Path) -> None:
    """Save a screenshot just after the user has sent a message."""
    stage = [sys.executable, "-m", "tests.web.stage", "--peers", "18", "--port", "0", "--pace", "0.6"]
    with subprocess.Popen(stage, stdout=subprocess.PIPE, text=True) as running, tempfile.TemporaryDirectory() as folder:
        try:
            assert running.stdout is not None
            address = running.stdout.readline().strip()
            with Browser(Path(folder)) as browser:
                page = browser.open(address, width=1200, height=760)
                time.sleep(WARM_UP)
                page.run("document.getElementById('text').focus()")
                page.type("good morning, all")
                page.wait("document.getElementById('lines').textContent.includes('delivered to')")
                time.sleep(ANIMATION_MIDPOINT)
                page.save_screenshot(path)
        finally:
            running.terminate()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
