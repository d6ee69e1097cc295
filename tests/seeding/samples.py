"""Sample unit tests that live_seeding.py runs under each test runner. Runners do not collect this module themselves."""

import os
import random

from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.store.identity import Ed25519Signer


def draw_examples() -> list[object]:
    """Return the examples that Hypothesis generates for a property."""
    examples: list[object] = []

    @given(st.integers(), st.text())
    def collect(number: int, text: str) -> None:
        examples.append((number, text))

    collect()
    return examples


class Samples(SynchronousTestCase):
    """Each test fails in a different way. The messages contain random values."""

    def setUp(self) -> None:
        """Draw a key, numbers and a hash."""
        self.values = f"random=<{Ed25519Signer().peer} {random.random()} {os.urandom(8).hex()}> hash=<{hash('text')}>"

    def test_assertion(self) -> None:
        """An assertion fails."""
        self.fail(self.values)

    def test_exception(self) -> None:
        """The test raises an exception."""
        raise OSError(self.values)

    def test_logged_error(self) -> None:
        """The test logs an error and does not flush it."""
        Logger().failure("Sample", Failure(ValueError(self.values)))

    @given(st.integers())
    def test_property(self, number: int) -> None:
        """Hypothesis finds a counterexample."""
        self.assertLess(number, 1234)
