"""The experiments of Plumtree (Leitao, Pereira, Rodrigues; TR-07-14, SRDS 2007)."""

from collections.abc import Callable, Sequence

from twisted_p2p.sim.paper.network_model import (
    FLOOD,
    HOP,
    PAPER,
    BroadcastMeasurement,
    PaperNetwork,
    reconfigure,
    run_forked,
)
from twisted_p2p.sim.paper.tables import Cell, ResultTable
from twisted_p2p.sim.peer import SimPeer

SOURCE = "Leitao, Pereira, Rodrigues: Epidemic Broadcast Trees, TR-07-14, SRDS 2007"
PERIOD = 1.0
"""Seconds from one broadcast to the next. For the tree, this is the paper's cycle."""
CYCLES = 30
"""The number of broadcasts. With one sender, the tree is stable after the first few."""
FAILED = (40, 60, 80)
BROADCASTS_AFTER_FAILURE = 8
"""The number of broadcasts that are measured after a failure."""
CHURN = 0.01
"""The fraction of peers that fail each second. The same number join."""
CHURN_SECONDS = 60


def counts(network: PaperNetwork, progress: Callable[[str], None]) -> list[ResultTable]:
    """Measure the frames and hops per broadcast for a flood, and for a tree with one sender or many."""
    size = len(network.world.running)
    flood = run_forked(lambda: _flood(network))
    reconfigure(network, PAPER)
    one = run_forked(lambda: _cycles(network, CYCLES, network.random_peer()))
    progress(f"one sender: {one[-1]}")
    many = run_forked(lambda: _cycles(network, CYCLES))
    progress(f"many senders: {many[-1]}")
    rows: list[Sequence[Cell]] = [
        ("flood", 39_984, 0, flood.payload, flood.control, flood.redundancy),
        ("one sender", 9_999, 29_987, one[-1].payload, one[-1].control, one[-1].redundancy),
        ("many senders", 9_999, 29_990, many[-1].payload, many[-1].control, many[-1].redundancy),
    ]
    by_cycle: list[Sequence[Cell]] = [
        (cycle, _PAPER_RMR.get(cycle), a.redundancy, b.redundancy, a.last_hop, b.last_hop)
        for cycle, (a, b) in enumerate(zip(one, many, strict=True), 1)
        if cycle <= 5 or cycle % 10 == 0
    ]
    settled = [result.last_hop for result in many[CYCLES // 2 :]]
    hops: list[Sequence[Cell]] = [
        ("flood", 9.0, flood.last_hop),
        ("one sender", 10.0, one[-1].last_hop),
        ("one sender, optimised", 8.5, None),
        ("many senders, mean", 17.0, sum(settled) / len(settled)),
        ("many senders, at most", 75.0, max(settled)),
    ]
    return [
        ResultTable(
            "plumtree_counts",
            f"Frames received for one broadcast, {size:,} peers",
            f"{SOURCE}, table 1. The paper's figures are for 10,000 peers, in cycle 100.",
            ("", "paper: payload", "paper: control", "ours: payload", "ours: control", "ours: RMR"),
            rows,
            (
                f"Ours: after {CYCLES} broadcasts, one every {PERIOD:g} s. The tree stops changing long before.",
                "Control: all other frames in that second, including shuffles and anti-entropy digests.",
            ),
        ),
        ResultTable(
            "plumtree_by_cycle",
            f"Relative message redundancy and last delivery hop by broadcast, {size:,} peers",
            f"{SOURCE}, section 4.2",
            ("broadcast", "paper: RMR", "ours: RMR, one", "ours: RMR, many", "ours: LDH, one", "ours: LDH, many"),
            by_cycle,
            ("All our peers prune after the same broadcast, so the second one finds a complete tree.",),
        ),
        ResultTable(
            "plumtree_hops",
            f"Hops to the last delivery, {size:,} peers",
            f"{SOURCE}, figures 3 and 5",
            ("", "paper", "ours"),
            hops,
            (
                "There is no optimisation step. The tree consists of the links on which one bundle arrived first, so it"
                " is short.",
                "The paper has 50 to 75 with many senders, and about 17 with optimisation.",
            ),
        ),
    ]


_PAPER_RMR = {1: 2.0, 2: 0.9, 3: 0.05}


def _flood(network: PaperNetwork) -> BroadcastMeasurement:
    reconfigure(network, FLOOD)
    return network.broadcast(network.random_peer())


def _cycles(network: PaperNetwork, cycles: int, sender: SimPeer | None = None) -> list[BroadcastMeasurement]:
    """Measure `cycles` broadcasts, all from `sender` if given, and otherwise each from a random peer."""
    return [network.broadcast(sender or network.random_peer(), round(PERIOD / HOP)) for _ in range(cycles)]


def failures(network: PaperNetwork, progress: Callable[[str], None]) -> ResultTable:
    """Measure how the tree recovers from a mass failure, with many senders."""
    rows = list[Sequence[Cell]]()
    for percent in FAILED:
        results = run_forked(lambda share=percent / 100: _after_failure(network, share))  # type: ignore[misc]
        progress(f"{percent} % failed: {results}")
        for cycle, result in enumerate(results, 1):
            rows.append((percent, cycle, 100 * result.reliability, result.redundancy, result.last_hop))
    return ResultTable(
        "plumtree_failures",
        f"The tree after failures, {len(network.world.running):,} peers",
        f"{SOURCE}, section 4.3: RMR peaks at 1.9 to 2.5, and is about 0 by the third cycle",
        ("failed %", "broadcast", "ours: % of the living within its second", "ours: RMR", "ours: LDH"),
        rows,
        (
            "Broadcast 0 would be the last one before the failure. Late bundles are requested with GRAFT, and are "
            "never lost.",
        ),
    )


def _after_failure(network: PaperNetwork, share: float) -> list[BroadcastMeasurement]:
    reconfigure(network, PAPER)
    _cycles(network, 3)
    network.fail(share)
    return _cycles(network, BROADCASTS_AFTER_FAILURE)


def churn(network: PaperNetwork, progress: Callable[[str], None]) -> ResultTable:
    """Measure the tree under continuous churn."""
    results = run_forked(lambda: _while_churning(network))
    progress(f"churn: {results[-1]}")
    settled = results[len(results) // 2 :]
    hops, redundancy = [r.last_hop for r in settled], [r.redundancy for r in settled]
    rows: list[Sequence[Cell]] = [
        ("RMR, mean", sum(redundancy) / len(redundancy)),
        ("LDH, mean", sum(hops) / len(hops)),
        ("LDH, at most", max(hops)),
        ("delivered within its second, %", 100 * sum(r.reliability for r in settled) / len(settled)),
    ]
    return ResultTable(
        "plumtree_churn",
        f"The tree during churn, {len(network.world.running):,} peers",
        f"our own experiment; the paper's overlay is static. Each second, {100 * CHURN:g} % of the peers fail and as "
        "many join.",
        ("many senders", "ours"),
        rows,
        (f"Measured in the second half of {CHURN_SECONDS} s. Peers that have not joined yet count as not reached.",),
    )


def _while_churning(network: PaperNetwork) -> list[BroadcastMeasurement]:
    reconfigure(network, PAPER)
    world, results = network.world, list[BroadcastMeasurement]()
    genesis, rate = world.peers[0], round(CHURN * len(world.running))
    for _ in range(CHURN_SECONDS):
        for peer in network.rng.sample([peer for peer in world.running if peer is not genesis], rate):
            peer.kill()
            network.watch(world.newcomer(config=PAPER))
        results.append(network.broadcast(network.random_peer(), round(PERIOD / HOP)))
    return results
