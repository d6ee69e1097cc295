"""Controls a network of peer processes on this machine."""

import math
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs

from tests.bench.broker import Broker, write_certificate
from tests.bench.meters import loopback_bytes, memory, thread_seconds
from tests.bench.peers.workers import ADDRESS_VARIABLE, Worker
from tests.bench.systems import FIRST_LATE_PEER, System
from tests.live.processes import Host, free_port

STALL_TIMEOUT = 30.0
"""Seconds without a delivery after which a peer's missing messages count as lost."""
POLL_INTERVAL = 0.02
"""Seconds between polls of a peer's counters."""


@attrs.frozen
class Usage:
    """The cumulative resource usage and counters of all peers."""

    at: float
    cpu: float
    wire: int
    bundles: int
    frames: int
    duplicates: int


class Network:
    """Runs `peers` peers of one system, each in its own process. As a context manager, it kills them on exit.

    For NATS, the peers are clients of one server, whose CPU time and memory are included in the measurements.

    Args:
        folder: The directory for their logs, on the disk to be measured.
        hosts: An emulated host for each peer, and a last one for the NATS server. By default, all use loopback. The
            bare relay and Zenoh run only there.
    """

    def __init__(self, system: System, peers: int, folder: str | None = None, hosts: Sequence[Host] = ()) -> None:
        self.system, self._hosts = system, hosts
        self._folder = tempfile.TemporaryDirectory(dir=folder)
        self.workers: list[Worker] = []
        self.ports: list[int] = []
        self.warmed_up: set[int] = set()
        """The peers that have published their warm-up messages."""
        self._broker: Broker | None = None
        try:
            if system.kind == "nats":
                host = self._host(peers)
                self._broker = Broker(system.tls, system.synchronous is not None, folder, host.address, host.command)
            elif system.kind == "zenoh":
                write_certificate(*self._tls_files)
            self.workers = [self._start(number) for number in range(peers)]
            self.ports = [worker.receive("port")["port"] for worker in self.workers]
        except BaseException:
            self.end()
            raise

    def _host(self, number: int) -> Host:
        return self._hosts[number] if self._hosts else Host()

    @property
    def _tls_files(self) -> tuple[Path, Path]:
        return Path(self._folder.name, "certificate.pem"), Path(self._folder.name, "key.pem")

    def _start(self, number: int) -> Worker:
        host, broker = self._host(number), self._broker
        prefix = (*host.command, "env", f"{ADDRESS_VARIABLE}={host.address}") if self._hosts else ()
        if broker is not None:
            words = self.system.name, number, broker.url, broker.certificate
            return Worker("tests/bench/peers/natsclient.py", *words, prefix=prefix)
        if self.system.kind == "zenoh":
            return Worker("tests/bench/peers/zenoh_peer.py", number, free_port(), *self._tls_files)
        tree = [self.system.tree] if self.system.tree else []
        return Worker("tests/bench/peers/peer.py", self.system.name, number, self._folder.name, *tree, prefix=prefix)

    def __enter__(self) -> Network:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Kill all processes, and delete their logs."""
        for worker in self.workers:
            worker.kill()
        if self._broker is not None:
            self._broker.stop()
        self._folder.cleanup()

    def join(self) -> float:
        """Join all peers, and return the seconds until each knows all others."""
        begin = time.monotonic()
        for worker in self.workers:
            worker.send(do="join", ports=self.ports, genesis=self._host(0).address)
        return max(worker.receive("join")["join"] for worker in self.workers) - begin

    def join_late(self) -> Worker:
        """Start one more peer, which requests the full history when it joins."""
        worker = self._start(FIRST_LATE_PEER)
        self.workers.append(worker)
        self.ports.append(worker.receive("port")["port"])
        return worker

    def restart(self, number: int) -> Worker:
        """Kill a peer that has not published anything, and start it again with its data directory."""
        self.workers[number].kill()
        worker = self.workers[number] = self._start(number)
        self.ports[number] = worker.receive("port")["port"]
        return worker

    def usage(self) -> Usage:
        """Return the totals for all peers."""
        for worker in self.workers:
            worker.send(do="usage")
        reports = [worker.receive("usage") for worker in self.workers]
        totals = {name: sum(one[name] for one in reports) for name in ("cpu", "bundles", "frames", "duplicates")}
        if self._broker is not None:
            totals["cpu"] += thread_seconds(self._broker.process.pid)
        return Usage(at=time.monotonic(), wire=loopback_bytes(), **totals)

    def memory(self) -> float:
        """Return the mean memory per peer, in MiB."""
        server = 0.0 if self._broker is None else memory(self._broker.process.pid)
        return (server + sum(memory(worker.process.pid) for worker in self.workers)) / len(self.workers)

    def publish(
        self, plan: dict[int, int], size: int, burst: int, rate: float = 0.0, *, quiet: float = 0.0, **more: Any
    ) -> dict[str, Any]:
        """Make each peer in `plan` publish its number of messages, and wait until all are delivered.

        Args:
            rate: Messages per second for each publisher, or 0 for as fast as backpressure allows. With a rate, the
                publishers take turns.
            quiet: Seconds before the first poll of the peers. At a low rate, the polls would cost them more CPU time
                than the messages.
            more: `is_binary` sends bytes instead of text. With `window`, a peer awaits only one burst in that many.

        Returns:
            The measurements. `p50_ms` and `p99_ms`, to the last peer, are present only with a rate.
        """
        total = sum(plan.values())
        timed = bool(rate)
        for worker in self.workers:
            worker.ask(do="reset", timed=timed)
        before, begin = self.usage(), time.monotonic()
        for number, count in plan.items():
            self.workers[number].send(do="publish", count=count, size=size, burst=burst, rate=rate, **more)
            if rate and len(plan) > 1:
                time.sleep(burst / rate / len(plan))
        time.sleep(quiet)
        due = [total - plan.get(number, 0) for number in range(len(self.workers))]
        reports = wait(self.workers, due)
        after = self.usage()
        got = sum(one["got"] for one in reports)
        wall = max(one["last"] for one in reports) - begin
        bundles = after.bundles - before.bundles
        found = {
            "messages": total,
            "a_second": got / wall,
            "cpu_us": (after.cpu - before.cpu) / max(1, got) * 1e6,
            "wire": (after.wire - before.wire) / max(1, got),
            "rmr": (after.duplicates - before.duplicates) / max(1, bundles),
            "a_bundle": got / max(1, bundles),
            "lost": sum(due) - got,
            "wrong": sum(one["wrong"] for one in reports),
        }
        if timed:
            found.update(self.latency())
        return found

    def latency(self) -> dict[str, float]:
        """Return the last run's latency percentiles, in milliseconds from the publisher to the last receiver."""
        worst: dict[str, float] = {}
        for worker in self.workers:
            for number, delay in worker.ask(do="delays")["delays"].items():
                worst[number] = max(worst.get(number, 0.0), delay)
        delays = sorted(worst.values()) or [math.nan]
        return {"p50_ms": percentile(delays, 50) * 1e3, "p99_ms": percentile(delays, 99) * 1e3}


def wait(workers: Sequence[Worker], due: Sequence[int]) -> list[dict[str, Any]]:
    """Wait until each worker has received its due count or has stalled, and return their last reports."""
    reports = []
    for worker, count in zip(workers, due, strict=True):
        got, end = -1, 0.0
        while (report := worker.ask(do="usage"))["got"] < count:
            if report["got"] > got:
                got, end = report["got"], time.monotonic() + STALL_TIMEOUT
            elif time.monotonic() > end:
                break
            time.sleep(POLL_INTERVAL)
        reports.append(report)
    return reports


def percentile(values: list[float], percent: float) -> float:
    """Return a percentile of sorted values."""
    return values[min(len(values) - 1, int(len(values) * percent / 100))]
