"""`Node.when_caught_up` with a long history."""

from tests.nodes.log.test_caught_up import MANY, SLOW, CatchingUpCase


class CatchingUpTests(CatchingUpCase):
    """A new or returning peer that needs earlier messages."""

    def test_newcomer_has_all_history_when_caught_up_but_not_when_ready(self) -> None:
        one = self.node(config=SLOW, genesis=True)
        two = self.node(config=SLOW, join=[one.address])
        for node in (one, two):
            node.startService()
        self.world.run(3)
        self.broadcast_many(one)
        node, received = self.newcomer(one, two)
        ready, caught_up = node.when_ready(), node.when_caught_up(None)
        node.startService()
        self.assertTrue(self.world.run_until(lambda: ready.called, 60))
        self.assertLess(len(received), MANY)
        self.assertNoResult(caught_up)
        # New broadcasts do not count, or the node might never catch up.
        self.assertTrue(self.world.run_until(lambda: one.broadcast("more") and caught_up.called, 60))
        self.successResultOf(caught_up)
        self.assertEqual([each for each in received if each != "more"], [*range(MANY)])
        again = node.when_caught_up()
        self.world.run(0.2)
        self.successResultOf(again)
