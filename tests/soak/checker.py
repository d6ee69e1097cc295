"""Checks the histories of a soak test against the delivery guarantees.

A *rollback* is a power failure or a restore: the peer restarts from a state that is older than its history. The
requirements are:

- Order: Each sender's messages are read in order, across all its streams. The only exception is a message that is
  marked as `late` and was overtaken by messages from after a power failure or restore of its sender. The verdict counts
  such messages.
- Loss: Every member and the archive have each message that any peer has read or whose call has returned, unless power
  failures may have erased all its copies, or its sender's full disk has rejected it. There are no gaps.
- Integrity: A message is read twice only after a power failure or restore of the reader. No message is invented or
  comes from an expelled peer, and an expelled peer reads no later message. A peer reports a fork only for its own
  stream, after a power failure or restore.
- Groups: Order, loss and integrity are checked within each group. Its messages are on the disks of its members, and on
  no other.
- Secrecy: The messages, dictionary values, `about` and a shared file in `staff` have a marker. It is in no outsider's
  history, log or data directory, and `bob` and `dan` search their decrypted traffic for it. `dan` keeps asking for the
  file by its id, in the main network and in the namesake. Only `dan` stores values of the namesake.
- Posts: The same rules apply, but only the recipient reads a post, and it rejects none.
- Requests: Replies are correct, and no request is handled twice. A tunnel delivers its whole reply, or a reset.
- Dictionary: All copies converge, and no returned write to a key with one writer is lost.
- Folder: All copies equal the source, without conflict copies, even after power failures and restores.
- Full logs: In the last phase, each reader follows the feed in time, and has each bundle in order, or a gap for it.
- Processes: No peer exits by itself or logs a traceback. No call exceeds its timeout by more than `--grace` seconds.
"""

import bisect
import json
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs

from tests.soak.history import NEMESIS, Record, RunDirectory, select
from tests.soak.options import ARCHIVE, FOUNDER, GROUPS, NAMESAKE, NAMESAKE_HOST, PRIVATE_GROUP, SECRET, groups_of

Write = tuple[str, int]
"""A broadcast or a dictionary write: its sender's name, and its number, which increases across all restarts."""

TRANSIENT_KINDS = ("lost", "still writing", "dictionary differs", "dictionary write lost", "folder differs")
"""The findings that are normal until the network has converged."""


@attrs.frozen
class Finding:
    """All cases of one kind of violation at one peer."""

    kind: str
    name: str
    cases: list[Any]

    def __str__(self) -> str:
        return f"{self.kind} at {self.name} ({len(self.cases)}): {str(self.cases[:6])[:400]}"


@attrs.frozen
class Snapshot:
    """The final state that is not in the histories.

    Attributes:
        archived: The messages in the archive.
        archive_gaps: The rows of the archive's table of gaps.
        folder_differences: For each follower, the paths at which its copy differs from the source.
        group_holders: For each group, the peers whose data directory contains any of its messages.
    """

    archived: Sequence[Sequence[Any]]
    archive_gaps: Sequence[Any]
    folder_differences: Mapping[str, Sequence[str]]
    group_holders: Mapping[str, Sequence[str]] = attrs.Factory(dict)


@attrs.define
class Report:
    """The result of a check.

    Attributes:
        counts: The number of operations of each kind that were checked.
    """

    violations: list[Finding] = attrs.Factory(list)
    counts: Counter[str] = attrs.Factory(Counter)


def check_directory(directory: RunDirectory) -> Report:
    """Check the files of a run."""
    snapshot = Snapshot(**json.loads(directory.snapshot.read_text(encoding="utf-8")))
    logs = {
        path.name: path.read_text(errors="replace", encoding="utf-8") for path in sorted(directory.logs.glob("*.std*"))
    }
    histories = directory.read_histories()

    def faults_in(group: str) -> list[Record]:
        return [record for record in histories[NEMESIS] if record.get("group", group) == group]

    report = Checker({**histories, NEMESIS: faults_in("")}, snapshot, logs).check()
    for group in GROUPS:
        in_group = {**directory.group(group).read_histories(), NEMESIS: faults_in(group)}
        part = Checker(in_group, snapshot, {}).check_group(group)
        report.violations += (attrs.evolve(each, name=f"{each.name} in {group}") for each in part.violations)
        report.counts += part.counts
    return report


