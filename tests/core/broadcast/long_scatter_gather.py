"""The tests of `test_scatter_gather.py` that take too long for the unit suite."""

import msgspec

from tests.core.broadcast.test_echo import NAME
from tests.core.broadcast.test_scatter_gather import PollCase, inquiry, reply
from twisted_p2p.core.actions import PollState, PollUpdate
from twisted_p2p.core.broadcast.echo import MAX_BUFFERED_BYTES, MAX_WAVES, WAVE_BURST, WAVE_RATE
from twisted_p2p.core.broadcast.scatter_gather import MAX_WAVES_PER_POLL
from twisted_p2p.core.wire import Echo, Wave


class IncomingPollTests(PollCase):
    """Polls started by other peers."""

    def test_repeats_are_limited_and_rejected_after_expiry(self) -> None:
        question = inquiry(self.asker)
        self.up.send(Wave(NAME, 1.0, question=question))
        for n in range(100):
            self.left.send(Wave(f"{n:016x}", 1.0, None, True, question, NAME))
        self.assertEqual(len([each for each in self.taken(self.right) if isinstance(each, Wave)]), MAX_WAVES_PER_POLL)
        self.stage.pass_time(7200)
        self.take_notifications()
        self.taken(self.up)
        self.up.send(Wave(NAME, 1.0, question=question), Wave("f" * 16, 1.0, None, True, question, NAME))
        self.assertEqual((self.take_notifications(), self.taken(self.right)), ([], []))
        self.assertEqual(self.echoes(self.up), [([], False)] * 2)

    def test_responses_for_slow_reader_are_buffered_up_to_limit_and_sent_later(self) -> None:
        self.up.congest()
        names = [f"{n:016x}" for n in range(12)]
        long = msgspec.Raw(b'"%b"' % (b"x" * 4_000))
        for name in names:
            self.up.send(Wave(name, 60.0, question=inquiry(self.asker, name)))
            for _ in range(5):
                self.left.send(Echo(name, more=True, answers=[(self.one.peer, long, "0" * 128)] * 200))
        waves = self.stage.core.receipts.waves
        held = sum(len(value) for wave in waves._waves.values() for _, value, _ in wave.responses)
        self.assertGreater(held, MAX_BUFFERED_BYTES * 0.9)
        self.assertLessEqual(held, MAX_BUFFERED_BYTES)
        self.up.drain()
        self.stage.pass_time(1)
        self.assertGreater(sum(len(answers) for answers, _ in self.echoes(self.up)), 0.9 * MAX_BUFFERED_BYTES / 4_200)
        self.stage.pass_time(60)
        self.assertEqual(waves._buffered_bytes, 0)


class OutgoingPollTests(PollCase):
    """Polls started by the local peer."""

    def test_own_poll_survives_flood_of_other_waves(self) -> None:
        self.stage.perform(self.stage.core.ask_all(5, "t", b"1", 50.0, self.stage.now))
        [wave] = self.taken(self.up)
        assert isinstance(wave, Wave)
        for n in range(MAX_WAVES + WAVE_BURST):
            self.ask(name=f"{n:016x}", wait=60.0)
            self.stage.pass_time(1 / WAVE_RATE)
        self.assertGreater(self.stage.counts["waves_displaced"], 0)
        self.up.send(Echo(wave.wave, answers=[reply(self.one, wave.wave)]))
        self.stage.pass_time(10)
        self.assertEqual(self.take_notifications(), [PollUpdate(5, {self.one.peer: b"2"}, PollState.UNFINISHED)])
