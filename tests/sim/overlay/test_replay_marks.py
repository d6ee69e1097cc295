"""A message is marked `replayed` only if it was sent before the peer first started, whichever link it arrives on."""

import attrs
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.overlay.test_first_messages import NONE, SEEDS, Host
from twisted_p2p import LAN, Gap, History
from twisted_p2p.nodes.reader import including_earlier
from twisted_p2p.sim.world import World


def client(world, number, history=None, **options):
    return Host(world, number, history, genesis=False, join=SEEDS[:1], **options)


class RestartedHubTests(SynchronousTestCase):
    """A hub without a data directory restarts, and a new client joins it before the old client has reconnected."""

    def restart(self, history=NONE, config=None, before=lambda old: old.send("command")):
        self.world = world = World(1)
        first = Host(world, 0, config=config, join=[]).start()
        self.old = client(world, 1, config=config).start()
        world.run(1)
        before(self.old)
        first.peer.kill()
        first.process.end()
        world.run(4)
        self.hub, self.new = Host(world, 0, history, join=[]), client(world, 2)
        world.partition([self.old.peer], [self.hub.peer, self.new.peer])
        self.hub.peer.boot = 1
        self.hub.start()
        self.new.start()
        world.run(1)

    def merge(self):
        self.world.heal()
        self.old.send("later")
        self.assertTrue(self.world.run_until(lambda: "later" in self.new.seen and "later" in self.hub.seen, 90))

    def read(self, reader):
        batch = Deferred.fromCoroutine(reader.next_batch(0))
        self.world.run(0.1)
        return ["gap" if isinstance(item, Gap) else item.value for item in self.successResultOf(batch)]

    def test_old_command_is_marked_at_the_hub_and_behind_it(self):
        self.restart(history=None)
        self.merge()
        self.assertEqual([self.hub.seen, self.new.seen], [["~command", "later"]] * 2)

    def test_hub_without_history_forwards_the_old_command_but_does_not_deliver_it(self):
        self.restart()
        node, awaited, queued, durable = self.hub.node, [], [], []

        async def handle(message):
            awaited.append(message.value)

        node.on_message(handle)
        node.subscribe(">", lambda message: queued.append(message.value), on_gap=queued.append)
        node.subscribe(">", lambda message: durable.append(message.value), after=0, on_gap=durable.append)
        self.merge()
        self.assertEqual([self.hub.seen, awaited, queued, durable, self.read(node.messages(0))], [["later"]] * 5)
        self.assertEqual(self.new.seen, ["~command", "later"])

    def test_readers_for_archives_get_the_old_command(self):
        self.restart()
        self.merge()
        self.assertEqual(self.read(including_earlier(self.hub.node.messages(0))), ["command", "later"])
        self.assertEqual(len(self.read(self.hub.node.lines(0))), 2)

    def test_dictionary_of_a_hub_without_history_gets_the_old_write(self):
        self.restart(before=lambda old: (old.node.dictionary("gates").set("north", "open"), old.world.run(1)))
        gates = self.hub.node.dictionary("gates")
        self.merge()
        self.assertEqual(dict(gates), {"north": "open"})

    def test_old_command_stays_hidden_after_a_restart_until_the_program_wants_history(self):
        self.restart()
        self.merge()
        self.hub.reboot()
        self.assertEqual(self.read(self.hub.node.messages(0)), ["later"])
        self.hub.peer.history = None
        self.hub.reboot()
        self.assertEqual(self.read(self.hub.node.messages(0)), ["command", "later"])

    def test_messages_that_were_delivered_stay_readable_if_the_program_later_wants_no_history(self):
        self.restart(history=None)
        self.merge()
        self.hub.peer.history = NONE
        self.hub.reboot()
        self.assertEqual(self.read(self.hub.node.messages(0)), ["command", "later"])

    def test_newest_entry_stays_readable_too_if_it_is_marked(self):
        self.restart(history=None)
        self.world.heal()
        self.assertTrue(self.world.run_until(lambda: self.hub.seen, 90))
        self.hub.peer.history = NONE
        self.hub.reboot()
        self.assertEqual((self.hub.seen, self.read(self.hub.node.messages(0))), (["~command"], ["command"]))

    def test_expired_old_commands_are_no_gap_for_a_hub_without_history(self):
        self.restart(config=attrs.evolve(LAN, retention_count=3), before=lambda old: old.send(*"abcde"))
        self.merge()
        self.assertEqual([self.hub.seen, self.read(self.hub.node.messages(0))], [["later"]] * 2)
        self.assertEqual(self.read(including_earlier(self.hub.node.messages(0))), ["gap", "d", "e", "later"])

    def test_first_start_outlasts_a_restart_but_not_a_reboot(self):
        for boot, expected in (1, ["~command", "meanwhile", "later"]), (2, ["command", "meanwhile", "later"]):
            self.restart(history=None)
            self.old.send("meanwhile")
            self.hub.peer.boot = boot
            self.hub.reboot()
            self.merge()
            self.assertEqual(self.hub.seen, expected)


