"""Tracks the bans that the core issues, and persists them in the data directory."""

from datetime import UTC, datetime

import attrs
from twisted.logger import Logger

from twisted_p2p.core.actions import Banned, BannedBy
from twisted_p2p.errors import DataDirError
from twisted_p2p.net.logs.log_limits import BoundedLog
from twisted_p2p.store.bans import BansFile, format_ban, with_ban

_log = Logger(namespace="p2p")


def describe_notice(notice: BannedBy, name: str) -> str:
    """Describe a ban on the local peer by the peer called `name`."""
    effect = "refuses its connections" if notice.closes_links else "ignores its broadcasts"
    until = "" if notice.until is None else f" until {datetime.fromtimestamp(notice.until, UTC):%Y-%m-%d %H:%M:%S} UTC"
    reason = f"Reason: {notice.reason!r}." if notice.reason else "It has given no reason."
    return f"Peer {name} has banned this peer, and {effect}{until}. {reason}"


class BanList:
    """The bans of one peer.

    Args:
        file: Persists the bans; None keeps them in memory only.
        max_bans: The maximum number of bans in the file.

    Raises:
        DataDirError: The file cannot be read.
    """

    def __init__(self, file: BansFile | None, max_bans: int) -> None:
        self._file, self._max_bans = file, max_bans
        self._bans: dict[str, Banned] = {}
        self._issued_this_run: dict[str, None] = {}
        """The subjects banned in this run. Their expiry times depend on a wall clock that may still be corrected."""
        self._ban_log = BoundedLog("Further bans", "more peers or addresses were banned.")
        self._notice_log = BoundedLog("", "more peers have banned this peer.", is_warning=True)
        self.replace_all(self.read())

    def active_bans(self, date: float) -> list[Banned]:
        """Return the bans that have not expired."""
        return [ban for ban in self._bans.copy().values() if ban.until > date]

    def expiry_times(self) -> dict[str, float]:
        """Return the expiry time of each ban, in seconds since 1970."""
        return {ban.subject: ban.until for ban in self._bans.values()}

    def reasons(self) -> dict[str, str]:
        """Return the reason for each ban."""
        return {ban.subject: ban.reason for ban in self._bans.values()}

    def log_notice(self, notice: BannedBy, now: float) -> None:
        """Log that another peer has banned this peer. `now` is monotonic time in seconds."""
        self._notice_log.emit(now, "{notice}", notice=describe_notice(notice, notice.peer))

    def read(self) -> list[Banned]:
        """Read the bans from the file, which the user may have edited. Raises DataDirError."""
        return [*self._bans.values()] if self._file is None else self._file.read()

    def replace_all(self, bans: list[Banned]) -> None:
        """Replace all bans."""
        self._bans = {ban.subject: ban for ban in bans}

    def on_clock_step(self, by: float) -> None:
        """Shift the bans of this run after a wall clock step of `by` seconds, so that they keep their duration."""
        moved = {
            subject: attrs.evolve(ban, until=ban.until + by)
            for subject, ban in self._bans.items()
            if subject in self._issued_this_run
        }
        self._bans.update(moved)
        if self._file is not None and moved:
            try:
                self._file.write([moved.get(ban.subject, ban) for ban in self._file.read()])
            except DataDirError as error:
                _log.error("Bans may end too early or too late after a restart. {error}", error=error)

    def lift(self, subject: str) -> bool:
        """Lift the ban of a peer or an address, and return whether it existed. Raises DataDirError."""
        if subject not in self._bans:
            return False
        if self._file is not None:
            self._file.lift(subject)
        del self._bans[subject]
        return True

    def add(self, ban: Banned, now: float, date: float) -> None:
        """Add a ban, and drop the expired and the surplus ones. `now` is monotonic time in seconds."""
        self.replace_all(with_ban(self._bans.values(), ban, date, self._max_bans))
        self._issued_this_run[ban.subject] = None
        self._issued_this_run = {subject: None for subject in self._issued_this_run if subject in self._bans}
        self._ban_log.emit(now, "Banned (subject, expiry, reason): {ban}", ban=format_ban(ban))
        if self._file is not None:
            try:
                self._file.add(ban, date, self._max_bans)
            except DataDirError as error:
                _log.error("Cannot store the ban, so it ends when this process exits. {error}", error=error)
