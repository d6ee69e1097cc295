"""Queued broadcasts and the spool: kills, rejections, a full disk, restores and power failures."""

import contextlib
import errno
import json
import mmap
import shutil
import sqlite3
from pathlib import Path
from types import SimpleNamespace
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from tests.net.memory import Net
from tests.nodes.dictionary.test_durability import failing
from tests.systems import posix_only, skip_fsync
from twisted_p2p.core.actions import Bundle
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import read_bundle
from twisted_p2p.errors import LogError, NotRunning
from twisted_p2p.nodes.codec.messages import MessageEncoder, decode
from twisted_p2p.nodes.outbox import Outbox
from twisted_p2p.store.log import numbering, spool
from twisted_p2p.store.log.index import write_values
from twisted_p2p.store.log.sqlite_log import SqliteLog

LARGE = "x" * 200_000


class Killed(BaseException):
    """Ends a turn as a kill would."""


class SpoolCase(SynchronousTestCase):
    """A lone peer with a data directory, whose outbox is flushed only by `self.net.run`."""

    def setUp(self):
        skip_fsync(self)
        self.folder, self.log = Path(self.mktemp()), logged(self)
        self.start()
        self.addCleanup(self.kill)

    def start(self, clock_step=0):
        self.net = Net()
        self.net.ahead += clock_step
        self.peer = self.net.service(data_dir=self.folder)
        self.peer.start()
        self.encoder = MessageEncoder(LAN.message_max, LAN.bundle_bytes)
        self.outbox = Outbox(self.peer, self.encoder, lambda: None)

    def kill(self):
        self.peer._recovery.stop()
        self.peer._turns.stop()
        self.peer._release_resources()

    def restart(self):
        self.kill()
        self.start()

    def put(self, *values):
        self.prepared = [self.encoder.prepare(value, 1.5, "topic") for value in values]
        return self.outbox.put(self.prepared)

    def messages(self):
        entries = self.peer.message_log.entries(0, 2**30)
        return [
            message
            for each in entries
            if each.line is not None
            for message in decode(Bundle(*each.stream, each.seq, read_bundle(each.line).messages, each.number))
        ]

    def values(self):
        return [each.value for each in self.messages()]

    def spool_files(self):
        return sorted(self.folder.glob("messages.spool*"))

    def set_aside(self):
        self.assertEqual(len([each for each in texts(self.log) if "messages.unsent" in each]), 1)
        lines = (self.folder / "messages.unsent").read_bytes().splitlines()
        return [value for line in lines for value in json.loads(line)["values"]]


class KillTests(SpoolCase):
    def test_queued_messages_are_sent_once_with_their_ids_and_before_new_ones(self):
        self.put("logged")
        self.net.run(0.1)
        self.put(1, b"two")
        queued = self.prepared
        self.restart()
        self.put(3)
        self.restart()
        self.restart()
        self.assertEqual(self.values(), ["logged", 1, b"two", 3])
        found = [(each.id, each.time, each.topic) for each in self.messages()[1:3]]
        self.assertEqual(found, [(each.id, 1.5, "topic") for each in queued])

    def test_kill_right_before_or_after_the_commit_leaves_each_message_once(self):
        for number, step in enumerate(("record_in", "release")):
            self.put(number)
            patch = self.patch(spool.Spool, step, lambda *_, **__: failing(Killed)())
            self.assertRaises(Killed, self.net.run, 0.1)
            patch.restore()
            self.restart()
        self.assertEqual(self.values(), [0, 1])

    def test_kill_between_the_parts_of_a_call_sends_only_the_rest(self):
        self.patch(self.outbox, "_fits", lambda *_: False)
        self.patch(self.outbox, "_limits", type(self.outbox._limits)(64, 2**21, 300, 1))
        self.put(*range(6))
        self.outbox._flush()
        self.assertEqual(self.values(), [0, 1])
        self.restart()
        self.assertEqual(self.values(), [*range(6)])

    def test_kill_in_the_middle_of_a_store_sends_nothing_of_that_call(self):
        self.put("whole")
        self.put("first", "torn")
        self.kill()
        [path] = self.spool_files()
        path.write_bytes(path.read_bytes().replace(b"torn", bytes(4)))
        self.start()
        self.assertEqual(self.values(), ["whole"])

    def test_kill_and_the_loss_of_the_index_lose_nothing(self):
        self.put("logged")
        self.net.run(0.1)
        self.put("queued")
        self.kill()
        (self.folder / "messages.sqlite").unlink()
        self.start()
        self.assertEqual(self.values(), ["logged", "queued"])

    def test_start_syncs_the_messages_that_it_takes_from_the_spool(self):
        self.put("queued")
        self.kill()
        calls = []
        for name in "append", "require_sync", "commit":
            real = getattr(SqliteLog, name)
            self.patch(SqliteLog, name, lambda *args, name=name, real=real: calls.append(name) or real(*args))
        self.start()
        turn = calls[calls.index("append") :]
        self.assertIn("require_sync", turn[: turn.index("commit")])

    def test_closed_spool_accepts_nothing(self):
        self.kill()
        self.assertRaises(NotRunning, self.put, "late")

    def test_kill_and_reboot_lose_nothing(self):
        self.put("queued")
        self.patch(SqliteLog, "_flush", lambda _: None)
        self.kill()
        self.patch(spool.disk, "mount_id", lambda _: "another mount")
        self.start()
        self.assertEqual(self.values(), ["queued"])


