"""A sample of each public class that can be pickled. As a script, it prints the pickles of the release on the path."""

import pickle
import sys
from typing import Any

from msgspec.structs import replace

import twisted_p2p as p2p
from twisted_p2p.testing import make_message

PEER = "a" * 64


def samples() -> dict[str, Any]:
    """Return the samples by name. Their fields differ, so that a change of order shows."""
    member = p2p.Member("ann", PEER, "member", True, None)
    values = [
        p2p.Banned(PEER, 1.5, "flooding"),
        p2p.Change("key", [1], PEER, False),
        p2p.Changed(p2p.Kind.JOINED, PEER, "192.0.2.1", 1, "reason", 2.5, "met"),
        p2p.Checkpoint(PEER, 1, 2),
        p2p.Config(message_max=100_000),
        p2p.Direct("value", PEER, "topic", 1.5, True),
        p2p.Expulsion((member,), 2, (), True),
        p2p.FolderResult(path="path", folder="folder", name="name", publisher=PEER, version=1, written=["file"]),
        p2p.Fork(PEER, 1, 2, b"kept", b"other"),
        p2p.Gap(PEER, 1, 2, 3, 4, reason="lost"),
        p2p.ConsumerInfo("name", ("topic",), "function", True, False, 1, True, 2, 3.0, 4, True),
        p2p.GroupInfo("name", "joined", True, False, 2, {PEER: "reason"}, "path"),
        p2p.History(age=1.5, count=2),
        p2p.HistoryProgress(1, 2),
        p2p.Kind.LEFT,
        member,
        p2p.Message("value", 1.5, PEER, 1, 2, "b" * 64, 3, 4, True, "topic", False),
        p2p.MessageTooBig(2, 1, True),
        p2p.PeerInfo(PEER, "192.0.2.1", 1, "ann", {"role": "worker"}, True),
        p2p.Progress(1, 2, 3),
        p2p.Reason.BAD_FRAME,
        p2p.Receipt(("has",), ("waiting",), ("gone",), ("silent",), ("lost",), 1, True),
        p2p.SendFailure(PEER, "value", "topic", p2p.PeerAway("text")),
        p2p.StreamClosed(),
        p2p.TunnelAddress(PEER, "ssh", 22),
        p2p.Unsent(1, 2.5, 3, 4),
    ]
    found = {type(value).__name__: value for value in values}
    for name in p2p.__all__:
        if name not in found and isinstance(kind := getattr(p2p, name), type) and issubclass(kind, BaseException):
            found[name] = kind("text")
    marked = {
        "early message": make_message("value", early=True),
        "archived message": make_message("value", offset=7),
        "early archived message": make_message("value", offset=7, early=True),
    }
    return found | {name: replace(message, group="b" * 64) for name, message in marked.items()}  # it is random


if __name__ == "__main__":
    sys.stdout.buffer.write(pickle.dumps({name: pickle.dumps(value) for name, value in samples().items()}))
