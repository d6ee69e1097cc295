"""Histories, and the other files through which the processes of a soak test communicate."""

import json
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import attrs

Record = dict[str, Any]
"""One line of a history: the Unix time `t`, the operation `op`, and the fields of that operation."""

NEMESIS = "nemesis"
"""The name of the history that records the faults. Each other history has the name of its peer."""


class History:
    """An append-only file of JSON lines. It is outside the peers' disks, so it survives every fault."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset = 0

    def record(self, op: str, **fields: Any) -> None:
        """Append a record in a single write, so that the records of several threads do not mix."""
        line = json.dumps({"t": round(time.time(), 3), "op": op, **fields}) + "\n"
        with self._path.open("ab", buffering=0) as file:
            file.write(line.encode())

    def read_new(self) -> list[Record]:
        """Return the complete records that this object has not returned before."""
        if not self._path.exists():
            return []
        with self._path.open("rb") as file:
            file.seek(self._offset)
            data = file.read()
        complete = data[: data.rfind(b"\n") + 1]
        self._offset += len(complete)
        return [json.loads(line) for line in complete.splitlines()]


def select(records: Iterable[Record], op: str) -> list[Record]:
    """Return the records of one operation."""
    return [record for record in records if record["op"] == op]


@attrs.frozen
class RunDirectory:
    """The layout of the directory that holds everything of one run."""

    root: Path

    def history(self, name: str) -> History:
        return History(self.root / f"{name}.jsonl")

    def read_histories(self) -> dict[str, list[Record]]:
        return {path.stem: History(path).read_new() for path in sorted(self.root.glob("*.jsonl"))}

    def group(self, name: str) -> RunDirectory:
        """Return the directory for the histories and invitations of a group."""
        return RunDirectory(self.root / name)

    def invitation(self, name: str) -> Path:
        """Return the file that holds a peer's invitation until the peer has joined."""
        return self.root / f"{name}.invitation"

    def last_burst(self, name: str) -> Path:
        """Return the file that asks a peer to send a burst, and then to end by the signal whose number it holds."""
        return self.root / f"{name}.burst"

    @property
    def disks(self) -> Path:
        """The disk images, their mount points, and the backups."""
        return self.root / "disks"

    @property
    def logs(self) -> Path:
        """The output of each process."""
        return self.root / "logs"

    @property
    def source(self) -> Path:
        """The shared folder."""
        return self.root / "source"

    @property
    def quiet(self) -> Path:
        """Once this file exists, all writers stop, so that the network can converge."""
        return self.root / "quiet"

    @property
    def away(self) -> Path:
        """While this file exists, the members of the private group stay out of it."""
        return self.root / "away"

    @property
    def namesake(self) -> Path:
        """While this file exists, an outsider uses a public group with the name of the private one."""
        return self.root / "namesake"

    @property
    def finish(self) -> Path:
        """The user may create this file to end the faults early and still get a verdict."""
        return self.root / "finish"

    @property
    def snapshot(self) -> Path:
        """The final state of the archive and of the folder's copies."""
        return self.root / "snapshot.json"
