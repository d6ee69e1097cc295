"""Tests that an invitation takes a `Node` from a public group to the private one of the same name."""

import attrs
from twisted.internet.defer import CancelledError

from tests.logs import logged, texts
from tests.nodes.groups.test_namesakes import NamesakeCase
from twisted_p2p import BadAddress, Gap, JoinError, NotRunning
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.nodes.node import internals_of


class ReplacementCase(NamesakeCase):
    """Bob and Cat are in a public group, which Cat has created while Ann, the private one's founder, was away."""

    options: dict[str, bool] = {}  # noqa: RUF012

    def setUp(self) -> None:
        super().setUp()
        founder = self.join(self.ann, private=True)
        self.line = founder.invite(name="bob")
        self.leave(founder)
        self.outsider = self.join(self.cat, "video:public", **self.options)
        self.group = self.join(self.bob, **self.options)

    def send(self, group, value) -> None:
        group.broadcast(value)
        self.network.advance(3)

    def switch(self) -> None:
        self.founder = self.join(self.ann)
        self.network.result(self.group.join_network(self.line))

    def stored(self) -> list[str]:
        return sorted(self.network._peers[self.bob].groups)


class CommonTests:
    def test_callbacks_and_validators_pass_to_the_private_group(self):
        subscribed = []
        self.group.subscribe(">", lambda message: subscribed.append(message.value))
        self.group.on_direct(lambda request: request.value + 1)
        self.group.validate(lambda message: message.value != "invalid")
        self.send(self.outsider, "before")
        self.switch()
        for group, value in (self.founder, "private"), (self.outsider, "after"), (self.group, "reply"):
            self.send(group, value)
        self.assertEqual((self.received[self.group], subscribed), (["before", "private"],) * 2)
        self.assertEqual((self.received[self.founder], self.received[self.outsider]), (["reply"], []))
        self.assertEqual(self.network.result(self.founder.ask(self.bob.id, 1)), 2)
        self.assertRaises(ValueError, self.group.broadcast, "invalid")
        self.assertIs(self.bob.group("video"), self.group)
        self.assertEqual((self.group.info.private, self.group.info.ephemeral), (True, False))

    def test_failed_join_returns_to_the_public_group(self):
        subscribed = []
        self.group.subscribe(">", lambda message: subscribed.append(message.value))
        for number in range(2):
            self.assertIn("Could not join", self.join_error(self.group, self.line))
            self.network.advance(5)
            self.send(self.outsider, number)
        self.assertEqual((self.received[self.group], subscribed), ([0, 1], [0, 1]))
        self.assertEqual((self.group.info.private, self.group.info.members, self.stored()), (False, 2, ["video"]))
        self.assertEqual(self.group.info.ephemeral, bool(self.options))
        self.switch()
        self.assertEqual((self.group.info.private, self.group.info.members), (True, 2))

    def test_invitation_to_the_public_group_replaces_nothing(self):
        stopped = self.group.when_stopped()
        self.network.result(self.group.join_network(self.outsider.invite()))
        self.assertFalse(stopped.called)

    def test_unread_public_messages_are_not_read_as_private_ones(self):
        gaps = list[Gap]()
        kinds = {}, {"resume": False}, {"after": 0}, {"latest": True}
        subscriptions = [self.group.subscribe(">", on_gap=gaps.append, timeout=1, **kind) for kind in kinds]
        self.send(self.outsider, "public")
        self.switch()
        self.send(self.founder, "private")

        async def read(subscription):
            return [message.value async for message in subscription]

        self.assertEqual([self.network.result(read(each)) for each in subscriptions], [["private"]] * 4)
        self.assertIn(self.cat.id, [gap.origin for gap in gaps])


class EphemeralTests(CommonTests, ReplacementCase):
    options = {"ephemeral": True}  # noqa: RUF012


