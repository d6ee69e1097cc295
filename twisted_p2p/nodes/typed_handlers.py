"""Applies `on_direct(type=...)`: converts the value of a direct message or request before its handler gets it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.errors import AskError, TypeMismatch
from twisted_p2p.nodes.directmessaging import Direct
from twisted_p2p.nodes.values import check_type, restore


def with_type(function: Callable[[Direct], Any], type: Any) -> Callable[[Direct], Any]:
    """Return the handler to register for a function that expects values of `type`. Raises TypeError."""
    check_type(type)
    return function if type is None else TypedHandler(function, type)


@attrs.frozen(eq=False)
class TypedHandler:
    """A handler with the type of its values. It equals its function, so that `remove_callback` finds it."""

    function: Callable[[Direct], Any]
    type: Any

    def __call__(self, direct: Direct) -> Any:
        try:
            typed = msgspec.structs.replace(direct, message=restore(direct.message, self.type))
        except TypeMismatch as error:
            raise AskError(str(error)) from None
        vars(typed).update(vars(direct))  # a streamed reply's `closed`
        return self.function(typed)

    def __eq__(self, other: object) -> bool:
        return other is self or self.function == other

    def __hash__(self) -> int:
        return hash(self.function)
