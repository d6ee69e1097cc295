"""A leaving peer whose log ends with it waits while its broadcasts make progress, and reports what it discards."""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Line, Puppet, Stage, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import UnsentAtLeave
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.directory.metadata import DICTIONARY_TOPIC_PREFIX

ALONE, STALLED, ENDED = "no other peer is connected", "its neighbours have stopped accepting them", "the wait was ended"
WRITE = message("x").replace(b'"values"', b'"topic":"%bprices","values"' % DICTIONARY_TOPIC_PREFIX.encode())
CONFIG = attrs.evolve(LAN, paused_timeout=20.0)


class HandoffTests(SynchronousTestCase):
    """The neighbour answers pings, and reports its position only when a test says so."""

    def setUp(self) -> None:
        self.start(CONFIG)

    def start(self, config: Config) -> None:
        self.stage = Stage(config)
        self.line = self.stage.befriend(Puppet(0x10))

    def leave_with_backlog(self, count: int = 5, text: str = "m") -> None:
        """Leave with one message in each of `count` bundles, which wait behind a congested link."""
        self.line.congest()
        for _ in range(count):
            self.stage.broadcast(text)
        self.stage.leave(is_volatile=True)

    def confirm(self, count: int, line: Line | None = None) -> None:
        (line or self.line).send(wire.Positions([(*self.stage.core.eager_push.own, count + 1)], []))

    def assert_finishes_after(self, seconds: float, *discarded: UnsentAtLeave) -> None:
        self.stage.pass_time(seconds - 0.1)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(0.3)
        self.assertTrue(self.stage.finished)
        self.assertEqual([each for each in self.stage.unsent if each.cause], [*discarded])
        self.assertEqual(self.stage.core.leaving.discarded, sum(each.messages for each in discarded))

    def test_peer_waits_for_as_long_as_bundles_are_confirmed(self) -> None:
        self.leave_with_backlog(3)
        for count in (1, 2, 3):
            self.stage.pass_time(CONFIG.paused_timeout - 1)
            self.assertEqual(self.line.take_kind(wire.Disconnect), [])
            self.confirm(count)
        self.assertEqual(len(self.line.take_kind(wire.Disconnect)), 1)
        self.assert_finishes_after(LAN.leave_linger)
        self.assertTrue(self.stage.core.leaving.is_acknowledged)

    def test_wait_is_announced_after_the_leave_timeout_and_then_periodically(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(LAN.leave_timeout - 0.1)
        self.assertEqual(self.stage.unsent, [])
        self.stage.pass_time(1)
        self.confirm(2)
        self.stage.pass_time(15)
        self.assertEqual(self.stage.unsent, [UnsentAtLeave(5), UnsentAtLeave(3)])

    def test_neighbour_that_responds_but_takes_nothing_ends_the_wait(self) -> None:
        """Repeating a position, or going back to an earlier one, is no progress."""
        self.leave_with_backlog()
        self.confirm(2)
        for count in (2, 1, 2):
            self.stage.pass_time(5)
            self.confirm(count)
        self.assert_finishes_after(CONFIG.paused_timeout - 15, UnsentAtLeave(3, STALLED))
        self.assertFalse(self.stage.core.leaving.is_acknowledged)

    def test_large_bundle_gets_time_to_reach_every_neighbour_on_the_slowest_uplink(self) -> None:
        self.stage.befriend(Puppet(0x20)).congest()
        self.leave_with_backlog(1, "m" * 39_600)
        self.assert_finishes_after(CONFIG.paused_timeout + 2 * 2 * 5, UnsentAtLeave(1, STALLED))

    def test_pong_does_not_confirm_bundles_that_the_neighbour_has_refused(self) -> None:
        self.stage.broadcast("a", "b")
        self.stage.leave(is_volatile=True)
        self.assert_finishes_after(LAN.leave_timeout + LAN.ping_timeout, UnsentAtLeave(2, STALLED))

    def test_bundles_in_the_send_buffer_count_as_in_transit(self) -> None:
        self.start(attrs.evolve(CONFIG, ping_timeout=4.0))
        self.line.answers = False
        self.stage.broadcast("m" * 70_000)
        self.stage.leave(is_volatile=True)
        for number in range(1, 8):
            self.stage.pass_time(2)
            self.line.send(wire.Ping(number))
        self.assertFalse(self.stage.finished)
        self.assertEqual(len(self.line.take_kind(wire.Broadcast)), 1)

    def test_fast_neighbour_confirms_in_one_round_trip(self) -> None:
        self.stage.broadcast("a")
        self.line.take()
        self.stage.leave(is_volatile=True)
        [query] = self.line.take_kind(wire.Roots)
        self.line.send(wire.Roots(query.nodes, query.streams, False))
        self.assert_finishes_after(LAN.leave_linger)
        self.assertEqual(self.stage.unsent, [])

    def test_queries_do_not_pile_up_on_a_slow_link(self) -> None:
        self.line.answers = False
        self.line.take()
        self.leave_with_backlog()
        self.stage.pass_time(3)
        self.assertEqual(len(self.line.take_kind(wire.Roots)), 1)

    def test_broken_link_gets_the_leave_timeout_to_return(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(4)
        self.confirm(1)
        self.line.close()
        self.assert_finishes_after(LAN.leave_timeout, UnsentAtLeave(4, ALONE))

    def test_new_neighbour_takes_over_from_a_lost_one(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(4)
        self.line.close()
        self.stage.pass_time(1)
        self.confirm(5, self.stage.befriend(Puppet(0x20)))
        self.assert_finishes_after(LAN.leave_linger)

    def test_baseline_for_a_new_peer_does_not_end_the_wait(self) -> None:
        self.leave_with_backlog()
        self.stage.core.backlog.on_baseline_served([(*self.stage.core.eager_push.own, 6)])
        self.stage.pass_time(5)
        self.assertEqual(self.stage.unsent, [UnsentAtLeave(5)])
        self.confirm(5)
        self.assert_finishes_after(LAN.leave_linger)

    def test_messages_from_before_every_neighbour_joined_are_not_waited_for(self) -> None:
        self.stage = Stage()
        self.stage.broadcast("first")
        self.stage.core.backlog.on_baseline_served([(*self.stage.core.eager_push.own, 2)])
        self.stage.befriend(Puppet(0x10))
        self.stage.leave(is_volatile=True)
        self.assert_finishes_after(LAN.leave_linger)

    def test_hurry_ends_the_wait(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(5)
        self.stage.core.hurry_leave()
        self.stage.pass_time(0.06)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(5, ENDED)))
        self.assertEqual(len(self.line.take_kind(wire.Disconnect)), 1)

    def test_hurried_departure_still_gets_half_a_second(self) -> None:
        self.stage.core.hurry_leave()
        self.leave_with_backlog()
        self.assert_finishes_after(0.5, UnsentAtLeave(5, ENDED))

    def test_peer_whose_log_keeps_the_messages_leaves_after_the_timeout(self) -> None:
        self.line.congest()
        self.stage.broadcast("a")
        self.stage.leave()
        self.assert_finishes_after(LAN.leave_timeout)
        self.assertEqual(self.stage.unsent, [])

    def test_ephemeral_messages_are_waited_for_only_until_they_expire(self) -> None:
        self.start(attrs.evolve(CONFIG, keep_unsent=0, retention_age=4.0))
        self.leave_with_backlog()
        self.stage.pass_time(4.1)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(5, "they have expired")))

    def test_lone_peer_leaves_at_once_and_reports_its_messages_but_not_its_dictionary_writes(self) -> None:
        stage = Stage()
        stage.perform(stage.core.broadcast([message("a"), WRITE, message("b")], stage.now))
        stage.leave(is_volatile=True)
        self.assertEqual((stage.finished, stage.unsent), (True, [UnsentAtLeave(2, ALONE)]))

    def test_dictionary_writes_for_a_neighbour_are_waited_for_and_reported(self) -> None:
        self.line.congest()
        self.stage.perform(self.stage.core.broadcast([WRITE], self.stage.now))
        self.stage.leave(is_volatile=True)
        self.assert_finishes_after(CONFIG.paused_timeout, UnsentAtLeave(1, STALLED))

    def test_messages_sent_to_a_neighbour_that_then_left_are_not_reported(self) -> None:
        self.stage.broadcast("received")
        self.line.send(wire.Disconnect(self.line.puppet.record(2, "left")), wire.Bye("leaving"))
        self.stage.broadcast("too late")
        self.stage.leave(is_volatile=True)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, [UnsentAtLeave(1, ALONE)]))

    def test_backlog_for_a_neighbour_that_leaves_is_reported(self) -> None:
        self.leave_with_backlog()
        self.line.send(wire.Disconnect(self.line.puppet.record(2, "left")), wire.Bye("leaving"))
        self.stage.pass_time(0.1)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, [UnsentAtLeave(5, ALONE)]))
