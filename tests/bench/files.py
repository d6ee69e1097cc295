"""Benchmark file transfer against scp and rsync, and distribution to many peers.

    python -m tests.bench.files [--size 500] [--rounds 3] [--peers 8] [--rate 10]

One to one: each tool transfers the same file, encrypted, between local processes and to the same disk. Both peers are
already running, like sshd, and the file is already shared; the time for `share` is reported separately. CPU covers all
processes at both ends.

Latency: the time until both peers have a third peer's message, while one fetches the file from the other.

One to many: a peer with an uplink of `--rate` MB/s serves a file to one peer, and then to `--peers` peers at once, each
with the same uplink. Without this limit, the shared CPU would be the bottleneck, unlike in a real network.

Rely on the ratios, which come from one run on one machine. Requires sshd, scp and rsync. Starts a private sshd on
127.0.0.1 with a temporary key.

With the defaults, the file for many peers has 100 MB.
"""

import argparse
import concurrent.futures
import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import median

from tests.bench.meters import machine
from tests.bench.peers.calledpeer import CalledPeer
from tests.live.durable import free_port
from twisted_p2p import Network


@contextlib.contextmanager
def network(count: int, rate: int = 0) -> Iterator[list[CalledPeer]]:
    """Run a network of `count` peers."""
    peers = [CalledPeer(rate=rate)]
    try:
        for _ in range(count - 1):
            peers.append(CalledPeer(rate=rate, join=peers[0].port))
        yield peers
    finally:
        for peer in peers:
            peer.stop()


@contextlib.contextmanager
def sshd(folder: Path) -> Iterator[list[str]]:
    """Run a temporary sshd, and yield the options with which ssh and scp connect to it."""
    port = free_port()
    for name in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True)
    lines = [f"Port {port}", "ListenAddress 127.0.0.1", f"HostKey {folder}/host", "UsePAM no", "StrictModes no"]
    lines += [f"AuthorizedKeysFile {folder}/user.pub", "PidFile none", "Subsystem sftp internal-sftp"]
    (folder / "sshd").write_text("\n".join(lines) + "\n", encoding="utf-8")
    program = shutil.which("sshd") or "/usr/sbin/sshd"
    Path("/run/sshd").mkdir(exist_ok=True)
    server = subprocess.Popen([program, "-D", "-f", folder / "sshd", "-E", folder / "sshd.log"])
    options = ["-i", f"{folder}/user", "-o", f"UserKnownHostsFile={folder}/known", "-o", f"Port={port}"]
    options += ["-o", "StrictHostKeyChecking=accept-new", "-o", "LogLevel=ERROR"]
    try:
        end = time.monotonic() + 10
        while subprocess.run(["ssh", *options, "127.0.0.1", "true"], capture_output=True).returncode:
            assert time.monotonic() < end, (folder / "sshd.log").read_text(encoding="utf-8")
        yield options
    finally:
        server.send_signal(signal.SIGTERM)
        server.wait()


def time_command(command: Sequence[object]) -> float:
    """Run a command, and return its duration in seconds."""
    began = time.perf_counter()
    subprocess.run([str(each) for each in command], check=True)
    return time.perf_counter() - began


def one_to_one(folder: Path, file: Path, rounds: int) -> None:
    """Print the throughput of each tool."""
    size = file.stat().st_size
    found: dict[str, list[float]] = {}
    used: list[float] = []
    with sshd(folder) as options, network(2) as (uploader, downloader):
        descriptor, hashed = uploader.call("share", str(file))
        for _ in range(rounds):
            copy = folder / "copy"
            source = f"127.0.0.1:{file}"
            for name, command in (
                ("scp", ["scp", "-q", *options, source, copy]),
                ("rsync", ["rsync", "--whole-file", "-e", " ".join(["ssh", *options]), source, copy]),
            ):
                found.setdefault(name, []).append(time_command(command))
                copy.unlink()
            before = uploader.cpu + downloader.cpu
            found.setdefault("fetch", []).append(downloader.call("fetch", descriptor, str(copy))[1])
            used.append(uploader.cpu + downloader.cpu - before)
            downloader.call("unshare", descriptor)
            copy.unlink()
    print(f"{size / 1e6:.0f} MB, one to one; {machine()}\n")
    print("| | MB/s | relative to scp |\n| --- | --- | --- |")
    for name, seconds in found.items():
        ratios = [theirs / ours for theirs, ours in zip(found["scp"], seconds, strict=True)]
        print(f"| {name} | {size / median(seconds) / 1e6:.0f} | {median(ratios):.2f} |")
    print(
        f"\n`share` hashed the file in {hashed:.1f} s; a fetch used {median(used):.1f} s of CPU at both ends "
        "together.\n"
    )


