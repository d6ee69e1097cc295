"""Measure the web UI's CPU cost and frame rate. Requires Linux and Chromium.

    python tests/bench/page.py [--peers 50] [--crowd 1000] [--seconds 20]

A network of live peers sends two messages a second, and one peer serves the web UI. That peer's CPU use is compared
with the mean of the others, without and with a browser. The browser then displays `--crowd` simulated peers. Frames are
counted while messages are animated; a display shows 60 per second.
"""

import argparse
import random
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.live.browser import Browser
from tests.live.processes import Peers, TwistdPeer

AT_ONCE = 7
"""The number of peers that start concurrently."""
FRAMES = """(async () => {
  const next = window.requestAnimationFrame.bind(window), drawn = [];
  window.requestAnimationFrame = draw => next(now => {
    const began = performance.now();
    draw(now);
    drawn.push(performance.now() - began);
  });
  const end = performance.now() + %d;
  let frames = 0;
  for (; performance.now() < end; frames++) await new Promise(next);
  drawn.sort((a, b) => a - b);
  return [frames * 1000 / %d, drawn[drawn.length >> 1] ?? 0];
})()"""


def used(peer: TwistdPeer) -> float:
    """Return the CPU seconds that a peer's process has used."""
    return int(Path(f"/proc/{peer.popen.pid}/schedstat").read_text(encoding="utf-8").split()[0]) / 1e9


def shares(peers: Sequence[TwistdPeer], seconds: float) -> list[float]:
    """Return each peer's CPU use over the next `seconds`, as a percentage of a core."""
    before = [used(peer) for peer in peers]
    time.sleep(seconds)
    return [(used(peer) - start) / seconds * 100 for peer, start in zip(peers, before, strict=True)]


def publish(peers: Sequence[TwistdPeer], is_over: threading.Event) -> None:
    """Broadcast from a random peer every half second."""
    chance = random.Random(1)
    while not is_over.wait(0.5):
        chance.choice(peers).say(f"message {chance.randrange(1000)}")


def measure_page(browser: Browser, address: str, count: int, seconds: float) -> tuple[Any, float, float]:
    """Open the page, and return it with its frame rate and its drawing time per frame in ms."""
    page = browser.open(address)
    page.wait(f"document.getElementById('summary').textContent.startsWith('{count:,} peers')")
    time.sleep(5)
    frames, drawn = page.run(FRAMES % (seconds * 1000, seconds * 1000))
    return page, frames, drawn


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=int, default=50)
    parser.add_argument("--crowd", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=20)
    options = parser.parse_args()
    is_over = threading.Event()
    with tempfile.TemporaryDirectory() as folder:
        peers = Peers(Path(folder))
        try:
            genesis = peers.genesis("--web", "0", name="genesis")
            others: list[TwistdPeer] = []
            while len(others) < options.peers - 1:
                some = range(len(others), min(len(others) + AT_ONCE, options.peers - 1))
                others += [peers.peer(join=genesis, name=f"peer{number}") for number in some]
                for peer in others:
                    peer.wait("ready")
            threading.Thread(target=publish, args=[others, is_over], daemon=True).start()
            address = genesis.wait_output("The web page is at ").partition("The web page is at ")[2].split()[0]
            own, *rest = shares([genesis, *others], options.seconds)
            print(
                f"without a browser: {own:.1f} % of a core; peers without the web UI: {sum(rest) / len(rest):.1f} %",
                flush=True,
            )
            with Browser(Path(folder)) as browser:
                page, frames, drawn = measure_page(browser, address, options.peers, options.seconds)
                print(f"{options.peers} live peers: {frames:.0f} frames/s, {drawn:.1f} ms each", flush=True)
                print(f"with a browser: {shares([genesis], options.seconds)[0]:.1f} % of a core", flush=True)
                page.call("Page.navigate", url="about:blank")
                is_over.set()
                crowd = peers.process(
                    sys.executable,
                    "-m",
                    "tests.web.stage",
                    "--crowd",
                    str(options.crowd),
                    "--port",
                    "0",
                    name="crowd",
                )
                address = crowd.wait_output("http://").partition("http://")[2].split()[0]
                _, frames, drawn = measure_page(browser, f"http://{address}", options.crowd, options.seconds)
                print(f"{options.crowd:,} simulated peers: {frames:.0f} frames/s, {drawn:.1f} ms each")
        finally:
            is_over.set()
            peers.destroy()


if __name__ == "__main__":
    main()
