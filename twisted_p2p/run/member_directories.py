"""The default data directories of peers that have no fixed port and joined by a single-use invitation.

The invitation is bound to the first key that uses it, so that key must survive Ctrl-C and crashes. Each invitation has
its own directory, which a second run with the same invitation finds again. The directory also has the
options of the last start, so that resuming the member does not change its behaviour.

- A plain `p2p run` resumes the peer. If several such peers are stopped, it asks the user to select one. It resumes none
  with a fixed port or `--ephemeral`, or if `--join HOST:PORT`, `--genesis`, `--network-key-file`, `--app` or `--config`
  differs from the last start.
- After a key rotation, `p2p run --join -` with an invitation without a name resumes the stopped member of that network
  and founder.
- Each start prints the stored options. The peer refuses their file if it belongs to another user.
"""

import contextlib
import re
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

from twisted.python.usage import UsageError

from twisted_p2p.core.invitation import NETWORK, Invitation, Ticket
from twisted_p2p.errors import DataDirError
from twisted_p2p.run.options.saved_options import SavedOptions
from twisted_p2p.store.datadir import default_data_dir
from twisted_p2p.store.dir_lock import lock_holder_pid
from twisted_p2p.store.invitation_store import InvitationStore
from twisted_p2p.system import machine

_DIGITS = 12
_NAME = re.compile(rf".*-member-[0-9a-f]{{{_DIGITS}}}")


def member_label(ticket: Ticket) -> str:
    """Return the label that replaces the port in the directory's name. It does not reveal the ticket's secret."""
    return "member-" + sha256(b"p2p member directory\n" + ticket.key).hexdigest()[:_DIGITS]


def is_member_directory(folder: str) -> bool:
    """Return whether a path has the name of such a directory."""
    return _NAME.fullmatch(Path(folder).name) is not None


def members_started_with(config: str) -> list[Path]:
    """Return the directories of the members, running or not, whose last start used this configuration file."""
    found = []
    for folder in _member_directories():
        with contextlib.suppress(DataDirError):
            if SavedOptions.load(folder).options.get("config") == [config]:
                found.append(folder)
    return found


def find_stopped_member(is_wanted: Callable[[Path, Invitation], bool]) -> tuple[Path, str] | None:
    """Return the directory and the network of the only such peer that has joined and is not running.

    Args:
        is_wanted: Selects members by their directory and the invitation with which they joined.

    Raises:
        UsageError: There are several.
    """
    found = []
    for folder in _member_directories():
        with contextlib.suppress(DataDirError):
            stored = InvitationStore(folder).invitation
            if stored is not None and not lock_holder_pid(folder) and is_wanted(folder, stored):
                found.append((folder, stored.network))
    if len(found) > 1:
        choices = " or ".join(f"--data-dir {machine.quoted(str(folder))}" for folder, _ in found)
        raise UsageError(
            f"{len(found)} stopped peers on this machine have joined by invitation. Select one with {choices}, or "
            "start a new peer with --ephemeral."
        )
    return found[0] if found else None


def _member_directories() -> list[Path]:
    try:
        return sorted(each for each in default_data_dir(NETWORK, 0).parent.iterdir() if _NAME.fullmatch(each.name))
    except DataDirError, OSError:
        return []
