"""Conducts one run. `python -m tests.soak` starts this module as the first process of new namespaces."""

import argparse
import contextlib
import json
import os
import random
import subprocess
import sys
import threading
import time
from pathlib import Path

import attrs
import psutil

from tests.live.natlab import NatLab
from tests.live.netlab import NoLab, error_text
from tests.soak.checker import TRANSIENT_KINDS, Snapshot, check_directory
from tests.soak.cluster import Cluster, Machine
from tests.soak.disk import Disk, run
from tests.soak.feed_phase import run_feed_phase
from tests.soak.history import NEMESIS, RunDirectory
from tests.soak.nemesis import Nemesis
from tests.soak.options import (
    ARCHIVE,
    BROKEN,
    GROUPS,
    NAMESAKE,
    NAT_HOSTS,
    PASSED,
    PLANTED_HOST,
    PUBLIC_HOSTS,
    PUBLISHER,
    SKIPPED,
    group_topic,
    parse_options,
)
from tests.soak.recovery import RecoveryMonitor

CONVERGENCE_TIMEOUT = 330.0
"""Seconds for the final state to converge. The publisher may pause its scans for five minutes."""
SAMPLE_INTERVAL = 15.0
FILE_SIZES = (1, 99, 9_000, 9_000, 400_000, 1_200_000)
NEVER_CONVERGES = {
    ("lost", PLANTED_HOST),
    ("dictionary differs", PLANTED_HOST),
    ("folder differs", PLANTED_HOST),
    ("lost", ARCHIVE),
}
"""The transient kinds of violation of which --plant causes one permanent case."""


def conduct(cluster: Cluster, options: argparse.Namespace) -> None:
    """Start the peers, inject the faults, wait for convergence, stop the peers, and run the phase with full logs."""
    directory = cluster.directory
    directory.source.mkdir()
    editor = threading.Thread(target=edit_folder, args=(directory,), daemon=True)
    editor.start()
    cluster.start_all()
    threading.Thread(target=sample_resources, args=(cluster,), daemon=True).start()
    recovery = RecoveryMonitor(cluster)
    cluster.record("ready", seconds=recovery.wait())
    inject_faults(Nemesis(cluster, recovery, options.seed), directory, options)
    directory.quiet.touch()
    editor.join()
    cluster.record("quiet")
    wait_for_convergence(cluster, options)
    for machine in cluster.machines.values():
        cluster.stop(machine)
        run("cp", "-a", machine.disk.path, directory.root / f"{machine.host}.final")
    if not options.plant:
        run_feed_phase(cluster)


def inject_faults(nemesis: Nemesis, directory: RunDirectory, options: argparse.Namespace) -> None:
    if options.script:
        for faults in options.script:
            nemesis.run_scripted_round(faults)
        return
    end = time.monotonic() + options.minutes * 60
    while time.monotonic() < end and not directory.finish.exists():
        if options.faults:
            nemesis.run_random_round(options.faults, options.steady)
        else:
            time.sleep(1)


def wait_for_convergence(cluster: Cluster, options: argparse.Namespace) -> None:
    """Take snapshots until no violation remains that time could resolve."""
    expected = NEVER_CONVERGES if options.plant else set()
    end = time.monotonic() + CONVERGENCE_TIMEOUT
    while time.monotonic() < end:
        time.sleep(2)
        cluster.restart_crashed()
        cluster.directory.snapshot.write_text(
            json.dumps(attrs.asdict(take_snapshot(cluster, options.plant))), encoding="utf-8"
        )
        found = check_directory(cluster.directory).violations
        if options.plant and not any(finding.kind == "private file" for finding in found):
            continue
        if not any(
            finding.kind in TRANSIENT_KINDS and len(finding.cases) > ((finding.kind, finding.name) in expected)
            for finding in found
        ):
            return


def take_snapshot(cluster: Cluster, plant: bool) -> Snapshot:
    archived = cluster.query_archive(
        "SELECT json_extract(value, '$.from'), json_extract(value, '$.n') FROM p2p_messages "
        "WHERE topic = 'soak' ORDER BY time"
    )
    if plant:
        archived = archived[:-1]
        (cluster.machines[PLANTED_HOST].disk.path / "copy" / "planted").touch()
    source = read_tree(cluster.directory.source).items()
    differences = {
        machine.name: sorted({path for path, _ in source ^ read_tree(machine.disk.path / "copy").items()})
        for machine in cluster.applications
        if machine.host != PUBLISHER
    }
    holders: dict[str, list[str]] = {group: [] for group in (*GROUPS, NAMESAKE)}
    for machine in cluster.machines.values():
        files = read_tree(machine.data).values()
        for group, names in holders.items():
            if any(group_topic(group).encode() in content for content in files):
                names.append(machine.name)
    return Snapshot(archived, cluster.query_archive("SELECT * FROM p2p_gaps"), differences, holders)


