"""Incomplete long lines take a bounded amount of memory, and a refused line lowers the limit for its peer."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.links.long_lines import MAX_INCOMPLETE_BYTES, REFUSAL_KEEP

ROOM = MAX_INCOMPLETE_BYTES // wire.LONG_LINE_MAX


class IncompleteLineTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stage = Stage()
        self.lines = [self.stage.befriend(Puppet(0x10))]
        self.lines += [self.stage.meet(Puppet(0x20 + number)) for number in range(ROOM)]

    def fill(self, *lines: Line) -> None:
        for line in lines:
            self.stage.perform(self.stage.core.line_progress(line.number, wire.LONG_LINE_MAX, self.stage.now))

    def closed(self) -> list[Line]:
        return [line for line in self.lines if line.number not in self.stage.core.links.by_id]

    def test_oldest_line_of_a_non_neighbour_gives_way(self) -> None:
        self.fill(*self.lines)
        self.assertEqual(self.closed(), [self.lines[1]])

    def test_completed_line_no_longer_counts(self) -> None:
        self.fill(*self.lines[:-1])
        self.lines[2].send_lines(b'{"title":"#ANSWER","n":1,"value":"%b"}' % (b"x" * wire.LINE_MAX))
        self.fill(self.lines[-1])
        self.assertEqual(self.closed(), [])

    def test_line_of_a_closed_link_no_longer_counts(self) -> None:
        self.fill(*self.lines[:-1])
        self.lines[2].close()
        self.fill(self.lines[-1])
        self.assertEqual(self.closed(), [self.lines[2]])


class RefusedLineTests(SynchronousTestCase):
    def test_peer_that_has_refused_a_line_gets_the_default_limit_for_a_while(self) -> None:
        stage, bob = Stage(attrs.evolve(LAN, line_max=2**25)), Puppet(0x10)

        def limit_of(line: Line) -> int:
            return stage.core.links.by_id[line.number].line_limit

        first = stage.meet(bob)
        self.assertEqual(limit_of(first), 2**25)
        first.send(wire.Bye(Reason.LINE_TOO_LONG.value))
        self.assertEqual([limit_of(stage.meet(each)) for each in (bob, Puppet(0x20))], [wire.LONG_LINE_MAX, 2**25])
        stage.stall(REFUSAL_KEEP)
        self.assertEqual(limit_of(stage.meet(bob)), 2**25)
