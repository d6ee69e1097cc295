"""Conversion of NumPy values to plain JSON values."""

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.errors import NotJSON
from twisted_p2p.nodes.codec.plain_json import _warn_of_numpy_time, to_plain_json

try:
    import numpy as np
except ImportError:
    skip = "NumPy is not installed; it is part of the dev extra."


class NumpyTests(SynchronousTestCase):
    """`plain` accepts NumPy scalars, although twisted_p2p does not depend on NumPy."""

    def test_scalars_become_builtin_values(self) -> None:
        """Integers, floats, booleans and zero-dimensional arrays keep their value."""
        made = to_plain_json([np.int64(7), np.float32(0.5), np.float64(1.5), np.bool_(True), np.array(3)])
        self.assertEqual(made, [7, 0.5, 1.5, True, 3])
        self.assertEqual([type(value) for value in made], [int, float, float, bool, int])

    def test_time_in_nanoseconds_stays_an_integer_and_causes_one_warning(self) -> None:
        _warn_of_numpy_time.cache_clear()
        events = logged(self)
        self.assertEqual(to_plain_json([np.int64(5), np.datetime64(5, "ns"), np.datetime64(6, "ns")]), [5, 5, 6])
        [warning] = texts(events)
        self.assertIn("numpy.datetime64 is sent as an integer", warning)

    def test_arrays_and_nan_are_refused(self) -> None:
        """The error names the value that JSON cannot represent."""
        for value, words in (
            (np.array([1, 2]), "JSON cannot represent the type numpy.ndarray. "),
            (np.float64("nan"), "JSON cannot represent the number nan"),
        ):
            self.assertIn(words, str(self.assertRaises(NotJSON, to_plain_json, value)))
