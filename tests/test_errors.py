"""Tests that errors and public value types can be pickled and copied."""

import copy
import pickle
from typing import Any

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

import twisted_p2p
from twisted_p2p import (
    LAN,
    Banned,
    Changed,
    Fork,
    Gap,
    History,
    Kind,
    Message,
    MessageTooBig,
    P2PError,
    Reason,
)

A = "a" * 64
VALUES = (
    Message({"a": [1, None]}, 1.5, A, 3, 4, "b" * 64, place=5, cursor=6, replayed=True),
    Gap(A, 1, 2, 3, 4),
    Fork(A, 1, 2, b"x", b"y"),
    Changed(Kind.RETRY, A, "127.0.0.1", 5050, Reason.UNREACHABLE.value, 1.0),
    Banned(A, 1.0, "bad-frame"),
    History(age=3600.0, count=5),
    attrs.evolve(LAN, retention_count=7),
    Kind.JOINED,
    Reason.CLOSED,
)


def round_trips(value: Any) -> list[Any]:
    """Return the value after a round trip through each pickle protocol, and after shallow and deep copying."""
    pickled = [pickle.loads(pickle.dumps(value, number)) for number in range(pickle.HIGHEST_PROTOCOL + 1)]  # noqa: S301
    return [*pickled, copy.copy(value), copy.deepcopy(value)]


def parts(value: Any) -> Any:
    """Return all fields of a value, including those that equality ignores."""
    return msgspec.structs.astuple(value) if isinstance(value, msgspec.Struct) else value


class PicklingTests(SynchronousTestCase):
    """A pool worker sends its results and errors to the parent process by pickling them."""

    def test_every_error_keeps_type_and_message(self) -> None:
        """An error that cannot be unpickled makes the caller wait for ever."""
        found = [getattr(twisted_p2p, name) for name in twisted_p2p.__all__]
        kinds = [kind for kind in found if isinstance(kind, type) and issubclass(kind, P2PError)]
        self.assertIn(MessageTooBig, kinds)
        errors = [kind(*words) for kind in kinds if kind is not MessageTooBig for words in ((), ("text",))]
        for error in [*errors, MessageTooBig(300_000, 262_144)]:
            for again in round_trips(error):
                self.assertIs(type(again), type(error))
                self.assertEqual((str(again), again.args, vars(again)), (str(error), error.args, vars(error)))

    def test_public_value_types_keep_all_fields(self) -> None:
        for value in VALUES:
            for again in round_trips(value):
                self.assertIs(type(again), type(value))
                self.assertEqual(parts(again), parts(value))
