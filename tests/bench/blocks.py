"""Measure how quickly blocks spread among peers that all send transactions, beside a flood and GossipSub.

    python -m tests.bench.blocks [CASE ...] [--rounds 3 --write docs] [--plot docs/reference/blocks.svg]

The cases `sockets-*` run a process for each peer on emulated lines, and need Linux and root. They are also simulated,
which checks the simulator. The result on mixed lines depends on the network that a seed draws, so `sockets-mixed` runs
once on each of `--networks` seeds, and reports means. The other cases are only simulated, with a seed for each round.
For GossipSub, pass `--gossipsub FOLDER` after this command in that folder:

    npm install @libp2p/gossipsub@17.2.9 libp2p@3.6.2 @libp2p/tcp@11.0.37 @libp2p/identify@4.1.23 \\
        @libp2p/noise@17.0.17 @libp2p/yamux@8.0.16

Exits with 1 if twisted_p2p has missed a delivery.
"""

import argparse
import gc
import json
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import mean

import attrs

from tests.bench.lines import median_of, table
from tests.bench.meters import enter_network_namespace, machine, revision
from tests.bench.peers.workers import Worker
from tests.bench.results.report import Row, format_ratio, in_order, ratio_with_range, rounds_of, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of
from tests.bench.versions import checkout
from tests.live import netlab
from tests.sim.blocks import DELAY, MBIT, Run, Workload, bound, flood, simulate, summarise
from twisted_p2p.sim.world import GARBAGE_THRESHOLD

ROOT = Path(__file__).resolve().parents[2]
CASES = {
    "equal-100": Workload(100, blocks=6),
    "mixed-32": Workload(32, mbit=0),
    "mixed-100": Workload(100, mbit=0, blocks=6),
    "large-32": Workload(32, size=2_000_000, blocks=3, every=30, transactions=1),
    "4mb-whole-32": Workload(32, size=4_000_000, blocks=1, every=10, transactions=1),
    "4mb-parts-32": Workload(32, size=4_000_000, blocks=1, every=10, transactions=1, parts=16),
    "sockets-equal": Workload(8, mbit=4, blocks=5, every=8, transactions=3),
    "sockets-mixed": Workload(8, mbit=0, blocks=6, transactions=3),
}
ON_SEVERAL_NETWORKS = "sockets-mixed"
OURS, GOSSIPSUB, SIMULATED, FLOOD, BOUND = "twisted_p2p", "GossipSub", "simulated", "flood", "bound"
MODELS = {SIMULATED: simulate, FLOOD: flood, BOUND: bound}
SETTLING_SECONDS, DRAIN_SECONDS = 5.0, 6.0


def on_sockets(run: Run, script: str, folder: str) -> Run:
    """Play a run with a process for each peer. All bytes on the downlinks count as blocks, except for headers."""
    with netlab.Lab(len(run.rates), DELAY) as lab, ExitStack() as stack:
        workers, addresses = list[Worker](), list[str]()
        for host, rate in zip(lab.hosts, run.rates, strict=True):
            lab.shape(host, rate * MBIT)
            workers.append(Worker(f"tests/bench/peers/{script}", host.address, folder, prefix=host.command))
            stack.callback(workers[-1].kill)
        for worker in workers:
            addresses.append(worker.ask(do="open", earlier=addresses)["open"])
        began = time.monotonic() + SETTLING_SECONDS
        for number, worker in enumerate(workers):
            sends = [(n, began + send.at, send.size) for n, send in enumerate(run.sends) if send.sender == number]
            worker.ask(do="play", sends=sends)
        first_block = min(send.at for send in run.sends if send.size == run.block_size)
        time.sleep(began + first_block - time.monotonic())
        before = sum(line.payload for line in lab.downlinks.values())
        time.sleep(run.sends[-1].at - first_block + DRAIN_SECONDS)
        run.block_bytes = sum(line.payload for line in lab.downlinks.values()) - before
        for number, worker in enumerate(workers):
            for index, at in worker.ask(do="arrivals")["arrivals"]:
                run.record(index, number, at - began)
    return run


def as_row(case: str, system: str, run: Run) -> Row:
    """Return the figures of a run that has been played."""
    return {"case": case, "system": system, **summarise([run])._asdict()}


