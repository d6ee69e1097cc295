"""State that other peers cannot repair survives a power failure, and ordinary turns cause no sync."""

from tests.core.puppet import BEGINNING, OWN, Puppet, Stage
from tests.core.test_resume import ALICE, BOB, NewcomerCase
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.store.log.memory_log import MemoryLog


def unsynced_log() -> MemoryLog:
    """Return an empty log of which only the synced commits survive a power failure."""
    log = MemoryLog(LAN)
    log.write_back()
    return log


def rebooted(stage: Stage, seconds: float = 5.0) -> Stage:
    """Return the next run, which starts `seconds` after a power failure."""
    log = stage.log.after_power_failure()
    log.write_back()
    return Stage(joined=False, log=log, now=stage.now + seconds)


class PowerFailureTests(NewcomerCase):
    """The power fails before the kernel has written anything back."""

    def test_join_positions_and_replay_marks_survive(self) -> None:
        stage, line = self.newcomer(wire.History(), unsynced_log())
        line.send(wire.NodesInNetwork([ALICE.record()], [], [(*BOB.stream, 5)], None, history=[(*BOB.stream, 3)]))
        line.go_live((*BOB.stream, 5))
        line.send_lines(BOB.bundle(3))
        again = rebooted(stage)
        self.assertTrue(again.core.baseline.is_member)
        again.befriend(ALICE, (*BOB.stream, 6)).send_lines(*(BOB.bundle(seq) for seq in (3, 4, 5)))
        self.assertEqual([(each.seq, each.replayed) for each in again.received], [(3, True), (4, True), (5, False)])

    def test_genesis_stays_a_member_once_it_has_admitted_a_peer(self) -> None:
        stage = Stage(log=unsynced_log())
        stage.befriend(ALICE)
        self.assertTrue(rebooted(stage).core.baseline.is_member)

    def test_baseline_that_arrives_after_the_genesis_became_a_member_survives(self) -> None:
        stage = Stage(log=unsynced_log())
        line = stage.meet(ALICE)
        assert line.become_neighbour()
        stage.befriend(Puppet(0x40))
        line.send(wire.NodesInNetwork([ALICE.record()], [], [(*BOB.stream, 5)], None, starts=[(*BOB.stream, 5, 5)]))
        self.assertEqual(rebooted(stage).core.positions.of(BOB.stream), 5)

    def test_epochs_and_incarnations_increase_although_the_clock_goes_back(self) -> None:
        runs = [Stage(log=unsynced_log())]
        for _ in range(3):
            runs.append(rebooted(runs[-1], -100.0))
            runs[-1].meet(ALICE)
        epochs = [run.core.eager_push.epoch for run in runs]
        incarnations = [run.core.membership.own.incarnation for run in runs]
        self.assertEqual((epochs, incarnations), (sorted({*epochs}), sorted({*incarnations})))

    def test_epoch_that_starts_during_a_run_is_not_used_again(self) -> None:
        stage = Stage(log=unsynced_log())
        line = stage.befriend(ALICE)
        first = stage.core.eager_push.epoch
        line.send_lines(Puppet(int(OWN[:2], 16)).bundle(1, epoch=first))
        self.assertGreater(stage.core.eager_push.epoch, first)
        self.assertGreater(rebooted(stage, -100.0).core.eager_push.epoch, stage.core.eager_push.epoch)

    def test_ban_of_an_origin_survives(self) -> None:
        stage = Stage(log=unsynced_log())
        stage.perform(stage.core.ban(BOB.peer, "spam", 600.0, stage.now))
        self.assertTrue(rebooted(stage).core.origin_bans.is_banned(BOB.peer))

    def test_first_use_of_a_network_key_survives(self) -> None:
        stage = Stage(log=unsynced_log())
        stage.perform(stage.core.admit(AccessRules(keys=(bytes(32),)), stage.now))
        self.assertTrue(rebooted(stage).core.lacks_key)

    def test_clock_step_does_not_count_as_downtime(self) -> None:
        stage = Stage(log=unsynced_log())
        stage.befriend(ALICE)
        stage.core.clock_set(1e6)
        stage.perform(stage.core.wake(stage.now))
        self.assertTrue(rebooted(stage, 1e6).core.baseline.is_member)


class OrdinaryTurnTests(NewcomerCase):
    """A member whose join is complete."""

    def test_messages_new_peers_and_claims_about_us_cause_no_sync(self) -> None:
        stage = Stage()
        stage.befriend(ALICE)
        before = stage.log.syncs
        for number in range(0x20, 0x30):
            puppet = Puppet(number)
            line = stage.befriend(puppet)
            line.send_lines(puppet.bundle(1), puppet.bundle(1, epoch=puppet.epoch + 1))
            life = stage.core.membership.own.incarnation - int(BEGINNING * 1000)
            line.send(wire.NodesInNetwork([], [puppet.claim(OWN, life, stage.now)]))
            line.send(wire.Floor(*stage.core.eager_push.own, 1, 100, 101), wire.GiveNodesInNetwork(""))
            stage.broadcast("a")
            stage.pass_time(5)
            line.close()
        self.assertEqual(stage.log.syncs, before)
        self.assertTrue(stage.received and stage.counts["refuted"])
