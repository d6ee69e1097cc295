"""`p2p status` and `p2p doctor` name the departed senders whose messages are outstanding."""

from tests.web.monitor.test_warnings import FindingsCase

DAY = 86_400


class AwaitedSenderTests(FindingsCase):
    def test_warning_names_the_sender_and_the_time_until_its_gap(self):
        core = self.ann.shell.core
        core.eager_push.postponed_gaps.put(("f" * 64, 7), 4, core.turn.now + 3.2 * DAY)
        self.network.advance(1.5)
        [warning] = self.get("/api/status").json["warnings"]
        self.assertEqual(warning["code"], "sender-awaited")
        self.assertRegex(warning["text"], "at least 3 messages .*: ffff.* in 3 days")
        core.eager_push.postponed_gaps.discard(("f" * 64, 7))
        self.network.advance(1.5)
        self.assertEqual(self.codes(), [])
