"""Tests that a group's creator remains a member through restarts."""

from tests.nodes.groups.test_groups import GroupTestCase


class CreatorTests(GroupTestCase):
    def test_creator_whose_log_is_from_an_earlier_run_catches_up(self) -> None:
        """That run leaves the group's core with an unconfirmed clock until its first link."""
        self.open(self.ann)
        self.network.advance(1)
        ann = self.restart(self.ann)
        self.join(ann)
        self.network.kill(ann)
        self.join(self.bob)
        self.join(self.cat).broadcast("missed")
        self.network.advance(60)
        ann = self.network.restart(ann)
        self.network.advance(10)  # ann now joins through bob, instead of creating the group again
        group = self.join(ann)
        self.network.settle()
        self.assertEqual(self.received[group], ["missed"])
