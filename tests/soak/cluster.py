"""The hosts of the soak test: their networks, their disks and their peer processes."""

import argparse
import contextlib
import itertools
import os
import signal
import sqlite3
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import attrs

from tests.live.natlab import PORT, NatLab
from tests.live.processes import TIMEOUT, Process, wait_until
from tests.soak.disk import Disk, run
from tests.soak.history import NEMESIS, RunDirectory, select
from tests.soak.options import (
    ARCHIVE,
    FOUNDER,
    GROUPS,
    HOSTS,
    NAT_HOSTS,
    PLANTED_HOST,
    PRIVATE_GROUP,
    PUBLIC_HOSTS,
    RETENTION,
)

P2P = (sys.executable, "-m", "twisted_p2p")
STOP_TIMEOUT = 45.0
_WITH_BOOT_ID = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
"""`ip netns exec` gives each program a mount namespace of its own, so no other process sees this mount."""


@attrs.define
class Machine:
    """One host, and the peer on it.

    Attributes:
        name: The name of the peer. It differs from `host` once the peer has been replaced.
        command: The command prefix that runs a program on the host.
        edge: The command prefix for the owner of the public `address`: the host itself, or its NAT router.
        process: The peer's process, unless a fault has stopped it.
    """

    host: str
    name: str
    command: tuple[str, ...]
    edge: tuple[str, ...]
    address: str
    disk: Disk
    process: Process | None = None

    @property
    def data(self) -> Path:
        return self.disk.path / "data"


