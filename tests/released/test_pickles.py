"""Values that a program has pickled with the previous release still load."""

# ruff: noqa: S301  # the pickles are our own

import enum
import pickle

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

import twisted_p2p
from tests.released import RELEASES
from tests.released.pickles import samples


def contents(value: object) -> object:
    """Return the class and all fields of a value. Comparisons ignore some fields, and errors have no equality."""
    if attrs.has(type(value)):
        return type(value), [contents(each) for each in attrs.astuple(value, recurse=False)]
    if isinstance(value, msgspec.Struct):
        return type(value), msgspec.structs.asdict(value)
    if isinstance(value, BaseException):
        return type(value), value.args, vars(value)
    return type(value), value


class PickleTests(SynchronousTestCase):
    def test_each_pickle_of_the_previous_release_loads_with_all_its_fields(self) -> None:
        pinned, expected = pickle.loads((RELEASES[-1] / "values.pickle").read_bytes()), samples()
        # A pickle keeps the defaults of its release, which may have been tuned since.
        expected["Config"] = attrs.evolve(pickle.loads(pinned["Config"]), message_max=expected["Config"].message_max)
        for name, data in pinned.items():
            self.assertEqual(contents(pickle.loads(data)), contents(expected[name]), name)

    def test_each_public_value_class_has_a_sample_that_can_be_pickled(self) -> None:
        classes = [kind for name in twisted_p2p.__all__ if isinstance(kind := getattr(twisted_p2p, name), type)]
        bases = BaseException, enum.Enum, msgspec.Struct, tuple
        names = {kind.__name__ for kind in classes if attrs.has(kind) or issubclass(kind, bases)}
        self.assertEqual(names - samples().keys(), {"HistoryReader"})  # it belongs to a running peer
        for name, value in samples().items():
            self.assertEqual(contents(pickle.loads(pickle.dumps(value))), contents(value), name)
