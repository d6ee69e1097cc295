"""With `autojoin=False`, a group gets its validators before its first link."""

from tests.logs import logged, texts
from tests.nodes.groups.test_groups import GroupTestCase


def is_positive(message):
    return message.value > 0


class AutojoinTests(GroupTestCase):
    """Bob has been a member. While he was away, Ann has broadcast an invalid payment."""

    def setUp(self):
        super().setUp()
        self.sender = self.join(self.ann)
        self.join(self.bob)
        self.network.kill(self.bob)
        self.sender.broadcast(5)
        self.network.advance(0.1)
        self.sender.broadcast(-5)
        self.bob, self.events = self.network.restart(self.bob), logged(self)

    def warnings(self):
        return [text for text in texts(self.events) if "autojoin=False" in text]

    def test_former_member_links_only_after_join_network_and_validates_its_backlog(self):
        group = self.open(self.bob, autojoin=False)
        self.network.advance(20)
        self.assertEqual((self.received[group], group.connections, group.info.state), ([], [], "open"))
        group.validate(is_positive)
        self.network.result(group.join_network(), 5)
        self.network.advance(5)
        self.assertEqual((self.received[group], len(group.bans), self.warnings()), ([5], 1, []))

    def test_broadcast_before_the_join_arrives_after_it(self):
        group = self.open(self.bob, autojoin=False)
        group.broadcast("early")
        self.network.advance(5)
        self.assertEqual(self.received[self.sender], [])
        self.network.result(group.join_network(), 5)
        self.network.advance(5)
        self.assertEqual(self.received[self.sender], ["early"])

    def test_former_member_links_at_once_by_default_and_a_late_validator_causes_a_warning(self):
        group = self.open(self.bob)
        group.validate(lambda message: True)
        self.network.advance(10)
        self.assertEqual((self.received[group], self.warnings()), ([5, -5], []))
        group.validate(is_positive)
        [warning] = self.warnings()
        self.assertIn("group video", warning)

    def test_late_validator_of_the_main_network_causes_no_such_warning(self):
        self.ann.broadcast(1)
        self.network.advance(1)
        self.cat.validate(is_positive)
        self.assertEqual(self.warnings(), [])

    def test_option_must_be_a_boolean_and_the_name_alone_returns_the_open_group(self):
        self.assertRaisesRegex(TypeError, "autojoin", self.bob.group, "video", autojoin=[])
        self.assertIs(self.open(self.bob, autojoin=False), self.bob.group("video"))
