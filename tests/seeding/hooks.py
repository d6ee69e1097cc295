"""Runs every unit test with seeded randomness, and adds the seed to trial's failure reports."""

import gc
import sys
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from twisted.python.components import proxyForInterface
from twisted.python.failure import Failure
from twisted.python.monkey import MonkeyPatcher
from twisted.python.reflect import safe_str
from twisted.trial import _synctest
from twisted.trial.itrial import IReporter
from twisted.trial.unittest import SynchronousTestCase

from tests.seeding.seed import SEED, reproduction_hint
from tests.seeding.sources import seeded

QUICK_EXAMPLES, FULL_EXAMPLES = 10, 100
"""The default number of examples of a Hypothesis property, without and with pytest's --full."""
GC_THRESHOLD = 200_000
"""Allocations between garbage collections. With the default, simulations spend much of their time in the collector."""

_run_unseeded = SynchronousTestCase.run
_as_under_trial = MonkeyPatcher((Failure, "cleanFailure", Failure.cleanFailure))
"""pytest-twisted disables this method, so that failures would keep their frames, and all objects in them, alive."""
_frozen_modules = 0


def install() -> None:
    """Seed all `SynchronousTestCase`s. Patching the base class means that a new test cannot forget to opt in."""
    SynchronousTestCase.run = _run_seeded
    # A slow machine must not fail a property. The example database would replay the failures of earlier runs, and
    # `derandomize`, which Hypothesis turns on in CI, would ignore our seed.
    settings.register_profile(
        "twisted_p2p",
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
        database=None,
        derandomize=False,
        max_examples=QUICK_EXAMPLES,
    )
    settings.register_profile("twisted_p2p-full", settings.get_profile("twisted_p2p"), max_examples=FULL_EXAMPLES)
    settings.load_profile("twisted_p2p")
    # Hypothesis also draws literals from all imported project modules, so a test run alone would get other examples
    # than in the whole suite. No setting disables this; `_local_constants` stays empty if the scan never runs.
    providers._get_local_constants = lambda: providers._local_constants
    # Before each test, trial clears the warning registry of every imported module, which takes up to a millisecond.
    # Python already discards those registries when trial then changes the warning filters.
    _synctest._setWarningRegistryToNone = lambda modules: None


def is_seeded(case: type | None) -> bool:
    """Return whether `case` is a class of unit tests. Live tests use real randomness."""
    return case is not None and issubclass(case, SynchronousTestCase) and not case.__module__.startswith("tests.live.")


def _run_seeded(test: SynchronousTestCase, result: Any) -> None:
    from tests import withheld  # imported late, because `tests.mutation` must be the first to import the package

    withheld.watch()
    test.addCleanup(withheld.check)
    if not is_seeded(type(test)):
        _run_unseeded(test, result)
        return
    gc.set_threshold(GC_THRESHOLD)
    _freeze_imports()
    # pytest needs the original exception to show its traceback, so conftest.py adds the hint there.
    if IReporter.providedBy(result) and not type(result).__module__.startswith("_pytest."):
        result = HintingReporter(result)
    with seeded(f"{SEED} {test.id()}"):
        _as_under_trial.runWithPatches(_run_unseeded, test, result)


def _freeze_imports() -> None:
    """Exempt newly imported modules from garbage collection, which would otherwise take half a second per run."""
    global _frozen_modules
    if len(sys.modules) != _frozen_modules:
        _frozen_modules = len(sys.modules)
        gc.collect()
        gc.freeze()


class HintingReporter(proxyForInterface(IReporter)):
    """Appends the reproduction command to each failure's message, which trial's workers also pass on."""

    def addError(self, test: SynchronousTestCase, error: Failure) -> None:
        """Report an unexpected exception or a logged error."""
        self.original.addError(test, _add_hint(test, error))

    def addFailure(self, test: SynchronousTestCase, failure: Failure) -> None:
        """Report a failed assertion."""
        self.original.addFailure(test, _add_hint(test, failure))


def _add_hint(test: SynchronousTestCase, failure: Failure) -> Failure:
    # Trial prints `failure.type` and the text of `failure.value`. It omits notes, such as Hypothesis's failing example.
    notes = getattr(failure.value, "__notes__", [])
    hint = reproduction_hint("twisted.trial", test.id())
    failure.value = Exception("\n".join([safe_str(failure.value), *notes, "", hint]))
    return failure
