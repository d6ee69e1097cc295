"""Tests the shell of a group, whose links are channels of the main peer's connections, on an in-memory reactor."""

from tests.net.machines import MachinesCase
from twisted_p2p import DataDirError
from twisted_p2p.net.groups import create_storage
from twisted_p2p.settings import Settings
from twisted_p2p.system import machine


class GroupCase(MachinesCase):
    plaintext = True

    def setUp(self):
        super().setUp()
        self.limit_raises = []
        self.patch(machine, "raise_open_files_limit", lambda: self.limit_raises.append(True))


class GroupServiceTests(GroupCase):
    def setUp(self):
        super().setUp()
        self.ann = self.start(self.machine(), lan=True, genesis=True)
        self.bob = self.start(self.machine(), lan=True)
        self.assertTrue(self.join(self.bob, *self.ann.address, seconds=1))

    def enter(self, node, name="video"):
        group = node.group(name)
        self.received[group] = received = []
        group.on_message(lambda message: received.append(message.value))
        group.startService()
        self.assertTrue(self.join(group, seconds=3))
        return group

    def open_wires(self):
        return [wire for wire in self.net.wires if not any(wire.lost)]

    def test_groups_share_one_connection_and_keep_their_messages_apart(self):
        video, audio = ([self.enter(node, name) for node in (self.ann, self.bob)] for name in ("video", "audio"))
        self.assert_delivers(*video, seconds=1)
        self.assert_delivers(*reversed(audio), seconds=1)
        self.assertEqual(
            [len(self.received[node]) for node in (*video, *audio, self.ann, self.bob)], [0, 1, 1, 0, 0, 0]
        )
        self.assertEqual((video[0].peer, len(self.open_wires())), (self.ann.peer, 2))

    def test_group_that_was_left_accepts_no_links_and_can_be_joined_again(self):
        first, second = self.enter(self.ann), self.enter(self.bob)
        port = second.shell.connections.port
        self.stop(second)
        self.net.run(1)
        self.assertEqual((port.accept, first.shell.connections.links), (None, {}))
        self.assert_delivers(first, self.enter(self.bob), seconds=1)

    def test_group_recovers_from_the_loss_of_its_connection(self):
        first, second = self.enter(self.ann), self.enter(self.bob)
        self.open_wires()[-1].transports[0].abortConnection()
        self.net.settle()
        self.assert_delivers(first, second, seconds=10)

    def test_connection_that_is_congested_when_it_becomes_a_trunk_holds_back_large_messages_until_it_drains(self):
        first, connect = self.enter(self.ann), self.net.connect

        def connect_congested():
            known = [*self.net.wires]
            connect()
            for wire in self.net.wires:
                if wire not in known:
                    wire.protocols[1].pauseProducing()

        self.net.connect = connect_congested
        second = self.enter(self.bob)
        first.broadcast("x" * 100_000)
        self.net.run(1)
        self.assertEqual(len(self.received[second]), 0)
        self.open_wires()[-1].protocols[1].resumeProducing()
        self.net.run(1)
        self.assertEqual(len(self.received[second]), 1)

    def test_paused_link_holds_back_only_its_own_group(self):
        video, audio = ([self.enter(node, name) for node in (self.ann, self.bob)] for name in ("video", "audio"))
        [link] = video[1].shell.connections.links.values()
        link.pause_reading(2)
        video[0].broadcast("late")
        self.assert_delivers(*audio, seconds=1)
        self.assertEqual(self.received[video[1]], [])
        self.net.run(1.5)
        self.assertEqual(self.received[video[1]], ["late"])


class GroupStorageTests(GroupCase):
    def test_group_raises_the_limit_on_open_files(self):
        node = self.start(self.machine(), genesis=True)
        self.limit_raises.clear()
        node.group("video")
        self.assertTrue(self.limit_raises)

    def test_group_that_never_started_releases_its_data_directory(self):
        node = self.start(self.machine(), genesis=True, data_dir=self.folder())
        shell = node.group("video").shell
        self.assertRaises(DataDirError, self.net.service, data_dir=shell.settings.data_dir)
        self.successResultOf(shell.leave())
        self.stop(self.start(self.machine(), data_dir=shell.settings.data_dir))

    def test_storage_is_created_only_if_it_is_missing_and_is_left_unlocked(self):
        folder = self.folder()
        create_storage(Settings(data_dir=folder))
        self.assertTrue(any(folder.glob("*.sqlite")))
        self.start(self.machine(), data_dir=folder)
        create_storage(Settings(data_dir=folder))  # opening the locked directory would raise
