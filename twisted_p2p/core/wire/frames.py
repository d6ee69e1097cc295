"""All frames except the bundle, with the limits of their fields."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from twisted_p2p.core.files.frames import Pieces
from twisted_p2p.core.hosts import PORT_MAX
from twisted_p2p.core.wire.bundles import Broadcast
from twisted_p2p.core.wire.fields import (
    TOPIC_MAX,
    Admission,
    Bucket,
    Count,
    Hash,
    NetworkName,
    Nonce,
    Number,
    PeerId,
    Position,
    Seen,
    Seq,
    Signature,
    Word,
)
from twisted_p2p.core.wire.signed import Claim, Record

# --- a link ------------------------------------------------------------------------------------------------------


class Hello(Struct, frozen=True, tag_field="title", tag="#HELLO"):
    """The first frame in each direction; the listener answers with its own."""

    version: Number
    network: NetworkName
    record: Record
    nonce: Nonce
    baseline: bool = False
    sample: bool = False
    admission: Admission = ""
    seen: Seen = ""
    intended: bool | msgspec.UnsetType = msgspec.UNSET


class Proof(Struct, frozen=True, tag_field="title", tag="#PROOF"):
    """The second frame in each direction: `proof_bytes`, signed."""

    sig: Signature
    admission: Admission = ""


class Bye(Struct, frozen=True, tag_field="title", tag="#BYE"):
    """Why the sender is about to close the link."""

    reason: Word


class Ping(Struct, frozen=True, tag_field="title", tag="#PING"):
    """Answered by a PONG with the same number, after everything that came before it."""

    n: Number


class Pong(Struct, frozen=True, omit_defaults=True, tag_field="title", tag="#PONG"):
    """The answer to PING `n`. `date`: milliseconds since 1970, by the sender's clock."""

    n: Number
    date: Number | None = None


class NotReached(Struct, frozen=True, tag_field="title", tag="#NOT_REACHED"):
    """To a neighbour that has dialled its sender: a dial back did not get through."""


class Punch(Struct, frozen=True, omit_defaults=True, tag_field="title", tag="#PUNCH"):
    """Two peers that nobody can dial want to reach each other through a door, in the attempt `n`.

    To the door: "`peer` and I"; from it: "`peer` and you". `relay`: the door is to join the connections that both have
    with it, or has done so. `neighbour`: what for. `host`, `port`: from the door, where `peer` is to be dialled now.
    Without any of these the answer is no.
    """

    n: Nonce
    peer: PeerId
    relay: bool = False
    neighbour: bool = False
    host: Seen = ""
    port: Annotated[int, Meta(ge=0, le=PORT_MAX)] = 0


# --- the join ----------------------------------------------------------------------------------------------------


class AskRandomNode(Struct, frozen=True, tag_field="title", tag="#ASK_RANDOM_NODE"):
    """Asks for one peer, drawn uniformly from the directory."""


class ResponseRandomNode(Struct, frozen=True, tag_field="title", tag="#RESPONSE_RANDOM_NODE"):
    """That peer; null where there is none but the two of us."""

    node: Record | None


class AskNodesToConnect(Struct, frozen=True, tag_field="title", tag="#ASK_NODES_TO_CONNECT"):
    """Asks for peers that a newcomer may connect to."""


class ConnectableNodes(Struct, frozen=True, tag_field="title", tag="#CONNECTABLE_NODES"):
    """The answering peer, and some of those in its directory."""

    nodes: Annotated[list[Record], Meta(max_length=100)]


class NodeConnAddr(Struct, frozen=True, tag_field="title", tag="#NODE_CONN_ADDR"):
    """Asks to become neighbours on this link. `urgent`: HyParView's high priority, which may not be refused."""

    urgent: bool = False


class NodeConnAnswer(Struct, frozen=True, tag_field="title", tag="#NODE_CONN_ANSWER"):
    """Whether we are neighbours on this link from now on."""

    accepted: bool


class History(Struct, frozen=True):
    """Which earlier messages a newcomer wants: those of the last `age` seconds, or the newest `count` bundles.

    If both are None, it wants all that other peers still have.
    """

    age: Annotated[float, Meta(ge=0)] | None = None
    count: Number | None = None


class GiveNodesInNetwork(Struct, frozen=True, tag_field="title", tag="#GIVE_NODES_IN_NETWORK"):
    """Asks for the directory and the baseline of positions, of peers whose ids come after `after`."""

    after: Annotated[str, Meta(pattern=r"^(?:[0-9a-f]{64})?\Z")] = ""
    history: History | None = None


