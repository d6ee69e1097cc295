"""The results of `members` and `expel`, and the rules for names on the member list."""

from __future__ import annotations

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.core.wire import MEMBER_NAME_MAX
from twisted_p2p.nodes.usertext import normalise_name


@attrs.frozen
class Member:
    """A member of the network, or an open invitation.

    Attributes:
        name: the name that the founder gave. All peers that joined by one multi-use invitation have its name.
        peer: the peer id; "" for an invitation.
        kind: "member", "single-use-invitation" or "multi-use-invitation".
        is_online: whether the peer is running, as far as the local peer knows.
        enforces: whether the peer refuses non-members. It is False for releases before 1.2 and for peers that do not
            know the founder, and None for invitations and for peers that are not in the directory.
    """

    name: str
    peer: str
    kind: str
    is_online: bool = False
    enforces: bool | None = None


@attrs.frozen
class Expulsion:
    """The result of `expel`.

    Attributes:
        peers: the members that were removed.
        invitations: the number of invitations that were revoked.
        not_enforcing: the remaining members that do not enforce the list. The removed peers keep their access through
            these members.
        is_sent: whether the new list was sent to a neighbour. If not, the other members learn of it only when this
            peer connects to one of them.
    """

    peers: tuple[Member, ...]
    invitations: int
    not_enforcing: tuple[Member, ...]
    is_sent: bool


def read_member_name(name: object) -> str:
    """Validate a name for the member list, and return it in NFC without surrounding spaces.

    Raises:
        TypeError, ValueError
    """
    if not isinstance(name, str):
        raise TypeError(f"name must be a string, not {type(name).__name__}.")
    text = normalise_name(name.strip().removeprefix("\ufeff"))
    if not (0 < len(text) <= MEMBER_NAME_MAX and text.isprintable()):
        invisible = next((f"contains U+{ord(each):04X}" for each in text if not each.isprintable()), "")
        fault = invisible or f"has {len(text)} characters"
        raise ValueError(
            f"The name {fault}. A name must have 1 to {MEMBER_NAME_MAX} printable characters, on one line."
        )
    return text


def name_key(name: str) -> str:
    """Return the form in which names are compared, which ignores letter case."""
    return normalise_name(name.casefold())
