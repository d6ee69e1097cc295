"""Implements `type=` for `on_message` and `validate`, by wrapping the application's function."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace
from twisted.logger import Logger

from twisted_p2p.errors import TypeMismatch
from twisted_p2p.net.logs.log_limits import RateLimitedLog
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.codec.typed import restore

MISMATCHED = sentinel("MISMATCHED")
"""The result of a call whose message does not have the type."""

_log = Logger()


class TypedCallback:
    """Converts each message's value, and calls a function. It equals that function, so `remove_callback` finds it.

    Args:
        type: a type that has passed `check_type`.
        outcome: what happens to a message whose value does not match, for the warning: "skipped" or "rejected".
        on_mismatch: called for such a message instead of the function.
    """

    def __init__(
        self, function: Callable[[Message], object], type: Any, outcome: str, on_mismatch: Callable[[], object] = bool
    ) -> None:
        self.function, self.type = function, type
        self._outcome, self._on_mismatch = outcome, on_mismatch
        self._warnings = RateLimitedLog(_log)

    def convert(self, message: Message) -> Message:
        """Return the message with a value of the type. Raises TypeMismatch."""
        return replace(message, message=restore(message.value, self.type))

    def __call__(self, message: Message) -> object:
        """Return the function's result, or MISMATCHED if the value does not match."""
        try:
            converted = self.convert(message)
        except TypeMismatch as error:
            self._warnings.warn(
                "A message from {peer} on the topic {topic!r} was {outcome}: {error}",
                peer=message.origin,
                topic=message.topic,
                outcome=self._outcome,
                error="".join(c if c.isprintable() else " " for c in str(error)),  # it may quote the sender
            )
            self._on_mismatch()
            return MISMATCHED
        return self.function(converted)

    def __eq__(self, other: object) -> bool:
        return self.function == other

    def __hash__(self) -> int:
        return hash(self.function)
