"""Tests for the expiry and the capacity of the channel layer's queues and groups."""

import asyncio

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.contrib.fakes import in_loop, settled
from twisted_p2p.contrib import mailboxes
from twisted_p2p.contrib.mailboxes import Mailboxes


class Limits:
    expiry, group_expiry = 2.0, 100.0

    def get_capacity(self, channel: str) -> int:
        return 1


class MailboxTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.warnings = Clock(), []
        self.patch(mailboxes, "warn", lambda text, *values: self.warnings.append(text % values))
        self.mailboxes = Mailboxes(Limits(), self.clock.seconds)

    def take(self, channel: str) -> bytes:
        return self.assertRaises(StopIteration, self.mailboxes.take(channel).send, None).value

    def test_expired_message_frees_its_capacity_and_is_not_delivered(self) -> None:
        self.assertEqual([self.mailboxes.put("a", each) for each in (b"old", b"full")], [True, False])
        self.clock.advance(2)
        self.assertTrue(self.mailboxes.put("a", b"new"))
        self.assertEqual(self.take("a"), b"new")

    def test_borrowed_message_returns_to_the_front_unless_the_mailboxes_were_cleared(self) -> None:
        self.mailboxes.put("a", b"first")
        with self.mailboxes.borrow("a"):
            self.assertEqual(self.mailboxes.count("a"), 0)
            self.mailboxes.put("a", b"second")
        self.assertEqual(self.take("a"), b"first")
        with self.mailboxes.borrow("a") as queue:
            self.assertEqual([message for _, message in queue], [b"second"])
            self.mailboxes.clear()
        self.assertEqual(self.mailboxes.count("a"), 0)

    def test_message_waits_for_a_busy_consumer_for_up_to_an_hour(self) -> None:
        for seconds, count in (3_599, 1), (3_600, 0):
            self.mailboxes.clear()
            self.mailboxes.put("a!b", b"first")
            self.take("a!b")
            self.mailboxes.put("a!b", b"second")
            self.clock.advance(seconds)
            self.mailboxes.put("other", b"sweeps")
            self.assertEqual(self.mailboxes.count("a!b"), count)
        self.assertEqual(self.mailboxes._busy, {})

    @in_loop
    async def test_message_waits_for_a_consumer_whose_event_loop_is_blocked(self) -> None:
        taking = await settled(self.mailboxes.take("a!b"))
        self.mailboxes.put("a!b", b"first")
        self.clock.advance(10)
        self.assertEqual((await settled(taking)).result(), b"first")

    @in_loop
    async def test_messages_of_a_consumer_that_has_ended_expire_silently(self) -> None:
        taking = await settled(self.mailboxes.take("a!b"))
        self.mailboxes.put("a!b", b"first")
        taking.cancel()
        await settled(asyncio.sleep(0))
        self.clock.advance(2)
        self.assertEqual((self.mailboxes.count("a!b"), self.warnings), (0, []))

    def test_expiry_in_a_named_channel_is_logged(self) -> None:
        self.mailboxes.put("a", b"first")
        self.take("a")
        self.mailboxes.put("a", b"second")
        self.clock.advance(2)
        self.assertEqual((self.mailboxes.count("a"), len(self.warnings)), (0, 1))

    def test_adopted_message_expires_behind_a_newer_one(self) -> None:
        self.mailboxes.limits.get_capacity = lambda _: 2
        self.mailboxes.put("a", b"own")
        self.mailboxes.adopt("a", b"adopted", 1)
        self.clock.advance(1)
        with self.mailboxes.borrow("a") as queue:
            self.assertEqual(([message for _, message in queue], len(self.warnings)), ([b"own"], 1))

    def test_expired_message_is_not_borrowed(self) -> None:
        self.mailboxes.put("a", b"old")
        self.clock.advance(2)
        with self.mailboxes.borrow("a") as queue:
            self.assertFalse(queue)

    def test_membership_expires_after_the_latest_add(self) -> None:
        for channel in "a", "b":
            self.mailboxes.add("room", channel)
        self.clock.advance(99)
        self.mailboxes.add("room", "b")
        self.clock.advance(1)
        self.mailboxes.put_group("room", b"group")
        self.mailboxes.put("a", b"direct")
        self.assertEqual([self.take("a"), self.take("b")], [b"direct", b"group"])

    def test_discard_keeps_the_other_members(self) -> None:
        for channel in "a", "b":
            self.mailboxes.add("room", channel)
        self.mailboxes.discard("room", "a")
        self.mailboxes.put_group("room", b"group")
        self.assertEqual([self.mailboxes.put(each, b"") for each in "ab"], [True, False])

    def test_members_share_the_entry_of_a_message(self) -> None:
        for channel in "a", "b":
            self.mailboxes.add("room", channel)
        self.mailboxes.put_group("room", b"group")
        self.assertIs(self.mailboxes._queues["a"][0], self.mailboxes._queues["b"][0])

    def test_channel_is_freed_when_its_last_message_is_taken(self) -> None:
        self.mailboxes.put("a", b"only")
        self.assertEqual((self.take("a"), self.mailboxes._queues), (b"only", {}))

    def test_idle_groups_and_channels_are_freed(self) -> None:
        self.clock.advance(1_000)
        self.mailboxes.add("room", "a")
        self.mailboxes.put_group("room", b"unread")
        self.clock.advance(100)
        self.mailboxes.put_group("another", b"")
        self.assertEqual((self.mailboxes._groups, self.mailboxes._queues), ({}, {}))
