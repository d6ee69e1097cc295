"""The oracle of the join fuzzer: the sections on a peer's first messages in guarantees.md and delivery.md.

Each case that a check accepts quotes the sentence that tells the user, with its page. A case without one is a fault.
"""

from collections import Counter
from math import inf
from typing import Any

import attrs

from tests.sim.feed_checks import count_held, is_needless
from twisted_p2p.core.broadcast.marks import CLOCK_TOLERANCE
from twisted_p2p.core.broadcast.state_transfer import JOIN_ALLOWANCE
from twisted_p2p.sim.feeds import Feed

SELF_LISTED = "list", "name", "range"
JOINERS = "address", "invitation"
GROUP_MEMBER = "group"
MINUTE = 60.0
TRANSIT = 1.5
"""The seconds around each time in the table within which a message may count for either side."""
ASKING = 10.0
"""The seconds after its start within which a host has asked for its history, if nothing fails."""
OLD = 2.0
"""A message is old if it was sent this many seconds before a host's start."""
SEARCH = 30.0
"""The seconds for which a fault can affect the search for a message, or a link outlasts a fault."""
DELAYS = "cut", "unplug", "stall"
DELIVERIES, NEW_MARKED, OLD_UNMARKED = "deliveries", "new, marked", "old, unmarked"


@attrs.define(eq=False)
class Host:
    """One identity in one network, with all that its application has seen. It outlasts a reboot, but no replacement.

    Attributes:
        started_at: The start of the run in which it first became ready.
        messages: Each message, with the time of its delivery.
        is_rebooted: Whether its latest downtime counts as a reboot.
    """

    number: int
    way: str
    version: str
    history: str
    calls_join: bool
    contact: int
    peer: Any
    started_at: float
    ready_at: float = inf
    is_joined: bool = False
    is_stopping: bool = False
    is_rebooted: bool = False
    node: Any = None
    process: Any = None
    member: Host | None = None
    messages: list[tuple[Any, float]] = attrs.field(factory=list)
    gaps: list[Any] = attrs.field(factory=list)

    def __str__(self) -> str:
        details = self.way, self.version, f"history {self.history or 'default'}", *["join_network"] * self.calls_join
        return f"host {self.number} ({', '.join(details)})"

    @property
    def values(self) -> dict[int, Any]:
        return {message.value[0]: message for message, _ in self.messages}

    @property
    def new_from(self) -> float:
        """The time from which no message may be marked. The API does not show when a search for peers ends.

        delivery.md: "At the latest, when its search for other peers ends", and "If it requests history, the start may
        count as up to 0.25 s later".
        """
        if self.way in (GROUP_MEMBER, "discovery"):
            return self.ready_at
        return self.started_at + (JOIN_ALLOWANCE if self.history not in ("", "none") else 0.0)


@attrs.frozen
class Outage:
    """A fault of one host, from its beginning until its repair.

    Attributes:
        is_reboot: Whether it counts as a reboot, as does a restart of a host that has had no link since one.
    """

    kind: str
    number: int
    began: float
    ended: float
    is_reboot: bool = False


