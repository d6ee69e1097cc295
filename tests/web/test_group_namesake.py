"""`p2p group join` accepts the invitation to a private group on a peer that is in a public one of that name."""

from pathlib import Path

from twisted.internet.defer import Deferred

from tests.net.machines import MachinesCase
from twisted_p2p import JoinError, MembershipError
from twisted_p2p.web.group_keeper import RETRY_INTERVAL, GroupKeeper
from twisted_p2p.web.monitor.groups import group_nodes
from twisted_p2p.web.monitor.overview import NodeOverview


class PublicNamesakeTests(MachinesCase):
    def setUp(self):
        super().setUp()
        machine = self.machine()
        self.ann = self.start(machine, genesis=True, data_dir=self.folder())
        self.bob = self.start(machine, data_dir=self.folder())
        self.assertTrue(self.join(self.bob, *self.ann.address, seconds=2))
        founder = self.open_private()
        self.line = founder.invite(name="bob")
        self.stop(founder)
        self.net.run(3)
        self.keeper = GroupKeeper(NodeOverview(self.bob, machine.seconds, Path(self.bob.data_dir)), {})
        self.addCleanup(self.net.run, 5)
        self.addCleanup(self.bob.stopService)
        self.addCleanup(self.keeper.stop)

    def open_private(self):
        (group := self.ann.group("staff", private=True)).startService()
        self.assertTrue(self.join(group, seconds=5))
        return group

    def request(self, name, line=None, ephemeral=False):
        joined = Deferred.fromCoroutine(self.keeper.join(name, False, ephemeral, line, 4))
        self.net.run(12)
        return joined

    @property
    def group(self):
        return group_nodes(self.bob)["staff"]

    def create_namesake(self):
        self.assertIn("staff:public", self.failureResultOf(self.request("staff"), JoinError).getErrorMessage())
        self.successResultOf(self.request("staff:public"))
        self.group.dictionary("pay")["account"] = "public"
        self.net.run(2)

    def test_public_data_is_kept_apart_from_the_private_group(self):
        self.create_namesake()
        founder = self.open_private()
        self.successResultOf(self.request("staff", self.line))
        self.assertEqual((self.group.info.private, self.group.info.members), (True, 2))
        copies = [each.dictionary("pay") for each in (founder, self.group)]
        self.net.run(5)
        self.assertEqual([*map(dict, copies)], [{}, {}])
        self.assertTrue(Path(self.bob.data_dir, "groups/staff.public-1/messages.sqlite").exists())

    def test_failed_invitation_returns_the_peer_to_its_public_group(self):
        self.create_namesake()
        self.failureResultOf(self.request("staff", self.line), JoinError)
        self.net.run(RETRY_INTERVAL + 2)
        self.assertEqual((self.group.info.private, self.group.dictionary("pay")["account"]), (False, "public"))

    def test_ephemeral_namesake_is_left(self):
        self.successResultOf(self.request("staff:public", ephemeral=True))
        self.open_private()
        self.successResultOf(self.request("staff", self.line))
        self.assertTrue(self.group.info.private)

    def test_public_group_is_not_made_private_without_an_invitation(self):
        self.create_namesake()
        self.failureResultOf(Deferred.fromCoroutine(self.keeper.join("staff", True, False, None, 4)), MembershipError)
