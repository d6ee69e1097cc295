"""What idle dictionaries cost, and how long a round takes in a large network, in virtual time.

    python tests/bench/rounds.py [--dictionaries 250] [--peers 1000]

The results depend only on the code, not on the machine or its load. Nearly all of the real time and memory go into
building the network, and both grow with the square of `--peers`: every peer receives and stores every member's record.
With 1,000 peers, that takes 7.5 CPU minutes and 2.5 GB. The rounds are `when_complete` and `when_caught_up` on a new
peer, with 10 holders and 10 to 50 ms of latency, without TLS.
"""

import argparse
import gc
import sys
import time
from collections.abc import Sequence

from twisted_p2p.sim.world import GARBAGE_THRESHOLD
from twisted_p2p.testing import MemoryNetwork

IDLE_SECONDS = 1_800
HOLDERS = 10


def measure_idle_traffic(first: int, second: int) -> float:
    """Return the bytes per second that each of two idle peers sends, with these numbers of open dictionaries."""
    network = MemoryNetwork()
    nodes = network.node(), network.node()
    network.settle()
    for node, count in zip(nodes, (first, second), strict=True):
        for number in range(count):
            node.dictionary(f"game {number}")[node.peer] = number
    network.advance(300)
    before = sum(peer.traffic.bytes_out for peer in network.world.peers)
    network.advance(IDLE_SECONDS)
    return (sum(peer.traffic.bytes_out for peer in network.world.peers) - before) / 2 / IDLE_SECONDS


def report_progress(stage: str) -> None:
    """Print a finished stage and the CPU time so far, because a large network takes minutes."""
    print(f"  {stage} after {time.process_time():.0f} CPU s", file=sys.stderr, flush=True)


def measure_rounds(peers: int) -> tuple[float, float]:
    """Return the virtual seconds of a newcomer's `when_complete` and `when_caught_up`, at 10 to 50 ms of latency."""
    network = MemoryNetwork(latency=(0.01, 0.05))
    nodes = [network.node() for _ in range(peers - 1)]
    network.settle(120)
    report_progress(f"{len(nodes):,} peers have joined")
    holders = nodes[:: max(1, len(nodes) // HOLDERS)][:HOLDERS]
    for number, holder in enumerate(holders):
        holder.dictionary("d")[f"key {number}"] = number
    network.advance(4)
    newcomer, clock = network.node(), network.world
    network.result(newcomer.when_ready())
    report_progress("the newcomer has joined")
    began, copy = clock.seconds(), newcomer.dictionary("d")
    network.result(copy.when_complete())
    complete = clock.seconds()
    network.result(newcomer.when_caught_up())
    report_progress("both rounds have ended")
    assert (len(copy), copy.skipped, newcomer.catch_up_skipped) == (len(holders), {}, {})
    assert len(newcomer.nodes_in_network) == peers
    return complete - began, clock.seconds() - complete


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--dictionaries", type=int, default=250)
    parser.add_argument("--peers", type=int, default=1_000)
    options = parser.parse_args(arguments)
    gc.set_threshold(GARBAGE_THRESHOLD)
    one, many = measure_idle_traffic(1, 1), options.dictionaries
    print(f"idle, one dictionary: {one:.1f} B/s per peer")
    for second in (many, 1):
        rate = measure_idle_traffic(many, second)
        print(f"idle, {many} dictionaries and {second} at the other peer: {rate:.1f} B/s, ratio {rate / one:.2f}")
    complete, caught_up = measure_rounds(options.peers)
    print(f"{options.peers:,} peers: when_complete {complete:.2f} s, when_caught_up {caught_up:.2f} s (virtual)")


if __name__ == "__main__":
    main()
