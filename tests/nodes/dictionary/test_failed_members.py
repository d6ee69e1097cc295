"""A call that waits for its first link accounts for the members that fail meanwhile."""

from twisted.trial.unittest import SynchronousTestCase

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
