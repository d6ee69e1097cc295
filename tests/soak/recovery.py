"""Waits until a network works again after its faults have been healed, and measures how long that takes."""

import itertools
import time
from collections import defaultdict

from tests.soak.cluster import Cluster
from tests.soak.history import History
from tests.soak.options import ARCHIVE, GROUPS, PUBLISHER, groups_of

RECOVERY_TIMEOUT = 150.0
FOLDER_WAIT = 10.0
"""Seconds to wait for the folder once all else works. After one slow scan, its publisher may pause for five minutes."""

Route = tuple[str, str, str]
"""An operation or a group, the peer that observes it, and the other peer."""


class RecoveryMonitor:
    """Follows the histories and the archive, and knows when the newest successful operation on each route began."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._histories: dict[tuple[str, str], History] = {}
        self._newest: dict[Route, float] = defaultdict(float)

    def wait(self) -> dict[str, float]:
        """Wait until new broadcasts, requests and folder versions pass between all peers, or record a violation.

        Returns:
            The seconds after which each operation worked on all its routes.
        """
        began = time.time()
        deadline = began + RECOVERY_TIMEOUT
        waiting = self._routes()
        seconds: dict[str, float] = {}
        while waiting and time.time() < deadline:
            time.sleep(0.5)
            self._cluster.restart_crashed()
            self._update(began)
            before = {op for op, _, _ in waiting}
            waiting = [route for route in waiting if self._newest[route] < began]
            after = {op for op, _, _ in waiting}
            seconds |= dict.fromkeys(sorted(before - after), round(time.time() - began, 1))
            if after == {"folder"}:
                deadline = min(deadline, time.time() + FOLDER_WAIT)
        for op, name, other in waiting:
            if op != "folder":
                text = f"no {op} with {other} within {RECOVERY_TIMEOUT:g} s"
                self._cluster.record("violation", kind="no recovery", name=name, text=text)
        return seconds

    def _routes(self) -> list[Route]:
        names = [machine.name for machine in self._cluster.applications]
        return [
            *((op, *pair) for op in ("read", "ask") for pair in itertools.permutations(names, 2)),
            *(
                (group, *pair)
                for group in GROUPS
                for pair in itertools.permutations([name for name in names if group in groups_of(name)], 2)
            ),
            *(("folder", name, PUBLISHER) for name in names if name != PUBLISHER),
            *(("archive", ARCHIVE, name) for name in names),
        ]

    def _update(self, since: float) -> None:
        for machine in self._cluster.applications:
            for group in ("", *groups_of(machine.name)):
                self._read_history(machine.name, group)
        statement = "SELECT json_extract(value, '$.from'), max(time) FROM p2p_messages WHERE time > ? GROUP BY 1"
        for sender, newest in self._cluster.query_archive(statement, since):
            self._newest["archive", ARCHIVE, sender] = newest

    def _read_history(self, name: str, group: str) -> None:
        directory = self._cluster.directory.group(group) if group else self._cluster.directory
        for record in self._histories.setdefault((name, group), directory.history(name)).read_new():
            if "began" in record:
                route = group or record["op"], name, record.get("sender") or record.get("to") or PUBLISHER
                self._newest[route] = max(self._newest[route], record["began"])
