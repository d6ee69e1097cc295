"""Tests for the rate and the window of a connection, and for the turns of the downloads that share it."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.pipeline import SILENCE_TIMEOUT, Pipeline


class PipelineTests(SynchronousTestCase):
    def setUp(self):
        self.pipeline, self.now = Pipeline(), 0

    def receive(self, rate, seconds, step=0.1):
        request = self.pipeline.add("a", 0, rate * seconds, self.now)
        while request.missing:
            self.now += step
            self.pipeline.on_bytes(request, round(rate * step), self.now)

    def window(self):
        """Fill the pipeline, and return the bytes that it has accepted."""
        size = 0
        while self.pipeline.has_room:
            size += self.pipeline.add("a", 0, 10_000, self.now).size
        return size

    def test_window_is_half_a_second_and_two_round_trips(self):
        self.receive(1_000_000, 10)
        self.assertApproximates(self.window(), 700_000, 10_000)

    def test_window_is_small_before_the_first_data_and_after_a_short_burst(self):
        self.assertEqual(self.window(), 40_000)
        self.pipeline.on_bytes(self.pipeline.add("a", 0, 50_000, 0), 50_000, 0)
        self.assertEqual(self.window(), 2 * 50_000 - 40_000)

    def test_trickle_counts_as_a_rate_after_a_second(self):
        request = self.pipeline.add("a", 0, 10_000, 0)
        self.pipeline.on_bytes(request, 250, 0.5)
        self.assertEqual(self.pipeline.time_left(request, 0.5), 0)
        self.pipeline.on_bytes(request, 250, 1)
        self.assertApproximates(self.pipeline.time_left(request, 1), 19, 0.01)
        self.pipeline.on_bytes(request, 500, 2)
        self.assertApproximates(self.pipeline.time_left(request, 2), 18, 0.01)

    def test_request_without_data_of_its_own_is_expected_to_wait_as_long_again(self):
        request = self.pipeline.add("a", 0, 10_000, 1)
        self.assertEqual(self.pipeline.time_left(request, 2), 1)
        self.pipeline.on_bytes(request, 0, 3)
        self.assertEqual(self.pipeline.time_left(request, 3), 2)

    def test_rate_follows_the_line_and_ignores_time_without_requests(self):
        self.assertEqual((self.pipeline.rate, self.pipeline.time_for(1)), (0, None))
        for rate in 1_000_000, 100_000:
            self.now += 100
            self.receive(rate, 30)
            self.assertApproximates(self.pipeline.rate / rate, 1, 0.01)
        self.assertApproximates(self.pipeline.time_for(200_000), 2.1, 0.05)

    def test_time_left_includes_the_queue_and_is_infinite_only_during_silence(self):
        self.receive(100_000, 10)
        _, behind = (self.pipeline.add("a", number, 100_000, self.now) for number in range(2))
        self.assertApproximates(self.pipeline.time_left(behind, self.now), 2, 0.01)
        later = self.now + SILENCE_TIMEOUT
        self.assertEqual(self.pipeline.time_left(behind, later), inf)
        self.pipeline.on_bytes(behind, 0, later)
        self.assertApproximates(self.pipeline.time_left(behind, later), SILENCE_TIMEOUT + 2, 0.01)

    def test_slow_line_may_be_silent_for_three_records(self):
        self.receive(4_096, 40, step=4)
        self.assertApproximates(self.pipeline.silence_timeout, 12, 0.01)

    def test_bytes_of_a_removed_request_are_settled_once(self):
        request = self.pipeline.add("a", 0, 1_000_000, 0)
        for _ in range(2):
            self.pipeline.remove(request)
        self.pipeline.on_bytes(request, 1_000_000, 1)
        self.assertEqual(self.window(), 40_000)

    def test_downloads_take_turns_until_none_has_a_request(self):
        requests = []

        def download(name, pieces):
            def request():
                count = sum(each.peer == name for each in requests)
                if has_piece := count < pieces:
                    requests.append(self.pipeline.add(name, count, 100_000, 0))
                    self.pipeline.offer_room()
                return has_piece

            return request

        self.pipeline.waiting = dict.fromkeys([download("a", 1), download("b", 2), download("c", 3)])
        self.pipeline.offer_room()
        for count, request in enumerate(requests, 1):
            self.assertEqual(len(requests), count)
            self.pipeline.remove(request)
            self.pipeline.offer_room()
        names = [each.peer for each in requests]
        self.assertEqual((names, self.pipeline.waiting), ([*"abcbcc"], {}))
