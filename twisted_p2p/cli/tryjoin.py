"""Tries to join a network, for `p2p doctor --join`, and says which step fails."""

from __future__ import annotations

import contextlib
import logging
import queue
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

from twisted_p2p.core.actions import Changed, Kind, Reason
from twisted_p2p.core.groups import is_this_machine
from twisted_p2p.core.hosts import address_text, read_contact
from twisted_p2p.core.invitation import is_invitation, read_invitation
from twisted_p2p.core.links.screening import is_on_lan
from twisted_p2p.errors import JoinError, NotRunning
from twisted_p2p.net.ownaddress import address_towards
from twisted_p2p.networks.network import Network
from twisted_p2p.nodes import wording
from twisted_p2p.nodes.wording import why_not_joined

PATIENCE = 15.0
"""Seconds to wait for the result of one address."""
DISCOVERY_WAIT = 3.0
"""Seconds to wait after all addresses of an invitation have failed: LAN discovery may still find the inviter."""
STEPS = {
    "name": ("somebody has the name in {address}", (Reason.UNKNOWN_HOST, Reason.NO_NAME_SERVER)),
    "port": ("{address} answers", (Reason.UNREACHABLE, Reason.NO_RESOURCES, Reason.OWN_ADDRESS)),
    "protocol": (
        "it is a peer, of a version that fits",
        (Reason.BAD_FRAME, Reason.HANDSHAKE_TIMEOUT, Reason.NO_TLS, Reason.WRONG_VERSION, Reason.CLOSED),
    ),
    "network": ("it is in the network {network}", (Reason.WRONG_NETWORK, Reason.OTHER_DIRECTORY, Reason.NOT_INVITER)),
    "key": ("the two admit each other", (Reason.NOT_ADMITTED, Reason.FOREIGN_LAN, Reason.UNVERIFIED_KEY)),
    "clock": ("the clocks agree", (Reason.WRONG_CLOCK,)),
    "joined": ("it lets this machine in; the network has {peers}", ()),
}
"""The steps of a join: the text for a step that works, and the reasons for which it can fail.

The last step has no reasons, and fails for all that are not named before.
"""


def try_join(address: str, network: str, **settings: Any) -> list[dict[str, Any]]:
    """Try to join, and return the result of each step up to the first that fails, in the form of `GET /api/doctor`.

    An invitation fails only if all its addresses fail. The result is then that of the address that came furthest.

    Args:
        address: HOST:PORT, or an invitation, which has the name of the network and its key.
        settings: arguments for the `Network` that tries to join, such as `network_key_file`.
    Raises:
        P2PError, ValueError: the settings can't be used.
    """
    reasons, to, is_invited, grace = queue.Queue[Changed | None](), address, is_invitation(address), 0.0
    if is_invited:
        invitation = read_invitation(address)
        network, contacts = invitation.network, invitation.addresses
        grace = DISCOVERY_WAIT if is_on_lan(invitation) else 0.0
    else:
        contacts = [read_contact(address, None)]
        to = address_text(*contacts[0])
    failures: dict[tuple[str, int], Changed] = {}

    def changed(change: Changed) -> None:
        if change.kind is Kind.RETRY:
            reasons.put(change)

    # This peer stays for a moment only, so that nobody has to reach it.
    logging.getLogger("twisted_p2p").setLevel(logging.ERROR)
    # The other peers see it join and leave, and their logs have its address.
    own = address_towards(min((host for host, _ in contacts), key=is_this_machine))
    peer = Network(network=network, about={"nick": "p2p doctor"}, advertise=(own, None), **settings)
    peer.on_change(changed)
    peer.start()
    try:
        threading.Thread(target=_join, args=(peer, to, reasons), daemon=True).start()
        has_joined = _wait(reasons, contacts, failures, grace)
        count = len(peer.nodes_in_network) - 1
        members = [(str(each["ip_addr"]), int(each["port"])) for each in peer.nodes_in_network]
    finally:
        peer.stop()
    if has_joined:
        contact = min(contacts, key=lambda each: (each in failures, each not in members))
        return [*findings_of(address_text(*contact), network, None, count)]
    timed_out = Changed(Kind.RETRY, "", *contacts[0], Reason.HANDSHAKE_TIMEOUT.value)
    reports = [
        [*findings_of(address_text(why.ip_addr, why.port), network, why, count, is_invited)]
        for why in [*failures.values()] or [timed_out]
    ]
    return max(reports, key=len)


def _wait(
    reasons: queue.Queue[Changed | None],
    contacts: Sequence[tuple[str, int]],
    failures: dict[tuple[str, int], Changed],
    grace: float,
) -> bool:
    """Collect failures until the join succeeds (True), or until `grace` seconds after all addresses have failed."""
    deadline = time.monotonic() + PATIENCE * len(contacts)
    with contextlib.suppress(queue.Empty):
        while (why := reasons.get(timeout=max(0.0, deadline - time.monotonic()))) is not None:
            failures[why.ip_addr, why.port] = why
            if failures.keys() >= set(contacts):
                deadline = min(deadline, time.monotonic() + grace)
        return True
    return False


def _join(peer: Network, to: str, reasons: queue.Queue[Changed | None]) -> None:
    """Join, and then put None into `reasons`. If it fails, the peer itself puts the reasons there."""
    with contextlib.suppress(JoinError, NotRunning):
        peer.join_network(to, timeout=None)
        reasons.put(None)


def findings_of(
    address: str, network: str, why: Changed | None, count: int, is_invited: bool = False
) -> Iterator[dict[str, Any]]:
    """The result of each step.

    Args:
        why: what the peer has told of its join; None: it has joined.
        is_invited: whether the address comes from an invitation.
    """
    for step, (text, fails) in STEPS.items():
        if why is not None and (why.reason in fails or not fails):
            said = why_not_joined(address, why.reason, network, why.met, is_invited)
            yield {"check": step, "ok": False, "text": said, "do": ""}
            return
        shown = text.format(address=address, network=network, peers=wording.count(count, "peer"))
        yield {"check": step, "ok": True, "text": shown, "do": ""}
