"""A leaving peer whose log ends with it waits while its broadcasts make progress, and reports what it discards."""

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Line, Puppet, Stage, message
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, UnsentAtLeave
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.directory.metadata import DICTIONARY_TOPIC_PREFIX
from twisted_p2p.core.leaving.handoff import GiveUp, Outlook, give_up_reason
from twisted_p2p.core.links.link_state import LinkPurpose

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

    def refuse_dials(self, seconds: float) -> int:
        """Let all dials fail for a while, and return their number."""
        count = 0
        for _ in range(round(seconds * 10)):
            self.stage.pass_time(0.1)
            for dial in self.stage.take_dials():
                self.stage.fail(dial)
                count += 1
        return count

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
        self.line.send(wire.Pull([(*self.stage.core.eager_push.own, 1)]))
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

    def test_neighbour_is_not_queried_once_the_departure_is_announced(self) -> None:
        self.line.answers = False
        self.stage.leave(is_volatile=True)
        self.line.send(wire.Pong(self.line.take_kind(wire.Ping)[-1].n))
        self.assertEqual(len(self.line.take_kind(wire.Disconnect)), 1)
        self.stage.pass_time(2)
        self.assertEqual((self.stage.finished, self.line.take_kind(wire.Roots)), (False, []))

    def test_peer_that_has_not_joined_does_not_look_for_a_member_to_notify(self) -> None:
        stage = Stage(joined=False)
        stage.perform(stage.core.join([Puppet(0x20).address], stage.now))
        stage.take_dials()
        stage.core.membership.merge([Puppet(0x10).record()])
        stage.leave()
        self.assertEqual((stage.finished, stage.take_dials()), (True, []))

    def test_neighbour_is_queried_once_it_has_been_sent_everything_and_then_every_second(self) -> None:
        self.line.take()
        self.leave_with_backlog()
        self.stage.pass_time(0.3)
        self.assertEqual(len(self.line.take_kind(wire.Roots)), 1)
        self.line.drain()
        for seconds, queries in ((0.2, 1), (0.6, 0), (0.5, 1)):
            self.stage.pass_time(seconds)
            self.assertEqual(len(self.line.take_kind(wire.Roots)), queries)

    def test_leaving_neighbour_is_not_queried_again_while_another_stays(self) -> None:
        other = self.stage.befriend(Puppet(0x20))
        other.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16, True, True))
        self.leave_with_backlog()
        self.stage.pass_time(0.1)
        other.take()
        self.stage.pass_time(3.5)
        self.assertEqual(other.take_kind(wire.Roots), [])

    def test_departure_of_a_peer_that_is_no_neighbour_causes_no_query(self) -> None:
        visitor = self.stage.meet(Puppet(0x20))
        self.stage.broadcast("a")
        visitor.send(wire.Disconnect(visitor.puppet.record(2, "left")))
        self.assertEqual(visitor.take_kind(wire.Roots), [])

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

    def test_broken_link_is_waited_for_although_the_first_dial_fails(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(1)
        self.line.close()
        self.refuse_dials(LAN.leave_timeout - 0.5)
        self.assert_finishes_after(0.5, UnsentAtLeave(5, ALONE))

    def test_confirmation_of_a_written_bundle_extends_the_wait(self) -> None:
        self.stage.broadcast("a")
        self.stage.broadcast("b")
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(5)
        self.confirm(1)
        self.assert_finishes_after(LAN.leave_timeout + LAN.ping_timeout, UnsentAtLeave(1, STALLED))

    def test_neighbour_in_its_initial_sync_is_waited_for(self) -> None:
        self.stage = Stage(CONFIG)
        self.line = self.stage.meet(Puppet(0x10), baseline=False)
        self.line.become_neighbour()
        self.stage.broadcast("a")
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(4)
        self.line.go_live((*self.stage.core.eager_push.own, 1))
        self.confirm(1)
        self.assert_finishes_after(LAN.leave_linger)

    def test_new_neighbour_takes_over_from_a_lost_one(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(4)
        self.line.close()
        self.stage.pass_time(1)
        self.confirm(5, self.stage.befriend(Puppet(0x20), (*self.stage.core.eager_push.own, 1)))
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
        self.assertFalse(self.stage.core.leaving.is_waiting)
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

    def neighbour_leaves(self, *last_frames: wire.Frame) -> None:
        self.line.send(wire.Disconnect(self.line.puppet.record(2, "left")), *last_frames, wire.Bye("leaving"))

    def test_messages_written_to_a_neighbour_that_then_left_are_reported_unless_it_confirmed_them(self) -> None:
        self.stage.broadcast("received")
        self.stage.broadcast("still in the send buffer")
        self.neighbour_leaves(wire.Frontier([(*self.stage.core.eager_push.own, 2)]))
        self.stage.leave(is_volatile=True)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, [UnsentAtLeave(1, ALONE)]))

    def test_leaving_peer_confirms_to_each_neighbour_what_it_has_received(self) -> None:
        silent = self.stage.befriend(Puppet(0x20))
        self.line.send_lines(self.line.puppet.bundle(1), self.line.puppet.bundle(2))
        self.stage.leave()
        self.stage.pass_time(1)
        self.assertEqual(self.line.peek()[-2:], [wire.Frontier([(*self.line.puppet.stream, 3)]), wire.Bye("leaving")])
        self.assertEqual(silent.peek()[-2:], self.line.peek()[-2:])

    def test_neighbour_that_announces_its_departure_is_asked_about_unconfirmed_messages(self) -> None:
        for has_sent, leaver, queries in ((True, 0x10, 1), (False, 0x10, 0), (True, 0x20, 0)):
            self.setUp()
            if has_sent:
                self.stage.broadcast("a")
            self.line.take()
            self.line.send(wire.Disconnect(Puppet(leaver).record(2, "left")))
            self.assertEqual(len(self.line.take_kind(wire.Roots)), queries)

    def test_neighbour_that_leaves_with_a_backlog_gets_the_ping_timeout_to_return(self) -> None:
        self.leave_with_backlog()
        self.stage.pass_time(5)
        self.neighbour_leaves()
        self.assert_finishes_after(LAN.ping_timeout, UnsentAtLeave(5, ALONE))

    def test_neighbour_that_had_left_before_the_stop_is_not_waited_for(self) -> None:
        self.stage.broadcast("a")
        self.line.send(wire.Disconnect(self.line.puppet.record(2, "left")))
        self.leave_with_backlog(1)
        self.line.send(wire.Bye("leaving"))
        self.stage.pass_time(0.1)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, [UnsentAtLeave(2, ALONE)]))

    def test_neighbour_without_a_data_directory_is_not_expected_to_return(self) -> None:
        self.leave_with_backlog()
        root = self.stage.core.membership.digest.root()
        self.line.send(wire.Roots(root, "0" * 16, True, True), wire.Roots(root, "0" * 16, False, True))
        self.neighbour_leaves()
        self.stage.pass_time(0.1)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, [UnsentAtLeave(5, ALONE)]))

    def test_neighbour_that_may_be_restarting_is_dialled_twice_a_second(self) -> None:
        self.leave_with_backlog()
        self.neighbour_leaves()
        self.assertEqual(self.refuse_dials(2), 4)

    def test_peer_with_a_data_directory_does_not_await_a_restart(self) -> None:
        self.line.congest()
        self.stage.broadcast("m")
        self.stage.leave()
        self.neighbour_leaves()
        self.assertEqual((self.refuse_dials(0.2), self.stage.finished, self.stage.unsent), (0, True, []))

    def test_peer_with_a_data_directory_is_not_acknowledged_by_a_neighbour_that_only_answers_pings(self) -> None:
        self.stage.broadcast("m")
        self.stage.leave()
        self.assert_finishes_after(LAN.leave_timeout)
        self.assertFalse(self.stage.core.leaving.is_acknowledged)

    def test_peer_with_a_data_directory_does_not_wait_for_the_bundles_of_an_origin_that_stays(self) -> None:
        origin = self.stage.befriend(Puppet(0x20))
        origin.answers = False
        origin.send_lines(origin.puppet.bundle(1))
        self.stage.leave()
        self.assert_finishes_after(LAN.leave_linger)

    def test_restart_is_awaited_although_another_leaving_neighbour_has_the_messages(self) -> None:
        other = self.stage.befriend(Puppet(0x20))
        other.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16, True, True))
        self.leave_with_backlog()
        self.neighbour_leaves()
        self.confirm(5, other)
        self.assert_finishes_after(LAN.ping_timeout, UnsentAtLeave(5, GiveUp.UNSTORED.value))

    def test_messages_that_a_departed_server_lacks_are_reported_at_once_although_a_leaver_has_them(self) -> None:
        for stored, discarded in (3, [UnsentAtLeave(2, GiveUp.UNSTORED.value)]), (5, []):
            self.setUp()
            other, root = self.stage.befriend(Puppet(0x20)), self.stage.core.membership.digest.root()
            other.send_lines(*map(other.puppet.bundle, range(1, 6)))
            self.line.send(wire.Roots(root, "0" * 16, False, True))
            self.neighbour_leaves(wire.Frontier([(*other.puppet.stream, stored + 1)]))
            self.stage.pass_time(10)
            other.send(wire.Roots(root, "0" * 16, True, True))
            self.stage.leave(is_volatile=True)
            self.stage.pass_time(0.3)
            self.assertEqual((self.stage.finished, self.stage.unsent), (True, discarded))
            self.assertEqual(self.stage.core.leaving.unconfirmed, 0)

    def test_last_peer_reports_what_the_neighbours_of_earlier_leavers_lack(self) -> None:
        behind, level = [(*self.line.puppet.stream, 4)], [(*self.line.puppet.stream, 6)]
        for notes, lost in (
            ([("", 60, behind)], 2),
            ([("", 60, [])], 5),
            ([("", 60, level), ("", 60, behind)], 0),
            ([("", 1, behind)], 0),
            ([("server", 60, behind)], 2),
            ([("server", 60, behind), ("", 60, level)], 0),
            ([("program", 60, []), ("program", 60, behind)], 0),
            ([("program", 60, behind), ("program", 60, [])], 0),
            ([("server", 60, behind), ("server", 60, behind)], 2),
            ([("", 60, behind), ("", 60, [])], 2),
            ([("!server", 60, [])], 5),
            ([("!server", 60, behind), ("!server", 60, [])], 2),
            ([("!server", 60, behind), ("", 60, level)], 0),
        ):
            self.setUp()
            self.line.send_lines(*map(self.line.puppet.bundle, range(1, 6)))
            self.line.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16, True, True))
            self.neighbour_leaves(wire.Frontier([], notes=notes))
            self.stage.pass_time(10)
            self.stage.leave(is_volatile=True)
            expected = [UnsentAtLeave(lost, GiveUp.UNSTORED.value)] * bool(lost)
            self.assertEqual((self.stage.finished, self.stage.unsent), (True, expected), notes)

    def test_neighbour_that_stays_is_sent_what_a_slow_or_departed_neighbour_lacks(self) -> None:
        for has_left in False, True:
            self.setUp()
            heir, own = self.stage.befriend(Puppet(0x20)), self.stage.core.eager_push.own
            self.leave_with_backlog()
            self.confirm(3)
            if has_left:
                self.neighbour_leaves()
            self.confirm(5, heir)
            self.stage.pass_time(1)
            (notes,) = [frame.notes for frame in heir.take_kind(wire.Frontier) if frame.notes]
            key = "" if has_left else self.line.puppet.stream[0][:8]
            self.assertEqual((notes[0][::2], self.stage.unsent), ((key, [(*own, 4)]), []))
            self.assertEqual([note[::2] for note in notes[1:]], [(self.line.puppet.stream[0][:8], [])] * has_left)

    def test_departure_that_overtakes_the_neighbours_own_frames_does_not_imply_a_data_directory(self) -> None:
        heir, own = self.stage.befriend(Puppet(0x20)), self.stage.core.eager_push.own
        self.leave_with_backlog()
        heir.send(wire.Disconnect(self.line.puppet.record(state="left")))
        self.confirm(5, heir)
        self.stage.pass_time(1)
        (notes,) = [frame.notes for frame in heir.take_kind(wire.Frontier) if frame.notes]
        self.assertEqual([note[::2] for note in notes], [(self.line.puppet.peer[:8], [(*own, 1)])])

    def test_first_notice_tells_the_kind_of_log_although_the_link_began_as_a_probe(self) -> None:
        self.leave_with_backlog()
        probe = self.stage.meet(Puppet(0x20))
        probe.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16, True))
        self.line.close()
        self.stage.pass_time(0.1)
        self.assertTrue(probe.become_neighbour())
        notices = [each.answer for each in probe.take_all() if isinstance(each, wire.Roots) and each.leaving is True]
        self.assertEqual(notices[:1], [True])

    def test_older_leavers_response_to_a_probe_does_not_imply_a_data_directory(self) -> None:
        probe, copies = self.stage.meet(Puppet(0x20)), self.stage.core.copies
        probe.send(wire.Roots("0" * 16, "0" * 16, False, True))
        probe.become_neighbour()
        probe.send(wire.Roots("0" * 16, "0" * 16, True, True))
        link = self.stage.core.overlay.active[probe.puppet.peer]
        self.assertEqual((copies.is_leaving(link), copies.may_restart(link)), (True, False))

    def test_last_peer_also_reports_what_has_arrived_during_its_stop(self) -> None:
        """Their sender is no neighbour of the server, and takes the network to be stopping."""
        other = self.stage.befriend(Puppet(0x20))
        other.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16, True, True))
        self.leave_with_backlog(1)
        other.send_lines(*map(other.puppet.bundle, range(1, 6)))
        other.send(wire.Bye("leaving"))
        self.neighbour_leaves(wire.Frontier([(*self.stage.core.eager_push.own, 2), (*other.puppet.stream, 3)]))
        self.refuse_dials(10)
        self.assertEqual(self.stage.unsent, [UnsentAtLeave(3, GiveUp.UNSTORED.value)])

    def test_restarted_neighbour_gets_the_backlog(self) -> None:
        self.leave_with_backlog()
        self.neighbour_leaves()
        for _ in range(8):
            self.stage.pass_time(0.55)
            [dial] = self.stage.take_dials()
            self.stage.fail(dial)
        self.stage.pass_time(0.55)
        line = self.stage.connect(self.line.puppet, *self.stage.take_dials())
        line.shake_hands(life=3)
        line.send(wire.NodeConnAnswer(True))
        line.go_live((*self.stage.core.eager_push.own, 1))
        self.confirm(5, line)
        self.assert_finishes_after(LAN.leave_linger)


