"""What the core tells its shell to do, in the order in which the shell does it."""

from __future__ import annotations

import enum
from collections.abc import Sequence

import attrs
import msgspec

CURSOR_BITS = 20
"""A cursor is the number of an entry in the log, and in so many bits the place of a message in it, from 1."""
ENTRY_END = (1 << CURSOR_BITS) - 1
"""The place of what ends an entry; no bundle has so many messages."""


def cursor_behind(number: int) -> int:
    """The cursor of whoever needs nothing more of this entry of the log."""
    return (number << CURSOR_BITS) + ENTRY_END


class Reason(str, enum.Enum):
    """Why a link ended. The value is what users, logs and the wire's #BYE say."""

    CLOSED = "closed"  # the other end closed the connection without a word
    BAD_FRAME = "bad-frame"
    BAD_SIGNATURE = "bad-signature"
    LINE_TOO_LONG = "line-too-long"
    WRONG_VERSION = "wrong-version"
    WRONG_NETWORK = "wrong-network"
    OWN_ADDRESS = "own-address"
    HANDSHAKE_TIMEOUT = "handshake-timeout"
    PING_TIMEOUT = "ping-timeout"
    STUCK = "stuck"
    UNREACHABLE = "unreachable"
    NO_RESOURCES = "no-resources"  # we could not even try: no descriptor, memory or port is left
    UNKNOWN_HOST = "unknown-host"  # nobody has this name
    NO_NAME_SERVER = "no-name-server"  # nobody could be asked who has it
    NO_OTHER_ADDRESS = "no-other-address"  # than those that the core wants no more; what was wrong with them is told
    DONE = "done"  # a short dial that served its purpose
    DISPLACED = "displaced"
    REPLACED = "replaced"  # another link of the same pair took its place
    LEAVING = "leaving"
    OTHER_DIRECTORY = "other-directory"  # one of the two knows everybody, the other one a sample
    WRONG_CLOCK = "wrong-clock"  # the other end's clock is far ahead of ours
    NOT_READY = "not-joined-yet"  # a newcomer was asked for help by another one
    TOO_MANY = "too-many-links"
    NOT_ADMITTED = "not-admitted"  # it lacks the network's key, or the lists of one of the two leave the other out
    NO_TLS = "no-tls"  # the other end speaks no TLS 1.3, or has a key of another kind
    BROKEN_PROMISE = "broken-promise"  # it told of bundles, and sent none when asked, again and again
    ASKS_AGAIN = "asks-again"  # for what it was sent already, without end
    LOG_FAILED = "log-failed"  # we can't keep what comes, so we take nothing
    FLOODING = "flooding"  # more frames of its own than any peer needs to send
    BANNED = "banned"  # it has broken the rules again and again, and is not let in for a while
    FOREIGN_LAN = "foreign-lan"  # an unknown peer of an open network, on a LAN that one of the two does not trust
    NOT_INVITER = "not-inviter"  # an unknown peer answers at a private address from an open network's invitation
    UNVERIFIED_KEY = "unverified-key"  # an unknown peer uses a key that no known member has proven yet

    @classmethod
    def of(cls, word: str) -> Reason:
        """What another peer gives as a reason; one that we do not know says no more than that the link is closed."""
        return cls(word) if word in {reason.value for reason in cls} else cls.CLOSED


class Met(str, enum.Enum):
    """What a dial has met that was UNREACHABLE, as far as the operating system tells."""

    REFUSED = "refused"  # a machine is there, and nothing listens at the port
    SILENCE = "silence"  # nothing has come back
    NO_WAY = "no-way"  # no machine with this address was found, or somebody on the way says that there is none
    NO_NETWORK = "no-network"  # this machine has no network that leads there


class Objection(str, enum.Enum):
    """Why two peers are not linked, in words for our own user. A peer that we refuse is told only that we do."""

    NO_KEY = "it has no network key, and this peer has one"
    WRONG_KEY = "its network key is none of ours"
    KEY_UNWANTED = "it has a network key, and this peer has none"
    KEY_RETIRED = "its network key is not valid any more"
    DENIED = "it is on the deny list"
    NOT_ALLOWED = "it is not on the allow list"
    REFUSES_US = "it does not admit this peer; check the network key of both, and its allow and deny lists"
    FOREIGN_LAN = (
        "it is unknown, and this is not the LAN on which this peer first met its network. To merge with that peer's "
        "network, use --join HOST:PORT; if this is your own LAN, for example with a new router, start once with "
        "--trust-lan (in Python: trust_lan=True)"
    )
    FOREIGN_TO_IT = (
        "it accepts no unknown peers on this LAN, because it first met its network on another LAN. To join that "
        "network anyway, use an invitation or --join HOST:PORT"
    )
    UNVERIFIED_KEY = (
        "it is unknown, and no known member has proven this peer's new network key yet. For another network, use "
        "another --data-dir; if the key of the same network was replaced, start a known member with it, or remove "
        "network.json from the data directory"
    )


