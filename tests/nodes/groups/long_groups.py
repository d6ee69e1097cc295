"""The tests of `test_groups.py` that take too long for the unit suite."""

from tests.nodes.groups.test_groups import GroupTestCase, PrivateGroupCase
from twisted_p2p.core.overlay.relay_server import MAX_CIRCUITS_PER_PEER
from twisted_p2p.core.queries import relay_circuit_count
from twisted_p2p.sim.nat_routers import NatPortPolicy
from twisted_p2p.testing import MemoryNetwork


class GroupTests(GroupTestCase):
    def test_creators_on_both_sides_of_a_partition_merge(self) -> None:
        self.network.partition([self.ann], [self.bob, self.cat])
        self.network.advance(40)
        left, right = self.join(self.ann), self.join(self.bob)
        left.broadcast("left")
        right.broadcast("right")
        self.network.heal()
        self.network.settle()
        self.assertEqual((self.received[left], self.received[right]), (["right"], ["left"]))

    def test_ephemeral_sender_that_rejoins_every_two_seconds_is_received(self) -> None:
        viewer, joins = self.join(self.ann, ephemeral=True), 105
        for number in range(joins):
            sender = self.join(self.bob, ephemeral=True)
            sender.broadcast(number)
            self.network.advance(0.3)
            self.network.result(sender.stopService())
        self.assertEqual(self.received[viewer], [*range(joins)])

    def test_relayed_trunks_have_their_own_circuit_budget(self) -> None:
        network = self.network = MemoryNetwork()
        network.world.at_home, network.world.routers.usual = 1.0, NatPortPolicy.DRAWS
        relay, *nodes = (network.node() for _ in range(9))
        network.advance(30)
        groups = [self.join(node) for node in nodes]
        groups[0].broadcast("hello")
        network.settle()
        self.assertEqual([self.received[group] for group in groups[1:]], [["hello"]] * 7)
        self.assertGreater(relay_circuit_count(relay.shell.core), len(nodes) * MAX_CIRCUITS_PER_PEER // 2)


class LongGroupTests(GroupTestCase):
    def test_members_that_lose_their_trunk_report_the_split_and_recover(self) -> None:
        """Both stay alive in the main network, through a peer that is not in the group."""
        groups = [self.join(self.bob), self.join(self.cat)]
        self.cut(self.bob, self.cat)
        groups[0].broadcast("meanwhile")
        self.network.advance(120)
        self.assertEqual([[*group.info.unreachable] for group in groups], [[self.cat.id], [self.bob.id]])
        self.network.heal()
        self.network.advance(90)
        self.assertEqual([(group.info.members, group.info.unreachable) for group in groups], [(2, {})] * 2)
        self.assertEqual(self.received[groups[1]], ["meanwhile"])

    def test_members_without_a_trunk_stay_connected_through_a_third(self) -> None:
        groups = [self.join(node) for node in (self.ann, self.bob, self.cat)]
        self.cut(self.bob, self.cat)
        for _ in range(20):
            self.network.advance(10)
            self.assertEqual([(group.info.members, group.info.unreachable) for group in groups], [(3, {})] * 3)

    def test_slow_viewer_of_an_ephemeral_group_keeps_getting_frames(self) -> None:
        camera, viewer = (self.join(node, ephemeral=True) for node in (self.ann, self.bob))
        self.network.world.bandwidth, counts = 200_000, []
        for _ in range(8):
            for _ in range(100):
                camera.broadcast("x" * 20_000)
                self.network.advance(0.04)
            counts.append(len(self.received[viewer]))
        self.assertEqual(counts, sorted(set(counts)), "no frame has arrived for 4 s")

    def test_saturated_group_delays_a_quiet_one_briefly(self) -> None:
        self.network.world.bandwidth = 1_000_000
        video, chat = self.join(self.ann), self.join(self.ann, "chat")
        viewer, reader = self.join(self.bob), self.join(self.bob, "chat")
        video.broadcast_all(["x" * 50_000] * 200)
        for number in range(5):
            chat.broadcast(number)
            self.network.advance(1)
            self.assertEqual(self.received[reader][-1:], [number])
        self.assertLess(len(self.received[viewer]), 200)
        self.network.settle()
        self.assertEqual(len(self.received[viewer]), 200)


class PrivateGroupTests(PrivateGroupCase):
    def test_member_that_is_expelled_just_after_its_crash_is_soon_unlisted(self) -> None:
        """Failure detection ignores expelled peers, and no link remains whose closing would remove it."""
        self.join(self.cat, "staff", self.founder.invite(name="cat"))
        self.network.advance(5)
        self.network.kill(self.cat)
        self.network.advance(0.5)
        self.assertEqual(self.founder.info.members, 3)
        self.founder.expel("cat")
        self.network.advance(20)
        self.assertEqual([self.founder.info.members, self.member.info.members], [2, 2])

    def test_groups_created_apart_do_not_merge(self) -> None:
        self.network.partition([self.ann, self.bob], [self.cat])
        self.network.advance(40)
        private, public = self.join(self.ann, private=True), self.join(self.cat)
        for group in (private, public):
            group.broadcast("hello")
        self.network.heal()
        self.network.advance(120)
        self.assertEqual((self.received[private], self.received[public]), ([], []))
        self.assertIn("refuses to merge", private.info.unreachable[self.cat.id])