class LateHubTests(SynchronousTestCase):
    def test_messages_of_hosts_that_started_before_their_hub_are_not_marked(self):
        for seed in range(3):
            world = World(seed)
            ann, bob = (Host(world, number, join=SEEDS[:1]).start() for number in (1, 2))
            world.run(4)
            ann.send("from ann")
            bob.send("from bob")
            world.run(3)
            hub = Host(world, 0, join=[]).start()
            world.run_until(lambda ann=ann, bob=bob: ann.seen and bob.seen, 60)
            self.assertEqual([ann.seen, bob.seen], [["from bob"], ["from ann"]])
            self.assertEqual(sorted(hub.seen), ["~from ann", "~from bob"])


class RestartedLoneSenderTests(SynchronousTestCase):
    def test_genesis_that_declines_its_messages_does_not_make_it_send_them_again_as_new(self):
        world = World(1)
        first = Host(world, 0).start()
        first.send("first run")
        first.reboot()
        first.send("second run")
        second = Host(world, 1, NONE).start()
        world.run(2)
        first.send("later")
        self.assertEqual(second.seen, ["later"])

    def test_restart_counts_as_a_reboot_until_a_rebooted_sender_has_had_a_link(self):
        for has_linked, expected in (True, "~old"), (False, "old"):
            world = World(1)
            sender = Host(world, 0)
            sender.peer.boot = 1
            sender.start()
            sender.peer.boot = 2
            sender.reboot()
            if has_linked:
                visitor = client(world, 3).start()
                world.run(1)
                visitor.node.stopService()
                world.run(2)
            sender.send("old")
            sender.peer.kill()
            sender.process.end()
            world.run(5)
            others = [Host(world, number).start() for number in (1, 2)]
            world.run(20)
            sender.peer.load()
            sender.start()
            world.run_until(lambda others=others: all(each.seen for each in others), 60)
            self.assertEqual([each.seen for each in others], [[expected]] * 2)


class JoinerTests(SynchronousTestCase):
    """A peer joins by address, and requests history."""

    def setUp(self):
        self.world = World(1)
        self.hub = Host(self.world, 0, join=[]).start()

    def test_history_that_was_sent_while_it_waited_for_the_hub_is_not_marked(self):
        self.hub.send("before")
        joiner = client(self.world, 1, History())
        self.world.cut(self.hub.peer, joiner.peer)
        joiner.start()
        self.hub.send("after")
        self.world.heal()
        self.world.run(5)
        self.assertEqual(joiner.seen, ["~before", "after"])

    def test_message_just_before_the_call_to_join_is_marked_whatever_the_clocks_say(self):
        joiner = Host(self.world, 1, History(), genesis=False, join=[])
        joiner.peer.clock_error = -4_000.0
        joiner.start()
        self.world.run(3)
        self.hub.node.broadcast("before")
        joiner.node.join_network(SEEDS[:1])
        self.hub.send("after")
        self.world.run(2)
        self.assertEqual(joiner.seen, ["~before", "after"])


class QuickRestartTests(SynchronousTestCase):
    """A genesis without a data directory greets while alone, gets a client, and restarts within a minute."""

    def test_there_is_no_gap_and_the_client_stops_at_once(self):
        for is_graceful in True, False:
            world = World(1)
            first = Host(world, 0, join=[]).start()
            first.send("anyone there?")
            member = client(world, 1).start()
            first.send("welcome")
            if is_graceful:
                first.node.stopService()
                world.run(1)
            first.peer.kill()
            first.process.end()
            hub = Host(world, 0, join=[]).start()
            self.assertTrue(world.run_until(lambda hub=hub: hub.node.peers, 30))
            world.run(2)
            self.assertEqual(hub.seen, ["~welcome"])
            member.peer.leave(is_volatile=True)
            self.assertTrue(world.run_until(lambda member=member: member.peer.finished, 1))
            world.run(LAN.gap_patience + 2)
            self.assertEqual(hub.seen, ["~welcome"])
