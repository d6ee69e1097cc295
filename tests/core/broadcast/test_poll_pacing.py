"""Tests for `PollPacer`, which limits the backlog of slow handlers."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.broadcast.poll_pacing import MAX_RESPONDERS, PollPacer

TIMEOUT = 5.0


class PollPacerTests(SynchronousTestCase):
    def setUp(self):
        self.pacer = PollPacer()

    def send(self, *numbers):
        for number in numbers:
            self.pacer.on_sent(str(number))

    def respond(self, number, now, peer="a", sent_at=0.0):
        self.pacer.on_response(str(number), peer, sent_at, TIMEOUT, now)

    def room(self):
        """Send polls until the pacer holds one back, and return how many that were."""
        for count in range(100):
            if not self.pacer.has_room(TIMEOUT):
                return count
            self.send(100 + count)
        return None

    def overload(self, seconds=0.7, slow=("a",), fast=(), ends_at=TIMEOUT, is_late=True):
        """Send ten polls at once to handlers that take them in turn, and let the rest time out."""
        self.send(*range(10))
        for number in range(10):
            for peer in fast:
                self.respond(number, 0.01, peer)
            for peer in slow if (number + 1) * seconds < TIMEOUT else ():
                self.respond(number, (number + 1) * seconds, peer)
        for number in range(10):
            self.pacer.on_finished(str(number), is_late, ends_at)

    def test_backlog_after_a_loss_takes_half_of_the_spare_time_but_is_at_least_one_poll(self):
        for seconds, room in (0.56, 4), (0.7, 4), (1.2, 2), (2, 1), (4, 1):
            self.setUp()
            self.overload(seconds)
            self.assertEqual(self.room(), room, seconds)

    def test_rising_latency_is_paced_before_any_loss(self):
        self.overload(0.49)
        self.assertEqual(self.room(), 5)

    def test_slow_concurrent_responses_and_a_single_loss_are_not_paced(self):
        self.send(*range(5))
        for number in range(4):
            self.respond(number, 4 + number / 10)
        for number in range(5):
            self.pacer.on_finished(str(number), True, TIMEOUT)
        self.assertIsNone(self.room())

    def test_poll_that_ends_promptly_without_a_response_is_no_loss(self):
        self.overload(2, is_late=False)
        self.assertIsNone(self.room())

    def test_silence_that_the_pace_does_not_explain_ends_the_pacing(self):
        for ends_at, room in (6.2, 4), (9, None):
            self.setUp()
            self.overload(ends_at=ends_at)
            self.assertEqual(self.room(), room)

    def test_only_a_majority_of_very_slow_responders_holds_polls_back(self):
        for slow, fast, room in ("a", "x", None), ("ab", "x", 1), ("ab", "xy", None):
            self.setUp()
            self.overload(2, slow=slow, fast=fast)
            self.assertEqual(self.room(), room)

    def test_one_responder_sets_the_pace_if_it_completes_three_polls_per_timeout(self):
        self.pacer.on_call(20, is_burst=True)
        self.overload(0.9, fast="xy")
        self.assertEqual(self.room(), 3)

    def test_minority_sets_the_pace_only_from_a_burst_until_the_calls_have_doubled(self):
        self.overload(0.9, fast="xy")
        self.send(*range(10, 20))
        calls = (30, False, True), (11, True, False), (5, False, False), (22, False, False), (23, False, True)
        for pending, is_burst, has_room in calls:
            self.pacer.on_call(pending, is_burst)
            self.assertEqual(self.pacer.has_room(TIMEOUT), has_room)

    def test_window_of_collecting_calls_shrinks_when_they_are_late_and_grows_when_they_are_whole(self):
        for is_late, is_whole, room in (True, True, 0), (False, False, 4), (False, True, 5):
            self.setUp()
            for number in range(10):
                self.pacer.on_offer(str(number))
            for number in range(4):
                self.pacer.on_collected(str(number), is_late, is_whole)
            self.assertEqual(self.room(), room)

    def test_response_makes_room_although_its_poll_still_waits_for_another_peer(self):
        self.overload()
        self.room()
        self.respond(100, 5.7, sent_at=5)
        self.assertTrue(self.pacer.has_room(TIMEOUT))

    def test_response_that_overtakes_three_polls_ends_the_pacing(self):
        for number, is_paced in (102, True), (103, False):
            self.setUp()
            self.overload()
            self.room()
            self.respond(number, 5.7, sent_at=5)
            self.pacer.on_sent("next")
            self.assertEqual(not self.pacer.has_room(timeout=0.1), is_paced)

    def test_handler_that_is_slow_without_a_backlog_ends_the_pacing(self):
        for now, is_paced in (7.8, True), (7.9, False):
            self.setUp()
            self.overload()
            self.room()
            self.respond(100, now, sent_at=5)
            self.assertEqual(not self.pacer.has_room(TIMEOUT), is_paced)

    def probe(self, times=(1, 2), polls=10):
        """Answer the first polls of a burst, and return for each response whether it starts a probe."""
        self.setUp()
        self.send(*range(polls))
        started = []
        for number, now in enumerate(times):
            self.respond(number, now)
            started.append(self.pacer.start_probe(str(number), "a", TIMEOUT))
        return started

    def test_one_probe_starts_when_a_rising_latency_endangers_two_polls(self):
        self.assertEqual(self.probe((0.55, 1.1, 1.65, 2.2)), [False, False, True, False])
        self.assertEqual(self.probe(polls=4), [False, True])
        self.assertEqual(self.probe(polls=3), [False, False])
        self.assertEqual(self.probe((3, 3.1)), [False, False])

    def test_responder_is_probed_again_only_after_it_was_idle(self):
        self.probe(polls=5)
        self.pacer.on_finished("1", False, 2)
        self.respond(2, 3)
        self.assertFalse(self.pacer.start_probe("2", "a", TIMEOUT))
        self.send(*range(5, 10))
        self.respond(5, 11, sent_at=10)
        self.respond(6, 12, sent_at=10)
        self.assertTrue(self.pacer.start_probe("6", "a", TIMEOUT))

    def test_polls_are_queued_only_if_the_probe_overtakes_two_of_them(self):
        for polls, repeated, is_queued in (5, "1", True), (4, "1", False), (5, "0", False):
            self.probe((1, 2, 3), polls)
            self.send("after the probe")
            self.pacer.on_repeated(repeated, "a")
            self.assertEqual(bool(self.pacer.queued_polls), is_queued)
            self.assertEqual(self.room() is not None, is_queued)

    def test_probe_covers_every_responder_that_repeats_its_response(self):
        self.probe()
        self.respond(0, 1, "b")
        self.respond(1, 2, "b")
        self.pacer.on_repeated("1", "b")
        self.pacer.on_finished("1", False, 2)
        self.respond(2, 3, "b")
        self.assertFalse(self.pacer.start_probe("2", "b", TIMEOUT))

    def test_paced_responder_needs_no_new_probe_after_it_was_idle(self):
        self.probe()
        self.pacer.on_repeated("1", "a")
        self.respond(2, 4, sent_at=3)
        self.assertTrue(self.pacer.queued_polls)

    def test_queued_poll_is_delayed_if_it_cannot_start_before_the_deadline(self):
        self.probe()
        self.pacer.on_repeated("1", "a")
        for deadline, delayed in (1.9, "239"), (2.9, "39"), (3.1, ""):
            self.assertEqual([name for name in "1239" if self.pacer.is_delayed(name, deadline, TIMEOUT)], [*delayed])

    def test_responders_beyond_the_limit_are_not_measured(self):
        self.overload(2, slow=[f"slow {n}" for n in range(100)], fast=[f"fast {n}" for n in range(MAX_RESPONDERS // 2)])
        self.assertIsNone(self.room())