class Checker:
    """Checks one run.

    Args:
        histories: The records of each peer and of the nemesis, by name.
        logs: The output of each process, by file name.
    """

    def __init__(
        self,
        histories: Mapping[str, Sequence[Record]],
        snapshot: Snapshot,
        logs: Mapping[str, str],
    ) -> None:
        self._nemesis = histories[NEMESIS]
        self._histories = {name: records for name, records in histories.items() if name != NEMESIS}
        self._snapshot, self._logs = snapshot, logs
        self._report = Report()
        self._replaced = {record["name"] for record in select(self._nemesis, "replaced")}
        self._admissions = [record for record in self._nemesis if record["op"] in ("expelled", "readmitted")]
        self._rollbacks: dict[str, list[Record]] = defaultdict(list)
        for record in select(self._nemesis, "rollback"):
            self._rollbacks[record["name"]].append(record)
        self._attempts = {(name, record["n"]): record for name, record in self._select_all("try")}
        self._heal_times = [record["t"] for record in select(self._nemesis, "healed")]
        self._durable = {
            (name, record["n"])
            for name, record in self._select_all("ack")
            if name not in self._replaced and not self._may_be_unsynced(name, record["t"])
        } - {(name, each["n"]) for name, each in self._select_all("rejected") if self._had_full_disk(name, each)}
        """The acknowledged writes that must survive."""
        read = {
            (record["sender"], record["n"])
            for name, record in self._select_all("read")
            if not self._may_be_lost_before_spreading(name, record["t"])
        }
        broadcasts = {write for write in self._durable if self._attempts[write]["kind"] in ("broadcast", "post")}
        confirmed = {
            (name, record["n"])
            for name, record in self._select_all("receipt")
            if not self._may_be_lost_before_spreading(name, record["t"])
        }
        self._due = broadcasts | confirmed | (read & self._attempts.keys())
        """The messages that every member must deliver, by Validity and by Agreement; a post only its recipient."""

    def check(self) -> Report:
        self._check_processes()
        self._check_secrecy()
        for name, history in self._histories.items():
            self._check_integrity(name, history)
            self._check_order(name, history)
            self._check_completeness(name, history)
            self._check_calls(name, history)
            self._check_folder(name, history)
        self._check_dictionaries()
        self._check_archive()
        for op in ("ack", "read", "receipt", "ask", "stream", "tunnel", "wait", "folder"):
            self._report.counts[op] = len(self._select_all(op))
        return self._report

    def check_group(self, group: str) -> Report:
        """Check the histories of a group, and that exactly its members store its messages."""
        for name, history in self._histories.items():
            self._check_integrity(name, history)
            self._check_order(name, history)
            self._check_completeness(name, history)
        members = {name for name in self._histories.keys() - self._replaced if group in groups_of(name)}
        for name in sorted(members.symmetric_difference(self._snapshot.group_holders.get(group, ()))):
            self._add("nothing stored" if name in members else "stored by a non-member", name, [group])
        self._report.counts[group] = len(self._select_all("read"))
        return self._report

    def _select_all(self, op: str) -> list[tuple[str, Record]]:
        return [(name, record) for name, history in self._histories.items() for record in select(history, op)]

    def _add(self, kind: str, name: str, cases: Iterable[Any]) -> None:
        if found := sorted(cases):
            self._report.violations.append(Finding(kind, name, found))

    def _may_be_unsynced(self, name: str, written: float) -> bool:
        """Return whether a power failure may have undone a commit of this time."""
        return any(0 <= record["t"] - written < record.get("unsynced", 0) for record in self._rollbacks[name])

    def _next_heal(self, when: float) -> float:
        index = bisect.bisect_left(self._heal_times, when)
        return self._heal_times[index] if index < len(self._heal_times) else math.inf

    def _had_full_disk(self, name: str, rejection: Record) -> bool:
        """Return whether a peer's disk was full at any time between a write and the report of its rejection."""
        tried = self._attempts[name, rejection["n"]]["t"]
        return any(
            (fault["kind"], fault["host"]) == ("full", name)
            and fault["t"] <= rejection["t"]
            and tried <= self._next_heal(fault["t"])
            for fault in select(self._nemesis, "fault")
        )

    def _may_be_lost_before_spreading(self, name: str, received: float) -> bool:
        """Return whether a reader may have lost a message in a power failure before the network was next healed."""
        healed = self._next_heal(received)
        return any(record["cause"] == "power" and received <= record["t"] <= healed for record in self._rollbacks[name])

    def _life(self, name: str, when: float) -> int:
        """Return the number of rollbacks of a peer before a time."""
        return bisect.bisect_left(self._rollbacks[name], when, key=lambda record: record["t"])

    def _expelled_since(self, name: str, when: float) -> float:
        """Return the time of the expulsion that is in force for a peer at `when`, or infinity if there is none."""
        changes = [record for record in self._admissions if record["name"] == name and record["t"] < when]
        return float(changes[-1]["t"]) if changes and changes[-1]["op"] == "expelled" else math.inf

    def _due_at(self, name: str) -> set[Write]:
        return {write for write in self._due if self._attempts[write].get("to", name) == name}

    def _sent_at(self, write: Write) -> float:
        return float(self._attempts[write]["t"])

    def _check_processes(self) -> None:
        """Report the exits, hangs and failed recoveries that were recorded during the run, and tracebacks."""
        recorded = defaultdict(list)
        for record in select(self._nemesis, "violation"):
            recorded[record["kind"], record["name"]].append(record["text"])
        for (kind, name), texts in recorded.items():
            self._add(kind, name, texts)
        for file_name, text in self._logs.items():
            self._add("traceback", file_name, [line for line in text.splitlines() if "Traceback" in line])

    def _check_secrecy(self) -> None:
        """No outsider has a private value or file, and no member stores a value of a namesake."""
        for name, history in self._histories.items():
            if PRIVATE_GROUP not in groups_of(name):
                self._add("leak", name, [text for record in history if SECRET in (text := json.dumps(record))])
                self._add("private file", name, {record["size"] for record in select(history, "private file")})
        for file_name, text in self._logs.items():
            if PRIVATE_GROUP not in groups_of(file_name.partition("-")[0]):
                self._add("leak", file_name, [line for line in text.splitlines() if SECRET in line])
        for name in sorted({*self._snapshot.group_holders.get(NAMESAKE, ())} - {NAMESAKE_HOST}):
            self._add("stored by a non-member", name, [NAMESAKE])

    # --- broadcasts

    def _check_integrity(self, name: str, history: Sequence[Record]) -> None:
        """Each message was sent by a member, and is read again only after a rollback of the reader."""
        reads = Counter(
            ((record["sender"], record["n"]), self._life(name, record["t"])) for record in select(history, "read")
        )
        messages = {message for message, _ in reads}
        self._add("duplicate", name, [message for (message, _), count in reads.items() if count > 1])
        self._add("never sent", name, messages - self._attempts.keys())
        misdelivered = [
            message
            for record in select(history, "read")
            if (attempt := self._attempts.get(message := (record["sender"], record["n"])))
            and attempt.get("to") != (name if record.get("private") else None)
        ]
        self._add("post misdelivered", name, misdelivered)
        # The messages of a peer that is admitted again may arrive then, so only the last expulsion is final.
        expelled = {record["name"]: record["t"] for record in select(self._nemesis, "expelled")}
        self._add(
            "sent after expulsion",
            name,
            [
                message
                for message in messages & self._attempts.keys()
                if message[0] in self._replaced and self._sent_at(message) > expelled[message[0]]
            ],
        )
        self._add(
            "read while expelled",
            name,
            [
                message
                for record in select(history, "read")
                if (message := (record["sender"], record["n"])) in self._attempts
                and self._expelled_since(name, record["t"]) < self._sent_at(message)
            ],
        )
        # A peer notices its own rollback as a fork of its own stream.
        forks = [fork for fork in select(history, "fork") if not (fork["own"] and self._life(name, fork["t"]))]
        self._add("fork", name, [(fork["origin"], fork["seq"]) for fork in forks])

    def _check_order(self, name: str, history: Sequence[Record]) -> None:
        """Each sender's messages are read in the order of sending, whichever streams they are in.

        A message may be overtaken only by messages that were sent after a rollback of its sender, and must then be
        marked as late. After a rollback of its own, the reader starts again from an earlier message.
        """
        # For each life of the reader and each sender: the highest number that was read from each life of the sender.
        highest: dict[tuple[int, str], dict[int, int]] = defaultdict(dict)
        out_of_order, wrongly_late, seen = [], [], set()
        for record in select(history, "read"):
            message = sender, number = record["sender"], record["n"]
            reader_life = self._life(name, record["t"])
            if message not in self._attempts or (message, reader_life) in seen:
                continue  # reported by the integrity check
            seen.add((message, reader_life))
            sender_life = self._life(sender, self._sent_at(message))
            by_life = highest[reader_life, sender]
            overtaken_by = {life for life, other in by_life.items() if other > number}
            if sender_life in overtaken_by or (overtaken_by and not record["late"]):
                out_of_order.append(message)
            elif record["late"] and sender_life == self._life(sender, record["t"]):
                wrongly_late.append(message)
            elif record["late"]:
                self._report.counts["late"] += 1
            by_life[sender_life] = max(number, by_life.get(sender_life, 0))
        self._add("out of order", name, out_of_order)
        self._add("late without a rollback", name, wrongly_late)

    def _check_completeness(self, name: str, history: Sequence[Record]) -> None:
        """A member reads each due message since its first join, without a gap.

        Each long absence empties the log. Its reader then gets one gap without an origin, even if only dictionary
        writes followed its cursor. A sender keeps only the unconfirmed parts of its earlier streams, so a later request
        for history has gaps between them. A message that the reader has never had still counts as lost.
        """
        absences = [each["t"] for own in self._rollbacks.values() for each in own if each["cause"] == "absence"]
        gaps = [
            gap
            for gap in select(history, "gap")
            if not (gap["origin"] and any(gap["epoch"] / 1000 < at < gap["t"] for at in absences))
        ]
        for absence in (each["t"] for each in self._rollbacks[name] if each["cause"] == "absence"):
            caused = next((gap for gap in gaps if not gap["origin"] and gap["t"] >= absence), None)
            gaps = [gap for gap in gaps if gap is not caused]
        self._add("gap", name, [(gap["origin"], gap["epoch"], gap["first"], gap["last"]) for gap in gaps])
        if name not in self._replaced:
            joined = min((record["t"] for record in select(history, "joined")), default=-math.inf)
            unread = self._due_at(name) - {(record["sender"], record["n"]) for record in select(history, "read")}
            self._add("lost", name, [lost for lost in unread if lost[0] != name and self._sent_at(lost) > joined])

    def _check_archive(self) -> None:
        """The archive has each due message since the network was first complete, once."""
        archived = Counter((sender, number) for sender, number in self._snapshot.archived)
        ready = select(self._nemesis, "ready")[0]["t"]
        self._add(
            "lost", ARCHIVE, [each for each in self._due_at(ARCHIVE) - archived.keys() if self._sent_at(each) > ready]
        )
        self._add("post misdelivered", ARCHIVE, [each for each in archived if "to" in self._attempts.get(each, ())])
        self._add("duplicate", ARCHIVE, [message for message, count in archived.items() if count > 1])
        self._add("gap", ARCHIVE, self._snapshot.archive_gaps)
        self._report.counts["archived"] = len(archived)

    # --- the other features

    def _check_calls(self, name: str, history: Sequence[Record]) -> None:
        self._add("hang", name, [(record["t"], record["what"]) for record in select(history, "hang")])
        wrong = [record for record in history if record.get("correct") is False]
        self._add("wrong reply", name, [(record["t"], record["op"]) for record in wrong])
        served = Counter(record["token"] for record in select(history, "served"))
        self._add("request handled twice", name, [token for token, count in served.items() if count > 1])

    def _check_folder(self, name: str, history: Sequence[Record]) -> None:
        """A copy equals the source, and has no conflict copies, because the followers edit nothing."""
        self._add("folder differs", name, self._snapshot.folder_differences.get(name, ()))
        self._add("conflict copy", name, [path for fetch in select(history, "folder") for path in fetch["conflicts"]])

    def _check_dictionaries(self) -> None:
        """All members end with the same dictionary, in which each key has one of its possible values."""
        tables = {name: record["content"] for name, record in self._select_all("table")}
        possible = self._possible_values()
        for name in sorted(self._histories.keys() - self._replaced):
            if name not in tables:
                self._add("still writing", name, ["no final dictionary was recorded"])
                continue
            table = tables[name]
            reference = tables.get(FOUNDER, table)
            keys = table.keys() | reference.keys()
            self._add("dictionary differs", name, [key for key in keys if table.get(key) != reference.get(key)])
            self._add("dictionary write lost", name, [key for key in possible if table.get(key) not in possible[key]])

    def _possible_values(self) -> dict[str, list[Any]]:
        """Return the values that each key may end with; None means that the key is absent.

        For a key with one writer, these are its last durable write and all later attempts. Concurrent writes have no
        known order, so a shared key may have the value of any attempt.
        """
        possible: dict[str, list[Any]] = defaultdict(lambda: [None])
        for (name, number), attempt in self._attempts.items():
            if key := attempt.get("key"):
                if (name, number) in self._durable and key.startswith(f"{name}/"):
                    possible[key].clear()
                possible[key].append([name, number] if attempt["kind"] == "set" else None)
        return possible
