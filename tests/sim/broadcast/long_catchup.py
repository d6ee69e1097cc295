"""Simulations of peers that return after an absence."""

from tests.scale import sized
from tests.sim.broadcast.test_broadcast import NetworkCase
from twisted_p2p.core.config import LAN


class ReturnTests(NetworkCase):
    """A quarter of the network restarts at once, and has missed five bundles of every other peer."""

    def catch_up(self, lag: float) -> tuple[float, float]:
        """Return the wait until all have a missed bundle, and the lines per delivery, if timers are `lag` s late."""
        peers = sized(16, 32)
        self.begin(peers)
        away, senders = self.members[: peers // 4], self.members[peers // 4 :]
        for peer in self.members:
            self.say(peer)
            self.world.run(0.05)
        self.world.run(2)
        for peer in away:
            peer.kill()
        self.world.run(5)
        for peer in senders * 5:
            self.say(peer)
        self.world.run(2)
        self.written.clear()
        began, had = self.world.now, {peer: len(peer.received) for peer in away}
        for peer in away:
            peer.restart()
            peer.core.turn.health.record_lag(lag, peer.core.turn.now)
        self.world.run_until(lambda: all(len(peer.received) > had[peer] for peer in away), 30)
        waited = self.world.now - began
        self.assert_settles(60)
        return waited, self.written[b"#BROADCAST"] / (5 * len(senders) * len(away))

    def test_timer_lag_adds_neither_delay_nor_duplicates(self) -> None:
        (_, usual), (waited, copies) = self.catch_up(0.0), self.catch_up(0.02)
        self.assertLess(waited, LAN.graft_timeout / 4)
        self.assertLess(copies, 1.1 * usual)