@attrs.frozen
class Write:
    """Write `lines` to the link, each to be ended by a newline.

    `passed_on`: they are bundles of others, and say nothing of what we hold, so they need not wait for the commit.
    """

    link: int
    lines: list[bytes]
    passed_on: bool = False


@attrs.frozen
class Dial:
    """Connect to (host, port), then call `link_up` with this `dial`, or `dial_failed`.

    Attributes:
        host: an address, or a name, which is looked up each time and stands for all its addresses.
        besides: addresses that will not do; if there are no others: NO_OTHER_ADDRESS.
        source: the local port, which other dials may have, too; 0: any that they may have; None: any.
        answers: whether we play the part of the one who was dialled: the other one dials us at this moment.
    """

    dial: int
    host: str
    port: int
    timeout: float
    besides: tuple[str, ...] = ()
    source: int | None = None
    answers: bool = False


@attrs.frozen
class Hangup:
    """Close the link once what was written to it has gone out. `abort`: at once."""

    link: int
    reason: Reason
    abort: bool = False


@attrs.frozen
class Pause:
    """Read nothing more from the link for so many seconds."""

    link: int
    seconds: float


@attrs.frozen
class Relay:
    """From now on all that comes on one of these two links goes out on the other one. The core writes to neither."""

    link: int
    other: int


@attrs.frozen
class Within:
    """The link carries another link from now on: call `link_up` for that with this `dial`, or `dial_failed`.

    Attributes:
        link: ours with a door, which has joined it to that of another peer. The core has forgotten it.
        answers: whether we play the part of the one who was dialled.
    """

    link: int
    dial: int
    answers: bool


@attrs.frozen
class HandOver:
    """The link is for pieces of files from now on, and the core has nothing more to say or to hear on it.

    Attributes:
        link: 0: none could be made with this peer.
        give: whether we give pieces on it, or ask for them.
        is_ours: whether we have dialled.
    """

    link: int
    peer: str
    give: bool
    is_ours: bool


@attrs.frozen
class Bundle:
    """What a peer broadcast in one turn.

    Attributes:
        messages: a JSON array, undecoded until somebody listens.
        number: of its entry in our log.
        replayed: whether it was broadcast before we joined.
    """

    origin: str
    epoch: int
    seq: int
    messages: msgspec.Raw
    number: int = 0
    replayed: bool = False


@attrs.frozen
class Deliver:
    """Hand these to the application, in this order."""

    bundles: list[Bundle]


@attrs.frozen
class Gap:
    """No peer has the bundles `first` to `last` of a stream any more.

    If the stream is not known any more, `origin` is "", `epoch` is 0, and `first` and `last` are the numbers of entries
    in this peer's log. `number` is the place of the gap in this log.
    """

    origin: str
    epoch: int
    first: int
    last: int
    number: int = attrs.field(default=0, eq=False)

    @property
    def cursor(self) -> int:
        """The place of the gap in this peer's log: `messages(after=gap.cursor)` continues behind it."""
        return cursor_behind(self.number)


@attrs.frozen
class Fork:
    """A peer has signed two bundles with the same number: two processes use its key, or it lies. The first one is kept.

    Attributes:
        kept, other: the two lines with their signatures, which prove the fork. `kept` is b"" if `other` is from this
            peer's own stream, and newer than its log: the log is an old copy, or another process uses the same key.
            Both are b"" if this peer has only seen a record with its own signature that it has not made; `seq` is then
            its own next number.
    """

    origin: str
    epoch: int
    seq: int
    kept: bytes
    other: bytes


class Kind(str, enum.Enum):
    """What has changed."""

    JOINED = "joined"
    LEFT = "left"
    FAILED = "failed"
    FORGOTTEN = "forgotten"
    LINK_UP = "link-up"
    LINK_DOWN = "link-down"
    READY = "ready"
    RETRY = "retry"
    HIDDEN = "hidden"
    REACHABLE = "reachable"


@attrs.frozen
class Changed:
    """The directory, the neighbours, or this peer's own state in the network has changed.

    The kind says what has happened, and which other fields are set:

        JOINED      a peer has joined, or has a new address: `peer`, `ip_addr`, `port`
        LEFT        a peer has left: `peer`
        FAILED      a peer has failed: `peer`
        FORGOTTEN   the directory has no room for a peer any more, which may still be running: `peer`
        LINK_UP     a peer has become a neighbour: `peer`
        LINK_DOWN   a peer has stopped being a neighbour: `peer`, `reason`
        READY       this peer has joined
        RETRY       this peer could not join: `ip_addr`, `port`, `reason`; it tries again in `after` seconds. If the
                    reason is "unreachable", `met` is "refused", "silence", "no-way", "no-network", or "" if that is
                    not known
        HIDDEN      nobody outside can connect to this peer; `ip_addr` is its public address as others see it, if any
        REACHABLE   others can connect to this peer again, at `ip_addr` and `port`
    """

    kind: Kind
    peer: str = ""
    ip_addr: str = ""
    port: int = 0
    reason: str = ""
    after: float = 0.0
    met: str = ""


