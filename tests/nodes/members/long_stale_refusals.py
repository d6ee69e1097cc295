"""A valid invitation admits a peer, even if the refusal of an earlier attempt is still in transit."""

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import JoinError, Node
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.threaded.joining import JoinTracker

LATENCY = 0.01
Join = Callable[[str | None], Deferred[None]]


class StaleRefusalTests(SynchronousTestCase):
    def main_network(self) -> tuple[Node, Join]:
        """Return a founder, and a function that joins another peer as `Network.join_network` does."""
        founder, node = self.network.node(), self.network.node(genesis=True)
        tracker = JoinTracker(node, node.shell.clock)
        node.on_change(tracker.on_change)
        return founder, lambda line: tracker.join(read_invitation(str(line)), 30.0)

    def group(self, private: bool = False) -> tuple[Node, Join]:
        """Return the founder of a private group, and the `join_network` of another peer."""
        ann, bob = self.network.node(), self.network.node()
        self.network.settle()
        founder, group = ann.group("staff", private=True), bob.group("staff", private=private)
        founder.startService()
        group.startService()
        self.network.result(founder.join_network())
        return founder, group.join_network

    def no_invitation(self, founder: Node, join: Join) -> None:
        return None

    def revoked(self, founder: Node, join: Join) -> str:
        line = founder.invite(name="old")
        founder.expel("old")
        return line

    def expelled(self, founder: Node, join: Join) -> str:
        line = founder.invite(name="old")
        self.network.result(join(line))
        self.network.advance(1.5)
        founder.expel("old")
        self.network.advance(1.5)
        return line

    def sweep(
        self, start: Callable[[], tuple[Node, Join]], earlier: Callable[[Node, Join], str | None], cancels: bool = False
    ) -> None:
        """Give a valid invitation during each step of an earlier attempt, until that attempt has been refused."""
        for step in range(20):
            self.network = MemoryNetwork(latency=(LATENCY, LATENCY))
            founder, join = start()
            old, new = earlier(founder, join), founder.invite(name="bob")
            attempt, refusals = join(old), list[object]()
            attempt.addErrback(lambda failure, refusals=refusals: refusals.append(failure.check(JoinError)))
            self.network.advance((step + 0.5) * LATENCY)
            was_refused = JoinError in refusals
            if cancels:
                attempt.cancel()
            self.network.result(join(new))
            if was_refused:
                return
        self.fail("The earlier attempt was never refused.")

    def test_network_after_a_revoked_invitation(self) -> None:
        self.sweep(self.main_network, self.revoked)

    def test_network_after_a_cancelled_attempt_of_an_expelled_peer(self) -> None:
        self.sweep(self.main_network, self.expelled, cancels=True)

    def test_group_after_an_attempt_without_an_invitation(self) -> None:
        self.sweep(self.group, self.no_invitation)

    def test_group_after_a_cancelled_attempt_without_an_invitation(self) -> None:
        self.sweep(self.group, self.no_invitation, cancels=True)

    def test_group_after_an_attempt_of_an_expelled_peer(self) -> None:
        self.sweep(self.group, self.expelled)

    def test_group_after_a_cancelled_attempt_to_create_it(self) -> None:
        self.sweep(lambda: self.group(private=True), self.no_invitation, cancels=True)
