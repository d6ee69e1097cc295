"""Compares folder sharing with rsync over SSH on loopback: a first copy and an update, at two sizes.

    python -m tests.bench.folders [--files 200 20000] [--rounds 3] [--megabytes 1000]

It also counts the bytes that cross the loopback interface after one byte of a large file has changed, so nothing else
should use that interface. Like a fetch, "rsync --fsync" makes each file durable; plain rsync does not.

It needs Linux, rsync, ssh and sshd. It starts its own sshd on a loopback port, with temporary keys. The two peers and
the sshd are already running when a measurement starts. "commands" is `p2p share` plus `p2p fetch`, and includes two
starts of Python; "API" sends the same two requests from this process. Each first copy includes hashing all files.
CPU time is the total of all processes involved, and is less affected by other load than elapsed time.
"""

import argparse
import contextlib
import getpass
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

from tests.bench.meters import machine
from twisted_p2p.cli.client import ControlClient, PeerUnavailable
from twisted_p2p.store.shared_files import CTIME_GRANULARITY_NS

MEAN_SIZE = 22_000
"""The mean size of a file in bytes. Sizes are distributed exponentially."""
UPDATED_FILES = 5
SYNCED_RSYNC = "rsync --fsync"
P2P = sys.executable, "-m", "twisted_p2p"
Copy = Callable[[Path, Path], None]
Timing = tuple[float, float]
"""Elapsed seconds and CPU seconds."""


def write_tree(root: Path, count: int) -> list[Path]:
    """Create files with incompressible content, 20 per directory."""
    rng, paths = random.Random(count), [root / f"{n // 400}" / f"{n // 20}" / f"file{n}" for n in range(count)]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(1 + int(rng.expovariate(1 / MEAN_SIZE))))
    return paths


