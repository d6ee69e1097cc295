"""Reads CPU time, memory and loopback traffic from /proc, and describes the test environment. Linux only."""

import configparser
import os
import re
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_INSIDE = "BENCH_ALONE"


def cpu_seconds(pid: int) -> float:
    """Return a process's user and system CPU seconds, with a resolution of one clock tick (10 ms)."""
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def thread_seconds(pid: int) -> float:
    """Return the CPU seconds of a process's current threads, with nanosecond resolution."""
    return (
        sum(int(path.read_text(encoding="utf-8").split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
        / 1e9
    )


def process_seconds(pid: int) -> float:
    """Return a process's CPU seconds, including those of its finished threads, with nanosecond resolution."""
    return time.clock_gettime(~pid << 3 | 2)  # the clock id of clock_getcpuclockid(3), which Python does not wrap


def machine_seconds() -> tuple[float, float]:
    """Return the busy and the total seconds of all of this machine's cores."""
    ticks = [int(word) for word in Path("/proc/stat").read_text(encoding="utf-8").split()[1:9]]
    idle, second = ticks[3] + ticks[4], os.sysconf("SC_CLK_TCK")
    return (sum(ticks) - idle) / second, sum(ticks) / second


def memory(pid: int) -> float:
    """Return a process's proportional set size (PSS), in MiB."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="utf-8").splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) / 1024
    raise ValueError("no Pss in smaps_rollup")


def written_bytes() -> int:
    """Return the bytes that this process has passed to `write` and `pwrite`. Sockets use `send`, and do not count."""
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text(encoding="utf-8").splitlines())
    return int(counters["wchar"])


def loopback_bytes() -> int:
    """Return the bytes sent over loopback in this network namespace, including headers and ACKs."""
    for line in Path("/proc/self/net/dev").read_text(encoding="utf-8").splitlines():
        name, _, numbers = line.partition(":")
        if name.strip() == "lo":
            return int(numbers.split()[8])
    raise ValueError("no loopback")


def machine() -> str:
    """Return a description of this machine."""
    cores = len(os.sched_getaffinity(0))
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.MULTILINE)
    processor = model[1] if model else os.uname().machine
    return f"{cores} cores ({processor}), Python {sys.version.split()[0]}"


def commit(folder: Path) -> str:
    """Return the commit that is checked out in `folder`, followed by "+" if the tree is dirty."""
    command = ["git", "describe", "--always", "--abbrev=12", "--exclude=*", "--dirty=+"]
    found = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    return found.stdout.strip() or "unknown"


def revision(folder: Path = ROOT) -> str:
    """Return "release VERSION" for the checkout of a release, and otherwise "commit ID".

    A release has no news fragments, and its version is the latest in the changelog.
    """
    news = folder / "docs/newsfragments"
    if news.is_dir() and not any(news.rglob("*.*.md")):
        settings = configparser.ConfigParser()
        settings.read(folder / "setup.cfg", encoding="utf-8")
        version = settings["metadata"]["version"]
        if re.findall(r"(?m)^## (\S+)", (folder / "docs/changelog.md").read_text(encoding="utf-8"))[:1] == [version]:
            return f"release {version}"
    return f"commit {commit(folder)}"


def enter_network_namespace() -> bool:
    """Re-execute this program in a private network namespace if possible. Return whether it runs in one."""
    if _INSIDE in os.environ:
        return True
    # Root stays out of a user namespace, in which it could not create emulated hosts.
    for user in ([], ["--map-root-user"]):
        command = ["unshare", *user, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        try:
            subprocess.run([*command, "true"], check=True, capture_output=True)
        except OSError, subprocess.CalledProcessError:
            continue
        os.environ[_INSIDE] = "1"
        os.execvp(command[0], [*command, *sys.orig_argv])
    return False
