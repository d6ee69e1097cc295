"""Runs attacks on one peer of a busy network, and measures their cost to both sides."""

import contextlib
import json
import os
import re
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs

from tests.bench.meters import cpu_seconds
from tests.live.network import LiveNetwork, RawPeer
from tests.live.processes import Host, Process, TwistdPeer, wait_until
from tests.live.talk import BackgroundTraffic, numbers
from twisted_p2p.core import wire
from twisted_p2p.store.identity import Ed25519Signer, Ed25519Verifier

MIB = 2**20
PEERS = 4
TALK_RATE = 10.0
"""Lines per second that each honest peer broadcasts."""
SLICE = 65_536
"""The bytes that an attacker writes between checks for incoming data."""
LOGGED = re.compile(r"^\d{4}-\d\d-\d\dT", re.MULTILINE)
"""Matches the start of a log line, as opposed to console output."""
EFFORTS = 100
"""The number of messages over which `effort` averages."""
STRICT = Host("127.0.0.1", command=("env", "MALLOC_MMAP_THRESHOLD_=65536"))
"""The local host, with malloc set to release large blocks as soon as they are freed (mallopt(3)). By default it keeps
some, which would hide how much memory a peer really holds.
"""


def effort() -> float:
    """Measure the baseline: the CPU seconds needed to encode, sign, verify and decode a small message."""
    signer, verifier = Ed25519Signer(), Ed25519Verifier()
    before = time.thread_time()
    for number in range(EFFORTS):
        data = json.dumps({"n": number, "text": "x" * 100}).encode()
        assert verifier.verify(signer.peer, data, signer.sign(data))
        json.loads(data)
    return (time.thread_time() - before) / EFFORTS


@attrs.frozen
class ResourceUsage:
    """The resource usage of a process: `cpu` in seconds, `resident` and `peak` in bytes, and `lines` logged so far."""

    cpu: float
    resident: int
    peak: int
    descriptors: int
    threads: int
    lines: int

    @classmethod
    def of(cls, peer: Process) -> ResourceUsage:
        """Return the current usage. The peak is the maximum since `reset_peak`."""
        folder = Path(f"/proc/{peer.popen.pid}")
        status = dict(re.findall(r"^(\w+):\s+(\d+)", (folder / "status").read_text(), re.MULTILINE))
        resident, peak = (int(status[name]) * 1024 for name in ("VmRSS", "VmHWM"))
        lines = len(LOGGED.findall(peer.stdout + peer.stderr))
        cpu, files = cpu_seconds(peer.popen.pid), len(os.listdir(folder / "fd"))
        return cls(cpu, resident, peak, files, int(status["Threads"]), lines)


def reset_peak(peer: Process) -> None:
    """Reset the peak resident memory of a process (proc(5), clear_refs)."""
    Path(f"/proc/{peer.popen.pid}/clear_refs").write_text("5")


