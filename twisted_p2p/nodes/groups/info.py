"""The state of a group, as `groups` reports it."""

from collections.abc import Mapping
from typing import Literal

import attrs


@attrs.frozen
class GroupInfo:
    """One of a peer's groups.

    Attributes:
        name: The name of the group.
        state: "open" before `join_network` is called, or after it has failed; "joining" during the join; "joined" after
            it; or "expelled" if the founder of a private group has removed this peer.
        private: Whether the group admits only the peers on its member list.
        ephemeral: Whether this peer stores nothing of the group on disk.
        members: The number of live members, including this peer; 0 unless it has joined.
        unreachable: The live peers that claim to be in the group, but to which this peer has no path within the group,
            each with the reason. If there are any, the group is partitioned.
        data_dir: The group's data directory, or None.
    """

    name: str
    state: Literal["open", "joining", "joined", "expelled"]
    private: bool
    ephemeral: bool
    members: int
    unreachable: Mapping[str, str]
    data_dir: str | None
