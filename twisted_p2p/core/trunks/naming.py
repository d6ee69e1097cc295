"""The names of groups, the tags that advertise them, and the addresses of their members."""

import base64
import hashlib
import re
from collections.abc import Iterable

from twisted_p2p.core.directory.metadata import GROUPS_KEY, groups_field
from twisted_p2p.core.invitation import GROUP_NETWORK_PREFIX

MAX_GROUPS, MAX_NAME_LENGTH, TAG_LENGTH = 100, 40, 3
_NAME = re.compile(f"[a-z0-9_-]{{1,{MAX_NAME_LENGTH}}}")
_DEVICE_NAME = re.compile("con|prn|aux|nul|(com|lpt)[0-9]")


def read_group_name(name: object) -> str:
    """Return a valid group name. Raises TypeError or ValueError."""
    if not isinstance(name, str):
        raise TypeError(f"A group name must be a string, not {name!r}.")
    if not _NAME.fullmatch(name):
        raise ValueError(f"A group name has 1 to {MAX_NAME_LENGTH} characters from a-z, 0-9, - and _, unlike {name!r}.")
    if _DEVICE_NAME.fullmatch(name):
        raise ValueError(f"The group name {name!r} is not a valid folder name on Windows. Choose another name.")
    return name


def split_public(text: object) -> tuple[str, bool]:
    """Return the valid name in NAME or NAME:public, and whether it has that suffix. Raises TypeError or ValueError."""
    name = read_group_name(text.removesuffix(":public") if isinstance(text, str) else text)
    return name, name != text


def network_of(name: str) -> str:
    """Return the network name of a group. All signatures cover it, so none is valid in another group."""
    return GROUP_NETWORK_PREFIX + name


def tag_of(name: str) -> str:
    """Return the tag that advertises a group. A collision costs one refused channel."""
    return base64.urlsafe_b64encode(hashlib.sha256(name.encode()).digest())[:TAG_LENGTH].decode()


def with_groups(about: str, names: Iterable[str]) -> str:
    """Return the application's URL-encoded metadata, preceded by the field that advertises these groups."""
    tags = "".join(sorted({*map(tag_of, names)}))
    return "&".join(filter(None, (tags and f"{GROUPS_KEY}={tags}", about)))


def tags_in(more: str) -> list[str]:
    """Return the tags in a record's `more` field."""
    tags = groups_field(more)[: MAX_GROUPS * TAG_LENGTH]
    return [*dict.fromkeys(tags[at : at + TAG_LENGTH] for at in range(0, len(tags), TAG_LENGTH))]


def address_of(peer: str) -> tuple[str, int]:
    """Return a peer's address inside groups. It has the form of a host name, but is never resolved."""
    return f"{peer[:32]}.{peer[32:]}", 1


def peer_at(host: str) -> str:
    """Return the peer id in the host of a group address."""
    return host.replace(".", "")