class Attacker:
    """Opens connections to the victim from one thread, and counts what it sends.

    Args:
        port: The victim's port.
        network: The name of the victim's network.
        is_plain: Whether the network runs without TLS.
        size: The factor by which to scale the attack.
        seconds: The time after which the attacker stops sending.
    """

    def __init__(self, port: int, network: str, is_plain: bool, size: int, seconds: float) -> None:
        self.port, self.network, self.is_plain, self.size = port, network, is_plain, size
        self.units = self.sent = self.hung_up = 0
        """The work done in the attack's own unit, the bytes sent before encryption, and the connections that the victim
        closed.
        """
        self._end = time.monotonic() + seconds
        self._signer = Ed25519Signer()
        self._open: list[RawPeer] = []

    @property
    def is_late(self) -> bool:
        """Whether the time limit has passed."""
        return time.monotonic() > self._end

    def connect(self, is_new: bool = True) -> RawPeer:
        """Open a connection, with TLS if the network uses it. Use a new key if `is_new`, otherwise a fixed one."""
        signer = Ed25519Signer() if is_new else self._signer
        raw = RawPeer(self.port, network=self.network, is_plain=self.is_plain, signer=signer)
        self._open.append(raw)
        return raw

    def member(self) -> RawPeer:
        """Connect, and become a neighbour of the victim."""
        raw = self.connect()
        raw.go_live()
        return raw

    def pour(self, raw: RawPeer, data: bytes, reads: bool = True) -> bool:
        """Send `data`, and discard incoming data if `reads`. Return whether all was sent within the time limit."""
        view = memoryview(data)
        raw.socket.settimeout(max(0.1, self._end - time.monotonic()))
        for at in range(0, len(data), SLICE):
            if self.is_late:
                return False
            try:
                raw.socket.sendall(view[at : at + SLICE])
                self.sent += len(view[at : at + SLICE])
                if reads:
                    drain(raw)
            except TimeoutError:
                return False
            except OSError:
                self.hung_up += 1
                return False
        return True

    def flood(self, raw: RawPeer, lines: list[bytes]) -> None:
        """Send the lines, count each as a unit, and wait until the victim has processed them."""
        data, before = b"".join(line + b"\n" for line in lines), self.sent
        if self.pour(raw, data):
            self.wait_worked(raw)
        self.units += len(lines) * (self.sent - before) // len(data)

    def wait_worked(self, raw: RawPeer) -> None:
        """Wait until the victim has processed everything sent so far, or has closed the link."""
        n, received = 2**50, bytearray()
        with contextlib.suppress(OSError):
            raw.socket.settimeout(60)
            raw.send(wire.Ping(n))
            while b'"n":%d' % n not in received:
                data = raw.socket.recv(SLICE)
                if not data:
                    break
                received = received[-100:] + data
            else:
                return
        self.hung_up += 1

    def wait_end(self, raw: RawPeer) -> None:
        """Wait until the victim closes the connection."""
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            raw.socket.settimeout(60)
            while raw.socket.recv(SLICE):
                pass
        self.hung_up += 1

    def close(self) -> None:
        """Reset all connections."""
        for raw in self._open:
            with contextlib.suppress(OSError):
                raw.reset()
        self._open.clear()


def drain(raw: RawPeer) -> None:
    """Discard the data received so far. Raise OSError if the connection has closed."""
    timeout = raw.socket.gettimeout()
    raw.socket.setblocking(False)
    with contextlib.suppress(BlockingIOError, ssl.SSLWantReadError):
        while raw.socket.recv(SLICE):
            pass
        raise ConnectionResetError
    raw.socket.settimeout(timeout)


@attrs.frozen
class Cost:
    """The cost of one round of an attack.

    Attributes:
        units: The attacker's work, in the attack's own unit.
        sent: The bytes that the attacker sent, before encryption.
        hung_up: The number of connections that the victim closed.
        attacker, victim, others: CPU seconds. `others` is the total of the other peers.
        seconds: The duration of the round.
        peak: The victim's maximum memory growth in bytes.
        resident: The victim's resident memory after the round, in bytes.
        lines: The number of lines that the victim logged.
        ages: The latency in seconds of each honest message delivered during the round.
        effort: The baseline CPU seconds, measured at the same time.
    """

    units: int
    sent: int
    hung_up: int
    attacker: float
    victim: float
    others: float
    seconds: float
    peak: int
    resident: int
    lines: int
    ages: list[float]
    effort: float

    @property
    def efforts(self) -> float:
        """The victim's CPU time per unit in multiples of the baseline, which is independent of machine speed."""
        return self.victim / max(1, self.units) / self.effort

    @property
    def micros(self) -> float:
        """The victim's CPU time per unit, in microseconds."""
        return self.victim / max(1, self.units) * 1e6

    @property
    def p99(self) -> float:
        """The 99th percentile latency of honest messages, in seconds."""
        return sorted(self.ages)[int(len(self.ages) * 0.99)]

    def __str__(self) -> str:
        units = max(1, self.units)
        return (
            f"{self.units} units, {self.sent:,} bytes, {self.seconds:.1f} s;"
            f" CPU per unit: victim {self.micros:.1f} µs ({self.efforts:.2f} efforts),"
            f" attacker {self.attacker / units * 1e6:.1f} µs,"
            f" others {self.others / units * 1e6:.1f} µs;"
            f" total: victim {self.victim:.2f} s, attacker {self.attacker:.2f} s;"
            f" peak +{self.peak / MIB:.1f} MiB, then {self.resident / MIB:.1f};"
            f" disconnected {self.hung_up}; {self.lines} lines logged;"
            f" p99 of {len(self.ages)} honest lines {self.p99 * 1000:.0f} ms"
        )