@attrs.define(eq=False)
class Ledger:
    """What has happened in one network. The value of each message begins with its index in `sent`.

    Attributes:
        version: The version of the hosts that are checked.
        sent: The sender of each message, and when its log accepted it.
        accompanied: The messages whose sender had a neighbour.
        named: The message that each reply names in `after`.
    """

    world: Any
    version: str
    outages: list[Outage]
    feed: Feed | None = None
    hosts: list[Host] = attrs.field(factory=list)
    current: dict[int, Host] = attrs.field(factory=dict)
    sent: list[tuple[Host, float]] = attrs.field(factory=list)
    accompanied: set[int] = attrs.field(factory=set)
    named: dict[int, Any] = attrs.field(factory=dict)
    false_gaps: list[str] = attrs.field(factory=list)

    @property
    def checked(self) -> list[Host]:
        return [host for host in self.hosts if host.version == self.version]

    def has_outage(self, since: float, until: float) -> bool:
        return any(each.began <= until and since <= each.ended for each in self.outages)

    # --- replies

    def check_replies(self) -> list[str]:
        """Check that no reply precedes the message that it names unless it is marked, and that a mark needs a fault.

        guarantees.md: "If the wait for them times out, it is marked `early`."
        """
        found = []
        for host in self.checked if self.named else ():
            places = {message.value[0]: place for place, (message, _) in enumerate(host.messages)}
            for value, place in places.items():
                if (question := self.named.get(value)) is None:
                    continue
                if not host.messages[place][0].early and places.get(question.value[0], -1) > place:
                    found.append(f"{host} has the reply {value} before the message that it names")
                if host.messages[place][0].early and not self.outages:
                    found.append(f"{host} has the reply {value} as early, without any fault")
        return found

    # --- the rule

    def check_rule(self) -> list[str]:
        """Check that each host has what was sent after it was ready, or a gap; once, and in its sender's order.

        A message is not due if it has ended with its sender. delivery.md: "A sender fails before any other peer has
        its message: Without a data directory, the message is lost."
        """
        hosts, found = [*self.current.values()], []
        surviving = {value: message for host in hosts for value, message in host.values.items()}
        for host in (host for host in hosts if host.version == self.version):
            if host.ready_at == inf:
                found.append(f"{host} is never ready")
            has = host.values
            for value, (sender, at) in enumerate(self.sent):
                is_due = host.ready_at < at < inf and sender is not host and (sender in hosts or value in surviving)
                if is_due and value not in has and not self.has_gap(host, value, surviving.get(value)):
                    found.append(f"{host} lacks what {sender} sent {at - host.ready_at:.3f} s after it was ready")
            for sender in self.hosts:
                values = [message.value[0] for message, _ in host.messages if message.origin == sender.peer.peer]
                if values != sorted({*values}):
                    found.append(f"{host} has the messages of {sender} twice, or out of order")
        return found

    def has_gap(self, host: Host, value: int, copy: Any) -> bool:
        """Return whether a gap covers a message. Without a `copy`, it must lie between the adjacent deliveries.

        guarantees.md: "If no peer has a message any longer, the application gets a gap."
        """
        origin = self.sent[value][0].peer.peer
        gaps = [gap for gap in host.gaps if gap.origin == origin]
        if copy is not None:
            return any(gap.epoch == copy.epoch and gap.first <= copy.seq <= gap.last for gap in gaps)
        places = {other: (each.epoch, each.seq) for other, each in host.values.items() if each.origin == origin}
        before = max((place for other, place in places.items() if other < value), default=(0, 0))
        after = min((place for other, place in places.items() if other > value), default=(inf, inf))
        return any(before < (gap.epoch, gap.first) < after for gap in gaps)

    # --- losses

    def on_gap(self, host: Host, gap: Any) -> None:
        """Record a gap, and check at once that a loss explains it: no host that the search could reach has it all.

        delivery.md accepts a gap after a fault, if "no peer with the earlier ones is reachable for the gap timeout",
        and in doubt: "If no reachable peer can tell a genesis whether a message preceded its start, it fetches that
        message too, or gets a gap if it wants no history."
        """
        host.gaps.append(gap)
        now, stream = self.world.now, (gap.origin, gap.epoch)
        holders = [each for each in self.current.values() if each.peer.log.read(stream, gap.first, 1)]
        if self.feed and not is_needless(count_held(gap, [each.peer.log for each in holders]), self.feed.rate):
            return
        # A peer that wants no history reports what remains in doubt when it takes its first baseline.
        is_doubt = host.history == "none" and host.way not in JOINERS and not host.peer.core.has_company
        if holders and host.version == self.version and not (is_doubt or self.has_outage(now - SEARCH, now)):
            self.false_gaps.append(f"{host} has a gap from {gap.first} to {gap.last}, although {holders[0]} has that")

    def check_senders(self) -> list[str]:
        """Check that a sender's own log drops no message before a healthy neighbour has it, even at a stop.

        After a fault, the receivers still need a gap; see `check_rule`. delivery.md: "A sender fails before any other
        peer has its message: Without a data directory, the message is lost."
        """
        delivered, found = {value for host in self.hosts for value in host.values}, []
        for value in sorted(self.accompanied - delivered):
            sender, at = self.sent[value]
            others = [each for each in self.outages if each.kind != "stop" or each.number != sender.number]
            is_healthy = not any(each.began <= at + SEARCH and at - SEARCH <= each.ended for each in others)
            if is_healthy and sender.version == self.version:
                found.append(f"no host has what {sender} sent to a healthy neighbour")
        return found

    # --- the mark

    def check_marks(self, counts: Counter[str]) -> list[str]:
        """Check the mark of each delivery, and count the wrong and the missing marks."""
        found = []
        for host in self.checked:
            for message, delivered_at in host.messages:
                sender, at = self.sent[message.value[0]]
                counts[DELIVERIES] += 1
                if message.replayed and host.history == "none":
                    found.append(f"{host} has delivered a marked message of {sender}")
                if message.replayed and host.new_from < at < inf:
                    counts[NEW_MARKED] += 1
                    found.append(f"{host} has marked what {sender} sent {at - host.started_at:.3f} s after its start")
                if not message.replayed and at < host.started_at - OLD:
                    case = self.case_of_unmarked(host, message, delivered_at)
                    counts[f"{OLD_UNMARKED}: {case or 'unexplained'}"] += 1
                    if not case:
                        found.append(f"{host} has not marked what {sender} sent {host.started_at - at:.1f} s earlier")
        return found

    def case_of_unmarked(self, host: Host, message: Any, delivered_at: float) -> str:
        """Return the documented case in which an old message may lack the mark, or "".

        Each is a row of the table in delivery.md under "Unless the baseline covers it, an earlier message stays
        unmarked in these cases".
        """
        _, at = self.sent[message.value[0]]
        reboots = [each for each in self.outages if each.is_reboot and at < each.ended <= delivered_at]
        if message.time >= host.started_at + host.peer.clock_error + CLOCK_TOLERANCE:
            return "sender's clock"
        if any(each.number == host.number and each.ended > host.started_at for each in reboots):
            return "receiver rebooted"
        if any(each.ended > host.started_at - OLD for each in reboots):
            return "holder rebooted"
        # A message that directly follows a gap has arrived earlier, and has waited for the end of the search.
        follows_gap = any(gap.origin == message.origin and gap.last + 1 == message.seq for gap in host.gaps)
        wait = SEARCH if follows_gap else TRANSIT
        for delay in (each for each in self.outages if each.kind in DELAYS):
            is_message_held = delay.began - TRANSIT < at < min(delay.ended, delay.began + SEARCH)
            is_report_held = host.started_at - OLD < delay.began < delivered_at < delay.ended + wait
            if (is_message_held and delay.ended > host.started_at - OLD) or is_report_held:
                return "delayed in transit"
        return ""

    # --- the table, for a peer that finds one network

    def check_table(self) -> list[str]:
        found = [f"{host} has a gap" for host in self.hosts if host.gaps]
        for host in self.hosts:
            has = host.values
            for value, (sender, at) in enumerate(self.sent):
                if at < host.started_at - TRANSIT:
                    what = f"what {sender} sent {host.started_at - at:.1f} s before its start"
                    if (value in has) not in {self.expects(host, value, margin) for margin in (-TRANSIT, TRANSIT)}:
                        found.append(f"{host} {'has' if value in has else 'lacks'} {what}")
        return found

    def check_history(self) -> list[str]:
        """Check that each host has the history that it has requested. The first host retains every message."""
        found = []
        for host in self.hosts:
            has = host.values
            for value, (sender, at) in enumerate(self.sent):
                if sender is not host and value not in has and at < inf and self.has_requested(host, value):
                    found.append(f"{host} lacks the history that {sender} sent at {at - host.started_at:+.1f} s")
        return found

    def has_requested(self, host: Host, value: int) -> bool:
        """Return whether a message is within a host's `history`, whenever the host has asked for that."""
        (_, at), asked_by = self.sent[value], host.started_at + ASKING
        if host.history == "newest":
            return sum(at - TRANSIT < other < asked_by for _, other in self.sent) == 1 and at < asked_by
        return host.history == "all" or (host.history == "minute" and at > asked_by - MINUTE)

    def expects(self, host: Host, value: int, margin: float) -> bool:
        """Return whether the table gives a host an earlier message, with each period longer by `margin`.

        The table is that of "Earlier messages" in delivery.md.
        """
        sender, _ = self.sent[value]
        if host.history in ("none", "all"):
            return host.history == "all"
        if host.history and margin > 0:
            # delivery.md: "Each member applies `age` and `count` to its own arrivals, so the peer may get more."
            return True
        if host.way in JOINERS:
            return False
        first, second = self.hosts[:2]
        alone_until = (second if sender is first else sender).started_at + margin
        was_alone = any(by is sender and at < alone_until for by, at in self.sent)
        if was_alone and sender.way in SELF_LISTED and host.started_at < alone_until + MINUTE:
            return True
        if host.calls_join and host.way in ("list", "name", "seeded genesis") and not host.history:
            return False
        return host is second or host.started_at < sender.started_at + MINUTE + margin