class SizeTests(SpoolCase):
    def test_backlog_of_several_blocks_survives_and_the_start_deletes_them(self):
        values = [f"{number}{LARGE}" for number in range(20)]
        for value in values[:10]:
            self.put(value)
        self.put(*values[10:])
        self.outbox._flush()
        self.assertGreater(len(self.spool_files()), 2)
        self.restart()
        self.assertEqual(self.values(), values)
        self.assertEqual([each.stat().st_size for each in self.spool_files()], [spool.FIRST_BLOCK_BYTES])

    def test_queue_that_is_never_empty_reuses_its_blocks(self):
        for _ in range(5):
            self.put(LARGE)
        for _ in range(30):
            for _ in range(3):
                self.put(LARGE)
            self.outbox._flush()
            self.assertEqual(self.outbox.waiting, 5)
        self.assertLessEqual(len(self.spool_files()), 4)

    def test_message_that_exceeds_the_spare_blocks_leaves_them_for_reuse(self):
        for sizes in [1] * 12, [12], [1] * 12, [12]:
            for size in sizes:
                self.put(*[LARGE] * size)
            self.net.run(1)
        self.assertEqual(len(self.spool_files()), 5)
        self.kill()
        self.assertEqual(len(self.spool_files()), 1)

    def test_space_of_a_burst_is_returned(self):
        self.patch(spool, "MAX_SPARE_BYTES", 2**21)
        for _ in range(30):
            self.put(LARGE)
        self.net.run(1)
        self.assertEqual(len(self.spool_files()), 3)
        self.kill()
        self.assertEqual(len(self.spool_files()), 1)

    def test_logged_message_leaves_no_copy(self):
        for value in "secret", f"secret{LARGE}":
            self.put(value)
            self.net.run(0.1)
            self.assertEqual([each for each in self.spool_files() if b"secret" in each.read_bytes()], [])


class DiskFailureTests(SpoolCase):
    def test_message_that_was_reported_as_not_sent_is_not_replayed(self):
        rejected = self.put("rejected")
        patch = self.patch(SqliteLog, "commit", failing(LogError("The disk is full.")))
        self.net.run(0.1)
        self.failureResultOf(rejected, LogError)
        patch.restore()
        self.put("later")
        self.restart()
        self.assertEqual(self.values(), ["later"])

    def test_call_fails_if_the_spool_cannot_grow(self):
        patch = self.patch(spool._MappedBlock, "open", failing(OSError(errno.ENOSPC, "No space left on device")))
        self.assertIn("full", self.failureResultOf(self.put(LARGE), LogError).getErrorMessage())
        self.put("small")
        patch.restore()
        self.restart()
        self.assertEqual(self.values(), ["small"])

    def test_start_that_cannot_commit_the_messages_fails_and_keeps_them(self):
        self.put("queued")
        self.kill()
        patch = self.patch(SqliteLog, "append", failing(LogError("The disk is full.")))
        self.assertRaises(LogError, self.start)
        patch.restore()
        self.start()
        self.assertEqual(self.values(), ["queued"])