def model(case: str, system: str, workload: Workload, seed: int) -> Row:
    """Simulate one round."""
    gc.set_threshold(GARBAGE_THRESHOLD)
    return as_row(case, system, MODELS[system](workload.draw(seed)))


def seeds_of(case: str, options: argparse.Namespace) -> list[int]:
    """Return the seed of each run. Real peers on equal lines repeat one, which shows the noise of the machine."""
    if case == ON_SEVERAL_NETWORKS:
        return [*range(1, 1 + options.networks)]
    return [1] * options.rounds if is_real(case) else [*range(1, 1 + options.rounds)]


def measure(options: argparse.Namespace, tree: str) -> Iterator[Row]:
    """Run the simulations side by side, and then the real peers alone."""
    cases = {name: attrs.evolve(CASES[name], blocks=options.blocks or CASES[name].blocks) for name in options.cases}
    with ProcessPoolExecutor() as pool:
        futures = [
            pool.submit(model, name, system, workload, seed)
            for name, workload in cases.items()
            for seed in dict.fromkeys(seeds_of(name, options))
            for system in MODELS
        ]
        yield from (future.result() for future in futures)
    for name in filter(is_real, cases):
        for seed in seeds_of(name, options):
            yield as_row(name, OURS, on_sockets(cases[name].draw(seed), "block_peer.py", tree))
            if options.gossipsub:
                run = on_sockets(cases[name].draw(seed), "gossipsub_peer.mjs", str(options.gossipsub.resolve()))
                yield as_row(name, GOSSIPSUB, run)


def is_real(case: str) -> bool:
    """Return whether a case runs on sockets."""
    return case.startswith("sockets")


def conditions(case: str) -> str:
    """Return the title of a case in tables and plots."""
    workload = CASES[case]
    size = f"{workload.size / 1e6:g} MB" if workload.size >= 1e6 else f"{workload.size / 1e3:g} kB"
    parts = f" in {workload.parts} parts" if workload.parts > 1 else ""
    lines = f"{workload.mbit:g} Mbit/s" if workload.mbit else "mixed lines"
    return f"{size}{parts}, {workload.peers} peers, {lines}"


def average(rows: Sequence[Row], name: str, case: str, system: str) -> float:
    """Return the mean of a measurement over several networks, or else its median over the rounds."""
    values = rounds_of(rows, name, case=case, system=system)
    return mean(values) if values and case == ON_SEVERAL_NETWORKS else median_of(rows, name, case=case, system=system)


def compare(rows: Sequence[Row], case: str, *systems: str) -> str:
    """Format the ratio of two systems' times with its range. Different networks have a mean, and are never a tie."""
    ours, theirs = (rounds_of(rows, "last_fast", case=case, system=each) for each in systems)
    if case != ON_SEVERAL_NETWORKS or not theirs:
        return ratio_with_range(ours, theirs)
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    return f"{format_ratio(mean(ratios))} ({format_ratio(min(ratios))}–{format_ratio(max(ratios))})"


def report(rows: Sequence[Row], ours: str, rival: str, third: str) -> str:
    """Return a table of the seconds until the last fast peer has a block, and of the costs."""
    head = ["conditions", f"{OURS}, s", f"{rival}, s", "ratio", f"{third}, s", "copies", f"copies, {rival}"]
    lines = []
    for case in in_order(rows, "case"):
        seconds = [average(rows, "last_fast", case, each) for each in (ours, rival, third)]
        copies = [round(average(rows, "copies", case, each), 2) for each in (ours, rival)]
        delays = [round(average(rows, "transactions", case, each), 2) for each in (ours, rival)]
        ratio = compare(rows, case, ours, rival)
        lines.append([conditions(case), *seconds[:2], ratio, seconds[2], *copies, *delays])
    return table([*head, "transactions, s", f"transactions, {rival}"], *lines)