class Cluster:
    """Starts and stops the peers, and records in the nemesis history what happens to them."""

    def __init__(self, directory: RunDirectory, lab: NatLab, options: argparse.Namespace) -> None:
        self.directory = directory
        self._options = options
        self._history = directory.history(NEMESIS)
        self._starts = itertools.count(1)
        self.machines: dict[str, Machine] = {}
        for host, public in zip(PUBLIC_HOSTS, lab.public, strict=True):
            self._add(host, public.command, public.command, public.address)
        for home, host in enumerate(NAT_HOSTS):
            self._add(host, lab.lans[home][0].command, lab.on_router(home), lab.router(home))
        lab.make_symmetric(len(NAT_HOSTS) - 1)
        directory.logs.mkdir()
        for group in GROUPS:
            directory.group(group).root.mkdir()
        self._archive_config = directory.root / "archive.toml"
        self._archive_config.write_text(f"[protocol]\nretention_age = {RETENTION}\n", encoding="utf-8")

    def _add(self, host: str, command: tuple[str, ...], edge: tuple[str, ...], address: str) -> None:
        self.machines[host] = Machine(host, host, command, edge, address, Disk(self.directory.disks / host))

    @property
    def applications(self) -> list[Machine]:
        """The machines that run the workloads: all except the archive."""
        return [machine for machine in self.machines.values() if machine.host != ARCHIVE]

    def record(self, op: str, **fields: Any) -> None:
        """Add a record to the nemesis history, and print it as progress."""
        self._history.record(op, **fields)
        print(time.strftime("%T"), op, *fields.values(), flush=True)

    def run_at_founder(self, *arguments: str, group: str = "") -> str:
        """Run a `p2p` command that controls the founder or one of its groups, and return its output."""
        founder = self.machines[FOUNDER]
        data = founder.data / "groups" / group if group else founder.data
        return run(*founder.command, *P2P, *arguments, "--data-dir", data).strip()

    def query_archive(self, statement: str, *parameters: object) -> list[Any]:
        """Return the rows of a query, or none while the archive is starting."""
        uri = (self.machines[ARCHIVE].data / "archive.sqlite").as_uri() + "?mode=ro"
        try:
            with contextlib.closing(sqlite3.connect(uri, uri=True)) as database:
                return database.execute(statement, parameters).fetchall()
        except sqlite3.OperationalError:
            return []

    # --- processes

    def start_all(self) -> None:
        """Start the founder, and then invite and start the other peers."""
        self.start(self.machines[FOUNDER])
        history = self.directory.group(PRIVATE_GROUP).history(FOUNDER)
        wait_until(lambda: select(history.read_new(), "joined"), f"the start of {FOUNDER}", 2 * TIMEOUT)
        for host in HOSTS:
            if host != FOUNDER:
                self.start(self.machines[host], invite=True)

    def start(self, machine: Machine, invite: bool = False) -> None:
        """Start a machine's peer. Without a new invitation, it resumes from its data directory."""
        invitation = self.directory.invitation(machine.name)
        if invite:
            invitation.write_text(self.run_at_founder("invite", machine.name, "--yes"), encoding="utf-8")
            if machine.host in GROUPS[PRIVATE_GROUP]:
                line = self.run_at_founder("invite", machine.name, "--yes", group=PRIVATE_GROUP)
                self.directory.group(PRIVATE_GROUP).invitation(machine.name).write_text(line, encoding="utf-8")
        program = self._archive_program(machine, invite) if machine.host == ARCHIVE else self._program(machine)
        command = [*machine.command, "sh", "-c", _WITH_BOOT_ID, machine.disk.boot_id, *program]
        log_name = f"{machine.name}-{next(self._starts)}"
        with open(invitation if invite else os.devnull, "rb") as stdin:
            machine.process = Process(command, self.directory.logs, log_name, stdin)

    def _program(self, machine: Machine) -> list[str | Path]:
        arguments = [self.directory.root, machine.name, machine.disk.path, f"--grace={self._options.grace}"]
        plant = ["--plant"] if self._options.plant and machine.host == PLANTED_HOST else []
        return [sys.executable, "-m", "tests.soak.application", *arguments, *plant]

    def _archive_program(self, machine: Machine, invite: bool) -> list[str | Path]:
        network = ["--lan", "--port", str(PORT), "--about", f"nick={ARCHIVE}", *(["--join", "-"] if invite else [])]
        return [*P2P, "archive", *network, "--data-dir", machine.data, "--config", self._archive_config]

    def try_archive_elsewhere(self, machine: Machine) -> None:
        """Start an archive of a new, open network with a copy of the stopped archive's database. It must refuse."""
        folder = self.directory.disks / f"moved-{next(self._starts)}"
        folder.mkdir()
        run("cp", *machine.data.glob("archive.sqlite*"), folder)
        options = ["--genesis", "--open", "--port", "0", "--data-dir", folder / "data"]
        command = [*machine.command, *P2P, "archive", f"sqlite:///{folder / 'archive.sqlite'}", *options]
        try:
            output = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT).stderr
        except subprocess.TimeoutExpired:
            output = "it keeps running"
        if "has the history of the private network" not in output:
            self.record("violation", kind="leak", name=machine.name, text=f"the moved archive did not refuse: {output}")

    def stop(self, machine: Machine, how: signal.Signals = signal.SIGTERM) -> None:
        """Send a signal to a machine's peer, and wait until it has exited."""
        assert machine.process is not None
        if not self._has_crashed(machine):
            popen = machine.process.popen
            popen.send_signal(how)
            try:
                popen.wait(STOP_TIMEOUT)
            except subprocess.TimeoutExpired:
                self.record("violation", kind="hang", name=machine.name, text=f"no exit within {STOP_TIMEOUT:g} s")
                popen.kill()
                popen.wait()
        machine.process = None

    def end_after_burst(self, machine: Machine, how: signal.Signals) -> None:
        """Have a machine's peer send a burst and end by a signal, and acknowledge the writes on its behalf."""
        assert machine.process is not None
        request, history = self.directory.last_burst(machine.name), self.directory.history(machine.name)
        draft = request.with_suffix(".draft")
        draft.write_text(str(how.value), encoding="utf-8")
        draft.rename(request)
        with contextlib.suppress(subprocess.TimeoutExpired):
            machine.process.popen.wait(STOP_TIMEOUT)
        request.unlink()
        if machine.process.popen.returncode == -how:
            for number in select(history.read_new(), "burst")[-1]["numbers"]:
                history.record("ack", n=number)
            machine.process = None
        else:
            self.record("violation", kind="hang", name=machine.name, text="no exit after the last burst")
            self.stop(machine, signal.SIGKILL)

    def suspend(self, machine: Machine) -> None:
        """Send SIGSTOP to a machine's peer, and wait until all its threads have stopped."""
        assert machine.process is not None
        popen = machine.process.popen
        popen.send_signal(signal.SIGSTOP)
        if popen.returncode is None:
            os.waitid(os.P_PID, popen.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self, machine: Machine) -> None:
        assert machine.process is not None
        machine.process.popen.send_signal(signal.SIGCONT)

    def restart_crashed(self) -> None:
        """Report and restart each peer that has exited by itself."""
        for machine in self.machines.values():
            if self._has_crashed(machine):
                self.start(machine)

    def _has_crashed(self, machine: Machine) -> bool:
        """Return whether a machine's peer has exited by itself, and record that as a violation."""
        if machine.process is None or (code := machine.process.popen.poll()) is None:
            return False
        self.record("violation", kind="exit", name=machine.name, text=f"{machine.process.name} exited with {code}")
        return True
