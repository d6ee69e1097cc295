"""All errors that callers can get. `__doc__` of each is the sentence that a user reads.

It is assigned, because `python -OO` removes docstrings.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

FIND_OWN = "Network.running() finds it"
"""For whoever has lost the name of a peer that runs in their own program, as where a notebook's cell is run again."""


class P2PError(Exception):
    __doc__ = "Something went wrong in the peer-to-peer network."

    def __str__(self) -> str:
        return super().__str__() or (self.__doc__ or "").strip()


class BadAddress(P2PError, ValueError):
    __doc__ = "An address is written HOST:PORT, with a port from 1 to 65535; IPv6 hosts go in brackets: [::1]:5050."


class BadNetworkName(P2PError, ValueError):
    __doc__ = "A network's name has 1 to 64 printable ASCII characters, and no spaces."


class CannotListen(P2PError):
    __doc__ = "The port could not be opened; choose another one with --port, or stop the program that has it."


class JoinError(P2PError):
    __doc__ = "The network could not be joined in time; is the genesis node running at that address?"


class NotCaughtUp(P2PError, TimeoutError):
    __doc__ = "This peer has not got all messages of the others in time."

    unknown: Mapping[str, str] = MappingProxyType({})
    """The members whose state was still unknown: the reason, by peer id."""


class LogError(P2PError):
    __doc__ = "The log can't be read or written; check the disk that its data directory is on."


class LogDamaged(LogError):
    __doc__ = "The log is damaged; what can be read of it is kept, and the rest is told as a gap."


class DataDirError(P2PError):
    __doc__ = "The data directory can't be used; give another one, or check this one."


class AccessError(P2PError, ValueError):
    __doc__ = "A file that says who may join can't be read; check the file."


class MessageTooBig(P2PError, ValueError):
    __doc__ = "The message is too big to broadcast."

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"The message takes {size} bytes as JSON; the limit is {limit}."
            " Offer it as a file, with share, or send it in smaller parts."
        )
        self.size = size
        self.limit = limit

    # By itself pickle would make it of its text: it is to arrive whole where a process tells it to another.
    def __reduce__(self) -> tuple[type[MessageTooBig], tuple[int, int], dict[str, object]]:
        return type(self), (self.size, self.limit), self.__dict__


class NotJSON(P2PError, TypeError):
    __doc__ = (
        "Only what JSON can express may be broadcast: text, finite numbers, booleans, None, lists and dicts of them."
    )


class DictionaryFull(P2PError):
    __doc__ = "The dictionary has no room for more; deleted keys take some, too. Use one with a new name."


class KeyLocked(P2PError):
    __doc__ = "A peer has written this key with the last date that there is, so nobody can change it any more."


class PeerAway(P2PError):
    __doc__ = "That peer can't be reached at the moment; nothing was sent to it."


class PeerLost(P2PError):
    __doc__ = "The link with that peer has broken: it may have got this, or not."


class NoAnswer(P2PError, TimeoutError):
    __doc__ = "That peer has not answered in time."


class AskError(P2PError):
    __doc__ = "That peer has no answer. Raise it where you answer, with a text, and whoever asks reads that."


class FileError(P2PError):
    __doc__ = "The file can't be shared, or fetched to that place."


class UnknownMessage(P2PError, ValueError):
    __doc__ = (
        "That is not the id of a message that this peer has broadcast since it started, or its log has dropped it."
    )


class NotRunning(P2PError, RuntimeError):
    __doc__ = "This peer is not running; call start() first."


class WrongThread(P2PError, RuntimeError):
    __doc__ = "A blocking call was made in the network's own thread, where it would wait for itself for ever."
