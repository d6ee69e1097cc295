"""Injects faults into the cluster, and heals them. "Nemesis" is Jepsen's term for this part of a test."""

import contextlib
import itertools
import os
import random
import shutil
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from tests.live.processes import wait_until
from tests.soak.cluster import Cluster, Machine
from tests.soak.disk import run, unsynced_seconds
from tests.soak.history import History, select
from tests.soak.options import FOUNDER, HOSTS, NAMESAKE, PRIVATE_GROUP, RETENTION, Round, choose_round, groups_of
from tests.soak.recovery import RecoveryMonitor
from twisted_p2p.core.joining import downtime
from twisted_p2p.store.log.index import read_values, write_values

Heal = Callable[[], None]

SCRIPTED_PAUSE = 3.0
"""Seconds between the steps of a scripted round."""
SPREAD_TIME = 3.0
"""Seconds in which a broadcast or an expulsion reaches every peer of a healthy network."""
LONG_ABSENCE = 3 * 86_400
"""Seconds after which a peer has forgotten all others, and rejoins as a new one."""

LOST_FILES = (("*",), ("messages.sqlite*",), ("members*", "network.json", "invitation"))
"""What a backup of a group's directory may lack: everything, the log, or the member list."""


class Nemesis:
    """Each fault is a method that starts it, and returns the function that heals it."""

    def __init__(self, cluster: Cluster, recovery: RecoveryMonitor, seed: int) -> None:
        self._cluster, self._recovery = cluster, recovery
        self._rng = random.Random(seed)
        self._backup_times: dict[str, float] = {}
        self._replaced_at = 0.0
        self._spare_addresses = itertools.cycle(range(110, 250))  # above those that the NAT lab assigns
        self._lost_files = itertools.cycle(LOST_FILES)
        self._guests = itertools.count(2)
        self._faults: dict[str, Callable[[Machine], Heal]] = {
            "restore": self._restore,
            "expel": self._expel,
            "join": partial(self._expel, replace=True),
            "namesake": self._create_namesake,
            "absence": partial(self._create_namesake, absence=LONG_ABSENCE),
            "lose": self._lose_group_files,
            "move": self._move_archive,
            "restart": self._restart,
            "address": self._change_address,
            "abort": partial(self._end_after_burst, how=signal.SIGKILL),
            "terminate": partial(self._end_after_burst, how=signal.SIGTERM),
            "kill": self._kill,
            "pause": self._pause,
            "partition": self._partition,
            "oneway": partial(self._partition, both_ways=False),
            "full": self._fill_disk,
            "power": self._cut_power,
        }

    def run_random_round(self, kinds: Sequence[str], steady: Sequence[str]) -> None:
        """Start random faults, heal them in a random order, and wait for the recovery."""
        faults, heals = choose_round(self._rng, kinds, steady), []
        for kind, host in faults:
            heals.append(self._inject(kind, host))
            time.sleep(self._rng.uniform(0, 3))
        # A new address needs no healing, so its recovery starts at once.
        if any(kind != "address" for kind, _ in faults):
            time.sleep(self._rng.choice([1, 4, 10, 25, 40]))
        self._rng.shuffle(heals)
        self._heal(faults, heals, lambda: self._rng.choice([0, 5, 15]))

    def run_scripted_round(self, faults: Round) -> None:
        """Start the given faults, heal them in reverse order, and wait for the recovery."""
        heals = []
        for kind, host in faults:
            heals.append(self._inject(kind, host))
            time.sleep(SCRIPTED_PAUSE)
        self._heal(faults, heals[::-1], lambda: SCRIPTED_PAUSE)

    def _inject(self, kind: str, host: str) -> Heal:
        self._cluster.record("fault", kind=kind, host=host)
        return self._faults[kind](self._cluster.machines[host])

    def _heal(self, faults: Round, heals: Sequence[Heal], pause: Callable[[], float]) -> None:
        for index, heal in enumerate(heals):
            if index:
                time.sleep(pause())
            heal()
        self._cluster.record("healed")
        names = [f"{kind}:{host}" for kind, host in faults]
        self._cluster.record("recovery", faults=names, seconds=self._recovery.wait(), load=round(os.getloadavg()[0], 1))

    # --- processes

    def _kill(self, machine: Machine) -> Heal:
        self._cluster.stop(machine, signal.SIGKILL)
        return partial(self._cluster.start, machine)

    def _end_after_burst(self, machine: Machine, how: signal.Signals) -> Heal:
        self._cluster.end_after_burst(machine, how)
        return partial(self._cluster.start, machine)

    def _pause(self, machine: Machine) -> Heal:
        self._cluster.suspend(machine)
        return partial(self._cluster.resume, machine)

    def _restart(self, machine: Machine) -> Heal:
        """Stop the peer cleanly, and back up its data directory for a later restore."""
        self._cluster.stop(machine)
        _replace_directory(_backup_of(machine), machine.data)
        self._backup_times[machine.name] = time.time()
        return partial(self._cluster.start, machine)

    # --- disks

    def _restore(self, machine: Machine) -> Heal:
        """Replace the data directory with a backup that is recent enough for the other peers to fill in the rest."""
        if time.time() - self._backup_times.get(machine.name, 0) > RETENTION / 2:
            start = self._restart(machine)
            start()
            self._recovery.wait()
        self._cluster.stop(machine)
        # A first neighbour that lacks the peer's last messages is a documented cause of a fork.
        time.sleep(SPREAD_TIME)
        _replace_directory(machine.data, _backup_of(machine))
        lists_replaced_peer = self._backup_times.pop(machine.name) < self._replaced_at
        self._cluster.record("rollback", name=machine.name, cause="restore")

        def heal() -> None:
            self._cluster.start(machine)
            if machine.name == FOUNDER and lists_replaced_peer:
                # The founder's quorum may need a peer that no longer exists.
                for group in ("", PRIVATE_GROUP):
                    wait_until(partial(self._accept_list, group), "the founder to accept its member list")

        return heal

    def _accept_list(self, group: str) -> bool:
        try:
            self._cluster.run_at_founder("members", "--accept", group=group)
        except subprocess.CalledProcessError:
            return False  # the peer is still starting
        return True

    def _cut_power(self, machine: Machine) -> Heal:
        # Suspend the peer first: in a real power failure, it would never see the disk's errors.
        self._cluster.suspend(machine)
        machine.disk.cut_power()
        self._cluster.stop(machine, signal.SIGKILL)
        self._cluster.record("rollback", name=machine.name, cause="power", unsynced=unsynced_seconds())
        machine.disk.reboot()
        return partial(self._cluster.start, machine)

    def _fill_disk(self, machine: Machine) -> Heal:
        machine.disk.fill()
        return machine.disk.free

    # --- the network

    def _partition(self, machine: Machine, both_ways: bool = True) -> Heal:
        """Drop the packets that reach this host and up to two more from the rest, and by default the reverse too."""
        hosts = {machine.host, *self._rng.sample(HOSTS, self._rng.randrange(3))}
        self._cluster.record("cut", side=sorted(hosts), both_ways=both_ways)
        side = [other for other in self._cluster.machines.values() if other.host in hosts]
        rest = [other for other in self._cluster.machines.values() if other.host not in hosts]
        blocked = [(target, rest) for target in side]
        if both_ways:
            blocked += [(target, side) for target in rest]
        table = f"table ip cut_{machine.host}"
        for target, sources in blocked:
            addresses = ", ".join(source.address for source in sources)
            chain = f"chain cut {{ type filter hook prerouting priority -300; ip saddr {{ {addresses} }} drop; }}"
            run(*target.edge, "nft", "-f", "-", stdin=f"{table} {{ {chain}; }}\n")

        def heal() -> None:
            for target, _ in blocked:
                run(*target.edge, "nft", f"delete {table}")

        return heal

    def _change_address(self, machine: Machine) -> Heal:
        machine.address = f"{machine.address.rpartition('.')[0]}.{next(self._spare_addresses)}"
        run(*machine.edge, "ip", "-4", "address", "flush", "dev", "eth0")
        run(*machine.edge, "ip", "address", "add", f"{machine.address}/24", "dev", "eth0")
        return lambda: None

    # --- membership

    def _expel(self, machine: Machine, replace: bool = False) -> Heal:
        """Expel a peer, which keeps running. Healing invites it again, or replaces it with a new peer."""
        self._cluster.run_at_founder("expel", machine.name, group=PRIVATE_GROUP)
        self._cluster.run_at_founder("expel", machine.name)
        time.sleep(SPREAD_TIME)
        self._cluster.record("expelled", name=machine.name)

        def heal() -> None:
            self._cluster.stop(machine)
            self._cluster.record("replaced" if replace else "readmitted", name=machine.name)
            if replace:
                self._replaced_at = time.time()
                machine.disk.erase()
                machine.name = f"{machine.host}{next(self._guests)}"
            self._cluster.start(machine, invite=True)

        return heal

    # --- secrecy

    def _create_namesake(self, machine: Machine, absence: int = 0) -> Heal:
        """Let an outsider create a public group while the members of the private one are away. They then return.

        Args:
            absence: The seconds by which the members' logs of the group are backdated.
        """
        directory, began = self._cluster.directory, time.time()
        directory.away.touch()
        for member in self._cluster.applications:
            if PRIVATE_GROUP in groups_of(member.name):
                _wait_for_record(directory.group(PRIVATE_GROUP).history(member.name), "left", began)
                if absence:
                    _backdate_log(member.data / "groups" / PRIVATE_GROUP, absence)
                    self._backup_times.pop(member.name, None)  # No peer will have the messages since that backup.
                    # A member that rejoins as a new peer requests history, and so may read messages again.
                    self._cluster.record("rollback", name=member.name, cause="absence", group=PRIVATE_GROUP)
        time.sleep(SPREAD_TIME)
        directory.namesake.touch()
        _wait_for_record(directory.history(machine.name), NAMESAKE, began)
        directory.away.unlink()
        self._recovery.wait()
        return directory.namesake.unlink

    def _lose_group_files(self, machine: Machine) -> Heal:
        """Restart a member with an incomplete directory of the private group. Healing gives it a plain invitation."""
        group, patterns = self._cluster.directory.group(PRIVATE_GROUP), next(self._lost_files)
        self._cluster.stop(machine)
        time.sleep(SPREAD_TIME)
        (machine.data / "private-groups" / PRIVATE_GROUP).unlink(missing_ok=True)
        for path in [path for each in patterns for path in (machine.data / "groups" / PRIVATE_GROUP).glob(each)]:
            run("rm", "-r", path)
        self._cluster.record("rollback", name=machine.name, cause="restore")
        if patterns != LOST_FILES[-1]:
            group.history(machine.name).record("reset", cursor=0)
        line = self._cluster.run_at_founder("invite", group=PRIVATE_GROUP)
        self._cluster.start(machine)

        def heal() -> None:
            draft = group.root / "draft"
            draft.write_text(line, encoding="utf-8")
            draft.rename(group.invitation(machine.name))

        return heal

    def _move_archive(self, machine: Machine) -> Heal:
        self._cluster.stop(machine)
        self._cluster.try_archive_elsewhere(machine)
        return partial(self._cluster.start, machine)


def _wait_for_record(history: History, op: str, since: float) -> None:
    wait_until(lambda: any(record["t"] > since for record in select(history.read_new(), op)), f"the record {op}")


def _backdate_log(data: Path, seconds: int) -> None:
    """Make a closed log look as if its peer had stopped that much earlier, before a reboot."""
    with contextlib.closing(sqlite3.connect(data / "messages.sqlite")) as database, database:
        values = read_values(database)
        dates = {key: values[key] - 1000 * seconds for key in (downtime._DATE_KEY, downtime._CONFIRMED_DATE_KEY)}
        write_values(database, {**dates, downtime._BOOT_KEY: None})


def _backup_of(machine: Machine) -> Path:
    return machine.disk.path.with_suffix(".backup")


def _replace_directory(target: Path, source: Path) -> None:
    if target.exists():
        shutil.rmtree(target)
    run("cp", "-a", source, target)