def plot(rows: Sequence[Row], path: Path) -> None:
    """Plot each case as a bar for twisted_p2p and one for its rival, relative to the latter."""
    import matplotlib

    matplotlib.use("Agg")
    from matplotlib import pyplot

    drawing, axis = pyplot.subplots(figsize=(8, 4), layout="constrained")
    cases, colours, bars = in_order(rows, "case"), {OURS: "C0", FLOOD: "C1", GOSSIPSUB: "C2"}, {}
    for place, case in enumerate(cases):
        ours, rival = (OURS, GOSSIPSUB) if is_real(case) else (SIMULATED, FLOOD)
        seconds = [average(rows, "last_fast", case, each) for each in (ours, rival)]
        for offset, label, each in zip((-0.2, 0.2), (OURS, rival), seconds, strict=True):
            bars[label] = axis.barh(place + offset, each / seconds[1], 0.4, color=colours[label])
            axis.bar_label(bars[label], [f"{each:.1f} s"], padding=3)
    axis.set_yticks(range(len(cases)), [*map(conditions, cases)])
    axis.invert_yaxis()
    axis.margins(x=0.1)
    axis.set(xlabel="time to the last fast peer, relative to the rival (less is better)")
    drawing.legend(bars.values(), bars, loc="outside upper center", ncols=len(bars), frameon=False)
    drawing.savefig(path)
    pyplot.close(drawing)


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line, and check that the benchmark can run."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.blocks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"{', '.join(CASES)} [default: all]")
    parser.add_argument("--gossipsub", type=Path, metavar="FOLDER", help="the folder with js-libp2p's node_modules")
    parser.add_argument("--version", help="the release, checkout or commit on the sockets [default: this checkout]")
    parser.add_argument("--blocks", type=int, default=0, help="blocks per round [default: 1 to 8, by case]")
    parser.add_argument("--rounds", type=int, default=1, help="figures are medians of the rounds [default: 1]")
    parser.add_argument("--networks", type=int, default=8, help="seeds of sockets-mixed, from 1 [default: 8]")
    parser.add_argument("--write", metavar="PATH", help="write the tables between their markers in a page or folder")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="plot the times")
    options = parse_with_spread_limit(parser, arguments)
    options.cases = options.cases or [*CASES]
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"Unknown cases: {', '.join(sorted(unknown))}.")
    if min(options.rounds, options.networks) < 1 or options.blocks < 0:
        parser.error("The rounds, networks and blocks must be positive.")
    if options.gossipsub and not (options.gossipsub / "node_modules" / "libp2p").is_dir():
        parser.error(f"{options.gossipsub} has no node_modules/libp2p. See --help for the installation.")
    if any(map(is_real, options.cases)) and (obstacle := netlab.available()):
        parser.error(f"Cannot emulate hosts: {obstacle}. The simulated cases need no privileges.")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark and print the tables. Return 1 if twisted_p2p has missed a delivery."""
    options, rows = parse(arguments), list[Row]()
    if any(map(is_real, options.cases)):
        enter_network_namespace()
    with tempfile.TemporaryDirectory() as folder:
        for row in measure(options, checkout(options.version, Path(folder, "tree")) if options.version else str(ROOT)):
            print(json.dumps(row), file=sys.stderr, flush=True)
            rows.append(row)
    if any(row["missing"] for row in rows if row["system"] in (OURS, SIMULATED)):
        print("Deliveries are missing, so the figures are invalid.", file=sys.stderr)
        return 1
    measured = f"version {options.version}" if options.version else revision(ROOT)
    parts = {
        "blocks-sockets": ([row for row in rows if is_real(row["case"])], (OURS, GOSSIPSUB, SIMULATED)),
        "blocks": ([row for row in rows if not is_real(row["case"])], (SIMULATED, FLOOD, BOUND)),
    }
    footers = {
        "blocks-sockets": f"{options.rounds} rounds on equal lines, seeds 1 to {options.networks} on mixed ones, "
        f"{measured}, {machine()}. js-libp2p's GossipSub 17.2.9.",
        "blocks": f"{options.rounds} seeds, {revision(ROOT)}.",
    }
    for mark, (mine, systems) in reversed(parts.items()):
        if mine:
            text = report(mine, *systems)
            print(f"**{mark}**\n\n{text}\n\n{footers[mark]}\n")
            real = [row for row in mine if row["system"] not in MODELS and row["case"] != ON_SEVERAL_NETWORKS]
            require_steady(options, samples_of(real, ("case", "system"), ("last_fast",)))
            if options.write:
                write(f"{options.write}:{mark}", text, footers[mark])
    if options.plot:
        plot(rows, options.plot)
    return 0


if __name__ == "__main__":
    sys.exit(main())
