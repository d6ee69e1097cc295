"""Tracks whether code runs on behalf of an `on_direct` handler that has not returned yet."""

from contextvars import ContextVar
from typing import Any

import attrs


@attrs.define(eq=False)
class HandlerScope:
    """One call of a handler, or one run of its iterator. It is true until that ends.

    A task inherits the context variables of the handler that starts it, and may outlive it. Both share this object.
    """

    _is_open: bool = True

    def __bool__(self) -> bool:
        return self._is_open

    def __enter__(self) -> None:
        in_direct_handler.set(self)

    def __exit__(self, *_: Any) -> None:
        self._is_open = False

    def close[T](self, result: T) -> T:
        """End the scope, and pass on the handler's result."""
        self._is_open = False
        return result


_NO_HANDLER = HandlerScope(is_open=False)
in_direct_handler = ContextVar("in_direct_handler", default=_NO_HANDLER)
"""The scope of the handler from which the caller descends."""
