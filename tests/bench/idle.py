"""Count the traffic of five idle peers, in MB per day for one peer: both directions, with IP headers.

    python -m tests.bench.idle [--profiles LAN WAN METERED] [--seconds 600] [--write docs:idle]

Each profile runs alone, with a followed folder, and with a group as well. All networks run side by side, and need
little CPU. A figure is the mean of the four followers. LAN discovery is not counted, because it does not cross a
router. Needs Linux and root.
"""

import argparse
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from tests.bench.meters import revision
from tests.bench.results.report import write
from tests.live import mobile
from tests.live.netlab import Lab
from tests.live.processes import Process

CASES = {"idle": (), "with a folder": ("folder",), "with a folder and a group": ("folder", "group")}
SETTLING_SECONDS = 90.0
"""By then, the links of the join and of the first fetch have closed."""


def measure(profile: str, features: tuple[str, ...], seconds: float) -> float:
    """Return the MB per day. Raises AssertionError if a peer has exited, or was reported as failed."""
    with tempfile.TemporaryDirectory() as folder, Lab(hosts=5, delay=0.03) as lab:
        peers = list[Process]()
        for host in lab.hosts:
            seed = lab.hosts[0].address if peers else "-"
            command = [*host.command, sys.executable, mobile.__file__, profile, seed, *features]
            peers.append(Process(command, Path(folder), host.address))
            peers[-1].wait_output("started")
        time.sleep(min(SETTLING_SECONDS, seconds))
        lines = [each[host] for host in lab.hosts[1:] for each in (lab.uplinks, lab.downlinks)]
        before = sum(line.tcp_bytes for line in lines)
        time.sleep(seconds)
        for peer in peers:
            assert peer.popen.poll() is None and "event failed" not in peer.stdout, peer.output
        return (sum(line.tcp_bytes for line in lines) - before) / len(peers[1:]) * 86_400 / seconds / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    profiles = ["LAN", "WAN", "METERED"]
    parser.add_argument("--profiles", nargs="+", choices=profiles, default=profiles)
    parser.add_argument("--seconds", type=float, default=600.0, help="The duration of the count. Default: 600.")
    parser.add_argument("--write", metavar="PATH:NAME", help="Write the table between its markers in a page or folder.")
    options = parser.parse_args()
    with ProcessPoolExecutor(len(options.profiles) * len(CASES)) as pool:
        rows = {
            profile: [pool.submit(measure, profile, features, options.seconds) for features in CASES.values()]
            for profile in options.profiles
        }
    lines = [f"| profile | {' | '.join(CASES)} |", f"|{' --- |' * (1 + len(CASES))}"]
    for profile, row in rows.items():
        lines.append(f"| `{profile}` | {' | '.join(f'{each.result():.1f}' for each in row)} |")
    text, footer = "\n".join(lines), f"{options.seconds:g} s, {revision()}."
    print(f"{text}\n\n{footer}")
    if options.write:
        write(options.write, text, footer)


if __name__ == "__main__":
    main()
