"""The tests of `test_durable.py` that take too long for the unit suite."""

from pathlib import Path

from twisted.logger import capturedLogs, formatEvent

from tests.net.memory import encoded
from tests.net.test_durable import DiskFailureCase, PersistentBanCase
from twisted_p2p.core.wire import History
from twisted_p2p.errors import LogError
from twisted_p2p.net.logs.failure_log import UNTHROTTLED_FAILURES
from twisted_p2p.net.storage import MAX_RETRY_DELAY
from twisted_p2p.store.log.segments import list_segments


class PersistentBanTests(PersistentBanCase):
    """Bans survive a restart, and the user can lift them."""

    def test_banned_peer_logs_by_whom_why_and_until_when_once(self) -> None:
        with capturedLogs() as events:
            self.one.run(lambda core, now: core.ban(self.two.peer, "double {spend}", 600.0, now))
            self.net.run(60)
        [line] = [line for line in map(formatEvent, events) if "has banned this peer" in line]
        self.assertRegex(line, rf"{self.one.peer} .* until [-0-9]+ [:0-9]+ UTC\. Reason: 'double {{spend}}'")


class DiskFailureTests(DiskFailureCase):
    """The disk rejects writes."""

    def test_repeated_log_failures_are_logged_with_a_rate_limit(self) -> None:
        lines = self.logged()
        self.break_disk()
        self.assertRaises(LogError, self.one.broadcast, [encoded("lost")])
        self.net.run(20 * MAX_RETRY_DELAY)
        self.assertEqual(len(lines), UNTHROTTLED_FAILURES)

    def test_corrupt_bundle_is_not_forwarded_but_intact_ones_are(self) -> None:
        """Forwarding it would get the peer banned."""
        lines = self.logged()
        for text in "abc":
            self.broadcast(self.two, text)
        for path in list_segments(Path(self.folder) / "messages.sqlite").values():
            path.write_bytes(path.read_bytes().replace(b'["b"]', b'["x"]'))
        self.two.leave()
        self.net.run(5)
        third = self.net.service(5052, history=History())
        third.start()
        third.join([("127.0.0.1", 5050)])
        self.net.run(120)
        self.assertEqual(self.net.delivered(third), [b"[%b]" % encoded(text) for text in "ac"])
        self.assertEqual(third.bans(), [])
        self.assertEqual(len(lines), 1)
        self.assertIn("is damaged. Its readable entries are kept", lines[0])
        self.assertIsNone(self.one.failure)
        self.broadcast(self.one, "after")
        self.assertEqual(self.net.delivered(third)[-1], b"[%b]" % encoded("after"))