class Fault(enum.Enum):
    """Why a question of ours, or a message to one peer, has come to nothing."""

    AWAY = enum.auto()  # the peer can't be reached, and nothing was sent to it
    LOST = enum.auto()  # the link has broken: it may have arrived, or not
    LATE = enum.auto()  # there was no answer in time
    REFUSED = enum.auto()  # the peer has said why it has no answer


@attrs.frozen
class Answered:
    """A question of ours has its answer, or a message has arrived.

    Attributes:
        key: what our application calls it.
        value: JSON, undecoded.
        why: in words, of a fault.
    """

    key: int
    value: bytes = b"null"
    fault: Fault | None = None
    why: str = ""


@attrs.frozen
class Asked:
    """A peer has said something to us alone; it waits for the word that it is there, or for an `answer`."""

    peer: str
    number: int
    topic: str
    value: bytes
    answer: bool


@attrs.frozen
class Withdrawn:
    """That peer does not wait for this answer any more."""

    peer: str
    number: int


@attrs.frozen
class Receipt:
    """Which of the other peers have a message, or all of a file.

    Each field has the ids of peers that were running when the message was sent, or when somebody asked for the file's
    receipt.

    It says that a message has arrived, not that an application has acted on it. The peers do not sign it, so a member
    can lie about it.

    Attributes:
        has: they have stored the message in their logs. Their applications have it, or will get it. Of a file: they
            have, or had, all of it.
        waiting: they have not confirmed it yet. A peer that fails is moved to `gone` within 30 seconds.
        gone: they left or failed before they confirmed it.
        silent: their version is too old to confirm messages.
        lost: they will never get it: they were told of a gap, or their log has dropped it.
        others: how many more peers have it, if this peer knows only a sample of the network.
    """

    has: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    gone: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    others: int = 0

    @property
    def complete(self) -> bool:
        """Whether no peer is `waiting`."""
        return not self.waiting

    def __str__(self) -> str:
        """As "47 of 48 have it, 1 gone"."""
        rest = {"waiting": self.waiting, "gone": self.gone, "silent": self.silent, "lost it": self.lost}
        count = len(self.has) + sum(map(len, rest.values()))
        if not count:
            return "nobody else was there"
        words = [f"{len(self.has)} of {count} {'has' if len(self.has) == 1 else 'have'} it"]
        words += [f"{len(peers)} {word}" for word, peers in rest.items() if peers]
        return ", ".join([*words, *([f"{self.others} others have it"] if self.others else [])])


@attrs.frozen
class Seen:
    """What is known of who has a message, for the `caller` who has asked. `receipt`: None: it is none of ours."""

    caller: int
    receipt: Receipt | None


class PollState(enum.Enum):
    """How far a request to all peers has come. Even a finished one may have missed peers."""

    RUNNING = "running"
    NOT_SENT = "not sent"
    """The rate limit held it back until its timeout."""
    UNFINISHED = "unfinished"
    """It was sent, but a link was lost, or the echoes took so long that some peers may have timed out."""
    FINISHED = "finished"


@attrs.frozen
class Polled:
    """What others have answered to a question of the `caller` to everybody: by peer, JSON, undecoded.

    While the state is RUNNING, `answers` has only the new ones. The last `Polled` has them all.
    """

    caller: int
    answers: dict[str, bytes]
    state: PollState = PollState.FINISHED


@attrs.frozen
class Banned:
    """A peer or an address that is not admitted for a while, because it has repeatedly broken the rules.

    Attributes:
        subject: the id of a peer, or an IP address.
        until: when the ban ends, in seconds since 1970.
        reason: why the last link was ended.
    """

    subject: str
    until: float
    reason: str


@attrs.frozen
class Refused:
    """We have not admitted somebody, or been admitted: for the log of the shell, which may be told so again and again.

    Attributes:
        peer: who it is, or says it is; "" where it was too early to know.
        host: the address at its end; "" if the shell does not know it.
    """

    peer: str
    host: str
    why: Objection


@attrs.frozen
class Finished:
    """We have left; the shell may close everything."""


@attrs.frozen
class Renew:
    """Drop this core with all its connections, and go on by a new one with the same log. It comes last."""


Talked = Answered | Asked | Withdrawn
Last = Deliver | Gap | Fork | Changed | Seen | Polled | Talked | Banned | Refused | Finished | Renew
"""What is performed last in a turn."""
Connect = Dial | Hangup | Pause | HandOver | Relay | Within
"""What is performed after the writes of a turn."""
Action = Write | Connect | Last
Actions = Sequence[Action]


def around_commit(actions: Actions) -> tuple[Actions, Actions]:
    """What a shell performs before it commits the log, and what after that."""
    before = 0
    for action in actions:
        if not (isinstance(action, Write) and action.passed_on):
            break
        before += 1
    return (actions[:before], actions[before:]) if before else ([], actions)
