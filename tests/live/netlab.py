"""Emulates a LAN of several hosts on one machine, with configurable latency, bandwidth, loss, fades and partitions.

Each host is a network namespace with one address, 10.99.0.N. A software switch in this process reads Ethernet frames
from one TAP device per host, and forwards them after a delay or drops them. Requires root, /dev/net/tun and iproute2,
but not netem, which many kernels lack. No frame leaves the namespaces.

    with Lab(hosts=4, delay=0.05, jitter=0.02, loss=0.05, seed=1) as lab:
        peers.peer("--genesis", host=lab.hosts[0])
        lab.shape(lab.hosts[0], rate=125_000)
        lab.cut(lab.hosts[:2], lab.hosts[2:])
        lab.heal()

The switch forwards some tens of thousands of frames per second: enough for fault tests and for slow lines, but not for
benchmarks of bulk throughput.
"""

import atexit
import contextlib
import heapq
import os
import random
import selectors
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

import attrs

from tests.live.processes import Host

PREFIX = "p2plab"
NAMESPACES = Path("/run/netns")
TUN = Path("/dev/net/tun")
_TUNSETIFF, _IFF_TAP, _IFF_NO_PI = 0x400454CA, 0x2, 0x1000
_FRAME_MAX = 65536
_READS = 64
"""The maximum number of frames to read from one host before serving the next."""
_LONGEST_WAIT = 0.05
"""The maximum time in seconds between the switch's checks for shutdown."""
QUEUE_SECONDS, MIN_QUEUE_BYTES = 0.3, 15_000
"""The size of a line's queue. Even a slow line holds TCP's initial window."""


class NoLab(Exception):
    """A lab cannot be created on this machine. The message gives the reason."""


def available() -> str:
    """Return the reason why a lab cannot be created here, or "" if it can."""
    try:
        with Lab(hosts=1):
            return ""
    except NoLab as error:
        return str(error)


@attrs.define
class Line:
    """One direction of a host's access line, with a drop-tail queue.

    Attributes:
        rate: Bytes per second, or 0 for no limit.
        carried: The bytes of all frames that the line has accepted, including their headers.
        payload: The bytes that those frames carry for TCP or uTP.
        queue: The size of the queue, in seconds at that rate.
        tcp_bytes: The bytes of the TCP packets among those frames, with their IP headers.
        fades: The start and the end of each period without signal, in order.
        drops_in_fades: Whether frames are lost during a fade. Otherwise they wait in the queue.
    """

    rate: float = 0.0
    carried: int = 0
    payload: int = 0
    queue: float = QUEUE_SECONDS
    tcp_bytes: int = 0
    fades: Sequence[tuple[float, float]] = ()
    drops_in_fades: bool = False
    _free_at: float = 0.0

    def transmit(self, now: float, frame: bytes) -> float | None:
        """Queue a frame. Return when it has crossed the line, or None if it is lost."""
        if self.drops_in_fades and self._after_fade(now) > now:
            return None
        faded = sum(max(0.0, min(end, self._free_at) - max(start, now)) for start, end in self.fades)
        if self.rate and self._free_at - now - faded > max(self.queue, MIN_QUEUE_BYTES / self.rate):
            return None
        self.carried += len(frame)
        self.payload += _payload_size(frame)
        self.tcp_bytes += len(frame) - 14 if frame[12:14] == b"\x08\x00" and frame[23] == socket.IPPROTO_TCP else 0
        if not self.rate:
            return self._after_fade(now)
        self._free_at = self._after_fade(max(self._free_at, now)) + len(frame) / self.rate
        return self._free_at

    def _after_fade(self, when: float) -> float:
        for start, end in self.fades:
            if start <= when < end:
                return end
        return when


def _payload_size(frame: bytes) -> int:
    """Return the size of a frame without its headers. It assumes IPv4 without options, and that UDP carries uTP."""
    if frame[12:14] != b"\x08\x00":
        return 0
    transport_header = (frame[46] >> 4) * 4 if frame[23] == socket.IPPROTO_TCP else 8 + 20
    return max(0, len(frame) - 14 - 20 - transport_header)