class FileSystemTests(SpoolCase):
    def test_peer_works_and_warns_if_files_cannot_be_mapped(self):
        def map_only_memory(descriptor, size, **options):
            if descriptor >= 0:
                raise OSError(errno.ENODEV, "No such device")
            return mmap.mmap(descriptor, size, **options)

        self.put("queued")
        self.kill()
        self.patch(spool, "mmap", SimpleNamespace(mmap=map_only_memory))
        self.start()
        self.assertEqual(len([each for each in texts(self.log) if "memory-mapped" in each]), 1)
        self.assertNotIn(b"queued", self.spool_files()[0].read_bytes())
        self.put(LARGE)
        self.net.run(0.1)
        self.restart()
        self.assertEqual(self.values(), ["queued", LARGE])

    def test_other_failure_to_map_the_file_stops_the_start(self):
        self.kill()
        self.patch(spool.mmap, "mmap", failing(OSError(errno.EIO, "Input/output error")))
        self.assertRaises(LogError, self.start)

    @skipUnless(Path("/proc/self/fd").is_dir(), "The system does not list descriptors.")
    def test_spool_holds_no_descriptor(self):
        self.put(LARGE)
        self.assertEqual([each for each in Path("/proc/self/fd").iterdir() if "spool" in each.resolve().name], [])


class DoubtTests(SpoolCase):
    """Messages that other peers may have are saved, but not sent."""

    @posix_only("On Windows, the copy of the key loses its access control list, and is refused.")
    def test_restored_copy_does_not_repeat_what_its_original_has_sent(self):
        self.put("queued")
        self.kill()
        self.folder = Path(shutil.copytree(self.folder, self.mktemp()))
        self.start()
        self.restart()
        self.assertEqual((self.values(), self.set_aside()), ([], ["queued"]))

    def test_messages_do_not_follow_those_of_an_older_release_that_has_run_since(self):
        self.put("queued")
        self.kill()
        marker = self.folder / "marker"
        with contextlib.closing(sqlite3.connect(self.folder / "messages.sqlite")) as index, index:
            write_values(index, {"marker": numbering._recreate(marker)})  # as a start of release 2.0.0 does
        patch = self.patch(spool._MappedBlock, "open", failing(OSError(errno.ENOSPC, "No space left on device")))
        self.assertRaises(LogError, self.start)
        patch.restore()
        self.start()
        self.put("later")
        self.restart()
        self.assertEqual((self.values(), self.set_aside()), (["later"], ["queued"]))

    def test_spool_is_not_sent_into_a_new_log(self):
        self.put("queued")
        self.kill()
        for path in self.folder.glob("messages.sqlite*"):
            path.unlink()
        self.start(clock_step=1)
        self.assertEqual((self.values(), self.set_aside()), ([], ["queued"]))

    def test_spool_that_is_older_than_the_log_is_not_sent(self):
        """After a power failure, the log may have lost the turn that sent the rest."""
        self.put(LARGE[:30_000])
        self.put("second")
        [path] = self.spool_files()
        on_disk = path.read_bytes()
        self.patch(self.outbox, "_limits", type(self.outbox._limits)(64, 2**21, 2**20, 1))
        self.outbox._flush()
        self.kill()
        path.write_bytes(on_disk)
        self.start()
        self.assertEqual((len(self.values()), self.set_aside()), (1, ["second"]))

    def test_damaged_header_does_not_stop_the_peer(self):
        self.kill()
        self.spool_files()[0].write_bytes(b"\x7f" * 100)
        self.start()
        self.put("later")
        self.restart()
        self.assertEqual(self.values(), ["later"])
