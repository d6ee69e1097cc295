"""Selects the text that the local log shows when either end of a link refuses admission."""

from twisted_p2p.core.actions import Reason, RefusalReason
from twisted_p2p.core.memberlist.admission_rules import FINAL_DENIALS, Denial

_REFUSED_US = {
    Reason.NOT_ADMITTED: RefusalReason.REFUSES_US,
    Reason.FOREIGN_LAN: RefusalReason.FOREIGN_TO_IT,
    Reason.UNEXPECTED_PEER: RefusalReason.OTHER_NETWORK,
}


def local_refusal(denial: Denial) -> RefusalReason | None:
    """Return what to report when our member list refuses a peer; None if the peer has only checked an invitation."""
    if denial in (Denial.EXPELLED, Denial.INVITATION_REVOKED):
        return RefusalReason.EXPELLED
    if denial is Denial.LIST_LOST:
        return RefusalReason.LOST_LIST
    if denial is Denial.UNPROVEN:
        return RefusalReason.UNPROVEN_MEMBER
    return None if denial is Denial.INVITATION_VALID else RefusalReason.NOT_A_MEMBER


def remote_refusal(reason: Reason, denial: Denial | None) -> RefusalReason | None:
    """Return what to report when the remote end closes a link; None unless the user may have to act."""
    if denial is None:
        return _REFUSED_US.get(reason)
    if denial in (Denial.UNPROVEN, Denial.INVITATION_VALID):
        return None
    if denial is Denial.LIST_LOST:
        return RefusalReason.LOST_OWN_LIST
    return RefusalReason.EXPELS_US if denial in FINAL_DENIALS else RefusalReason.UNLISTED_THERE
