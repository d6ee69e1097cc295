"""Tests for the settings of a group, for the record that its name is private, and for when it cannot be opened."""

from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import LAN, NotRunning, P2PError
from twisted_p2p.errors import DataDirError
from twisted_p2p.nodes.groups.namesakes import PrivateMarker
from twisted_p2p.nodes.groups.options import GroupOptions
from twisted_p2p.settings import Settings
from twisted_p2p.testing import MemoryNetwork


class SettingsTests(SynchronousTestCase):
    def setUp(self):
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir(parents=True)
        self.main = Settings(data_dir=str(self.folder), about={"role": "main"}, synchronous="FULL")

    def test_group_inherits_the_settings_of_its_peer_unless_it_has_its_own(self):
        inherited = GroupOptions("video").settings(self.main)
        own = GroupOptions("video", about={}, synchronous="OFF").settings(self.main)
        found = [(dict(each["about"]), each["synchronous"]) for each in (inherited, own)]
        self.assertEqual(found, [({"role": "main"}, "FULL"), ({}, "OFF")])
        self.assertEqual(Path(inherited["data_dir"]), self.folder / "groups" / "video")

    def test_ephemeral_group_stores_nothing_and_keeps_stricter_limits(self):
        config = attrs.evolve(LAN, retention_age=1.0, sync_interval=99.0)
        found = GroupOptions("video", ephemeral=True, config=config).settings(self.main)
        self.assertEqual(
            (found["data_dir"], found["config"].retention_age, found["config"].sync_interval), (None, 1, 99)
        )

    def test_marked_name_cannot_be_ephemeral_until_the_user_deletes_the_marker(self):
        options = GroupOptions("video", ephemeral=True)
        marker = PrivateMarker(options.private_marker(self.main))
        marker.create()
        self.assertTrue(PrivateMarker(marker.path).exists())
        self.assertRaises(ValueError, options.settings, self.main)
        marker.path.unlink()
        self.assertEqual((marker.exists(), options.settings(self.main)["data_dir"]), (False, None))

    def test_name_is_marked_in_memory_if_the_marker_cannot_be_written(self):
        (self.folder / "file").touch()
        marker = PrivateMarker(self.folder / "file" / "video")
        self.assertRaises(DataDirError, marker.create)
        self.assertTrue(marker.exists())

    def test_peer_with_a_sampled_directory_has_no_groups_even_with_their_own_config(self):
        main = Settings(config=attrs.evolve(LAN, max_known=50))
        self.assertRaisesRegex(ValueError, "max_known", GroupOptions("video", config=LAN).settings, main)


class OpeningTests(SynchronousTestCase):
    def test_name_without_a_data_directory_stays_private_when_its_group_is_opened_again(self):
        network = MemoryNetwork()
        node = network.node()
        network.settle()
        group = node.group("staff")
        group.startService()
        group.joiner.mark_private()
        network.result(group.stopService())
        self.assertEqual((node.group("staff") is group, [each.private for each in node.groups]), (False, [True]))

    def test_group_cannot_be_opened_without_a_disk_while_it_is_leaving_or_after_the_peer_has_stopped(self):
        network = MemoryNetwork()
        node = network.node()
        network.settle()
        self.patch(node.shell, "has_disk", False)
        self.assertIn("needs a data_dir", str(self.assertRaises(ValueError, node.group, "staff", private=True)))
        node.group("video").joiner.close()
        self.assertIn("still leaving", str(self.assertRaises(P2PError, node.group, "video")))
        network.result(node.stopService())
        self.assertRaises(NotRunning, node.group, "other")