class NodesInNetwork(Struct, frozen=True, tag_field="title", tag="#NODES_IN_NETWORK"):
    """A page of the directory: records and failure claims.

    In answer to GIVE_NODES_IN_NETWORK, and only there, it has `streams`: a part of the baseline of positions; `next`
    is then what to ask for next as `after`, null after the last page. In answer to a DIGEST, `again` says that there is
    more: send the DIGEST once more.
    """

    nodes: Annotated[list[Record], Meta(max_length=2000)]
    claims: Annotated[list[Claim], Meta(max_length=2000)] = []
    streams: Annotated[list[Position], Meta(max_length=4000)] | None = None
    next: PeerId | None = None
    again: bool = False
    history: Annotated[list[Position], Meta(max_length=4000)] = []


class Shuffle(Struct, frozen=True, tag_field="title", tag="#SHUFFLE"):
    """A random walk with some of the peers that its sender knows, itself the first; `hops` are still to go."""

    walk: Nonce
    hops: Annotated[int, Meta(ge=1, le=20)]
    nodes: Annotated[list[Record], Meta(max_length=100)]


class Shuffled(Struct, frozen=True, tag_field="title", tag="#SHUFFLED"):
    """The answer from the end of a walk, as many peers at most; it goes back the way that the walk came."""

    walk: Nonce
    nodes: Annotated[list[Record], Meta(max_length=100)]


# --- facts that are flooded --------------------------------------------------------------------------------------


class JoinedInNetwork(Struct, frozen=True, tag_field="title", tag="#JOINED_IN_NETWORK"):
    """A peer is alive, at this address. sender_ip and sender_port repeat the record's."""

    record: Record
    sender_ip: str = ""
    sender_port: int = 0


class Disconnect(Struct, frozen=True, tag_field="title", tag="!DISCONNECT"):
    """A peer has left."""

    record: Record


class FailedInNetwork(Struct, frozen=True, tag_field="title", tag="#FAILED_IN_NETWORK"):
    """A peer is claimed to have failed."""

    claim: Claim


# --- failure detection -------------------------------------------------------------------------------------------


class Suspect(Struct, frozen=True, tag_field="title", tag="#SUSPECT"):
    """Asks a neighbour to try to reach `peer`."""

    peer: PeerId
    incarnation: Number


class Verdict(Struct, frozen=True, tag_field="title", tag="#VERDICT"):
    """The answer to SUSPECT."""

    peer: PeerId
    incarnation: Number
    reached: bool


# --- anti-entropy ------------------------------------------------------------------------------------------------


class Roots(Struct, frozen=True, tag_field="title", tag="#ROOTS"):
    """Hashes of the whole directory and of all positions. `answer`: send yours."""

    nodes: Hash
    streams: Hash
    answer: bool = False


class Digest(Struct, frozen=True, tag_field="title", tag="#DIGEST"):
    """Hashes of the non-empty buckets of the directory or of the positions."""

    of: Literal["nodes", "streams"]
    buckets: Annotated[dict[Annotated[str, Meta(max_length=3)], Hash], Meta(max_length=256)]


class Positions(Struct, frozen=True, tag_field="title", tag="#POSITIONS"):
    """The sender's positions. In answer to a DIGEST: all those in `buckets`, where the digests differ.

    `more`: another page of the same answer follows, with the same `buckets`.
    """

    streams: Annotated[list[Position], Meta(max_length=4000)]
    buckets: Annotated[list[Bucket], Meta(max_length=256)] = []
    more: bool = False


class Frontier(Struct, frozen=True, tag_field="title", tag="#FRONTIER"):
    """Lazy push: the sender's positions of streams that moved."""

    streams: Annotated[list[Position], Meta(max_length=4000)]


class Graft(Struct, frozen=True, tag_field="title", tag="#GRAFT"):
    """Send me these streams from these positions on, and push them from then on. `n` counts a link's GRAFTs."""

    streams: Annotated[list[Position], Meta(max_length=4000)]
    n: Number = 0


class Prune(Struct, frozen=True, tag_field="title", tag="#PRUNE"):
    """Stop pushing on this link; `n` is the number of the last GRAFT that the sender has seen on it."""

    n: Number


class Floor(Struct, frozen=True, tag_field="title", tag="#FLOOR"):
    """The answer to a GRAFT from `asked` on that can't be served: the sender holds only `first` to `next` - 1."""

    origin: PeerId
    epoch: Number
    asked: Count
    first: Count
    next: Count


# --- to one peer alone -------------------------------------------------------------------------------------------


ERROR_MAX = 1_000
"""Characters of the reason why there is no answer."""
_NULL = msgspec.Raw(b"null")
BOX_MAX = 400_000
"""Characters of a sealed letter: the longest message, and what is around it, in base64."""


