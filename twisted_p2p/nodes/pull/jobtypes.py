"""Defines the settings of a pull job, and its possible outcomes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, TypeVar

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.nodes.pull.sourcefailures import SourceError

T = TypeVar("T")
NAMED_MAX = 5
"""The maximum number of peers that one error message names."""


@attrs.frozen
class PullJob:
    """The settings for pulling one piece of data. Times are in seconds.

    Attributes:
        feature: "archive", "dictionary" or "file". Counters and the memory of sources are kept per feature.
        name: identifies the job in warnings. A success clears the earlier failures of the same name.
        topic: the topic of its requests.
        refusals: the failure that each error text of a peer means. Other texts mean `Unavailable`.
        is_lookup: its replies are small, so its requests may use the slots that bulk requests leave free.
        is_serial: a peer accepts only one request of this topic at a time.
        retries: whether a source is asked again after it was busy, silent or unreachable.
        width: the number of sources that start together.
        hedge: the time without enough progress after which the next source starts, too.
        deadline: the time without enough progress after which a round may skip a member.
        request_timeout: the timeout of one request. With `retries`, it doubles after each timeout.
    """

    feature: str
    name: str
    topic: str
    refusals: Mapping[str, type[SourceError]] = attrs.field(factory=dict)
    is_lookup: bool = False
    is_serial: bool = False
    retries: bool = True
    width: int = 1
    hedge: float = 2.0
    deadline: float = 10.0
    request_timeout: float = 30.0


@attrs.frozen
class Obtained(Generic[T]):
    """A source has delivered verified data."""

    value: T
    peer: str


@attrs.frozen
class Absent:
    """Every live candidate has denied having the data, except for those that sent an invalid reply."""

    denied: tuple[str, ...]


@attrs.frozen
class Unknown:
    """The data was not obtained, and may exist. `reasons` explains, by peer, why it is still unknown.

    `invalid` lists those of the peers that sent an invalid reply.
    """

    reasons: Mapping[str, str]
    invalid: tuple[str, ...] = ()

    def __str__(self) -> str:
        return describe(self.reasons)


@attrs.frozen
class RoundResult:
    """The state of each member of a round.

    Attributes:
        merged: the members whose state the local state includes.
        complete_holders: those of `merged` whose state was complete.
        denied: the members that reported having no such state.
        departed: the members that left or failed during the round.
        skipped: the members that missed their progress deadline after a complete holder was merged, with the reason.
        unknown: the members that are not accounted for yet, with the reason.
    """

    merged: tuple[str, ...]
    complete_holders: tuple[str, ...]
    denied: tuple[str, ...]
    departed: tuple[str, ...]
    skipped: Mapping[str, str]
    unknown: Mapping[str, str]

    @property
    def is_complete(self) -> bool:
        """Whether every member is accounted for."""
        return not self.unknown


def describe(reasons: Mapping[str, str]) -> str:
    """Name some peers and their reasons, for an error message."""
    named = [f"peer {peer} ({reason.rstrip('.')})" for peer, reason in [*reasons.items()][:NAMED_MAX]]
    more = len(reasons) - len(named)
    return ", ".join(named) + (f" and {more:,} more" if more else "")
