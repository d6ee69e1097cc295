"""python -m tests.soak: run the soak test in namespaces of its own, print the verdict, and clean up."""

import argparse
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import psutil

from tests.live.processes import python_environment
from tests.soak.checker import check_directory
from tests.soak.history import NEMESIS, RunDirectory, select
from tests.soak.options import BROKEN, GROUPS, PASSED, SKIPPED, VIOLATED, parse_options

PROGRAMS = {
    "unshare": "util-linux",
    "setpriv": "util-linux",
    "mount": "mount",
    "ip": "iproute2",
    "nft": "nftables",
    "sysctl": "procps",
    "mkfs.ext4": "e2fsprogs",
}
"""The required programs, and their Debian packages."""
IN_NAMESPACES = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
)
"""The command prefix that isolates a run. Its processes, mounts and networks end with this process, even on SIGKILL."""


def find_obstacle() -> str:
    """Return the reason why the namespaces cannot be created here, or "" if they can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "the soak test needs Linux and root"
    for program, package in PROGRAMS.items():
        if shutil.which(program) is None:
            return f"{program} is not on the PATH (apt-get install {package})"
    trial = subprocess.run([*IN_NAMESPACES, "true"], capture_output=True, text=True)
    return f"namespaces are not permitted here: {trial.stderr.strip()}" if trial.returncode else ""


def run_isolated(directory: RunDirectory) -> int:
    """Conduct a run with this process's arguments, and return its exit code once all its processes have ended."""
    command = [*IN_NAMESPACES, sys.executable, "-m", "tests.soak.runner", str(directory.root), *sys.argv[1:]]
    environment = python_environment(directory.root) | {"HOME": str(directory.root)}
    environment.pop("P2P_DATA_DIR", None)
    # In its own session, the run does not receive Ctrl-C.
    unshare = psutil.Popen(command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        return int(unshare.wait())
    finally:
        if unshare.is_running():
            # When the first process of a PID namespace dies, the kernel ends the others before it notifies the parent.
            for process in unshare.children() or [unshare]:
                process.kill()
            unshare.wait()
        shutil.rmtree(directory.disks, ignore_errors=True)


def print_verdict(directory: RunDirectory) -> int:
    """Check a run, print the result, and return the exit code."""
    report = check_directory(directory)
    nemesis = directory.history(NEMESIS).read_new()
    print("Faults:", format_counts(Counter(record["kind"] for record in select(nemesis, "fault"))))
    print("Operations:", format_counts(report.counts))
    for op in ("read", "ask", "folder", "archive", *GROUPS):
        if times := [record["seconds"][op] for record in select(nemesis, "recovery") if op in record["seconds"]]:
            print(f"Recovery of {op}: median {statistics.median(times):.1f} s, worst {max(times):.1f} s")
    for record in select(nemesis, "full logs"):
        print("Live beside full logs:", ", ".join(f"{name} after {at} s" for name, at in record["seconds"].items()))
    print("Messages marked as late after a power failure or restore of their sender:", report.counts["late"])
    for finding in report.violations:
        print("Violation:", finding)
    print("Violations:", len(report.violations))
    return VIOLATED if report.violations else PASSED


def format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{kind} {count}" for kind, count in counts.items()) or "none"


def soak(options: argparse.Namespace) -> int:
    """Conduct and check a run. A temporary directory is kept only if it explains a failure."""
    root = (options.keep or Path(tempfile.mkdtemp(prefix="soak-"))).resolve()
    root.mkdir(parents=True, exist_ok=True)
    directory, code = RunDirectory(root), None
    try:
        code = run_isolated(directory)
        if code == PASSED:
            code = print_verdict(directory)
        elif code != SKIPPED:
            code = BROKEN
            print("The run could not be completed, so there is no verdict.")
        return code
    finally:
        if options.keep or code in (VIOLATED, BROKEN):
            print(f"The histories and logs are in {root}.")
        else:
            shutil.rmtree(root)


def main() -> int:
    options = parse_options(sys.argv[1:])
    if options.check:
        if not RunDirectory(options.check).snapshot.exists():
            print(f"{options.check} does not contain a completed run.", file=sys.stderr)
            return BROKEN
        return print_verdict(RunDirectory(options.check))
    if options.keep and options.keep.exists():
        print(f"{options.keep} already exists. Give --keep a new directory.", file=sys.stderr)
        return BROKEN
    if obstacle := find_obstacle():
        print(f"Skipped: {obstacle}")
        return SKIPPED
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            signal.signal(number, lambda number, frame: sys.exit(128 + number))
    return soak(options)


if __name__ == "__main__":
    sys.exit(main())