class Siege:
    """A network of honest peers that all publish. The victim is the genesis, through which all peers join.

    Args:
        network: An empty network.
        is_plain: Whether to run without TLS.
    """

    def __init__(self, network: LiveNetwork, is_plain: bool = False) -> None:
        self.network, self.is_plain = network, is_plain
        self.is_broken = False
        options = ["--plaintext"] * is_plain
        self.victim = network.start("--genesis", "--port", "0", *options, host=STRICT)
        for _ in range(PEERS - 1):
            network.start("--join", self.victim.address, *options)
        network.wait_settled()
        self.talk = BackgroundTraffic(network, network.alive, TALK_RATE)
        self.talk.__enter__()
        self.talk.go_on(1)
        self.calm = ResourceUsage.of(self.victim)

    @property
    def now(self) -> ResourceUsage:
        """The victim's current resource usage."""
        return ResourceUsage.of(self.victim)

    def end(self) -> None:
        """Stop publishing, and kill the peers."""
        self.talk.end()
        self.network.destroy()

    @contextlib.contextmanager
    def watched(self) -> Iterator[None]:
        """Mark the network as unusable if the block raises an exception."""
        self.is_broken = True
        yield
        self.is_broken = False

    def round(self, attack: Callable[[Attacker], None], size: int, seconds: float) -> Cost:
        """Run one round of an attack, wait until the network has recovered, and return the cost."""
        attacker = Attacker(self.victim.port, self.network.name, self.is_plain, size, seconds)
        others = self.network.alive[1:]
        event_counts = [len(peer.events) for peer in self.network.alive]
        effort_before = effort()
        before, others_before = ResourceUsage.of(self.victim), sum(cpu_seconds(other.popen.pid) for other in others)
        reset_peak(self.victim)
        begun, used, failures = time.monotonic(), [0.0], list[BaseException]()

        def run() -> None:
            try:
                attack(attacker)
            except BaseException as error:  # noqa: BLE001  # re-raised in the calling thread
                failures.append(error)
            used[0] = time.thread_time()

        thread = threading.Thread(target=run)
        thread.start()
        thread.join()
        took = time.monotonic() - begun
        attacker.close()
        if failures:
            raise failures[0]
        self.talk.go_on(0.5)
        self.wait_calm()
        after = ResourceUsage.of(self.victim)
        return Cost(
            attacker.units,
            attacker.sent,
            attacker.hung_up,
            used[0],
            after.cpu - before.cpu,
            sum(cpu_seconds(other.popen.pid) for other in others) - others_before,
            took,
            after.peak - before.resident,
            after.resident,
            after.lines - before.lines,
            [
                age
                for peer, since in zip(self.network.alive, event_counts, strict=True)
                for age in self._ages(peer, since)
            ],
            max(effort_before, effort()),
        )

    def wait_calm(self) -> None:
        """Wait until the victim has no more descriptors and threads than before the first attack."""

        def calm() -> bool:
            now = ResourceUsage.of(self.victim)
            # A probe between honest peers may be in progress.
            spare = PEERS - 1
            return now.descriptors <= self.calm.descriptors + spare and now.threads <= self.calm.threads

        wait_until(calm, f"as few descriptors and threads as before: {self.calm}")

    def _ages(self, peer: TwistdPeer, since: int) -> list[float]:
        """Return the latency of each honest message that `peer` received from event index `since`."""
        found = peer.find("message", since)
        return [event["at"] - event["time"] for event in found if event["peer"] in self.talk.senders]

    def violations(self) -> list[str]:
        """Return the delivery violations, gaps, false failure reports and tracebacks of the honest peers."""
        found = []
        for peer in self.network.alive:
            for origin in self.talk.senders.keys() - {peer.peer}:
                received = numbers(peer, origin)
                if received != list(range(len(received))):
                    found.append(f"{peer.name} received {received} from {origin}")
            found += [f"{peer.name} reported {event}" for event in peer.find("gap")]
            found += [f"{peer.name} declared {origin} failed" for origin in self._failed(peer)]
            if "raceback" in peer.output:
                found.append(peer.output[-5000:])
        return found

    def _failed(self, peer: TwistdPeer) -> list[str]:
        return [event["peer"] for event in peer.find("failed") if event["peer"] in self.talk.senders]