class Lab:
    """A context manager that creates hosts on one switched network.

    Args:
        hosts: The number of hosts.
        delay: The one-way latency in seconds.
        jitter: The maximum deviation from `delay` in seconds, uniformly distributed. Frames between two hosts are never
            reordered.
        loss: The fraction of frames that are dropped, from 0 to 1.
        seed: The random seed for jitter, loss and fades.

    Raises:
        NoLab: On entry, if a permission or a required program is missing.
    """

    def __init__(self, hosts: int, delay: float = 0.0, jitter: float = 0.0, loss: float = 0.0, seed: int = 0) -> None:
        self.delay, self.jitter, self.loss = delay, jitter, loss
        names = [f"{PREFIX}{os.getpid()}-{number}" for number in range(1, hosts + 1)]
        self.hosts = [_host(name, number) for number, name in enumerate(names, 1)]
        self.frame_max = _FRAME_MAX
        """Larger frames are dropped silently, as in a tunnel with a misconfigured MTU."""
        self.delivered, self.lateness = 0, 0.0
        """The number of delivered frames, and the sum of the seconds by which the switch was late with them."""
        self.uplinks = {host: Line() for host in self.hosts}
        self.downlinks = {host: Line() for host in self.hosts}
        self._names = dict(zip(self.hosts, names, strict=True))
        self._taps: dict[Host, int] = {}
        self._random = random.Random(seed)
        self._fade_random = random.Random(seed)
        self._cut: frozenset[tuple[Host, Host]] = frozenset()
        self._where: dict[bytes, Host] = {}
        self._queue: list[tuple[float, int, Host, bytes, bool]] = []
        """The due time, order, target and content of each frame, and whether it has crossed the downlink."""
        self._last_due: dict[tuple[Host, Host], float] = {}
        self._count = 0
        self._ended = threading.Event()
        self._switch = threading.Thread(target=self._run, name="p2p lab", daemon=True)

    def __enter__(self) -> Lab:
        """Create the hosts, and start the switch."""
        if os.geteuid() != 0:
            raise NoLab("network namespaces need root")
        if not TUN.exists():
            raise NoLab(f"{TUN} does not exist")
        remove_leftovers()
        # Remove the namespaces even if the test run ends with an unhandled exception.
        atexit.register(self._remove)
        try:
            for host, name in self._names.items():
                ip("netns", "add", name)
                self._taps[host] = _plug_in(name)
                ip("-n", name, "link", "set", "lo", "up")
                ip("-n", name, "address", "add", f"{host.address}/24", "dev", "eth0")
                ip("-n", name, "link", "set", "eth0", "up")
        except (OSError, subprocess.CalledProcessError) as error:
            self._remove()
            raise NoLab(f"network namespaces are not permitted here: {error_text(error)}") from error
        self._switch.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the processes that still run on the hosts, and remove the namespaces."""
        self._ended.set()
        self._switch.join()
        self._remove()

    def shape(self, host: Host, rate: float, queue: float | None = None) -> None:
        """Limit a host's uplink and downlink to `rate` bytes per second each, or remove the limit with 0.

        The host's new connections use CUBIC, the default of Linux, whichever congestion control this machine prefers.
        `queue` sets the depth of both queues, in seconds.
        """
        if queue is not None:
            self.uplinks[host].queue = self.downlinks[host].queue = queue
        self.uplinks[host].rate = self.downlinks[host].rate = rate
        ip("-n", self._names[host], "route", "replace", "10.99.0.0/24", "dev", "eth0", "congctl", "cubic")

    def fade(self, host: Host, seconds: float, pause: float, count: int = 10, drops: bool = False) -> None:
        """Let a host's line fade for `seconds`: now, and then after random pauses of `pause` seconds ± 50 %."""
        start, fades = time.monotonic(), list[tuple[float, float]]()
        for _ in range(count):
            fades.append((start, start + seconds))
            start += seconds + pause * self._fade_random.uniform(0.5, 1.5)
        for line in self.uplinks[host], self.downlinks[host]:
            line.fades, line.drops_in_fades = fades, drops

    def cut(self, sources: Iterable[Host], targets: Iterable[Host]) -> None:
        """Drop all frames from `sources` to `targets`. The reverse direction is unaffected."""
        targets = list(targets)
        self._cut |= {(source, target) for source in sources for target in targets}

    def partition(self, *sides: Sequence[Host]) -> None:
        """Drop all frames between hosts on different sides."""
        for side in sides:
            self.cut(side, [host for other in sides if other is not side for host in other])

    def heal(self) -> None:
        """Undo every cut."""
        self._cut = frozenset()

    # --- the switch thread

    def _run(self) -> None:
        with selectors.DefaultSelector() as selector:
            for host, tap in self._taps.items():
                selector.register(tap, selectors.EVENT_READ, host)
            while not self._ended.is_set():
                due = self._queue[0][0] - time.monotonic() if self._queue else _LONGEST_WAIT
                for key, _ in selector.select(max(0.0, min(due, _LONGEST_WAIT))):
                    self._take(key.data, key.fd)
                self._pass_on()

    def _take(self, source: Host, tap: int) -> None:
        for _ in range(_READS):
            try:
                frame = os.read(tap, _FRAME_MAX)
            except BlockingIOError:
                return
            self._where[frame[6:12]] = source
            sent = self.uplinks[source].transmit(time.monotonic(), frame)
            if sent is None:
                continue
            known = self._where.get(frame[:6])
            for target in [host for host in self.hosts if host is not source] if known is None else [known]:
                self._send(source, target, frame, sent)

    def _send(self, source: Host, target: Host, frame: bytes, sent: float) -> None:
        if (source, target) in self._cut or len(frame) > self.frame_max or self._random.random() < self.loss:
            return
        due = sent + self.delay + self._random.uniform(-self.jitter, self.jitter)
        due = self._last_due[source, target] = max(due, self._last_due.get((source, target), 0.0))
        self._count += 1
        heapq.heappush(self._queue, (due, self._count, target, frame, False))

    def _pass_on(self) -> None:
        now = time.monotonic()
        while self._queue and self._queue[0][0] <= now:
            due, order, target, frame, has_arrived = heapq.heappop(self._queue)
            if has_arrived:
                self.delivered, self.lateness = self.delivered + 1, self.lateness + now - due
                # Drop the frame if the host's queue is full, as a real network does.
                with contextlib.suppress(BlockingIOError):
                    os.write(self._taps[target], frame)
            elif (arrival := self.downlinks[target].transmit(due, frame)) is not None:
                heapq.heappush(self._queue, (arrival, order, target, frame, True))

    def _remove(self) -> None:
        atexit.unregister(self._remove)
        while self._taps:
            os.close(self._taps.popitem()[1])
        for name in self._names.values():
            remove(name)


