"""The default data directories of peers that have no fixed port and joined by a single-use invitation.

The invitation is bound to the first key that uses it, so that key must survive Ctrl-C and crashes. Each invitation has
its own directory, which a second run with the same invitation finds again.
"""

from __future__ import annotations

import contextlib
import re
from hashlib import sha256
from pathlib import Path

from twisted.python.usage import UsageError

from twisted_p2p.core.invitation import NETWORK, Ticket
from twisted_p2p.errors import DataDirError
from twisted_p2p.store.datadir import default_data_dir
from twisted_p2p.store.dirlock import lock_holder_pid
from twisted_p2p.store.invitationstore import InvitationStore
from twisted_p2p.system import machine

_DIGITS = 12
_NAME = re.compile(rf".*-member-[0-9a-f]{{{_DIGITS}}}")


def member_label(ticket: Ticket) -> str:
    """Return the label that replaces the port in the directory's name. It does not reveal the ticket's secret."""
    return "member-" + sha256(b"p2p member directory\n" + ticket.key).hexdigest()[:_DIGITS]


def find_stopped_member(network: str | None) -> tuple[Path, str] | None:
    """Return the directory and the network of the only such peer that has joined and is not running.

    Args:
        network: The name of the network, or None for any.

    Raises:
        UsageError: There are several.
    """
    found = []
    for folder in _member_directories():
        with contextlib.suppress(DataDirError):
            stored = InvitationStore(folder).invitation
            if stored is not None and network in (None, stored.network) and not lock_holder_pid(folder):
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
    except (DataDirError, OSError):
        return []
