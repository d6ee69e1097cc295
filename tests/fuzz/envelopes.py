"""Fuzzes the envelopes of posts and receipts, both outside and inside their encryption."""

import contextlib

from twisted_p2p.core.directory.metadata import POST_TOPIC
from twisted_p2p.nodes.codec.messages import check_not_reserved
from twisted_p2p.nodes.posts.envelopes import POST, RECEIPT, BadEnvelope, Envelopes, recipient_of
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.testing import make_message

SENDER, RECIPIENT = (Ed25519Signer.from_seed(bytes([each]) * 32) for each in (1, 2))


def fuzz_envelope(data: bytes) -> None:
    """Check that any content opens or raises BadEnvelope, and that nothing opens without the sender's key."""
    sealer, opener = Envelopes(SENDER), Envelopes(RECIPIENT)
    for kind, open_envelope in (POST, opener.open_post), (RECEIPT, opener.open_receipt):
        sealed = sealer._seal(kind, RECIPIENT.peer, data)
        for forged in data, sealed[:33] + data, sealed + data + b"\0":
            envelope = make_message(forged, POST_TOPIC, origin=SENDER.peer)
            if recipient_of(envelope):
                with contextlib.suppress(BadEnvelope):
                    raise AssertionError(f"A forged envelope has opened as {open_envelope(envelope)}")
        with contextlib.suppress(BadEnvelope):
            opened = open_envelope(make_message(sealed, POST_TOPIC, origin=SENDER.peer))
            if kind == POST:
                check_not_reserved(opened[0])
            else:
                assert all(len(name) == 12 for name in opened)