def _host(name: str, number: int) -> Host:
    address = f"10.99.0.{number}"
    # `ip netns exec` execs the program, so the pid is the program's.
    return Host(address, ("ip", "netns", "exec", name), ("--interface", address))


def _plug_in(namespace: str) -> int:
    """Create a TAP device as eth0 in the namespace, and return its non-blocking descriptor."""
    import fcntl  # Windows lacks it, and the benchmarks' unit tests import this module

    tap = os.open(TUN, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        # The kernel replaces %d with a number.
        made = fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22s", b"p2plab%d", _IFF_TAP | _IFF_NO_PI, b""))
        ip("link", "set", made[:16].rstrip(b"\0").decode(), "netns", namespace, "name", "eth0")
    except BaseException:
        os.close(tap)
        raise
    return tap


def remove_leftovers(prefix: str = PREFIX) -> None:
    """Remove the namespaces left behind by killed test runs."""
    for path in NAMESPACES.glob(f"{prefix}*-*"):
        owner = path.name.removeprefix(prefix).partition("-")[0]
        if owner.isdigit() and not Path(f"/proc/{owner}").exists():
            remove(path.name)


def remove(namespace: str) -> None:
    """Kill the processes in a namespace and remove it, if it exists."""
    if (NAMESPACES / namespace).exists():
        for process in ip("netns", "pids", namespace).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(process), signal.SIGKILL)
        ip("netns", "delete", namespace)


def ip(*arguments: str) -> str:
    """Run `ip`, and return its output."""
    return subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True).stdout


def error_text(error: OSError | subprocess.CalledProcessError) -> str:
    """Return the error message of a failed command."""
    return str(error.stderr).strip() if isinstance(error, subprocess.CalledProcessError) else str(error)
