"""The tests of `test_penalties.py` that take too long for the unit suite."""

from tests.core.links.test_penalties import ALICE, PenaltyCase
from twisted_p2p.core.config import LAN


class BanTests(PenaltyCase):
    """A peer that repeatedly violates the protocol is banned temporarily."""

    def test_ban_duration_doubles_up_to_the_maximum_and_then_resets(self) -> None:
        self.evolve(ban_max=3 * LAN.ban_time)
        terms = []
        for _ in range(4):
            self.offend(ALICE, 3)
            terms.append(self.stage.bans[-1].until - self.stage.now)
            self.stage.pass_time(terms[-1] + 1)
        self.assertEqual(terms, [LAN.ban_time, 2 * LAN.ban_time, 3 * LAN.ban_time, 3 * LAN.ban_time])
        self.stage.pass_time(3 * LAN.ban_time + 1)
        self.offend(ALICE, 3)
        self.assertEqual(self.stage.bans[-1].until - self.stage.now, LAN.ban_time)

    def test_occasional_violations_decay_without_a_ban(self) -> None:
        for _ in range(20):
            self.offend(ALICE, 1)
            self.stage.pass_time(LAN.penalty_half_life)
        self.assertEqual(self.stage.bans, [])