def run(*command: object) -> None:
    """Run a command, and raise CalledProcessError if it fails."""
    subprocess.run([*map(str, command)], check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


def free_port() -> int:
    """Return a loopback port that is not in use."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def is_listening(port: int) -> bool:
    """Return whether a loopback port accepts connections."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_until_up(probe: Callable[[], object]) -> None:
    """Call `probe` until it returns a true value."""
    for _ in range(600):
        with contextlib.suppress(OSError, PeerUnavailable):
            if probe():
                return
        time.sleep(0.1)
    sys.exit("A server did not start within a minute.")


class Servers:
    """The sshd and the two peers."""

    def __init__(self, root: Path, stack: contextlib.ExitStack) -> None:
        self._root, self._stack, self._pids = root, stack, list[int]()
        self._ssh = self._start_sshd()
        self._ann, self._bob, port = ControlClient(root / "ann"), ControlClient(root / "bob"), free_port()
        self._start(*P2P, "run", "--data-dir", root / "ann", "--port", port, "--genesis")
        wait_until_up(lambda: self._ann.request("GET", "/api/peers"))
        self._start(*P2P, "run", "--data-dir", root / "bob", "--port", free_port(), "--join", f"127.0.0.1:{port}")
        wait_until_up(lambda: len(self._bob.request("GET", "/api/peers")) == 2)

    def _start(self, *command: object) -> None:
        quiet = subprocess.DEVNULL
        process = self._stack.enter_context(
            subprocess.Popen([*map(str, command)], stdin=subprocess.PIPE, stdout=quiet, stderr=quiet)
        )
        self._stack.callback(process.terminate)
        self._pids.append(process.pid)

    def _start_sshd(self) -> str:
        """Start the sshd, and return the ssh command that connects to it."""
        root, port = self._root, free_port()
        for name in ("host", "user"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", root / name)
        (root / "known").write_text(
            f"[127.0.0.1]:{port} {(root / 'host.pub').read_text(encoding='utf-8')}", encoding="utf-8"
        )
        (root / "sshd.conf").write_text(
            f"ListenAddress 127.0.0.1:{port}\nHostKey {root}/host\nAuthorizedKeysFile {root}/user.pub\nPidFile none\n"
            f"StrictModes no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nSetEnv HOME={root}\n",
            encoding="utf-8",
        )
        if os.geteuid() == 0:
            os.makedirs("/run/sshd", exist_ok=True)  # Debian's sshd needs it, and only its service creates it.
        self._start(shutil.which("sshd") or "/usr/sbin/sshd", "-D", "-f", root / "sshd.conf")
        wait_until_up(lambda: is_listening(port))
        options = f"-oBatchMode=yes -oIdentitiesOnly=yes -oUserKnownHostsFile={root}/known"
        return f"ssh -F none -p {port} -i {root}/user {options}"

    def rsync(self, source: Path, target: Path, *options: str) -> None:
        """Copy with rsync."""
        run("rsync", "-a", "--delete", *options, "-e", self._ssh, f"{getpass.getuser()}@127.0.0.1:{source}/", target)

    def synced_rsync(self, source: Path, target: Path) -> None:
        """Copy with rsync, and sync each file. This needs rsync 3.2.4."""
        self.rsync(source, target, "--fsync")

    def commands(self, source: Path, target: Path) -> None:
        """Copy with `p2p share` and `p2p fetch`."""
        run(*P2P, "share", "--data-dir", self._ann.folder, source)
        run(*P2P, "fetch", "--data-dir", self._bob.folder, "--delete", f"{source.name}/", target)

    def api(self, source: Path, target: Path) -> None:
        """Copy with the HTTP API."""
        self._ann.request("POST", "/api/folders", {"path": str(source)}, server_timeout=120)
        request = {"folder": source.name, "path": str(target), "delete": True}
        *_, last = self._bob.events("/api/folder-fetches", request)
        assert "error" not in json.loads(last), last

    def forget_folders(self) -> None:
        """Make both peers forget their folders, including the hash cache."""
        for peer in (self._ann, self._bob):
            for folder in peer.request("GET", "/api/folders"):
                peer.request("DELETE", f"/api/folders/{folder['folder']}")

    def cpu_seconds(self) -> float:
        """Return the CPU time of this process, the servers, and their finished children."""
        fields = [
            Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split() for pid in self._pids
        ]
        return sum(os.times()[:4]) + sum(int(each) for row in fields for each in row[11:15]) / os.sysconf("SC_CLK_TCK")

    def measure(self, copy: Copy, source: Path, target: Path) -> Timing:
        """Time one copy, and check its result."""
        os.sync()  # Otherwise this copy would wait for the unsynced writes of the previous one.
        cpu, began = self.cpu_seconds(), time.perf_counter()
        copy(source, target)
        elapsed = time.perf_counter() - began
        time.sleep(0.05)  # The sshd must reap its child before that child's CPU time is counted.
        timing = elapsed, self.cpu_seconds() - cpu
        run("diff", "-r", "-x", ".p2p-sync", source, target)
        return timing


def measurements(root: Path, servers: Servers, files: int, rounds: int) -> Iterator[tuple[str, str, Timing]]:
    """Yield the case, the tool and the timing of each measurement."""
    source, rng = root / f"tree{files}", random.Random(0)
    paths = write_tree(source, files)
    # Files that changed within this time are hashed again by the next scan, which a real update rarely needs.
    time.sleep(CTIME_GRANULARITY_NS / 1e9)
    tools = {
        "API": servers.api,
        "commands": servers.commands,
        SYNCED_RSYNC: servers.synced_rsync,
        "rsync": servers.rsync,
    }
    for number in range(rounds):
        for tool, copy in tools.items():
            target = root / f"{tool.replace(' ', '')}-{files}-{number}"
            yield f"{files:,} files, {files * MEAN_SIZE / 1e6:.0f} MB", tool, servers.measure(copy, source, target)
            for path in rng.sample(paths, UPDATED_FILES):
                path.write_bytes(rng.randbytes(path.stat().st_size + 1))
            yield f"an update of {UPDATED_FILES} of {files:,}", tool, servers.measure(copy, source, target)
            servers.forget_folders()


def loopback_bytes() -> int:
    """Return the bytes that have crossed the loopback interface, including TCP/IP headers."""
    lines = (line.partition(":") for line in Path("/proc/net/dev").read_text(encoding="utf-8").splitlines())
    return next(int(counters.split()[0]) for name, _, counters in lines if name.strip() == "lo")


def change_one_byte(root: Path, servers: Servers, megabytes: int) -> Iterator[tuple[str, int, Timing]]:
    """Yield the tool, the transferred bytes and the timing of the update of a large file in which one byte differs."""
    source, rng = root / "image", random.Random(0)
    source.mkdir()
    with (source / "disk.img").open("wb") as image:
        for _ in range(megabytes):
            image.write(rng.randbytes(10**6))
    tools = {SYNCED_RSYNC: servers.synced_rsync, "commands": servers.commands}
    for number, copy in enumerate(tools.values()):
        copy(source, root / f"image{number}")
    time.sleep(1.1)  # rsync compares mtimes in whole seconds.
    with (source / "disk.img").open("r+b") as image:
        offset = megabytes * 10**6 // 2
        os.pwrite(image.fileno(), bytes([os.pread(image.fileno(), 1, offset)[0] ^ 1]), offset)
    for number, (tool, copy) in enumerate(tools.items()):
        before = loopback_bytes()
        timing = servers.measure(copy, source, root / f"image{number}")
        yield tool, loopback_bytes() - before, timing


def main() -> None:
    """Run the benchmark, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--files", type=int, nargs="+", default=[200, 20_000], help="the numbers of files [default: 200 20000]"
    )
    parser.add_argument("--rounds", type=int, default=3, help="repetitions [default: %(default)d]")
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the large file [default: %(default)d]")
    options, timings = parser.parse_args(), dict[tuple[str, str], list[Timing]]()
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as stack:
        servers = Servers(Path(root), stack)
        for files in options.files:
            for case, tool, timing in measurements(Path(root), servers, files, options.rounds):
                timings.setdefault((case, tool), []).append(timing)
        one_byte = [*change_one_byte(Path(root), servers, options.megabytes)]
    medians = {key: [median(column) for column in zip(*rows, strict=True)] for key, rows in timings.items()}
    print(machine(), f"\n\n| case | tool | elapsed | CPU | ratio to {SYNCED_RSYNC} | to rsync |\n{'| --- ' * 6}|")
    for case in dict.fromkeys(case for case, _ in medians):
        for tool, (elapsed, cpu) in ((tool, row) for (each, tool), row in medians.items() if each == case):
            ratios = " | ".join(f"{elapsed / medians[case, rival][0]:.2f}" for rival in (SYNCED_RSYNC, "rsync"))
            print(f"| {case} | {tool} | {elapsed:.2f} s | {cpu:.2f} s | {ratios} |")
    print("\n| case | tool | transferred | elapsed | CPU |\n| --- | --- | --- | --- | --- |")
    for tool, size, (elapsed, cpu) in one_byte:
        print(
            f"| one byte of {options.megabytes:,} MB | {tool} | {size / 1e6:.2f} MB | {elapsed:.2f} s | {cpu:.2f} s |"
        )


if __name__ == "__main__":
    main()
