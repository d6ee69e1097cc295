"""Joining without an address."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import LogLevel, globalLogPublisher

from tests.nodes.test_node import NodeCase
from tests.test_testing import heard_by
from twisted_p2p import Node
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.core.links.access import Access, derive_key
from twisted_p2p.errors import BadAddress
from twisted_p2p.nodes.bootstrap import AGAIN, GRACE, USUAL
from twisted_p2p.sim.peer import SimPeer


class SearchCase(NodeCase):
    """Peers that are near each other, as far as a test says so."""

    def setUp(self) -> None:
        super().setUp()
        self.said: list[str] = []
        globalLogPublisher.addObserver(self.log)
        self.addCleanup(globalLogPublisher.removeObserver, self.log)

    def log(self, event: Any) -> None:
        """Keep the warnings."""
        if event.get("log_level") is LogLevel.warn and "said" in event:
            self.said.append(event["said"])

    def near(self, count: int) -> list[Node]:
        """Nodes that run, and would find each other."""
        nodes = [self.node() for _ in range(count)]
        for node in nodes:
            self.peers[node].near = [other.address for other in nodes if other is not node]
            node.startService()
        return nodes

    def usual(self, **options: Any) -> Node:
        """A node that listens at the usual address."""
        node = self.node(**options)
        self.peers[node].address = USUAL
        return node

    def check_company(self, nodes: list[Node], seconds: float) -> None:
        """All are in one network within so many seconds, and hear what each has said before."""
        heard = [heard_by(node) for node in nodes]
        for number, node in enumerate(nodes):
            node.broadcast(f"first word of {number}")
        self.assertTrue(
            self.world.run_until(lambda: all(len(each) == len(nodes) - 1 for each in heard), seconds), heard
        )
        self.assertEqual({len(node.nodes_in_network) for node in nodes}, {len(nodes)})


class AloneTests(SearchCase):
    """Nobody is there yet."""

    def test_begins(self) -> None:
        """It begins the network at once, says so once, and whoever comes later joins it."""
        one, two = self.near(1)[0], self.node()
        joined = one.join_network()
        self.world.run(1)
        self.successResultOf(joined)
        self.successResultOf(one.when_ready())
        two.startService()
        self.peers[two].near = [one.address]
        self.assertEqual(len(self.said), 1)
        self.assertIn("Nobody else is here yet, so this peer begins the network sim", self.said[0])
        joined = two.join_network()
        self.world.run(2)
        self.successResultOf(joined)
        self.check_company([one, two], 5)
        self.assertEqual(len(self.said), 1)

    def test_another_network(self) -> None:
        """Where only a peer of another network is at the usual address, it begins its own."""
        stranger, (one, two) = self.usual(genesis=True), self.near(2)
        self.peers[stranger].core.links.network = "another"
        stranger.startService()
        self.peers[one].near = []
        joined = one.join_network()
        self.world.run(GRACE)
        self.successResultOf(joined)
        self.assertFalse(one.is_refused)
        self.assertEqual(len(self.said), 1)
        self.assertIn("begins the network sim", self.said[0])
        self.assertIn("127.0.0.1:5050 is in another one", self.said[0])
        two.join_network()
        self.check_company([one, two], 2 * AGAIN)
        self.assertEqual(len(stranger.nodes_in_network), 1)

    def test_late_genesis(self) -> None:
        """A genesis that is started later at the usual address merges with those who have begun without it."""
        one, genesis = self.near(1)[0], self.usual(genesis=True)
        one.join_network()
        self.world.run(20)
        genesis.startService()
        self.check_company([one, genesis], 2 * AGAIN)

    def test_given_up(self) -> None:
        """Who gives up is what it was before, and others may join through it."""
        one, two = self.near(2)
        self.peers[one].near = []
        joined = one.join_network()
        joined.cancel()
        self.failureResultOf(joined, CancelledError)
        self.world.run(2 * GRACE)
        self.assertNoResult(one.when_ready())
        joined = two.join_network(*one.address)
        self.world.run(3)
        self.successResultOf(joined)

    def test_again(self) -> None:
        """A second call of a peer that is still alone looks at once."""
        one, two = self.near(2)
        self.peers[one].near = self.peers[two].near = []
        for node in (one, two):
            node.join_network()
        self.world.run(1)
        self.peers[one].near = [two.address]
        self.successResultOf(one.join_network())
        self.check_company([one, two], 2)


class CompanyTests(SearchCase):
    """Somebody is there."""

    def test_usual(self) -> None:
        """Whoever is at the usual address comes first: another network nearby is left alone."""
        genesis, (one, other) = self.usual(genesis=True), self.near(2)
        genesis.startService()
        other.join_network("10.9.9.9")
        joined = one.join_network()
        self.world.run(2)
        self.successResultOf(joined)
        self.assertEqual({len(genesis.nodes_in_network), len(one.nodes_in_network)}, {2})
        self.assertEqual(self.said, [])

    def test_earlier_messages(self) -> None:
        """Who finds a peer near it hears what that one has said while it was alone. Who is given its address, or finds
        it at the usual one, hears only what comes from then on."""
        for how, expected in (("near", ["alone", "together"]), ("given", ["together"]), ("usual", ["together"])):
            speaker, newcomer = self.usual() if how == "usual" else self.node(), self.node()
            self.peers[newcomer].near = [speaker.address] if how == "near" else []
            speaker.startService()
            speaker.join_network()
            self.world.run(GRACE)
            speaker.broadcast("alone")
            self.world.run(100)
            newcomer.startService()
            heard = heard_by(newcomer)
            joined = newcomer.join_network(*speaker.address if how == "given" else ())
            self.world.run(GRACE)
            self.successResultOf(joined)
            speaker.broadcast("together")
            self.world.run(1)
            self.assertEqual((how, heard), (how, expected))

    def test_slow(self) -> None:
        """Whoever is at the usual address, and too busy to answer soon, is waited for."""
        genesis, one = self.usual(genesis=True), self.near(1)[0]
        genesis.startService()
        self.peers[genesis].freeze()
        joined = one.join_network()
        self.world.run(GRACE + 1)
        self.peers[genesis].thaw()
        self.assertNoResult(joined)
        self.world.run(2)
        self.successResultOf(joined)
        self.assertTrue(one.has_company)
        self.assertEqual(self.said, [])

    def test_at_once(self) -> None:
        """Several that begin at the same time are one network soon, and no first word is lost."""
        for count in (2, 3, 5):
            nodes = self.near(count)
            for node in nodes:
                node.join_network()
            self.check_company(nodes, 15)

    def test_called_while_looking(self) -> None:
        """One that is called by the other while it still looks around hears the other's first words, too."""
        for seconds in (0.5, 1.5, 2.5):
            one, two = self.near(2)
            found: Deferred[list[Any]] = Deferred()
            self.peers[two].look_around = lambda found=found: found  # type: ignore[method-assign]
            self.world.at(self.world.now + seconds, lambda one=one, found=found: found.callback([one.address]))
            for node in (one, two):
                node.join_network()
            self.check_company([one, two], 5)

    def test_two_pairs(self) -> None:
        """Of four that begin together two may find each other, and so may the other two: all meet nevertheless."""
        nodes = self.near(4)
        pairs = nodes[:2], nodes[2:]
        for one, other in pairs:
            self.peers[one].near, self.peers[other].near = [other.address], [one.address]
        for node in nodes:
            node.join_network()
        self.world.run(2)
        self.assertEqual({len(node.nodes_in_network) for node in nodes}, {2})
        for node in nodes:
            self.peers[node].near = [other.address for other in nodes if other is not node]
        self.check_company(nodes, 2 * AGAIN)
        for node in nodes:
            self.assertEqual(self.peers[node].core.detection.genesis, [USUAL])

    def test_loses_company(self) -> None:
        """A peer that has lost all others, after however long, looks for new ones as soon as one that has begun."""
        one, two, later = *self.near(2), self.node(genesis=True)
        one.join_network()
        two.join_network()
        self.world.run(2000)
        self.peers[two].kill()
        self.world.run_until(lambda: not one.has_company, 60)
        later.startService()
        self.peers[one].near = [later.address]
        self.assertTrue(self.world.run_until(lambda: one.has_company, 2 * AGAIN))

    def test_waiting_for_another(self) -> None:
        """Somebody near is still waiting for a genesis that is not there: the two are one network meanwhile."""
        waits, one = self.near(2)
        waits.join_network("10.9.9.9")
        joined = one.join_network()
        self.world.run(GRACE + 1)
        self.successResultOf(joined)
        self.check_company([waits, one], 2)

    def test_refused(self) -> None:
        """Who is not let in has made a mistake: it begins no network, and joins once it is let in."""
        genesis, one = self.usual(genesis=True), self.near(1)[0]
        self.peers[genesis].admit(Access(keys=(derive_key(b"secret", "sim"),)))
        genesis.startService()
        joined = one.join_network()
        self.world.run(20)
        self.assertNoResult(joined)
        self.assertTrue(one.is_refused)
        self.assertEqual(self.said, [])
        self.peers[genesis].admit(Access())
        self.world.run(10)
        self.successResultOf(joined)


