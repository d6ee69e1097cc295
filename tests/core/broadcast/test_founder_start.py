"""When a founder's start begins and ends to count, across joins, restarts and baseline transfers."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.broadcast.test_start_points import ALICE, BOB, CAROL, DAVE, STREAM, page
from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.broadcast.start_points import SIMULTANEOUS_START_WINDOW
from twisted_p2p.core.broadcast.state_transfer import SeedJoin
from twisted_p2p.core.config import LAN


def admit(stage: Stage, member: Puppet) -> Line:
    line = stage.meet(member)
    assert line.become_neighbour()
    return line


def uptime_reported_to(stage: Stage, member: Puppet) -> float | None:
    """Return for how many seconds the core asks a new neighbour to look back."""
    [request] = admit(stage, member).take_kind(wire.GiveNodesInNetwork)
    return request.uptime


class StartTests(SynchronousTestCase):
    def test_failed_join_does_not_move_the_start_of_a_lone_founder(self) -> None:
        stage = Stage()
        stage.pass_time(20)
        stage.perform(stage.core.join([BOB.address], stage.now))
        stage.fail(*stage.take_dials())
        stage.perform(stage.core.join([], stage.now, genesis=True))
        self.assertEqual(uptime_reported_to(stage, ALICE), 20)

    def test_start_survives_a_restart_unless_other_peers_would_have_forgotten_the_founder(self) -> None:
        config = attrs.evolve(LAN, departed_keep=600.0, retention_age=60.0)
        for downtime, uptime in (100, 110), (1_000, 10):
            first = Stage(config)
            stage = Stage(config, log=first.log, now=first.now + downtime)
            stage.pass_time(10)
            self.assertApproximates(uptime_reported_to(stage, ALICE), uptime, 0.01)

    def test_joiner_that_finds_only_itself_during_a_transfer_becomes_a_founder(self) -> None:
        stage = Stage(joined=False)
        stage.perform(stage.core.join([BOB.address], stage.now))
        self.assertIsNone(uptime_reported_to(stage, ALICE))
        stage.connect(BOB, stage.take_dials()[0]).send(wire.Bye(Reason.OWN_ADDRESS.value))
        stage.pass_time(2)
        self.assertEqual(uptime_reported_to(stage, CAROL), 2)

    def test_lone_broadcasts_of_an_earlier_run_are_not_offered_long_after_the_first_neighbour(self) -> None:
        first = Stage()
        first.broadcast("alone")
        stage = Stage(log=first.log, now=first.now + 1)
        stage.core.set_seed_join(SeedJoin((stage.address,)))
        stage.befriend(ALICE)
        for newcomer, count in (BOB, 1), (CAROL, 0):
            line = stage.meet(newcomer, baseline=False)
            line.send(wire.GiveNodesInNetwork())
            [reply] = line.take_kind(wire.NodesInNetwork)
            self.assertEqual(len(reply.lone), count)
            stage.pass_time(SIMULTANEOUS_START_WINDOW + 1)


class TransferTests(SynchronousTestCase):
    def test_bundles_that_have_arrived_during_a_doubt_are_delivered_once_the_stream_begins(self) -> None:
        stage = Stage()
        admit(stage, ALICE).send(page(1, 9))
        stage.befriend(DAVE).send_lines(*map(CAROL.bundle, (6, 7, 8)))
        self.assertEqual(stage.seqs(STREAM), [])
        admit(stage, BOB).send(page(7, 7))
        self.assertEqual(stage.seqs(STREAM), [7, 8])

    def test_request_for_history_gets_its_own_timeout_after_a_slow_request_for_the_start(self) -> None:
        stage = Stage(history=wire.History())
        line = admit(stage, ALICE)
        stage.pass_time(LAN.handshake_timeout - 1)
        line.take()
        line.send(page(7, 7, known=[ALICE]))
        stage.pass_time(2)
        self.assertEqual(line.take_kind(wire.GiveNodesInNetwork), [wire.GiveNodesInNetwork("", wire.History())])

    def test_postponed_request_of_a_closed_link_does_not_delay_the_next_one(self) -> None:
        stage = Stage(attrs.evolve(LAN, histories_burst=1))
        served, closed, waiting = (stage.meet(each, baseline=False) for each in (ALICE, BOB, CAROL))
        for line in served, closed, waiting:
            line.send(wire.GiveNodesInNetwork("", wire.History()))
        closed.close()
        self.assertEqual(waiting.take_kind(wire.NodesInNetwork), [])
        stage.pass_time(1.5 * LAN.histories_interval)
        self.assertEqual(len(waiting.take_kind(wire.NodesInNetwork)), 1)