class Ask(Struct, frozen=True, tag_field="title", tag="#ASK"):
    """A message to the other end alone, or, with `answer`, a question. `again`: it may have come by another link."""

    n: Count
    value: msgspec.Raw
    topic: Annotated[str, Meta(max_length=TOPIC_MAX)] = ""
    answer: bool = True
    again: bool = False


class Answer(Struct, frozen=True, tag_field="title", tag="#ANSWER"):
    """The answer to ASK `n`, or the word that the message is there; with an `error` why there is none."""

    n: Count
    value: msgspec.Raw = _NULL
    error: Annotated[str, Meta(max_length=ERROR_MAX)] = ""


class Cancel(Struct, frozen=True, tag_field="title", tag="#CANCEL"):
    """Nobody waits for the answer to ASK `n` any more."""

    n: Count


# --- asking everybody --------------------------------------------------------------------------------------------

MARK = 8
"""Digits of a signature that tell a bundle from another one with its number, which only a fork has."""
Place = tuple[PeerId, Number, Seq, Annotated[str, Meta(pattern=rf"^[0-9a-f]{{{MARK}}}\Z")]]
"""A bundle: (origin, epoch, seq, the first digits of its signature)."""
NAMES_MAX = 400_000
"""Characters of the names of peers in one frame."""
Names = Annotated[str, Meta(pattern=r"^[0-9A-Za-z_-]*\Z", max_length=NAMES_MAX)]
"""Peers, each by the first 48 bits of its id, as 8 characters."""


QUESTION_MAX, REPLY_MAX = 16 * 1024, 4 * 1024
"""Bytes of a question to everybody, and of each answer, as JSON."""
Reply = tuple[PeerId, msgspec.Raw, Signature]
"""An answer, signed by whose it is: `reply_bytes`."""


class Inquiry(Struct, frozen=True):
    """A question of `peer` to everybody, signed by it: `inquiry_bytes`."""

    peer: PeerId
    value: msgspec.Raw
    sig: Signature
    topic: Annotated[str, Meta(max_length=TOPIC_MAX)] = ""


class Wave(Struct, frozen=True, omit_defaults=True, tag_field="title", tag="#WAVE"):
    """Passed on to everybody: who `has` this bundle? Or a question. `wait`: seconds for which answers are of use.
    `all`: by all links to neighbours, not only by the eager ones. `repeats`: the name of the wave that had the question
    first, and with which it is signed; that was `age` seconds ago."""

    wave: Hash
    wait: Annotated[float, Meta(ge=0, le=60)]
    has: Place | None = None
    all: bool = False
    question: Inquiry | None = None
    repeats: Hash | None = None
    age: Annotated[float, Meta(ge=0)] = 0.0


class Echo(Struct, frozen=True, omit_defaults=True, tag_field="title", tag="#ECHO"):
    """Answers to a WAVE: `peers` that have it, and those for whom it is `lost`. `more`: others may follow. `cut`: a
    link has ended by which answers to a question were still to come."""

    wave: Hash
    peers: Names = ""
    lost: Names = ""
    more: bool = False
    answers: Annotated[list[Reply], Meta(max_length=20_000)] = []
    cut: bool = False


class Letter(Struct, frozen=True, tag_field="title", tag="#LETTER"):
    """One of the three frames above, sealed by `origin` for `to`; a peer between the two passes it on."""

    to: PeerId
    origin: PeerId
    box: Annotated[str, Meta(max_length=BOX_MAX)]


class Returned(Struct, frozen=True, omit_defaults=True, tag_field="title", tag="#RETURNED"):
    """The sender of this can't pass on a LETTER to that peer; with a `reason`, its link with it has ended by that, and
    what it has passed on before may be lost."""

    to: PeerId
    reason: Word | None = None


Frame = (
    Broadcast
    | Ping
    | Pong
    | NotReached
    | Punch
    | Hello
    | Proof
    | Bye
    | AskRandomNode
    | ResponseRandomNode
    | AskNodesToConnect
    | ConnectableNodes
    | NodeConnAddr
    | NodeConnAnswer
    | GiveNodesInNetwork
    | NodesInNetwork
    | Shuffle
    | Shuffled
    | JoinedInNetwork
    | Disconnect
    | FailedInNetwork
    | Suspect
    | Verdict
    | Roots
    | Digest
    | Positions
    | Frontier
    | Graft
    | Prune
    | Floor
    | Ask
    | Answer
    | Cancel
    | Letter
    | Returned
    | Wave
    | Echo
    | Pieces
)
