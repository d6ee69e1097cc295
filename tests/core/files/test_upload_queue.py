"""Tests for the turns of a crowded holder's downloaders."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.upload_queue import CROWD_SIZE, UploadQueue

SIZE = 250_000


class UploadQueueTests(SynchronousTestCase):
    def setUp(self):
        self.peers, self.now, self.turns = CROWD_SIZE, 100, []
        self.queue = UploadQueue(lambda: self.peers)
        self.links = [self.queue.add(lambda number=number: self.on_turn(number)) for number in range(20)]

    def on_turn(self, number):
        self.turns.append(number)
        self.start(number)

    def start(self, number):
        self.queue.on_started(self.links[number], 1, SIZE, self.now)

    def send(self, numbers, seconds):
        """Send a piece on each of some links at the same time."""
        for number in numbers:
            self.start(number)
        self.now += seconds
        for number in numbers:
            self.queue.on_acknowledged(self.links[number], 1, self.now)

    def measure(self, seconds):
        """Send the first piece, and the probe that follows it, on an uplink that takes `seconds` for each."""
        self.send([0], seconds)
        self.send([7, 8, 9], 3 * seconds)

    def fill(self, first=10):
        """Start pieces on further links while there is room, and return their number."""
        for number in range(first, len(self.links)):
            if not self.queue.has_room(self.now):
                return number - first
            self.start(number)
        return "all"

    def test_small_swarm_does_not_take_turns(self):
        self.peers -= 1
        self.assertEqual((self.fill(), self.queue.is_active), ("all", False))

    def test_first_piece_travels_alone_unless_it_is_overdue(self):
        self.assertEqual(self.fill(), 1)
        self.now += 4
        self.assertEqual(self.fill(11), 0)
        self.now += 0.1
        self.assertEqual(self.fill(11), 1)

    def test_uplink_that_one_downloader_fills_carries_two_pieces_at_a_time(self):
        self.measure(10)
        self.now += 50
        self.send([1, 2], 20)
        self.assertEqual(self.fill(first=1), 2)

    def test_fast_uplink_carries_enough_pieces_to_bridge_late_acknowledgements(self):
        self.measure(0.0625)
        self.assertEqual(self.fill(), 6)

    def test_slow_downloader_occupies_only_its_share(self):
        self.send([1], 20)
        self.measure(2)
        self.send([2, 3], 4)
        self.start(1)
        self.assertEqual(self.fill(), 2)

    def test_uplink_is_wide_if_two_pieces_hardly_slow_each_other(self):
        for seconds, is_wide in (2.25, True), (2.3, False):
            self.setUp()
            self.send([0], 2)
            self.send([1, 2], seconds)
            self.assertEqual(self.fill() == "all", is_wide)

    def test_slow_uplink_is_not_wide_because_its_first_pieces_have_shared_it(self):
        self.peers -= 1
        self.send(range(3), 6)
        self.peers += 1
        self.assertEqual([self.queue.is_active, self.fill()], [True, 3])

    def test_piece_in_a_small_swarm_does_not_restart_the_probing(self):
        self.measure(0.5)
        self.peers -= 1
        self.send([0], 0.5)
        self.peers += 1
        self.assertEqual(self.fill(), 3)  # A probe would start five.

    def test_larger_crowd_takes_turns_too(self):
        self.peers *= 2
        self.assertEqual(self.fill(), 1)

    def test_probe_ends_with_a_piece_that_has_started_later(self):
        self.send([0], 2)
        self.now += 1
        self.send([1], 2)
        self.assertEqual(self.fill(), 2)

    def test_first_measurement_is_followed_by_a_probe_of_three_pieces(self):
        self.send([0], 2)
        self.assertEqual(self.fill(), 3)

    def test_probe_lasts_until_a_piece_that_it_has_started_is_acknowledged(self):
        self.start(1)
        self.send([0], 2)
        self.now += 2
        self.queue.on_acknowledged(self.links[1], 1, self.now)
        self.assertEqual(self.fill(), 3)

    def test_probe_is_repeated_if_the_capacity_has_grown_by_half(self):
        for seconds, room in (2.6, 5), (2.7, 3):
            self.setUp()
            self.send([0], 2)
            self.send([1, 2], seconds)
            self.assertEqual(self.fill(), room)

    def test_probe_is_repeated_after_32_pieces(self):
        for pieces, room in (17, 2), (32, 2), (33, 3), (34, 2):
            self.setUp()
            for _ in range(pieces):
                self.send([0], 2)
            self.assertEqual(self.fill(), room)

    def test_downloaders_that_are_slower_than_the_first_get_more_turns(self):
        self.send([0], 1)
        self.send([1, 2, 3], 5)
        self.assertEqual(self.fill(), 4)

    def test_only_a_wide_uplink_in_a_crowd_is_underused(self):
        self.send([0], 2)
        self.assertFalse(self.queue.is_underused(self.now))
        self.send([1, 2], 2)
        self.assertTrue(self.queue.is_underused(self.now))
        self.peers -= 1
        self.assertFalse(self.queue.is_underused(self.now))
        self.peers += 1
        self.fill()
        self.assertFalse(self.queue.is_underused(self.now))

    def test_pieces_that_end_together_do_not_overstate_the_capacity(self):
        self.send([0], 2)
        for number in 1, 2, 3:
            self.start(number)
        self.now += 6
        self.send([4], 2)
        for number in 1, 2, 3:
            self.queue.on_acknowledged(self.links[number], 1, self.now)
        self.assertTrue(self.queue.is_active)

    def test_waiting_link_that_was_served_longest_ago_has_the_next_turn(self):
        for number in 2, 0, 1:
            self.send([number], 2)
        for number in 0, 1, 2, 5:
            self.links[number].is_waiting = True
        self.send([9], 2)
        self.assertEqual(self.turns, [5, 2])
        self.queue.remove(self.links[5], self.now)
        self.assertEqual(self.turns, [5, 2, 0])

    def test_acknowledgement_of_an_earlier_response_frees_nothing(self):
        self.start(0)
        self.queue.on_acknowledged(self.links[0], 0, self.now + 1)
        self.assertEqual(self.fill(), 0)

    def test_measurements_are_forgotten_with_the_last_link(self):
        self.send([0, 1, 2], 2)
        for link in self.links:
            self.assertFalse(self.queue.is_active)
            self.queue.remove(link, self.now)
        self.assertTrue(self.queue.is_active)
