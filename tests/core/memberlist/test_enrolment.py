"""The ticket and the list version of an invitation: their encoding, and what a peer learns from them."""

import base64

import attrs
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.memberlist.founder import redemption
from tests.core.puppet import NETWORK, OWN
from twisted_p2p.core.invitation import Invitation, Ticket, TicketKind, _hash, read_invitation
from twisted_p2p.core.memberlist.enrolment import Enrolment
from twisted_p2p.errors import BadAddress
from twisted_p2p.sim.fake_signatures import CheapSigner

FOUNDER, SEED = b"f" * 16, b"s" * 32
BASE = Invitation([("10.0.0.1", 5050)], NETWORK, founder=FOUNDER)


def line_with(invitation: Invitation, *sections: tuple[int, bytes]) -> str:
    """Append sections to an invitation, and correct its checksum."""
    code = invitation.line().removeprefix("p2p:")
    data = base64.b32decode(code + "=" * (-len(code) % 8), casefold=True)[:-4]
    data += b"".join(bytes([kind, len(content)]) + content for kind, content in sections)
    return "p2p:" + base64.b32encode(data + _hash(data)).decode().rstrip("=").lower()


class EncodingTests(SynchronousTestCase):
    @given(st.integers(1, 2**32 - 1), st.sampled_from(TicketKind), st.binary(min_size=32, max_size=32))
    @example(0x01020304, [*TicketKind][-1], bytes(range(32)))
    def test_sections_3_and_133_follow_the_specification(self, version: int, kind: TicketKind, key: bytes) -> None:
        invitation = attrs.evolve(BASE, list_version=version, ticket=Ticket(kind, key))
        line = line_with(BASE, (133, version.to_bytes(4, "big")), (3, bytes([kind]) + key))
        self.assertEqual((invitation.line(), read_invitation(line)), (line, invitation))

    def test_malformed_ticket_is_rejected(self) -> None:
        listed = attrs.evolve(BASE, list_version=1)
        for line in (
            *(line_with(listed, (3, content)) for content in (b"", b"\1", b"\1" + SEED + b"x", b"\4" + SEED)),
            line_with(BASE, (3, b"\1" + SEED)),
            line_with(attrs.evolve(BASE, founder=b""), (133, b"\0\0\0\1")),
        ):
            self.assertRaises(BadAddress, read_invitation, line)

    def test_representation_does_not_reveal_the_ticket(self) -> None:
        self.assertNotIn("sss", repr(attrs.evolve(BASE, ticket=Ticket(TicketKind.SINGLE_USE, SEED))))


class EnrolmentTests(SynchronousTestCase):
    def accept(self, before: Enrolment, version: int, kind: TicketKind, key: bytes) -> Enrolment:
        invitation = attrs.evolve(BASE, list_version=version, ticket=Ticket(kind, key))
        return before.after(invitation, OWN, lambda seed: CheapSigner(seed.hex()))

    def test_older_invitation_does_not_replace_a_newer_one(self) -> None:
        enrolment = self.accept(Enrolment(), 5, TicketKind.SINGLE_USE, SEED)
        self.assertEqual(enrolment, Enrolment(NETWORK, FOUNDER, 5, redemption(SEED.hex(), OWN)))
        self.assertEqual(self.accept(enrolment, 4, TicketKind.SINGLE_USE, bytes(32)), enrolment)

    def test_peer_that_has_checked_an_invitation_can_then_use_it(self) -> None:
        checking = self.accept(Enrolment(), 5, TicketKind.CHECK, SEED)
        self.assertEqual((checking.check, checking.redemption), (SEED.hex(), None))
        self.assertEqual(self.accept(checking, 5, TicketKind.SINGLE_USE, SEED).check, "")
