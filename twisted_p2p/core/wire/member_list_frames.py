"""The frames and signed values of the member list. See docs/internals/protocol/member-list.md."""

from typing import Annotated

from msgspec import Meta, Struct

from twisted_p2p.core.wire.fields import Hash, Number, PeerId, ReasonCode, Seq, Signature
from twisted_p2p.core.wire.signed_payloads import Record

MEMBER_NAME_MAX = 64
"""The maximum length of a name on the member list, in characters."""
LIST_ENTRIES_MAX = 60_000
"""The maximum number of entries in a member list, including those of former members and invitations."""
LIST_PAGE_MAX = 300
"""The maximum number of entries or redemptions in one frame."""
LISTS_MAX = 4
"""The maximum number of conflicting member lists that a peer holds."""
CONTACTS_MAX = 8
"""The maximum number of records in a HELLO to a restored peer."""
MerkleHash = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
OptionalKey = Annotated[str, Meta(pattern=r"^(?:[0-9a-f]{64})?\Z")]


class ListEntry(Struct, frozen=True, array_like=True):
    """What a member list states about one key: a peer id, or the public key of an invitation.

    Attributes:
        serial: The list version of the founder's decision behind this entry. It orders conflicting entries.
        version: The list version in which the entry last changed. It selects the entries of a difference.
        via: For a member, the key of its invitation. For a used invitation, the peer that used it.
    """

    key: PeerId
    kind: ReasonCode
    serial: Seq
    version: Seq
    name: Annotated[str, Meta(max_length=MEMBER_NAME_MAX)]
    via: OptionalKey = ""


class ListHead(Struct, frozen=True):
    """The signed summary of a member list.

    Attributes:
        floor: Inactive entries up to this version have been dropped.
        size: The number of entries.
        root: The Merkle root of the entries.
    """

    founder: PeerId
    version: Seq
    floor: Number
    size: Annotated[int, Meta(ge=0, le=LIST_ENTRIES_MAX)]
    root: MerkleHash
    sig: Signature

    def signed_bytes(self, network: str) -> bytes:
        """Return the bytes that the founder's key signs."""
        return f"p2p member list\n{network}\n{self.version}\n{self.floor}\n{self.size}\n{self.root}".encode()


class Redemption(Struct, frozen=True, array_like=True):
    """An invitation key's signature of the id of the peer that uses the invitation."""

    invitation: PeerId
    peer: PeerId
    sig: Signature


def redemption_bytes(network: str, invitation: str, peer: str) -> bytes:
    """Return the bytes that an invitation's key signs for a `Redemption`."""
    return f"p2p redemption\n{network}\n{invitation}\n{peer}".encode()


def attestation_bytes(network: str, peer: str, head: ListHead) -> bytes:
    """Return the bytes that the founder's key signs to state that `peer` holds that key and this current list."""
    return f"p2p current list\n{network}\n{peer}\n{head.version}\n{head.root}".encode()


class InclusionProof(Struct, frozen=True):
    """A Merkle proof that `entry` is on the list with this `head`."""

    head: ListHead
    entry: ListEntry
    path: Annotated[list[MerkleHash], Meta(max_length=24)]


class Credentials(Struct, frozen=True, omit_defaults=True):
    """A peer's evidence of membership, which it presents in its HELLO.

    Attributes:
        proof: The sender's entry, or else the entry of its invitation, in the sender's list.
        check: The key of an invitation whose validity the sender wants to know, without using it.
        attestation: The signature of `attestation_bytes`, for the head of `proof`.
        restored: The sender was restored, and its list is not confirmed yet.
        contacts: Members with which a restored receiver can compare its list.
    """

    proof: InclusionProof | None = None
    redemption: Redemption | None = None
    check: OptionalKey = ""
    attestation: Signature | None = None
    restored: bool = False
    contacts: Annotated[tuple[Record, ...], Meta(max_length=CONTACTS_MAX)] = ()


class MemberLists(Struct, frozen=True, tag_field="title", tag="#MEMBER_LISTS"):
    """Announces the sender's member lists, and a hash of the redemptions that are not on a list yet."""

    heads: Annotated[list[ListHead], Meta(max_length=LISTS_MAX)]
    redemptions: Hash


class GiveMembers(Struct, frozen=True, tag_field="title", tag="#GIVE_MEMBERS"):
    """Requests the entries of the list with signature `sig` that changed after version `since`, from key `after`."""

    sig: Signature
    since: Number
    after: OptionalKey = ""


class MemberPage(Struct, frozen=True, omit_defaults=True, tag_field="title", tag="#MEMBER_PAGE"):
    """Entries of a member list that changed after version `since`, sorted by key.

    Attributes:
        more: Further entries follow on request.
        pushed: The page is a complete difference that was not requested.
    """

    head: ListHead
    since: Number
    entries: Annotated[list[ListEntry], Meta(max_length=LIST_PAGE_MAX)]
    more: bool = False
    pushed: bool = False


class Redemptions(Struct, frozen=True, tag_field="title", tag="#REDEMPTIONS"):
    """Announces peers that have used an invitation, and that the founder has not yet put on the list."""

    redemptions: Annotated[list[Redemption], Meta(max_length=LIST_PAGE_MAX)]
