"""The error texts that peers compare, and their translation to and from the wire.

An ANSWER frame has no error code, so peers recognise some conditions by the exact text of the error. Those
bytes can never change. Our code and our users see the clearer texts that are defined here instead.
"""

from twisted_p2p.core.direct.request_server import BUSY
from twisted_p2p.errors import AskError

NO_HANDLER = "The peer has no handler for this message or request."
HANDLER_FAILED = "The peer's handler failed. See that peer's log for the cause."
TOO_MANY_REQUESTS = "The peer has too many open requests. Try again later."
RESPONSE_LOST = "The peer handled the request, but the response was lost."
NOT_ADMITTED = "The peer's allow or deny list, or a ban, excludes this peer."
RESTARTED = "The peer restarted before the request arrived. Try again in a moment."
STOPPING = "The peer is shutting down."
ARCHIVE_BUSY = "The archive is busy. Try again in a moment."
ARCHIVE_FILLING = (
    "The archive is still copying the history from another archive, or has not confirmed that its database belongs to "
    "this network. See its log."
)
ARCHIVE_BAD_REQUEST = "The archive does not support this request."
DICTIONARY_BUSY = "The dictionary is busy. Try again in a moment."
DICTIONARY_FULL = "The dictionary is full."
FILE_SERVER_BUSY = "The peer has reached its limit of concurrent file transfers."
FILE_NOT_HELD = "The peer does not have this part of the file."
WORKER_LOST = "The peer's HTTP worker disconnected before it responded. The request may have run."
WORKER_LATE = "The peer's HTTP worker did not respond within its own timeout. The request may have run."
"""These two are sent as they are, and `ask_any` compares them, so they must never be reworded."""

_TO_WIRE = {
    NO_HANDLER: "Nobody there answers this.",
    HANDLER_FAILED: "The callback there has failed: the log of that peer says why.",
    TOO_MANY_REQUESTS: BUSY,
    RESPONSE_LOST: "It has answered, but the answer is lost.",
    NOT_ADMITTED: "It does not admit this peer.",
    RESTARTED: "It was restarted before this arrived. Try again in a moment.",
    STOPPING: "This peer is stopping.",
    ARCHIVE_FILLING: "This archive is still being filled from another one.",
    ARCHIVE_BAD_REQUEST: "That is no question for a page of an archive.",
    DICTIONARY_BUSY: "This dictionary is busy: ask again in a moment.",
    DICTIONARY_FULL: "This dictionary is full.",
    FILE_SERVER_BUSY: "It gives pieces to as many as it can.",
    FILE_NOT_HELD: "It has no such part of a file.",
}
_FROM_WIRE = {wire: text for text, wire in _TO_WIRE.items()}


class RequestRefused(AskError):
    """Raised at the recipient instead of calling a handler. The caller learns that the request is safe to resend."""


def is_protocol_error(text: str) -> bool:
    """Return whether a caller would take this text for one of the conditions above."""
    return text in _TO_WIRE or text in _FROM_WIRE or text in (WORKER_LOST, WORKER_LATE)


def to_wire(text: str) -> str:
    """Return the text to send for an error. Texts that no peer compares are sent unchanged."""
    return _TO_WIRE.get(text, text)


def from_wire(text: str) -> str:
    """Return the text to show for an error that a peer has sent."""
    return _FROM_WIRE.get(text, text)
