"""The tests of `test_slow_holders.py` that take too long for the unit suite."""

import random
from typing import Any

from twisted.internet.defer import Deferred

from tests.nodes.files.peers import honest_reply, intercept
from tests.nodes.files.test_slow_holders import DATA, SlowHolderCase
from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.core.links.dial_limits import _DialBackoff
from twisted_p2p.nodes.waiters import pause
from twisted_p2p.testing import MemoryNetwork


class SlowHolderTests(SlowHolderCase):
    """One holder shares a file."""

    def test_file_arrives_by_requests_at_64_kbit_per_second(self) -> None:
        """The blocks stay small enough for the pings. The Base64 text alone takes 131 seconds."""
        for seed in (0, 5):  # the order of the pieces decides which requests queue behind each other
            network = MemoryNetwork(seed=seed)
            holder, fetcher = network.node(), network.node()
            network.settle()
            file = network.result(holder.share(DATA))
            network.world.bandwidth = 8_000
            self.assertEqual(network.result(fetcher.fetch(file), 150), DATA)

    def test_dial_backoff_from_an_earlier_outage_does_not_delay_the_fetch(self) -> None:
        """The holder is reachable again, and is not a neighbour of the fetcher."""
        nodes = [self.network.node() for _ in range(16)]
        self.network.advance(30)
        node = next(each for each in nodes if each.shell.core.requester.link_with(self.holder.peer) is None)
        core = node.shell.core
        record = core.membership.entries[self.holder.peer].record
        core.links.dials._backoffs[record.ip_addr, record.port] = _DialBackoff(
            core.turn.now + 30, 30, False, core.turn.now
        )
        self.assertEqual(self.network.result(node.fetch(self.file), 10), DATA)

    def test_new_holder_is_found_before_the_timeout_when_the_known_one_stalls(self) -> None:
        """The transfer has run for so long that the next regular search is due after the timeout."""
        clock, late = self.network.world, self.network.node()
        self.network.settle()
        stalls_at = clock.seconds() + 36

        def slow(request: Any) -> Any:
            if "part" not in request:
                return None
            if clock.seconds() >= stalls_at:
                return Deferred()
            return pause(clock, 5).addCallback(lambda _: honest_reply(self.holder, request))

        data = random.Random(1).randbytes(100 * MIN_PIECE_SIZE)
        file = self.network.result(self.holder.share(data))
        intercept(self.holder, slow)
        done = self.fetcher.fetch(file, timeout=10)
        self.network.advance(38)
        self.network.result(late.share(data))
        self.assertTrue(self.network.result(done) == data)
