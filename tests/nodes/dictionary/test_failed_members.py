"""`when_complete` accounts for the members that fail while it waits."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.queries import directory_of
from twisted_p2p.testing import MemoryNetwork


class FailedMemberTests(SynchronousTestCase):
    def test_members_that_fail_before_any_round_are_listed_as_skipped(self):
        network = MemoryNetwork(latency=(0.002, 0.06))
        reader, *others = [network.node() for _ in range(3)]
        network.settle()
        network.kill(reader)
        network.result(others[0].dictionary("d").set("key", 1))
        reader = network.restart(reader)
        network.partition([reader], others)
        network.advance(2)
        copy = reader.dictionary("d")
        for call in [copy.when_complete(60), reader.when_caught_up(60)]:
            network.result(call, 60)
        members = {each.peer for each in others}
        self.assertEqual((dict(copy), {*copy.skipped}, {*reader.catch_up_skipped}), ({}, members, members))

    def test_round_is_repeated_if_the_only_holder_returns_soon_after_it_was_declared_failed(self):
        network = MemoryNetwork()
        writer = network.node()
        network.result(writer.dictionary("d").set("key", 1))
        network.advance(1)
        reader = network.node()
        network.settle()
        network.partition([reader], [writer])
        copy = reader.dictionary("d")
        call = copy.when_complete(60)
        self.assertTrue(network.world.run_until(lambda: directory_of(reader.shell.core).has_failed(writer.peer), 50))
        network.advance(2)
        network.heal()
        network.result(call, 60)
        self.assertEqual((dict(copy), {*copy.skipped}), ({"key": 1}, set()))
