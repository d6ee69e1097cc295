"""Named and acknowledged consumers in each API, their status beside a backlog, and the spool of queued broadcasts."""

import asyncio
import inspect
import os
import sys
from itertools import islice
from pathlib import Path
from typing import Any

from tests.bench.broker import HOST
from tests.bench.operations.dictionaries import with_node
from tests.bench.operations.inputs import Inputs
from tests.bench.operations.programs import P2P, run, start_peer
from tests.bench.operations.trial import CPU, TIMEOUT, Trial, take
from twisted_p2p import AsyncNetwork, Network, Node

UNREAD, RECORDS, BLOBS, QUEUED, STATUS_CALLS = 100_000, 50_000, 2_000, 50_000, 20
KINDS: dict[str, dict[str, Any]] = {
    "unnamed": {},
    "named": {"name": "jobs"},
    "acknowledged": {"name": "jobs", "auto_ack": False},
}
APIS = "Network", "AsyncNetwork", "Node"
STATUS_ROWS = "consumers() beside a backlog", "p2p status beside a backlog"
RESTART = "a start after a kill, per queued record"
KILLED_PROGRAM = (
    "import sys; from tests.bench.operations.consuming import queue_and_die; queue_and_die(*map(int, sys.argv[1:]))"
)


def is_supported(options: dict[str, Any]) -> bool:
    return options.keys() <= inspect.signature(Network.subscribe).parameters.keys()


def fill_backlogs(trial: Trial, count: int) -> None:
    """Leave a data directory for each API and kind, whose consumer has `count` unread messages."""
    sender, bursts = start_peer(trial), trial.inputs.bursts(trial.inputs.records(count))
    readers = [start_peer(trial, f"{api} {kind}") for api in APIS for kind in KINDS if is_supported(KINDS[kind])]
    for reader in readers:
        reader.subscribe("t", **KINDS[str(reader.data_dir).rpartition(" ")[2]])
        reader.join_network(HOST, sender.port)
    for burst in bursts:
        last = sender.broadcast_all(burst, "t")[-1]
    assert sender.who_has(last, TIMEOUT).complete
    for peer in *readers, sender:
        peer.stop()


def measure_status(trial: Trial, count: int) -> None:
    with (
        Network(HOST, data_dir="Network named", genesis=True) as peer,
        peer.subscribe("t", name="jobs", max_messages=100),
    ):
        with trial.timed(STATUS_ROWS[0], STATUS_CALLS, beside=count):
            for _ in range(STATUS_CALLS):
                peer.consumers()
        with trial.timed(STATUS_ROWS[1], 1, beside=count):
            run(*P2P, "status", "--data-dir", "Network named")


def read_blocking(trial: Trial, kind: str, count: int) -> None:
    with start_peer(trial, f"Network {kind}") as peer, trial.timed(f"Network, {kind}", count):
        jobs = peer.subscribe("t", timeout=TIMEOUT, **KINDS[kind])
        for job in islice(jobs, count):
            if kind == "acknowledged":
                jobs.ack(job)


async def read_async(trial: Trial, peer: AsyncNetwork | Node, kind: str, count: int) -> None:
    with trial.timed(f"{type(peer).__name__}, {kind}", count):
        jobs = peer.subscribe("t", timeout=TIMEOUT, resume=True, **KINDS[kind])
        async for job in jobs:
            if kind == "acknowledged":
                jobs.ack(job)
            if not (count := count - 1):
                break
    assert not count


def measure_consumers(trial: Trial) -> None:
    count, kinds = trial.scaled(UNREAD), [kind for kind in KINDS if is_supported(KINDS[kind])]
    fill_backlogs(trial, count)
    if "named" in kinds:
        measure_status(trial, count)
    else:
        for operation in *STATUS_ROWS, *(f"{api}, {kind}" for api in APIS for kind in KINDS if kind not in kinds):
            trial.report(operation, CPU, count, None)

    async def read_with_asyncio(kind: str) -> None:
        async with AsyncNetwork(HOST, data_dir=f"AsyncNetwork {kind}") as peer:
            await read_async(trial, peer, kind, count)

    async def read_with_nodes(reactor: Any, _: Node) -> None:
        for kind in kinds:
            node = Node(reactor, interface=HOST, data_dir=f"Node {kind}")
            node.startService()
            await read_async(trial, node, kind, count)
            await node.stopService()

    for kind in kinds:
        read_blocking(trial, kind, count)
        asyncio.run(read_with_asyncio(kind))
    with_node("unused", read_with_nodes)


def queue_and_die(count: int, seed: int) -> None:
    """Queue broadcasts, and end the process in the same turn."""

    async def queue(_: Any, node: Node) -> None:
        node.broadcast_all(Inputs(seed).records(count))
        os._exit(0)

    with_node("killed", queue)


def measure_spool(trial: Trial) -> None:
    blobs = [trial.inputs.random.randbytes(65_536) for _ in range(trial.scaled(BLOBS))]
    for kind, values in ("a record", trial.inputs.records(trial.scaled(RECORDS))), ("64 KiB", blobs):
        with Network(HOST, data_dir=kind, genesis=True) as peer, trial.timed(f"queueing {kind}", len(values)):
            for value in values:
                peer.broadcast(value)
            peer.when_written()
    count = trial.scaled(QUEUED)
    run(sys.executable, "-c", KILLED_PROGRAM, str(count), str(trial.inputs.random.getrandbits(32)))
    if not Path("killed/messages.spool").exists():
        trial.report(RESTART, CPU, count, None)
        return
    with trial.timed(RESTART, count):
        peer = start_peer(trial, "killed")
    take(peer.messages(after=0, own=True, timeout=TIMEOUT), count)
