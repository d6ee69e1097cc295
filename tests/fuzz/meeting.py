"""Fuzzes unauthenticated input: invitations and LAN discovery datagrams."""

import base64
import json
from typing import Any

from tests.fuzz.choices import Choices
from twisted_p2p.core.invitation import MARK, _hash, is_invitation, read_invitation
from twisted_p2p.errors import BadAddress
from twisted_p2p.net.lan_discovery import (
    MAX_DATAGRAM_BYTES,
    MAX_REPLIES,
    _DiscoveryClient,
    _DiscoveryResponder,
    discovery_mac,
)

KEY, NONCE = b"k" * 32, "0" * 32


def fuzz_invitation(data: bytes) -> None:
    """Check that raw and correctly checksummed input parses as an invitation, or raises a one-line error."""
    for line in (
        data.decode("utf-8", "surrogateescape"),
        MARK + base64.b32encode(data + _hash(data)).decode().rstrip("="),
    ):
        is_invitation(line)
        try:
            invitation = read_invitation(line)
        except BadAddress as error:
            assert str(error).startswith("This invitation") and "\n" not in str(error), str(error)
            continue
        assert invitation.addresses and all(0 < port < 65_536 for _, port in invitation.addresses)
        assert read_invitation(invitation.line()) == invitation


class _FakeTransport:
    """A fake UDP transport that records the datagrams written to it."""

    def __init__(self) -> None:
        self.written: list[bytes] = []

    def write(self, data: bytes, address: tuple[str, int]) -> None:
        self.written.append(data)


def fuzz_nearby(data: bytes) -> None:
    """Check that datagrams with and without the key cause no amplification and no unbounded state."""
    choices, wire = Choices(data), _FakeTransport()
    asker = _DiscoveryClient(lambda: (KEY,))
    found = asker.pending[NONCE] = {}
    ends: tuple[Any, Any] = (_DiscoveryResponder(lambda: (KEY,), 7, lambda: 0.0, asker.datagramReceived), asker)
    for end in ends:
        end.transport = wire
    while choices.left:
        how, datagram = choices.byte(), choices.take(choices.byte())
        if how & 1:
            word = datagram.decode("latin-1")
            datagram = json.dumps([word, discovery_mac(KEY, "who", word)]).encode()
        elif how & 2:
            port = int.from_bytes(datagram[:3], "big")
            datagram = json.dumps([port, discovery_mac(KEY, "here", NONCE, str(port))]).encode()
        before = len(wire.written)
        ends[how >> 2 & 1].datagramReceived(datagram, ("192.168.7.2", 9))
        answers = wire.written[before:]
        assert sum(map(len, answers)) <= len(datagram) <= MAX_DATAGRAM_BYTES or not answers, answers
    assert len(found) <= MAX_REPLIES
    assert all(0 < port < 65_536 for _, port in found)