class StoredTests(CommonTests, ReplacementCase):
    def test_public_data_is_kept_apart(self) -> None:
        old = self.group.dictionary("pay")
        old["account"] = "public"
        self.network.advance(3)
        events = logged(self)
        self.switch()
        self.assertRaises(NotRunning, old.__setitem__, "late", 1)
        copies = [each.dictionary("pay") for each in (self.founder, self.group, self.outsider)]
        copies[1]["salary"] = "private"
        self.network.advance(40)
        self.assertEqual([*map(dict, copies)], [{"salary": "private"}] * 2 + [{"account": "public"}])
        self.assertEqual(self.stored(), ["video", "video.public-1"])
        self.assertIn("groups/video.public-1", "".join(texts(events)))

    def test_broadcast_during_a_failed_join_is_kept_and_stays_private(self) -> None:
        joining = self.group.join_network(self.line)
        self.network.advance(5)
        self.send(self.group, "secret")
        self.assertRaises(JoinError, self.network.result, joining)
        self.network.advance(10)
        self.assertEqual((self.received[self.outsider], self.stored()), ([], ["video", "video.private-1"]))

    def test_cancelled_join_returns_to_the_public_group(self) -> None:
        for delay in 0, 5:
            joining = self.group.join_network(self.line)
            self.network.advance(delay)
            joining.cancel()
            self.assertRaises(CancelledError, self.network.result, joining)
            self.network.advance(5)
            self.assertEqual((self.group.info.private, self.group.info.members, self.stored()), (False, 2, ["video"]))

    def test_stop_during_the_join_restores_the_data_and_is_final(self) -> None:
        for delay in 0, 5:
            joining = self.group.join_network(self.line)
            self.network.advance(delay)
            self.leave(self.group)
            self.assertRaises(NotRunning, self.network.result, joining)
            self.assertEqual((self.bob.groups, self.stored()), ([], ["video"]))
            self.group = self.join(self.bob)
            self.assertEqual((self.group.info.private, self.group.info.members), (False, 2))

    def test_callback_of_a_subscription_can_use_the_invitation(self) -> None:
        seen = []

        async def on_message(message) -> None:
            seen.append(message.value)
            if message.value == self.line:
                await self.group.join_network(message.value)

        self.group.subscribe(">", on_message)
        founder = self.join(self.ann)
        self.send(self.outsider, self.line)
        self.network.advance(15)
        self.send(founder, "private")
        self.assertEqual(seen, [self.line, "private"])

    def test_expired_invitation_does_not_stop_the_public_group(self) -> None:
        expired = attrs.evolve(read_invitation(self.line), last_day=1).line()
        stopped = self.group.when_stopped()
        self.assertRaises(BadAddress, self.group.join_network, expired)
        self.assertFalse(stopped.called)

    def test_data_under_a_name_that_is_marked_as_private_is_not_taken_for_public(self) -> None:
        self.group.joiner.mark_private()
        self.assertIn("must not mix", str(self.assertRaises(JoinError, self.group.join_network, self.line)))

    def test_data_of_a_private_group_without_its_list_and_marker_is_not_taken_for_public(self) -> None:
        self.switch()
        self.leave(self.group, self.founder, self.outsider)
        disk = self.disk_of(self.bob)
        disk.roster = Roster(disk.peer, disk.verifier)
        del self.network._peers[self.cat].groups["video"]
        line = self.join(self.cat, private=True).invite(name="bob")
        group = self.open(self.move(self.bob))
        self.assertIn("must not mix", str(self.assertRaises(JoinError, group.join_network, line)))

    def test_callbacks_of_the_library_end_with_their_run(self) -> None:
        callbacks = internals_of(self.group).callbacks
        internals_of(self.group).watch(Gap, print)
        self.group.dictionary("pay")
        self.switch()
        self.assertEqual([kind.__name__ for kind, each in callbacks._by_kind.items() if each], ["Message"])

    def test_group_that_another_caller_has_opened_meanwhile_is_not_moved(self) -> None:
        self.group.when_stopped().addCallback(lambda _: self.open(self.bob))
        self.assertIn("opened again", self.join_error(self.group, self.line))
        self.assertEqual(self.stored(), ["video"])
