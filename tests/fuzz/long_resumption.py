"""A sample of the seeds of the fuzzer for tunnel resumption."""

from twisted.trial.unittest import SynchronousTestCase

from tests.fuzz.resumption import run_seeds
from tests.scale import sized


class ResumptionFuzzTests(SynchronousTestCase):
    def test_cut_trunks_lose_and_repeat_no_byte(self):
        run_seeds(sized(300, 2_000))