class GiveUpTests(SynchronousTestCase):
    def test_each_outlook_gives_its_reason_or_keeps_waiting(self) -> None:
        waiting = Outlook(
            waited=0,
            idle=0,
            is_late=False,
            is_asking=False,
            has_neighbours=True,
            may_reconnect=True,
            needs_neighbours=True,
        )
        ephemeral = attrs.evolve(LAN, keep_unsent=0, retention_age=4.0)
        short_lived = attrs.evolve(ephemeral, retention_age=1.0)
        for config, facts, expected in [
            (LAN, {"waited": 10**6, "idle": 8.9, "is_late": True}, None),
            (LAN, {"idle": 9, "is_asking": True}, GiveUp.STALLED),
            (LAN, {"idle": 9.1, "is_asking": True, "has_neighbours": False}, GiveUp.ALONE),
            (LAN, {"has_neighbours": False}, None),
            (LAN, {"has_neighbours": False, "is_late": True}, GiveUp.ALONE),
            (LAN, {"has_neighbours": False, "may_reconnect": False}, GiveUp.ALONE),
            (LAN, {"has_neighbours": False, "may_reconnect": False, "is_late": True, "is_asking": True}, None),
            (LAN, {"needs_neighbours": False}, None),
            (LAN, {"needs_neighbours": False, "is_late": True}, GiveUp.ALL_STOPPING),
            (LAN, {"needs_neighbours": False, "is_late": True, "is_asking": True}, None),
            (ephemeral, {"waited": 3.9}, None),
            (ephemeral, {"waited": 4, "is_asking": True}, GiveUp.EXPIRED),
            (short_lived, {"waited": 2.9}, None),
            (short_lived, {"waited": 3.1}, GiveUp.EXPIRED),
        ]:
            self.assertIs(give_up_reason(attrs.evolve(waiting, **facts), config), expected, facts)


