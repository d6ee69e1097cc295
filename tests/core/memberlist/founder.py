"""A founder without a network, which signs member lists for tests."""

from collections.abc import Callable, Iterable
from hashlib import sha256

import attrs

from tests.core.puppet import NETWORK, OWN
from twisted_p2p.core.interfaces import ISigner
from twisted_p2p.core.invitation import FOUNDER_BYTES
from twisted_p2p.core.memberlist.enrolment import Enrolment
from twisted_p2p.core.memberlist.list_editor import ListEditor
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.memberlist.signed_list import MemberList
from twisted_p2p.core.wire import Redemption, redemption_bytes
from twisted_p2p.sim.fake_signatures import CheapSigner, CheapVerifier


def key_of(name: object) -> str:
    """Return a peer id or an invitation key that depends only on `name`."""
    return sha256(str(name).encode()).hexdigest()


def redemption(invitation: str, peer: str, network: str = NETWORK) -> Redemption:
    """Return a valid redemption of the invitation with this key."""
    return Redemption(invitation, peer, CheapSigner(invitation).sign(redemption_bytes(network, invitation, peer)))


@attrs.define(eq=False)
class Founder:
    """A holder of a founder key. Each change signs and returns the next list."""

    key: ISigner = attrs.field(factory=lambda: CheapSigner(key_of("founder")))
    network: str = NETWORK
    alive: set[str] = attrs.field(factory=set)
    roster: Roster = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.roster = self.roster_with()

    @property
    def newest(self) -> MemberList:
        return self.roster.lists[0]

    def roster_with(self, *lists: MemberList, peer: str = OWN, min_version: int = 0) -> Roster:
        """Return the roster of a peer that trusts this founder."""
        founder = bytes.fromhex(self.key.peer)[:FOUNDER_BYTES]
        roster = Roster(peer, CheapVerifier(), Enrolment(self.network, founder, min_version))
        for each in lists:
            roster.add_list(each)
        return roster

    def copy(self, *lists: MemberList) -> Founder:
        """Return another holder of the key, with these lists or else with ours."""
        other = Founder(self.key, self.network)
        other.roster = self.roster_with(*(lists or self.roster.lists))
        return other

    def sign(self, change: Callable[[ListEditor], object] = lambda editor: None) -> MemberList:
        editor = ListEditor(self.roster, self.key, self.alive.__contains__)
        change(editor)
        signed = editor.sign()
        assert self.roster.add_list(signed)
        return signed

    def add(self, peers: Iterable[str]) -> MemberList:
        return self.sign(lambda editor: editor.add_members({peer: peer[:8] for peer in peers}))

    def invite(self, key: str, is_multi_use: bool = False) -> MemberList:
        return self.sign(lambda editor: editor.add_invitation(key, key[:8], is_multi_use))

    def redeem(self, invitation: str, *peers: str) -> MemberList:
        for peer in peers:
            self.roster.add_redemption(redemption(invitation, peer, self.network))
        return self.sign()

    def remove(self, *keys: str) -> MemberList:
        return self.sign(lambda editor: editor.remove([editor.entries[key] for key in keys]))

    def raise_floor(self) -> MemberList:
        """Drop all inactive entries, as if the list had become too long."""
        base = self.sign()
        version = base.head.version
        self.roster.add_list(MemberList.sign(self.key, self.network, version + 1, version, base, []))
        return self.newest
