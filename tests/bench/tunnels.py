"""Measures tunnels against `ssh -L`, from a local port to a local port, in about five minutes. Needs root and OpenSSH.

    python -m tests.bench.tunnels [--cases near far slow stalled moves] [--write docs:tunnels]

Both forward to the same server, in alternating rounds. Each end is a network namespace. The case `moves` runs
all profiles at once, since it mostly waits.

The ratio is the median over the rounds, which alternate. The memory is the growth of each peer's resident set, without
the kernel's socket buffers. A pause lasts from the end of an event to the next echo, on one relayed connection between
two NATs that was in use until then. The client redials every 2 s, so a pause varies by that much with the moment at
which the event ends. The pause after a restart of the relay is therefore the mean of four downtimes, half a second
apart. The others are single samples.
"""

import argparse
import contextlib
import ctypes
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from statistics import fmean, median

import psutil

from tests.bench import meters
from tests.bench.results.report import figure, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady
from tests.live.gateways import SSHServer
from tests.live.loopback import CLONE_NEWNET
from tests.live.natlab import NatLab
from tests.live.netlab import Lab
from tests.live.processes import Host, Peers
from tests.live.roaming import RoamingNetwork
from twisted_p2p.system.loopback import reset_on_close

SERVER, TUNNEL, SSH = 9000, 9001, 9002
RESTART_DELAYS = 0.0, 0.5, 1.0, 1.5
"""Seconds that are added to the relay's downtime. They cover the period of the dials, whose phase decides a pause."""
PROFILES = "lan", "wan", "metered"
STALLED, SLOW_RATE = 500, 1e6
SERVER_PROGRAM = f"""
import socketserver

class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        sock, block = self.request, bytes(2**18)
        sock.setsockopt(6, 1, 1)
        mode = sock.recv(1)
        sock.sendall(mode)
        while mode == b"d":
            sock.sendall(block)
        while data := sock.recv(2**16):
            sock.sendall(data if mode == b"e" else b"")

socketserver.ThreadingTCPServer.handle_error = lambda *_: None
with socketserver.ThreadingTCPServer(("127.0.0.1", {SERVER}), Handler) as server:
    print("listening")
    server.serve_forever()
"""
"""The first byte of a connection is echoed, and selects the rest: e for echo, d for download, u for upload."""


