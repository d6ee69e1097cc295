"""The tests of `test_echo.py` that take too long for the unit suite."""

from tests.core.broadcast.test_echo import WaveCase
from twisted_p2p.core.broadcast.echo import MAX_WAVES, WAVE_BURST, WAVE_RATE


class WaveLimitTests(WaveCase):
    """All wave state is bounded."""

    def test_waves_are_rate_limited_per_neighbour_and_bounded_in_total(self) -> None:
        for n in range(MAX_WAVES + WAVE_BURST):
            self.ask(name=f"{n:016x}", wait=60.0)
        self.assertLessEqual(len(self.taken(self.left)), WAVE_BURST + 1)
        for n in range(MAX_WAVES + WAVE_BURST):
            self.stage.pass_time(1 / WAVE_RATE)
            self.ask(name=f"f{n:015x}", wait=60.0)
        self.assertEqual(len(self.stage.core.receipts.waves._waves), MAX_WAVES)
