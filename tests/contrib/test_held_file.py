"""Held messages outlive their process, and still arrive at most once."""

import errno
from types import SimpleNamespace

from tests.contrib import test_channels
from tests.contrib.fakes import KEY, FakeSite, in_loop, settled
from tests.contrib.test_channels import LayerCase
from twisted_p2p import NoAnswer
from twisted_p2p.contrib import held_file, process_peer


class Killed(Exception):
    """Ends a call as a kill would."""


class TakeOverTests(LayerCase):
    def setUp(self):
        super().setUp()
        self.start_process()

    def start_process(self, **options):
        self.site = FakeSite()
        self.patch(process_peer, "_peers", {})
        self.layer = type(self.layer)(key=KEY, **options)

    def kill(self, layer=None):
        (layer or self.layer)._exchange().held._file._close()

    def restart(self, **options):
        self.kill()
        self.start_process(**options)

    async def send(self, *tasks):
        for task in tasks:
            await self.layer.send("jobs", {"task": task})

    async def received(self):
        tasks = []
        while (call := await settled(self.layer.receive("jobs"))).done():
            tasks.append(call.result()["task"])
        call.cancel()
        await settled(self.layer.new_channel())
        return tasks

    def files(self):
        return [*self.registry.glob("held.*")]

    @in_loop
    async def test_reader_gets_the_messages_of_a_killed_holder_once_and_in_order(self):
        await self.send(1, 2, 3)
        self.restart()
        self.assertEqual(await self.layer.receive("jobs"), {"task": 1})
        self.restart()
        self.assertEqual((await self.received(), self.files()), ([2, 3], []))

    @in_loop
    async def test_running_reader_takes_over_only_once_the_holder_has_ended(self):
        await self.send(1)
        holder = self.layer._exchange().held._file
        self.start_process()
        self.assertEqual(await self.received(), [])
        holder._close()
        self.site.periodic[0]()
        self.assertEqual(await self.received(), [1])

    @in_loop
    async def test_restarted_sender_holds_the_earlier_messages_before_its_own(self):
        await self.send(1)
        self.restart()
        await self.send(2)
        self.assertEqual(await self.received(), [1, 2])

    @in_loop
    async def test_message_that_a_reader_has_or_may_have_is_not_taken_over(self):
        for reply in "reader 2", NoAnswer():
            await self.send(1)
            self.site.reply = reply
            (await settled(self.send(2))).exception()
            self.restart()
            self.assertEqual(await self.received(), [])

    @in_loop
    async def test_holder_that_is_killed_while_a_send_looks_for_a_reader_loses_nothing(self):
        def kill(*_):
            self.kill()
            raise Killed

        await self.send(1, 2)
        self.site.ask_any = kill
        patch = self.patch(held_file.HeldFile, "restore", lambda *_: None)
        await self.assert_fails(Killed, self.send(3))
        patch.restore()
        self.start_process()
        self.assertEqual(await self.received(), [1, 2])

    @in_loop
    async def test_messages_of_several_holders_may_together_exceed_the_capacity(self):
        holders = []
        for tasks in (1, 2), (3, 4):
            self.start_process(capacity=2)
            await self.send(*tasks)
            holders.append(self.layer._exchange().held._file)
        for holder in holders:
            holder._close()
        self.start_process(capacity=2)
        await self.assert_fails(test_channels.ChannelFull, self.send(5))
        self.assertEqual(sorted(await self.received()), [1, 2, 3, 4])

    @in_loop
    async def test_flushed_and_expired_messages_are_not_taken_over(self):
        await self.send(1)
        await self.layer.flush()
        self.assertEqual(self.files(), [])
        await self.send(2)
        self.restart()
        later = held_file.time.time() + 61
        self.patch(held_file, "time", SimpleNamespace(time=lambda: later))
        self.assertEqual(await self.received(), [])

    @in_loop
    async def test_message_that_is_flushed_during_a_failed_hand_over_does_not_return_to_the_file(self):
        await self.send(1)
        file = self.layer._exchange().held._file
        batch = [*file._messages.values()]
        file.remove(batch)
        await self.layer.flush()
        file.restore(batch)
        self.assertEqual(self.files(), [])

    @in_loop
    async def test_holder_deletes_its_file_once_all_messages_have_expired(self):
        self.layer._exchange().mailboxes._seconds = lambda: self.now
        await self.send(1)
        self.now, later = 61, held_file.time.time() + 61
        self.patch(held_file, "time", SimpleNamespace(time=lambda: later))
        self.site.run(self.site.timers.pop()).result(0)
        self.assertEqual(self.files(), [])

    @in_loop
    async def test_file_is_encrypted_and_useless_for_another_prefix_or_boot(self):
        await self.send("a secret")
        [path] = self.files()
        self.assertNotIn(b"secret", path.read_bytes())
        self.restart(prefix="other")
        self.assertEqual(await self.received(), [])
        self.patch(held_file.machine, "boot_id", lambda: "another boot")
        self.restart()
        self.assertEqual((await self.received(), self.files()), ([], [path]))

    @in_loop
    async def test_failed_hand_overs_do_not_grow_the_file_without_bound(self):
        self.patch(held_file, "SLACK_BYTES", 0)
        await self.send(*range(100))
        self.assertLess(self.files()[0].stat().st_size, 10_000)
        self.restart()
        self.assertEqual(await self.received(), [*range(100)])

    @in_loop
    async def test_message_is_held_in_memory_if_the_disk_is_full(self):
        def fail(*_):
            raise OSError(errno.ENOSPC, "No space left on device")

        self.patch(held_file.disk, "write_at", fail)
        await self.send(1)
        self.assertIn("Cannot store the held messages", self.warnings[0])
        self.assertEqual((self.files(), await self.received()), ([], [1]))