class StayingNeighbourTests(SynchronousTestCase):
    """Ann has sent three bundles and begun to leave. The server's link is congested, so that it lacks them."""

    def setUp(self) -> None:
        self.stage = Stage(CONFIG)
        self.server, self.ann = self.stage.befriend(Puppet(0x10)), self.stage.befriend(Puppet(0x20))
        self.server.congest()
        self.stream = self.ann.puppet.stream
        self.ann.send_lines(*map(self.ann.puppet.bundle, (1, 2, 3)))
        self.begin_to_leave(self.ann)

    def begin_to_leave(self, line: Line, is_level: bool = True) -> None:
        core = self.stage.core
        streams = core.positions.digest.root() if is_level else "0" * 16
        line.send(wire.Roots(core.membership.digest.root(), streams, answer=True, leaving=True))

    def outcome_after(self, seconds: float) -> tuple[bool, int]:
        self.stage.pass_time(seconds)
        return self.stage.finished, self.stage.core.leaving.discarded

    def add_member(self) -> Puppet:
        member = Puppet(0x30)
        self.server.send(wire.JoinedInNetwork(member.record()))
        self.stage.take_dials()
        return member

    def test_every_leaving_peer_reports_that_in_its_roots(self) -> None:
        for is_volatile in (False, True):
            self.setUp()
            self.stage.leave(is_volatile)
            flags = [(each.leaving, each.answer) for each in self.server.take_kind(wire.Roots)]
            self.assertEqual(flags, [(True, True)] if is_volatile else [(True, False), (True, True)])

    def test_bundles_of_a_leaving_origin_are_passed_on(self) -> None:
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(15), (False, 0))
        self.assertEqual(self.stage.unsent, [UnsentAtLeave(3)])
        self.server.send(wire.Positions([(*self.stream, 4)], []))
        self.assertEqual(self.outcome_after(0.2), (True, 0))

    def test_only_a_peer_without_a_data_directory_waits_for_the_old_bundles_of_a_leaving_origin(self) -> None:
        """The server may never take them, for example because its validator rejects them."""
        old = CONFIG.paused_timeout + 1
        for age, is_volatile, is_finished in ((0, False, False), (old, False, True), (old, True, False)):
            self.setUp()
            self.server.drain()
            self.stage.pass_time(age)
            self.stage.leave(is_volatile)
            self.assertEqual(self.outcome_after(1), (is_finished, 0))

    def test_peer_with_a_data_directory_waits_for_its_own_old_bundles_that_only_a_leaving_neighbour_has(self) -> None:
        self.server.drain()
        self.stage.broadcast("a")
        self.ann.send(wire.Positions([(*self.stage.core.eager_push.own, 2)], []))
        self.stage.pass_time(CONFIG.paused_timeout + 1)
        self.stage.leave()
        self.assertEqual(self.outcome_after(1), (False, 0))
        self.server.send(wire.Positions([(*self.stage.core.eager_push.own, 2)], []))
        self.assertEqual(self.outcome_after(0.2), (True, 0))

    def test_only_a_peer_with_a_data_directory_relies_on_a_silent_neighbour_that_has_everything(self) -> None:
        for is_volatile in (False, True):
            self.setUp()
            self.server.drain()
            self.server.send(wire.Positions([(*self.stream, 4)], []))
            self.server.answers = False
            self.stage.leave(is_volatile)
            self.assertEqual(self.outcome_after(2), (not is_volatile, 0))

    def test_stop_that_discards_the_bundles_of_another_origin_is_not_acknowledged(self) -> None:
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(CONFIG.paused_timeout + 1), (True, 3))
        self.assertFalse(self.stage.core.leaving.is_acknowledged)

    def test_warning_counts_the_bundles_of_a_leaving_origin(self) -> None:
        self.stage.leave(is_volatile=True)
        self.server.send(wire.Positions([(*self.stream, 2)], []))
        self.assertEqual(self.outcome_after(CONFIG.paused_timeout + 1), (True, 2))

    def test_bundles_that_arrive_after_the_start_are_not_waited_for(self) -> None:
        self.stage.leave(is_volatile=True)
        self.ann.send_lines(self.ann.puppet.bundle(4))
        self.server.send(wire.Positions([(*self.stream, 4)], []))
        self.assertEqual(self.outcome_after(0.2), (True, 0))

    def test_bundles_that_have_left_the_log_are_not_waited_for(self) -> None:
        for has_later_bundle in (False, True):
            self.setUp()
            self.stage.leave(is_volatile=True)
            self.assertEqual(self.outcome_after(1), (False, 0))
            if has_later_bundle:
                self.ann.send_lines(self.ann.puppet.bundle(4))
                self.stage.log.expire(self.stage.now + CONFIG.retention_age - 0.5)
            else:
                self.stage.log.forget(self.stream)
            self.server.send(wire.Positions([(*self.stream, 1)], []))
            self.assertEqual(self.outcome_after(0.2), (True, 0))

    def test_leaving_neighbour_does_not_confirm_our_bundles(self) -> None:
        self.server.send(wire.Positions([(*self.stream, 4)], []))
        self.stage.broadcast("ours")
        self.ann.send(wire.Positions([(*self.stage.core.eager_push.own, 2)], []))
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(8), (False, 0))

    def test_position_of_a_neighbour_that_is_leaving_does_not_end_the_search(self) -> None:
        """The server passes on nothing that it has received after it began to leave."""
        self.add_member()
        self.begin_to_leave(self.server, is_level=False)
        self.server.send(wire.Positions([(*self.stream, 4)], []))
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(LAN.leave_timeout + LAN.ping_timeout + 0.2), (True, 3))

    def test_member_that_cannot_be_asked_because_a_probe_hangs_causes_a_warning(self) -> None:
        self.stage.core.links.dial_peer(LinkPurpose.PROBE, self.add_member().record())
        self.begin_to_leave(self.server, is_level=False)
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(LAN.leave_timeout + LAN.ping_timeout + 0.2), (True, 3))

    def test_bundles_of_a_live_origin_are_not_reported(self) -> None:
        self.server.send(wire.Positions([(*self.stream, 4)], []))
        self.ann.send_lines(self.add_member().bundle(1))
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(CONFIG.paused_timeout + 1), (True, 0))

    def test_equal_bucket_confirms_a_stream_while_another_differs(self) -> None:
        self.stage.leave(is_volatile=True)
        self.server.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16))
        self.server.send(wire.Positions([(*self.server.puppet.stream, 2)], [0x10]))
        self.assertEqual(self.outcome_after(0.2), (True, 0))

    def test_unsolicited_positions_confirm_no_other_stream(self) -> None:
        self.stage.leave(is_volatile=True)
        self.server.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16))
        self.server.send(wire.Positions([(*self.server.puppet.stream, 2)], []))
        self.assertEqual(self.outcome_after(1), (False, 0))

    def test_peers_that_all_leave_neither_wait_nor_warn(self) -> None:
        self.stage.leave(is_volatile=True)
        self.begin_to_leave(self.server, is_level=False)
        self.assertEqual(self.outcome_after(0.2), (True, 0))
        self.assertTrue(self.stage.core.leaving.is_acknowledged)

    def test_another_member_is_sought_although_the_leaving_neighbours_have_everything(self) -> None:
        member = self.add_member()
        self.begin_to_leave(self.server)
        self.stage.leave(is_volatile=True)
        [dial] = self.stage.take_dials()
        line = self.stage.connect(member, dial)
        line.shake_hands()
        line.send(wire.NodeConnAnswer(True))
        line.go_live((*self.stream, 1))
        self.assertEqual(self.outcome_after(5), (False, 0))
        line.send(wire.Positions([(*self.stream, 4)], []))
        self.assertEqual(self.outcome_after(0.2), (True, 0))

    def test_member_that_displaces_us_before_the_initial_sync_is_asked_again(self) -> None:
        for reason, is_asked_again in ("displaced", True), ("leaving", False):
            self.setUp()
            member, dial = self.ask_member()
            line = self.stage.connect(member, dial)
            line.shake_hands()
            line.send(wire.NodeConnAnswer(True), wire.Bye(reason))
            self.assertEqual(self.outcome_after(0.3), (not is_asked_again, 0))
            self.assertEqual([each.host for each in self.stage.take_dials()], [dial.host] * is_asked_again)

    def test_member_that_refuses_an_earlier_ordinary_request_is_asked_urgently(self) -> None:
        member = Puppet(0x30)
        self.server.send(wire.JoinedInNetwork(member.record()))
        self.stage.pass_time(2 * LAN.refill_interval)
        line = self.stage.connect(member, next(dial for dial in self.stage.take_dials() if dial.host == "10.0.1.48"))
        line.shake_hands()
        self.assertEqual([each.urgent for each in line.take_kind(wire.NodeConnAddr)], [False])
        self.begin_to_leave(self.server)
        self.stage.leave(is_volatile=True)
        line.send(wire.NodeConnAnswer(False))
        self.assertEqual(self.outcome_after(0.2), (False, 0))
        line = self.stage.connect(member, self.stage.take_dials()[-1])
        line.shake_hands()
        self.assertEqual([each.urgent for each in line.take_kind(wire.NodeConnAddr)], [True])

    def test_member_that_does_not_respond_causes_a_warning_and_one_that_has_gone_does_not(self) -> None:
        for delay, discarded in ((0.1, 0), (LAN.dial_timeout, 3)):
            self.setUp()
            self.add_member()
            self.begin_to_leave(self.server, is_level=False)
            self.stage.leave(is_volatile=True)
            [dial] = self.stage.take_dials()
            self.assertEqual(self.outcome_after(delay), (False, 0))
            self.stage.fail(dial)
            self.assertEqual(self.outcome_after(0.2), (True, discarded))

    def ask_member(self) -> tuple[Puppet, Dial]:
        member = self.add_member()
        self.begin_to_leave(self.server, is_level=False)
        self.stage.leave(is_volatile=True)
        [dial] = self.stage.take_dials()
        return member, dial

    def test_member_that_has_refused_an_ordinary_request_is_asked_again(self) -> None:
        member = Puppet(0x30)
        self.server.send(wire.JoinedInNetwork(member.record()))
        self.stage.core.overlay.request_successor(member.record(), bool)
        self.server.send(wire.Ping(1))  # The next turn returns the dial.
        line = self.stage.connect(member, self.stage.take_dials()[0])
        line.shake_hands()
        line.send(wire.NodeConnAnswer(False))
        self.begin_to_leave(self.server, is_level=False)
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(1), (False, 0))
        self.assertTrue(self.stage.core.overlay.is_requesting(member.peer))

    def test_members_are_asked_four_at_a_time_and_the_oldest_first(self) -> None:
        members = [Puppet(0x30 + number) for number in range(6)]
        for age, member in enumerate(members):
            self.server.send(wire.JoinedInNetwork(member.record(10 - age)))
        self.begin_to_leave(self.server, is_level=False)
        self.stage.leave(is_volatile=True)
        dials = self.stage.take_dials()
        self.assertEqual([(dial.host, dial.port) for dial in dials], [each.address for each in members[:1:-1]])
        self.stage.fail(dials[0])
        self.stage.pass_time(0.1)
        self.assertEqual([(dial.host, dial.port) for dial in self.stage.take_dials()], [members[1].address])

    def test_bundles_are_reported_if_the_wait_is_ended_during_the_search(self) -> None:
        self.ask_member()
        self.stage.core.hurry_leave()
        self.assertEqual(self.outcome_after(0.6), (True, 3))

    def test_search_ends_with_the_leave_timeout_if_the_neighbours_had_everything(self) -> None:
        self.add_member()
        self.begin_to_leave(self.server)
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(LAN.leave_timeout - 0.1), (False, 0))
        self.assertEqual(self.outcome_after(0.4), (True, 0))

    def test_idle_peer_whose_neighbour_has_left_looks_for_a_member_to_notify(self) -> None:
        self.stage = Stage(CONFIG)
        self.server = self.stage.befriend(Puppet(0x10))
        self.add_member()
        self.server.send(wire.Disconnect(self.server.puppet.record(2, "left")), wire.Bye("leaving"))
        self.stage.leave(is_volatile=True)
        self.assertEqual(self.outcome_after(1), (False, 0))
        self.assertEqual(self.outcome_after(LAN.leave_timeout), (True, 0))

    def test_bundles_that_become_pending_after_the_start_can_stall(self) -> None:
        """The server had them, but its link breaks, and it returns without them."""
        self.server.send(wire.Positions([(*self.stream, 4)], []))
        self.server.answers = False
        self.stage.leave(is_volatile=True)
        self.server.close()
        self.stage.core.overlay.set_leaving(False)
        self.stage.befriend(self.server.puppet, (*self.stream, 1)).congest()
        self.assertEqual(self.outcome_after(CONFIG.paused_timeout - 1), (False, 0))
        self.assertEqual(self.outcome_after(2), (True, 3))

    def test_dial_to_a_member_that_has_left_meanwhile_is_not_waited_for(self) -> None:
        member, _ = self.ask_member()
        self.server.send(wire.Disconnect(member.record(2, "left")))
        self.assertEqual(self.outcome_after(0.3), (True, 0))

    def test_network_whose_other_members_have_all_left_is_complete(self) -> None:
        _, dial = self.ask_member()
        for line in (self.server, self.ann):
            line.send(wire.Bye("leaving"))
        self.stage.fail(dial)
        self.assertEqual(self.outcome_after(0.2), (True, 0))
        self.assertTrue(self.stage.core.leaving.is_acknowledged)

    def test_neighbour_that_has_skipped_the_bundles_does_not_prevent_the_search(self) -> None:
        newcomer = self.stage.befriend(Puppet(0x40))
        self.stage.core.copies.holders[newcomer.puppet.peer].skipped[self.stream] = 4
        self.server.answers = False
        member = self.add_member()
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(1.5)
        self.assertIn(member.address, [(dial.host, dial.port) for dial in self.stage.take_dials()])

    def test_member_that_closes_a_slow_handshake_causes_a_warning_unless_it_is_leaving(self) -> None:
        for reason, discarded in (("leaving", 0), ("too-many", 3)):
            self.setUp()
            line = self.stage.connect(*self.ask_member())
            self.assertEqual(self.outcome_after(LAN.leave_timeout + 0.5), (False, 0))
            line.send(wire.Bye(reason))
            self.assertEqual(self.outcome_after(0.3), (True, discarded))


class FrozenNeighbourTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stage = Stage()
        self.line = self.stage.befriend(Puppet(0x10))
        self.line.answers = False

    def test_small_messages_are_given_up_with_the_link(self) -> None:
        self.stage.broadcast("a", "b")
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(LAN.ping_timeout + 0.1)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(2, ALONE)))

    def test_another_member_is_dialled_before_the_link_times_out(self) -> None:
        member = Puppet(0x20)
        self.stage.broadcast("a")
        self.stage.leave(is_volatile=True)
        self.line.send(wire.JoinedInNetwork(member.record()))
        self.stage.pass_time(0.9)
        self.assertEqual(self.stage.take_dials(), [])
        self.stage.pass_time(0.6)
        self.assertIn(member.address, [(dial.host, dial.port) for dial in self.stage.take_dials()])

    def test_receiver_leaves_after_the_timeout_without_a_warning(self) -> None:
        self.line.send_lines(Puppet(0x20).bundle(1), self.line.puppet.bundle(1))
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(LAN.leave_timeout + 0.1)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, []))

    def test_silence_while_the_groups_leave_is_not_waited_for_again(self) -> None:
        for is_silent in (True, False):
            self.setUp()
            self.stage.perform(self.stage.core.prepare_leave(self.stage.now))
            self.stage.pass_time(LAN.leave_timeout)
            if not is_silent:
                self.line.send(wire.Ping(1))
            self.stage.leave()
            self.stage.pass_time(0.6)
            self.assertEqual(self.stage.finished, is_silent)

    def lose_link(self) -> None:
        self.stage.broadcast("a")
        self.stage.pass_time(LAN.ping_interval * 1.2 + LAN.ping_timeout)
        self.assertIsNotNone(self.line.ended)

    def prepare(self, seconds: float) -> None:
        self.stage.perform(self.stage.core.prepare_leave(self.stage.now))
        self.stage.pass_time(seconds)

    def test_time_without_neighbours_while_the_groups_leave_is_not_waited_for_again(self) -> None:
        self.lose_link()
        self.prepare(LAN.leave_timeout)
        self.stage.leave()
        self.stage.pass_time(0.6)
        self.assertTrue(self.stage.finished)

    def test_unanswered_dial_ends_nine_seconds_after_the_groups_began_to_leave(self) -> None:
        self.line.send(wire.JoinedInNetwork(Puppet(0x20).record()))
        self.stage.broadcast("a")
        self.prepare(LAN.ping_timeout + 0.1)
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(LAN.leave_timeout - 0.3)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(0.3)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(1, ALONE)))

    def leave_after_long_silence(self) -> None:
        self.line.send(wire.JoinedInNetwork(Puppet(0x20).record()))
        self.stage.broadcast("a")
        self.prepare(LAN.leave_timeout + LAN.ping_timeout)
        self.stage.leave(is_volatile=True)

    def test_dial_gets_half_a_second_however_long_the_groups_took_to_leave(self) -> None:
        self.leave_after_long_silence()
        self.stage.pass_time(0.4)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(0.2)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(1, ALONE)))

    def test_silence_while_the_groups_left_does_not_shorten_the_wait_for_a_new_neighbour(self) -> None:
        self.leave_after_long_silence()
        line = self.stage.befriend(Puppet(0x30), (*self.stage.core.eager_push.own, 1))
        line.send(wire.Roots(self.stage.core.membership.digest.root(), "0" * 16, leaving=True))
        self.stage.pass_time(LAN.ping_timeout)
        self.assertFalse(self.stage.finished)

    def test_neighbour_that_responded_while_the_groups_left_gets_the_whole_wait(self) -> None:
        self.line.answers = True
        self.prepare(20)
        self.line.answers = False
        self.lose_link()
        self.stage.leave(is_volatile=True)
        self.stage.pass_time(LAN.leave_timeout - 0.1)
        self.assertFalse(self.stage.finished)

    def test_links_that_stayed_silent_are_aborted_once_no_neighbour_is_left(self) -> None:
        silent, talking = self.stage.meet(Puppet(0x20)), self.stage.meet(Puppet(0x30))
        silent.answers = False
        self.stage.broadcast("a")
        self.stage.leave(is_volatile=True)
        for line in silent, talking:
            self.stage.core.links.by_id[line.number].pending_requests = 1
        self.stage.pass_time(LAN.ping_timeout - 1)
        talking.send(wire.Ping(1))
        self.stage.core.hurry_leave()
        self.line.close()
        self.stage.pass_time(0.1)
        self.assertEqual([line.ended.abort for line in (silent, talking)], [True, False])


