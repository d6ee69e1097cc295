"""Takes the manual's screenshots of the web page in Chromium.

    python -m tests.web.picture docs/page.png
    python -m tests.web.picture --files docs/transfer.png

Each takes under a minute. Check the result, because the labels of simultaneous senders may overlap.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tests.live.browser import Browser
from tests.nodes.folders.trees import write_tree
from twisted_p2p import Network

WARM_UP = 25.0
"""Seconds until the lists and charts have data to show."""
ANIMATION_MIDPOINT = 350
"""Milliseconds until a message's animation is halfway to the farthest peer."""
FREEZE_TIME = """
window.frozenAt = performance.now();
performance.now = () => frozenAt;
const nextFrame = requestAnimationFrame;
requestAnimationFrame = draw => nextFrame(() => draw(frozenAt));
0
"""
"""Stops the clock of the animations, which a busy machine would otherwise finish before the screenshot."""


def show_broadcast(path: Path) -> None:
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
                page.run(FREEZE_TIME)
                page.type("good morning, all")
                page.wait("document.getElementById('lines').textContent.includes('delivered to')")
                page.run(f"frozenAt += {ANIMATION_MIDPOINT}")
                time.sleep(0.3)
                page.save_screenshot(path)
        finally:
            running.terminate()


def show_transfers(path: Path) -> None:
    """Save a screenshot of the Files tab of a real peer that fetches a file and a folder, and uploads another file."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        threads = stack.enter_context(ThreadPoolExecutor())
        names = "ann", "bob", "carol", "dave"
        ann, bob, carol, dave = peers = [stack.enter_context(Network(about={"nick": name})) for name in names]
        for peer, rate in zip(peers, ("300K", "500K", "400K", "250K"), strict=True):
            peer.set_upload_rate(rate)
            if peer is not ann:
                peer.join_network(*ann.address)
        write_tree(root, {"lecture-07.mkv": os.urandom(48_000_000), "survey-2026.sqlite": os.urandom(30_000_000)})
        write_tree(root / "photos", {f"{number}.jpg": os.urandom(400_000) for number in range(60)})
        film, _ = (peer.share(root / "lecture-07.mkv") for peer in (bob, carol))
        ann.fetch(bob.share(b"Notes" * 900, "notes.txt"), root / "notes.txt")
        page = stack.enter_context(Browser(root)).open(ann.open_page(), width=1200, height=800)
        page.run("document.getElementById('tab-files').click()")
        threads.submit(ann.fetch, film, root / "film")
        threads.submit(ann.fetch, dave.share(root / "photos"), root / "copy")
        threads.submit(carol.fetch, ann.share(root / "survey-2026.sqlite"), root / "survey")
        time.sleep(WARM_UP + 10)
        page.save_screenshot(path)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", action="store_true", help="show the Files tab during transfers")
    parser.add_argument("path", type=Path, help="the PNG file to write")
    options = parser.parse_args()
    (show_transfers if options.files else show_broadcast)(options.path)
