"""A wave asks everybody: how a peer passes it on, and what it answers."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.broadcast import waves
from twisted_p2p.core.broadcast.waves import BURST, KEPT, RATE, SHARE, TICK, short
from twisted_p2p.core.config import LAN
from twisted_p2p.core.wire import Echo, Wave

NAME = "0123456789abcdef"


def neighbour(number: int) -> Puppet:
    """One that knows waves."""
    puppet = Puppet(number)
    puppet.more = "p2p=2"
    return puppet


class Case(SynchronousTestCase):
    """A peer with three neighbours: one asks, and there are two others to ask."""

    def setUp(self) -> None:
        self.stage = Stage()
        self.asker, self.one, self.two = (neighbour(number) for number in (0x10, 0x20, 0x30))
        self.up, self.left, self.right = (self.stage.befriend(each) for each in (self.asker, self.one, self.two))
        self.lines = (self.up, self.left, self.right)
        for line in self.lines:
            line.take_all()

    def place(self, seq: int = 1) -> wire.Place:
        bundle = wire.read_bundle(self.asker.bundle(seq))
        return (*bundle.stream, seq, bundle.sig[: wire.MARK])

    def ask(self, seq: int = 1, name: str = NAME, wait: float = 1.0, is_all: bool = False) -> None:
        """The asker sends a bundle, unless it is not its turn, and a wave behind it."""
        self.up.send(Wave(name, wait, self.place(seq), is_all))

    def taken(self, line: Line) -> list[wire.Frame]:
        """What has come of waves."""
        return [frame for frame in line.take_all() if isinstance(frame, (Wave, Echo))]


class WaveTests(Case):
    """Down, and up again."""

    def test_wait_decreases_at_each_hop_until_wave_is_dropped(self) -> None:
        """Rounding does not keep the `wait` constant, which would let a wave circulate for ever on slow links."""
        waits = [0.1]
        for hop in range(10):
            self.ask(name=f"{hop:016x}", wait=waits[-1])
            waits += [frame.wait for frame in self.taken(self.left) if isinstance(frame, Wave)]
        self.assertEqual(waits, [0.1, 0.09, 0.08, 0.07, 0.06, 0.05, 0.04])

    def test_way(self) -> None:
        """It goes to all others, and when they have answered one echo goes back, with all names."""
        self.up.send_lines(self.asker.bundle(1))
        self.ask()
        passed = Wave(NAME, SHARE, self.place())
        self.assertEqual([self.taken(line) for line in self.lines], [[], [passed], [passed]])
        self.left.send(Echo(NAME, short(self.one.peer) + "someone-"))
        self.assertEqual(self.taken(self.up), [])
        self.right.send(Echo(NAME, lost=short(self.two.peer)))
        [echo] = self.taken(self.up)
        assert isinstance(echo, Echo)
        self.assertEqual(echo, Echo(NAME, short(OWN) + short(self.one.peer) + "someone-", short(self.two.peer)))

    def test_lazy(self) -> None:
        """It goes by the tree, unless it is to go by all links."""
        self.left.send(wire.Prune(0))
        self.ask()
        self.ask(name="1" * 16, is_all=True)
        self.assertEqual([len(self.taken(line)) for line in (self.left, self.right)], [1, 2])

    def test_old_neighbour(self) -> None:
        """An older peer is sent nothing that it does not know; since the tree is cut there, all others are asked."""
        old = self.stage.befriend(Puppet(0x40))
        self.left.send(wire.Prune(0))
        self.ask()
        self.assertEqual(self.taken(old), [])
        self.assertEqual(
            [self.taken(line) for line in (self.left, self.right)], [[Wave(NAME, SHARE, self.place(), True)]] * 2
        )

    def test_as_many_names_as_fit(self) -> None:
        """However many names others have made up, what goes back is a frame that anybody takes."""
        self.patch(waves, "SPARE", 10**6)
        self.up.send_lines(self.asker.bundle(1))
        self.ask()
        for line in (self.left, self.right):
            line.send(Echo(NAME, "someone-" * 30_000, "somebody" * 30_000, more=True))
            line.send(Echo(NAME, "someone-" * 10_000))
        [echo] = self.taken(self.up)
        assert isinstance(echo, Echo)
        self.assertEqual((len(echo.peers), len(echo.lost)), (8 * 40_001, 8 * 30_000))

    def test_late(self) -> None:
        """What is known goes up after a moment; who comes late is told of later; a neighbour that is gone, never."""
        self.up.send_lines(self.asker.bundle(1))
        self.ask(wait=5.0)
        self.stage.pass_time(TICK)
        self.assertEqual(self.taken(self.up), [Echo(NAME, short(OWN), more=True)])
        self.left.send(Echo(NAME, short(self.one.peer), more=True))
        self.stage.pass_time(TICK)
        self.assertEqual(self.taken(self.up), [Echo(NAME, short(self.one.peer), more=True)])
        self.left.send(Echo(NAME))
        self.right.close()
        self.assertEqual(self.taken(self.up), [Echo(NAME)])

    def test_time_up(self) -> None:
        """Once its time is up, that was all; later answers count for nothing."""
        self.ask()
        self.stage.pass_time(1 + TICK)
        self.assertEqual(self.taken(self.up), [Echo(NAME)])
        self.left.send(Echo(NAME, short(self.one.peer)))
        self.assertEqual(self.taken(self.up), [])
        self.assertEqual(self.stage.counts["echo_unasked"], 1)

    def test_circle(self) -> None:
        """It comes by another link, too: who sent it there, as we did, owes us nothing; else we have nothing to add."""
        self.up.send_lines(self.asker.bundle(1))
        self.ask()
        self.left.send(Wave(NAME, 0.8, self.place()))
        self.right.send(Echo(NAME))
        self.assertEqual(self.taken(self.up), [Echo(NAME, short(OWN))])
        self.left.take_all()
        self.left.send(Wave(NAME, 0.8, self.place()))
        self.assertEqual(self.taken(self.left), [Echo(NAME)])

    def test_ends(self) -> None:
        """With no time left it goes no further, so that none goes round for ever."""
        self.ask(wait=0.01)
        self.assertEqual([self.taken(line) for line in self.lines], [[Echo(NAME)], [], []])


class HoldingTests(Case):
    """Whoever says that it has a message has it."""

    def setUp(self) -> None:
        super().setUp()
        self.left.close()
        self.right.close()

    def test_comes_later(self) -> None:
        """Who waits for the message says so once it is there."""
        self.ask(wait=5.0)
        self.stage.pass_time(1)
        self.assertEqual(self.taken(self.up), [])
        self.up.send_lines(self.asker.bundle(1))
        self.stage.pass_time(TICK)
        self.assertEqual(self.taken(self.up), [Echo(NAME, short(OWN))])

    def test_other_bundle(self) -> None:
        """Where two processes have one key, the other one's bundle with the same number is not this one."""
        self.up.send_lines(self.asker.bundle(1, "another"))
        self.ask()
        self.assertEqual(self.taken(self.up), [Echo(NAME, lost=short(OWN))])

    def test_gap(self) -> None:
        """Who was told of a gap there will never have it."""
        self.stage.core.spread.skip_to(self.asker.stream, 3)
        self.ask()
        self.assertEqual(self.taken(self.up), [Echo(NAME, lost=short(OWN))])