@contextlib.contextmanager
def forwarders(server: Host, client: Host) -> Iterator[list[psutil.Process]]:
    """Start both forwarders, and move this thread to the client's host. Provide the processes of the two peers."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        peers = Peers(Path(folder))
        stack.callback(peers.destroy)
        peers.process(*server.command, sys.executable, "-c", SERVER_PROGRAM).wait_output("listening")
        home = peers.genesis("--open", "--data-dir", "home", host=server)
        laptop = peers.peer("--port", "0", "--data-dir", "laptop", join=home, host=client)
        laptop.wait("ready")
        for host, words in (
            (server, f"serve bench {SERVER} --allow {laptop.peer} --data-dir home"),
            (client, f"connect {home.peer} bench --listen {TUNNEL} --data-dir laptop"),
        ):
            peers.process(*host.command, sys.executable, "-m", "twisted_p2p", *words.split()).wait_output("Ctrl-C")
        SSHServer(peers, server).forward(client, "-L", SSH, f"127.0.0.1:{SERVER}")
        stack.enter_context(on_host(client))
        connect(TUNNEL, b"e").close()  # opens the trunk, as ssh has opened its connection
        yield [psutil.Process(each.popen.pid) for each in (home, laptop)]


@contextlib.contextmanager
def on_host(host: Host) -> Iterator[None]:
    """Move this thread to a host."""
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net", "rb") as here, open(f"/run/netns/{host.command[-1]}", "rb") as there:
        if setns(there.fileno(), CLONE_NEWNET):
            raise SystemExit("Cannot enter the client's network namespace.")
        try:
            yield
        finally:
            setns(here.fileno(), CLONE_NEWNET)


def connect(port: int, mode: bytes) -> socket.socket:
    sock = socket.create_connection(("127.0.0.1", port), 60)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    reset_on_close(sock, True)
    echo(sock, mode)
    return sock


def echo(sock: socket.socket, byte: bytes = b"k") -> None:
    sock.sendall(byte)
    if sock.recv(1) != byte:
        raise SystemExit("A connection has ended.")


def median_ms(action: Callable[[], object], count: int, pause: float = 0.0) -> float:
    times = []
    for _ in range(count):
        began = time.perf_counter()
        action()
        times.append(1e3 * (time.perf_counter() - began))
        time.sleep(pause)
    return median(times)


def download_rate(port: int, seconds: float) -> float:
    """Return the MB/s of a download, after a warm-up of the same length."""
    buffer = bytearray(2**20)
    with connect(port, b"d") as sock:
        for _ in range(2):
            began, size = time.perf_counter(), 0
            while (took := time.perf_counter() - began) < seconds:
                size += sock.recv_into(buffer)
    time.sleep(0.5)
    return size / took / 1e6


def compare(options: argparse.Namespace, title: str, measure: Callable[[int], float]) -> str:
    """Measure both forwarders in turn, and return the row of the table."""
    ours, theirs = zip(*((measure(TUNNEL), measure(SSH)) for _ in range(options.rounds)), strict=True)
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    require_steady(options, {title: ratios})
    return f"| {title} | {figure(median(ours))} | {figure(median(theirs))} | {median(ratios):.2f} |"


@contextlib.contextmanager
def distant_hosts(mtu: int) -> Iterator[Lab]:
    with Lab(hosts=2, delay=0.025) as lab:
        for host in lab.hosts:
            lab.shape(host, 0)
            subprocess.run([*host.command, "ip", "link", "set", "eth0", "mtu", str(mtu)], check=True)
        with forwarders(*lab.hosts):
            yield lab


def near(options: argparse.Namespace) -> Iterator[str]:
    def round_trip(port: int) -> float:
        with connect(port, b"e") as sock:
            return median_ms(lambda: echo(sock), 500)

    with NatLab(public=2, machines=[]) as lab, forwarders(*lab.public):
        yield compare(options, "MB/s without delay", lambda port: download_rate(port, options.seconds))
        yield compare(options, "round trip without delay, ms", round_trip)


def far(options: argparse.Namespace) -> Iterator[str]:
    with distant_hosts(60_000):  # Large frames keep the emulator from being the bottleneck.
        for port in TUNNEL, SSH:  # The first download on an SSH connection is several times slower than later ones.
            download_rate(port, options.seconds)
        yield compare(options, "MB/s at a round trip of 50 ms", lambda port: download_rate(port, options.seconds))
        title = "connect and echo at 50 ms, ms"
        yield compare(options, title, lambda port: median_ms(lambda: connect(port, b"e").close(), 5, pause=0.3))


def slow(options: argparse.Namespace) -> Iterator[str]:
    def upload(sock: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                sock.sendall(bytes(2**16))

    def keystroke(port: int) -> float:
        lab.shape(lab.hosts[1], SLOW_RATE, queue=0.05)
        with connect(port, b"e") as keys, connect(port, b"u") as bulk:
            threading.Thread(target=upload, args=[bulk], daemon=True).start()
            time.sleep(2 * options.seconds)
            delay = median_ms(lambda: echo(keys), round(12 * options.seconds), pause=0.07)
            bulk.shutdown(socket.SHUT_RDWR)
        lab.shape(lab.hosts[1], 0)
        time.sleep(options.seconds)
        return delay

    with distant_hosts(1_500) as lab:
        yield compare(options, "a keystroke beside an upload at 8 Mbit/s and 50 ms, ms", keystroke)


def stalled(options: argparse.Namespace) -> Iterator[str]:
    with NatLab(public=2, machines=[]) as lab, forwarders(*lab.public) as peers, contextlib.ExitStack() as stack:
        before = [peer.memory_info().rss for peer in peers]
        for _ in range(STALLED):
            stack.enter_context(connect(TUNNEL, b"d"))
        while sum(peer.cpu_percent(1) for peer in peers) > 10:  # until the kernel's buffers are full
            pass
        for end, peer, size in zip(("sender", "receiver"), peers, before, strict=True):
            grown = (peer.memory_info().rss - size) / 1e6
            yield f"| memory for {STALLED} stalled connections at the {end}, MB | {figure(grown)} | | |"


def pauses(profile: str, outage: float) -> dict[str, float]:
    """Return the seconds from the end of each event to the next echo, on one relayed connection between two NATs."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        lab, peers = stack.enter_context(NatLab(public=1, machines=[1, 1])), Peers(Path(folder))
        stack.callback(peers.destroy)
        lab.make_symmetric(1)
        peers.process(*lab.lans[0][0].command, sys.executable, "-c", SERVER_PROGRAM).wait_output("listening")
        changes = {'"wan"': f'"{profile}"', "port = 22": f"port = {SERVER}", "= 2222": f"= {TUNNEL}"}
        network = RoamingNetwork(peers, lab, changes)
        network.running["laptop"].wait_output("not publicly reachable")
        stack.enter_context(on_host(network.hosts["laptop"]))
        sock = stack.enter_context(connect(TUNNEL, b"e"))
        events: dict[str, list[Callable[[], None]]] = {
            "a new address of the client": [network.change_wifi],
            "a new address of the server": [network.renumber],
            "a restart of the relay": [partial(network.restart_relay, delay) for delay in RESTART_DELAYS],
            f"an outage of {outage:g} s": [lambda: network.outage(outage)],
        }

        def pause_after(event: Callable[[], None]) -> float:
            median_ms(lambda: echo(sock), 30, pause=0.1)
            event()
            return median_ms(lambda: echo(sock), 1) / 1e3

        return {title: fmean(map(pause_after, variants)) for title, variants in events.items()}


def moves(options: argparse.Namespace) -> Iterator[str]:
    with ProcessPoolExecutor(len(PROFILES), get_context("spawn")) as pool:  # A process can have only one lab.
        results = [*pool.map(pauses, PROFILES, [options.outage] * len(PROFILES))]
    for title in results[0]:
        seconds = "; ".join(f"{each[title]:.1f}" for each in results)
        yield f"| pause after {title}, s ({'; '.join(PROFILES)}) | {seconds} | | |"


CASES = {case.__name__: case for case in (near, far, slow, stalled, moves)}


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the selected cases, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=[*CASES], help="default: all")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--seconds", type=float, default=2.0, help="the length of one measurement (default: 2)")
    parser.add_argument("--outage", type=float, default=35.0, help="its length in seconds (default: 35)")
    parser.add_argument("--write", metavar="PATH:MARK", help="write the table between its markers in a page or folder")
    options = parse_with_spread_limit(parser, arguments)
    lines = ["| figure | tunnel | `ssh -L` | ratio |", "|---" * 4 + "|"]
    print(*lines, sep="\n")
    for name in options.cases:
        for row in CASES[name](options):
            lines.append(row)
            print(row, flush=True)
    if options.write:
        write(options.write, "\n".join(lines), f"{options.rounds} rounds, {meters.revision()}, {meters.machine()}.")


if __name__ == "__main__":
    main()