def read_tree(root: Path) -> dict[str, bytes]:
    """Return the files of a folder, without the follower's own state and the conflict copies, which fetches report."""
    files = {}
    for folder, subfolders, names in os.walk(root):
        subfolders[:] = [name for name in subfolders if name != ".p2p-sync"]
        for path in (Path(folder, name) for name in names if ".conflict-" not in name):
            with contextlib.suppress(FileNotFoundError):  # it has just been deleted
                if not path.is_socket():
                    files[str(path.relative_to(root))] = path.read_bytes()
    return files


def edit_folder(directory: RunDirectory) -> None:
    """Replace, add or delete a file of the shared folder every three seconds."""
    rng, draft = random.Random(0), directory.root / "draft"
    while not directory.quiet.exists():
        path = directory.source / f"d{rng.randrange(4)}" / f"f{rng.randrange(10)}"
        path.parent.mkdir(exist_ok=True)
        draft.write_bytes(rng.randbytes(rng.choice(FILE_SIZES)))
        draft.rename(path)
        if rng.random() < 0.3 and len(list(path.parent.iterdir())) > 1:
            path.unlink()
        time.sleep(3)


def sample_resources(cluster: Cluster) -> None:
    """Record each peer's use of resources in the nemesis history, where leaks show as trends."""
    history = cluster.directory.history(NEMESIS)
    while True:
        time.sleep(SAMPLE_INTERVAL)
        for machine in cluster.machines.values():
            with contextlib.suppress(OSError, psutil.Error):  # a fault has just stopped the process or the disk
                if sample := measure(machine):
                    history.record("sample", name=machine.name, **sample)


def measure(machine: Machine) -> dict[str, float]:
    if (peer := machine.process) is None:
        return {}
    process = psutil.Process(peer.popen.pid)
    return {
        "pid": process.pid,
        "rss_kb": process.memory_info().rss // 1024,
        "threads": process.num_threads(),
        "cpu": round(sum(process.cpu_times()[:2]), 2),
        "fds": process.num_fds(),
        "data_kb": sum(path.stat().st_size for path in machine.data.rglob("*")) // 1024,
        "log_bytes": peer.stdout_path.stat().st_size + peer.stderr_path.stat().st_size,
    }


def prepare_namespaces(directory: RunDirectory) -> NatLab:
    """Set up the mounts and the network, and try a power failure.

    Raises:
        NoLab: This machine lacks a permission or a kernel feature.
    """
    try:
        # `unshare` has detached these mounts from the machine's. Sharing them again lets an unmount reach the mount
        # namespaces of the peers, which would otherwise keep the file system of another host alive.
        run("mount", "--make-rshared", "/")
        run("mount", "-t", "tmpfs", "none", "/run")  # for the names of the network namespaces
        probe = Disk(directory.disks / "probe")
        probe.cut_power()
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoLab(f"cannot mount and shut down ext4 on a loop device here: {error_text(error)}") from error
    run("umount", probe.path)
    return NatLab(public=len(PUBLIC_HOSTS), machines=[1] * len(NAT_HOSTS)).__enter__()


def main() -> int:
    """Return PASSED if the run is complete, whatever its histories contain.

    Nothing needs cleaning up: when this process ends, the kernel ends all others and frees the namespaces.
    """
    if os.getpid() != 1:
        print("This module changes mounts, so it needs namespaces of its own. Run python -m tests.soak.")
        return BROKEN
    directory, options = RunDirectory(Path(sys.argv[1])), parse_options(sys.argv[2:])
    try:
        conduct(Cluster(directory, prepare_namespaces(directory), options), options)
    except NoLab as error:
        print(f"Skipped: {error}")
        return SKIPPED
    except subprocess.CalledProcessError as error:
        print(f"{error}\n{error_text(error)}")
        return BROKEN
    return PASSED


if __name__ == "__main__":
    sys.exit(main())
