"""Tests for the log of refused links."""

from twisted.logger import LogLevel, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from twisted_p2p.core.actions import AdmissionRefused, RefusalReason
from twisted_p2p.net.logs.log_limits import MAX_LINES, MAX_RECENT_LINES, PERIOD, RepeatFilter
from twisted_p2p.net.logs.refusal_log import REPEAT_INTERVAL, RefusalLog


class RefusalLogTests(SynchronousTestCase):
    """One line per refusal, with a rate limit."""

    def setUp(self) -> None:
        """Capture the log."""
        self.events = logged(self)
        self.log = RefusalLog()

    @property
    def lines(self) -> list[str]:
        """The logged lines."""
        return [formatEvent(event) for event in self.events]

    def refuse(self, number: int, now: float, why: RefusalReason = RefusalReason.WRONG_KEY) -> None:
        """Record a refusal of the peer with this number."""
        self.log.record(AdmissionRefused(f"{number:064x}", "192.0.2.7", why), now)

    def test_peer_of_another_project_is_logged_only_once(self) -> None:
        for number, now in (1, 0), (1, 2 * REPEAT_INTERVAL), (2, 4 * REPEAT_INTERVAL):
            self.refuse(number, now, RefusalReason.OTHER_NETWORK)
        self.assertEqual(len(self.lines), 2)

    def test_line_names_the_peer_its_address_and_the_reason(self) -> None:
        self.log.record(AdmissionRefused("a1" * 32, "192.0.2.7", RefusalReason.DENIED), 0)
        self.log.record(AdmissionRefused("", "192.0.2.8", RefusalReason.NOT_ALLOWED), 0)
        self.assertEqual(
            self.lines,
            [
                f"No link with {'a1' * 32} at 192.0.2.7: it is on the deny list.",
                "No link with an unidentified peer at 192.0.2.8: it is not on the allow list.",
            ],
        )

    def test_refused_poll_is_logged_once(self) -> None:
        for now in 0, 1:
            self.log.record(AdmissionRefused("a1", "192.0.2.7", RefusalReason.BANNED, is_poll=True), now)
        self.assertEqual(self.lines, ["Refused a poll (ask_all, or a look-up) from a1 at 192.0.2.7: it is banned."])

    def test_refusal_is_a_warning(self) -> None:
        self.refuse(1, 0)
        self.assertEqual([event["log_level"] for event in self.events], [LogLevel.warn])

    def test_line_of_a_group_names_the_group(self) -> None:
        RefusalLog("p2p-group/staff").record(AdmissionRefused("a1" * 32, "", RefusalReason.DENIED), 0)
        self.assertEqual(self.lines, [f"No link with {'a1' * 32} in the group staff: it is on the deny list."])

    def test_repeated_refusal_is_suppressed_but_a_new_reason_is_logged_at_once(self) -> None:
        for now in (0, 1, REPEAT_INTERVAL - 1):
            self.refuse(1, now)
        self.assertEqual(len(self.lines), 1)
        self.refuse(1, 2, RefusalReason.DENIED)
        self.refuse(1, REPEAT_INTERVAL)
        self.assertEqual(len(self.lines), 3)

    def test_refusal_that_was_logged_again_recently_is_the_last_to_be_forgotten(self) -> None:
        repeats = RepeatFilter(10.0)
        for key, now in (*((key, 0) for key in range(MAX_RECENT_LINES)), (0, 10), ("new", 10)):
            self.assertEqual(repeats.count(key, now), 1)
        self.assertEqual(repeats.count(0, 11), 0)

    def test_flood_of_refusals_is_summarised_and_uses_bounded_memory(self) -> None:
        for number in range(3 * MAX_RECENT_LINES):
            self.refuse(number, 0)
        self.assertEqual(len(self.lines), MAX_LINES)
        self.refuse(1, PERIOD)
        self.assertEqual(
            self.lines[MAX_LINES:], [f"{3 * MAX_RECENT_LINES - MAX_LINES} more links were refused for similar reasons."]
        )
        for number in range(3 * MAX_RECENT_LINES):
            self.refuse(number, (number // MAX_LINES + 2) * PERIOD)
        self.assertLessEqual(len(self.log._log._repeats._lines), MAX_RECENT_LINES)
