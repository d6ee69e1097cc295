"""The state of a group, as `groups` reports it."""

from collections.abc import Mapping
from typing import Literal

import attrs


@attrs.frozen
class GroupInfo:
    """One of a peer's groups.

    Attributes:
        name: The name of the group.
        state: "open" until `join_network` is called and after it has failed, then "joining" and "joined". "expelled" if
            the founder of a private group has removed this peer.
        private: Whether the group admits only the peers on its member list.
        ephemeral: Whether this peer stores nothing of the group on disk.
        members: The number of live members, including this peer; 0 unless it has joined.
        unreachable: The live peers that advertise the group but are not connected to this peer's part of it, each with
            the reason. If there are any, the group is split.
        data_dir: The group's data directory, or None.
    """

    name: str
    state: Literal["open", "joining", "joined", "expelled"]
    private: bool
    ephemeral: bool
    members: int
    unreachable: Mapping[str, str]
    data_dir: str | None