class InvitationTests(SearchCase):
    """`Node.invite`."""

    def test_joins(self) -> None:
        """Another node joins by the line; a damaged, an old, and an odd one are refused."""
        one, two = self.near(1)[0], self.near(1)[0]
        one.join_network()
        self.world.run(1)
        line = one.invite(1)
        self.assertRaises(BadAddress, two.join_network, line[:-2])
        self.assertRaises(ValueError, one.invite, -1)
        joined = two.join_network(line)
        self.world.run(5)
        self.successResultOf(joined)
        self.assertTrue(one.has_company)
        old = Invitation([one.address], last_day=1).line()
        self.assertIn("too old", str(self.assertRaises(BadAddress, two.join_network, old)))


class KnownTests(SearchCase):
    """A peer that has been in a network before."""

    def test_all_away(self) -> None:
        """It waits a moment for those that it knows, goes on alone, and meets them when they are back."""
        one, two = self.near(2)
        for node in (one, two):
            self.peers[node].near = []
        two.join_network()
        self.world.run(1)
        one.join_network(*two.address)
        self.world.run(3)
        for node in (one, two):
            self.peers[node].kill()
        self.said.clear()
        self.peers[one].load()
        again = Node(self.world, shell=lambda reactor, settings: self.peers[one], config=self.world.config)
        again.startService()
        joined = again.join_network()
        self.world.run(GRACE - 1)
        self.assertNoResult(joined)
        self.world.run(2)
        self.successResultOf(joined)
        self.assertIn("The only peer known is away", self.said[0])
        self.peers[two].restart()
        self.world.run(40)
        self.assertTrue(again.has_company)

    def test_all_departed(self) -> None:
        """A peer whose only friend has left, or is known to have failed, goes on, and does not begin the network."""
        for departs in (SimPeer.kill, SimPeer.leave):
            one, two = self.near(2)
            two.join_network()
            one.join_network()
            self.check_company([one, two], 15)
            for node in (one, two):
                self.peers[node].near = []
            departs(self.peers[two])
            self.assertTrue(self.world.run_until(lambda one=one: not self.peers[one].core.membership.living, 60))
            self.peers[one].kill()
            self.said.clear()
            self.peers[one].load()
            again = Node(self.world, shell=lambda reactor, settings, one=one: self.peers[one], config=self.world.config)
            again.startService()
            again.join_network()
            self.world.run(GRACE + 1)
            self.assertEqual({*self.said}, {"The only peer known is away. This one goes on alone until they meet."})
            self.peers[one].kill()