class FloodTests(Case):
    """Nothing of it grows without a bound."""

    def test_many(self) -> None:
        """Of one neighbour so many at once are passed on, and so many are known at a time."""
        for n in range(KEPT + BURST):
            self.ask(name=f"{n:016x}", wait=60.0)
        self.assertLessEqual(len(self.taken(self.left)), BURST + 1)
        for n in range(KEPT + BURST):
            self.stage.pass_time(1 / RATE)
            self.ask(name=f"f{n:015x}", wait=60.0)
        self.assertEqual(len(self.stage.core.receipts.waves._waves), KEPT)

    def test_names(self) -> None:
        """A neighbour that names more peers than there can be is not listened to."""
        self.up.send_lines(self.asker.bundle(1))
        self.ask()
        self.right.send(Echo(NAME))
        self.left.send(Echo(NAME, "x" * 8 * 1_000))
        self.assertEqual(self.taken(self.up), [Echo(NAME, short(OWN))])

    def test_stranger(self) -> None:
        """Who is no member asks nobody."""
        stranger = self.stage.meet(neighbour(0x50), baseline=False)
        stranger.send(Wave(NAME, 1.0, self.place()))
        self.assertEqual([self.taken(line) for line in (*self.lines, stranger)], [[]] * 4)

    def test_forgotten(self) -> None:
        """Nothing is left of it."""
        self.ask(wait=LAN.ping_interval)
        self.stage.pass_time(LAN.ping_interval + 2 * TICK)
        self.assertEqual(self.stage.core.receipts.waves._waves, {})
        self.assertIsNone(self.stage.core.receipts.waves._ticking)