def measure_latency(peer: Network, is_over: Callable[[], bool]) -> str:
    """Broadcast a message every 20 ms, and return the median and maximum time in ms until all peers have it."""
    found = []
    while not is_over():
        began = time.perf_counter()
        peer.who_has(peer.broadcast("hello"))
        found.append(1000 * (time.perf_counter() - began))
        time.sleep(0.02)
    return f"{median(found):.0f} | {max(found):.0f}"


def latency_during_transfer(folder: Path, file: Path) -> None:
    """Print the broadcast latency while the receivers transfer a file at full speed."""
    with network(2) as (uploader, downloader), Network() as third:
        third.join_network("127.0.0.1", uploader.port)
        descriptor, _ = uploader.call("share", str(file))
        end = time.monotonic() + 4
        idle = measure_latency(third, lambda: time.monotonic() > end)
        downloader.begin("fetch", descriptor, str(folder / "copy"))
        with concurrent.futures.ThreadPoolExecutor() as threads:
            busy = measure_latency(third, threads.submit(downloader.end).done)
    (folder / "copy").unlink()
    print("| latency to two peers, ms | median | maximum |\n| --- | --- | --- |")
    print(f"| idle | {idle} |\n| during a file transfer between them | {busy} |\n")


def one_to_many(folder: Path, file: Path, peers: int, rate: float) -> None:
    """Print the time to distribute a file to many peers, relative to one peer."""
    seconds, used = {}, {}
    for count in (1, peers):
        with network(count + 1, int(rate * 1e6)) as (uploader, *downloaders):
            descriptor, _ = uploader.call("share", str(file))
            before = sum(peer.cpu for peer in (uploader, *downloaders))
            began = time.perf_counter()
            for number, downloader in enumerate(downloaders):
                downloader.begin("fetch", descriptor, str(folder / f"copy{number}"))
            for downloader in downloaders:
                downloader.end()
            seconds[count] = time.perf_counter() - began
            used[count] = sum(peer.cpu for peer in (uploader, *downloaders)) - before
        for number in range(count):
            (folder / f"copy{number}").unlink()
    print(f"{file.stat().st_size / 1e6:.0f} MB over uplinks of {rate:g} MB/s; {machine()}\n")
    print("| fetching peers | s | ratio | total CPU, s |\n| --- | --- | --- | --- |")
    for count, each in seconds.items():
        print(f"| {count} | {each:.1f} | {each / seconds[1]:.2f} | {used[count]:.1f} |")


def main() -> None:
    """Parse the options, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=float, default=500, help="file size in MB for the one-to-one transfer")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peers", type=int, default=8, help="number of peers that fetch concurrently")
    parser.add_argument(
        "--rate", type=float, default=10, help="uplink in MB/s for one to many; the file takes 10 s at this rate"
    )
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for size, measure in ((options.size, "one"), (10 * options.rate, "many")):
            file = folder / "file"
            with file.open("wb") as out:
                for _ in range(int(size)):
                    out.write(os.urandom(1_000_000))
            if measure == "one" and options.rounds:
                one_to_one(folder, file, options.rounds)
                latency_during_transfer(folder, file)
            elif measure == "many" and options.peers:
                one_to_many(folder, file, options.peers, options.rate)


if __name__ == "__main__":
    main()
