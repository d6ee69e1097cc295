"""The tests of `test_grafts.py` that take too long for the unit suite."""

from tests.core.broadcast.test_grafts import GraftServerCase
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN


class GraftServerTests(GraftServerCase):
    """Requested bundles are served from the log."""

    def test_occasional_refused_grafts_do_not_close_link(self) -> None:
        """One request counts once, however many streams it lists."""
        self.line.send(*[wire.Graft([(*self.own, 1)])] * 2)
        for _ in range(2 * LAN.grafts_refused):
            self.line.send(*[wire.Graft([(*self.own, 1)] * LAN.grafts_refused)])
            self.stage.pass_time(LAN.grafts_again_interval)
        self.assertIsNone(self.line.ended)