class ResponseTests(SynchronousTestCase):
    """A caller that is no neighbour waits for two large responses."""

    def setUp(self) -> None:
        self.stage = Stage(CONFIG)
        self.neighbour, self.caller = self.stage.befriend(Puppet(0x10)), self.stage.meet(Puppet(0x20))

    def respond(self, topic: str = "jobs", size: int = 10_000) -> None:
        for number in (1, 2):
            self.caller.send(wire.Ask(number, msgspec.Raw(b"0"), topic))
            value = b'"%b"' % (b"x" * size)
            self.stage.perform(self.stage.core.answer(self.caller.puppet.peer, number, value, "", self.stage.now))

    def test_departure_follows_the_queued_responses(self) -> None:
        for is_volatile in (False, True):
            self.setUp()
            self.caller.congest()
            self.respond()
            self.stage.leave(is_volatile)
            self.stage.pass_time(10)
            self.assertEqual(self.neighbour.take_kind(wire.Disconnect), [])
            self.caller.drain()
            self.stage.pass_time(0.2)
            self.assertEqual((self.stage.finished, len(self.caller.take_kind(wire.Answer))), (True, 2))
            self.assertEqual(self.stage.unsent, [UnsentAtLeave(0, "", 2)])

    def test_written_responses_are_reported_if_their_link_times_out(self) -> None:
        self.caller.answers = False
        self.respond()
        self.stage.leave()
        self.stage.pass_time(LAN.ping_timeout - 0.1)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(0.4)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(0, ALONE, 2)))

    def test_response_that_finishes_just_before_the_acknowledgement_is_waited_for(self) -> None:
        self.neighbour.answers = False
        self.caller.congest()
        self.stage.leave()
        self.respond()
        self.neighbour.send(wire.Pong(self.neighbour.take_kind(wire.Ping)[-1].n))
        self.assertEqual(self.neighbour.take_kind(wire.Disconnect), [])
        self.assertTrue(self.stage.core.leaving.is_acknowledged)

    def test_only_a_connected_neighbour_that_has_answered_a_query_confirms_the_handoff(self) -> None:
        self.stage.befriend(Puppet(0x30)).answers = False
        self.caller.congest()
        self.respond()
        self.stage.leave(is_volatile=True)
        self.assertTrue(self.stage.core.leaving.is_acknowledged)
        self.neighbour.close()
        self.assertFalse(self.stage.core.leaving.is_acknowledged)

    def test_responses_are_reported_even_if_no_neighbour_acknowledges(self) -> None:
        self.neighbour.answers = False
        self.caller.congest()
        self.respond()
        self.stage.leave()
        self.stage.pass_time(LAN.leave_timeout + 0.1)
        self.assertEqual((self.stage.finished, self.stage.unsent), (False, [UnsentAtLeave(0, "", 2)]))

    def test_responses_to_a_caller_that_has_stopped_are_not_reported(self) -> None:
        self.caller.congest()
        self.respond()
        self.stage.leave()
        self.caller.send(wire.Bye("leaving"))
        self.stage.pass_time(0.3)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, []))

    def test_caller_that_responds_but_reads_nothing_ends_the_wait(self) -> None:
        self.caller.congest()
        self.respond()
        self.stage.leave()
        self.stage.pass_time(CONFIG.paused_timeout + CONFIG.message_max / 8_000 - 1)
        self.assertFalse(self.stage.finished)
        self.stage.pass_time(2)
        self.assertEqual((self.stage.finished, self.stage.unsent[-1]), (True, UnsentAtLeave(0, ALONE, 2)))

    def test_hurry_ends_the_wait(self) -> None:
        self.caller.congest()
        self.respond()
        self.stage.core.hurry_leave()
        self.stage.leave()
        self.stage.pass_time(0.6)
        self.assertEqual((self.stage.finished, self.stage.unsent), (True, [UnsentAtLeave(0, ENDED, 2)]))

    def test_small_internal_and_cancelled_responses_are_not_waited_for(self) -> None:
        for case in ("small", "internal", "cancelled"):
            self.setUp()
            self.caller.answers = False
            if case != "small":
                self.caller.congest()
            self.respond("p2p.file" if case == "internal" else "jobs", 10 if case == "small" else 10_000)
            if case == "cancelled":
                self.caller.send(wire.Cancel(1), wire.Cancel(2))
            self.stage.leave()
            self.stage.pass_time(0.2)
            self.assertEqual((self.stage.finished, self.stage.unsent), (True, []), case)
