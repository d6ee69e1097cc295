"""The position of the console and of `--events -`."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.listener_queue import LogProgress
from twisted_p2p.run.resumed_output import ResumedOutput
from twisted_p2p.store.delivery_positions import DeliveryPosition
from twisted_p2p.testing import make_message


def render(at, item):
    if not isinstance(item, list):
        return [b"notice\n"] * isinstance(item, str)
    return [b"%d%s" % (each.cursor, b"r" * each.repeated) + b" " * 1_500 + b"\n" for each in item]


def batch(*cursors):
    return 0.0, [make_message("", cursor=cursor, time=1.0) for cursor in cursors]


class ResumedOutputTests(SynchronousTestCase):
    def setUp(self):
        self.position, self.writes, self.fails_at = DeliveryPosition.in_memory(0), [], None
        self.output = ResumedOutput(self.position, render, self.write)

    def write(self, data):
        self.writes.append((data.split(), self.position.cursor))
        return len(self.writes) != self.fails_at

    def test_each_write_fits_a_pipe_atomically_and_advances_the_position_afterwards(self):
        self.assertTrue(self.output.write([batch(1, 2, 3), (0.0, "text"), (0.0, LogProgress(9))]))
        self.assertEqual(self.writes, [([b"1", b"2"], 0), ([b"3", b"notice"], 2)])
        self.assertEqual(self.position.cursor, 9)

    def test_failed_write_keeps_the_position_and_the_next_run_marks_what_may_have_been_shown(self):
        self.fails_at = 2
        self.assertFalse(self.output.write([batch(1, 2, 3, 4, 5)]))
        self.assertEqual((len(self.writes), self.position.cursor), (3, 2))
        ResumedOutput(self.position, render, self.write).write([batch(5, 6)])
        self.assertEqual(self.writes[-1][0], [b"5r", b"6"])
