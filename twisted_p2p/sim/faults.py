"""The faults that `fuzz` injects, one function each."""

import random
from collections.abc import Callable, Sequence
from functools import partial

from twisted_p2p.core.actions import RequestReceived
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.core.wire import History
from twisted_p2p.sim.fake_signatures import CheapSigner
from twisted_p2p.sim.fault_plan import FaultStep, PlanRunner
from twisted_p2p.sim.hostile import KINDS, make_hostile
from twisted_p2p.sim.peer import CommitOutcome, SimPeer
from twisted_p2p.sim.scenario_helpers import broadcast_from

_EXPENSIVE = "inventor", "introducer", "chatterbox", "shouter", "wave-maker", "idle-liar", "idle-inventor", "idle-asker"
HOSTILE = tuple(kind for kind in KINDS if kind not in _EXPENSIVE)
"""The kinds of hostile peer that the fuzzer uses. Expensive kinds run only in `attacks`."""
CHURN = 10
"""The number of crashes, and of joins, in one churn fault; also its duration in seconds."""

Fault = Callable[[PlanRunner, random.Random], None]
FAULTS: dict[str, Fault] = {}


def fault(function: Fault) -> Fault:
    """Register a function in `FAULTS` under its name, with spaces for underscores."""
    FAULTS[function.__name__.strip("_").replace("_", " ")] = function
    return function


def inject_fault(play: PlanRunner, step: FaultStep) -> None:
    """Inject the fault of `step`."""
    play.happened[step.what] += 1
    first = play.world.peers[0]
    if first.address not in play.world.listening and len(play.world.running) < 3:
        play.replace_peer(first, same_key=False)
    while len(play.world.running) < 3:
        play.join(play.world.add())
    (FEED_FAULTS.get(step.what) or FAULTS[step.what])(play, random.Random(f"{play.plan.seed} {step.chance}"))


@fault
def _one_talks(play: PlanRunner, rng: random.Random) -> None:
    broadcast_from([play.random_peer(rng)], rng.randint(1, 30), at_once=rng.choice((1, 1, 10)))


@fault
def _all_talk(play: PlanRunner, rng: random.Random) -> None:
    broadcast_from(play.world.running, rng.randint(1, 3))


@fault
def _some_ask_each_other(play: PlanRunner, rng: random.Random) -> None:
    """Send direct requests, each of which is answered immediately, later, or never."""
    _send_direct_requests(play, rng, (1.0, 30.0))


@fault
def _one_asks_everybody(play: PlanRunner, rng: random.Random) -> None:
    """Start polls, to which each peer responds immediately, later, or never."""
    _answer_sometimes(play, rng)
    for _ in range(rng.choice((1, 1, 3, 15))):
        play.ask_all(play.random_peer(rng), rng.choice((0.3, 1.0, 5.0)))


def _send_direct_requests(play: PlanRunner, rng: random.Random, timeouts: Sequence[float | None]) -> None:
    _answer_sometimes(play, rng)
    for _ in range(rng.randint(1, 100)):
        one, other = rng.sample(play.world.running, 2)
        if one.peer != other.peer:
            one.ask(other.peer, rng.choice(timeouts))


def _answer_sometimes(play: PlanRunner, rng: random.Random) -> None:
    def answer(peer: SimPeer, asked: RequestReceived) -> None:
        delay = rng.choice((0.0, 0.0, 0.01, 5.0, None) if asked.answer else (0.0, 5.0, 20.0))
        if delay is not None:
            said = asked.peer, asked.number, asked.value, ""
            play.world.callLater(delay, lambda: peer.run(lambda core, now: core.answer(*said, now)))

    play.responder = answer
    for peer in play.world.running:
        peer.on_asked = partial(answer, peer)


@fault
def _one_talks_and_asks_who_has_it(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    broadcast_from([peer], rng.randint(1, 3))
    if peer.sent:
        peer.ask_who_has(rng.choice(peer.sent[-10:])[1], rng.choice((1.0, 10.0, 60.0)))


@fault
def _long_speech(play: PlanRunner, rng: random.Random) -> None:
    broadcast_from([play.random_peer(rng)], rng.randint(5, 40), "x" * rng.choice((500, 5_000, 20_000)))


@fault
def _crash(play: PlanRunner, rng: random.Random) -> None:
    running = play.world.running
    if len(running) > 2:
        rng.choice(running).kill()


@fault
def _crash_of_many(play: PlanRunner, rng: random.Random) -> None:
    running = play.world.running
    for peer in rng.sample(running, int(len(running) * rng.choice((0.3, 0.5, 0.8)))):
        peer.kill()


@fault
def _churn(play: PlanRunner, rng: random.Random) -> None:
    for _ in range(CHURN):
        play.later(rng.uniform(0, CHURN), lambda: _crash(play, rng))
        play.later(rng.uniform(0, CHURN), lambda: play.join(play.world.add()))


@fault
def _restart(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    peer.kill()
    play.later(rng.uniform(0, 8), lambda: play.replace_peer(peer, same_key=False))


@fault
def _restart_with_the_same_key(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    peer.kill()
    play.later(rng.uniform(0.1, 8), lambda: play.replace_peer(peer, same_key=True))


@fault
def _restart_with_the_log(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    broadcast_from([peer], rng.randint(0, 3))
    peer.kill()
    play.later(rng.uniform(0.1, 20), lambda: play.restart_peer(peer))


@fault
def _restart_of_all_with_their_logs(play: PlanRunner, rng: random.Random) -> None:
    running = play.world.running
    broadcast_from(running)
    for peer in running:
        peer.kill()
        play.later(rng.uniform(0.1, 5), partial(play.restart_peer, peer))


@fault
def _restart_with_an_old_copy_of_the_log(play: PlanRunner, rng: random.Random) -> None:
    """Roll a disk back in a way that the peer cannot detect, as a file system snapshot does."""
    after, peer = rng.uniform(5, 8), play.random_peer(rng)
    if peer.log.saved.values.get("unproven"):
        return  # its broadcasts since the restart would be republished, although other peers may have them
    old, words = peer.snapshot(), rng.randint(0, 3)

    def swap() -> None:
        if peer.running:
            peer.kill()
            peer.restore(old)
            play.restart_peer(peer)
            broadcast_from([peer], words)

    play.later(rng.uniform(0.1, after), lambda: broadcast_from([peer], rng.randint(0, 3)))
    play.later(after, swap)


@fault
def _power_failure(play: PlanRunner, rng: random.Random) -> None:
    _cut_power(play, rng, [play.random_peer(rng)], rng.uniform(0.5, 2), downtime=0.0)


@fault
def _power_failure_of_many(play: PlanRunner, rng: random.Random) -> None:
    running = play.world.running
    peers = rng.sample(running, max(1, int(len(running) * rng.choice((0.3, 0.5, 1.0)))))
    _cut_power(play, rng, peers, rng.uniform(0.1, 10), downtime=10.0)


@fault
def _power_failure_after_joining(play: PlanRunner, rng: random.Random) -> None:
    peer = play.world.add()
    _cut_power(play, rng, [peer], rng.uniform(0.1, 5), downtime=10.0)
    play.join(peer)


@fault
def _power_failure_that_resets_the_clock(play: PlanRunner, rng: random.Random) -> None:
    """Restart with a clock that is behind, as on a machine without a battery-backed clock."""
    peer, after = play.random_peer(rng), rng.uniform(0.1, 5)
    play.later(after, lambda: setattr(peer, "clock_error", -rng.uniform(1, 50)))
    _cut_power(play, rng, [peer], after, downtime=5.0)
    play.later(rng.uniform(10, 25), lambda: setattr(peer, "clock_error", 0.0))


def _cut_power(play: PlanRunner, rng: random.Random, peers: list[SimPeer], after: float, downtime: float) -> None:
    """Cut the power in `after` seconds. The peers broadcast before that, and as soon as they have restarted."""

    def cut() -> None:
        for peer in peers:
            if peer.running:
                peer.lose_power()
                play.later(rng.uniform(0, downtime), partial(_restart_and_talk, play, rng, peer))

    for peer in peers:
        peer.write_back()
    play.later(rng.uniform(0, after), lambda: broadcast_from(peers, rng.randint(0, 3)))
    play.later(after, cut)


def _restart_and_talk(play: PlanRunner, rng: random.Random, peer: SimPeer) -> None:
    play.restart_peer(peer)
    broadcast_from([peer], rng.randint(0, 3))


@fault
def _restore_from_a_backup(play: PlanRunner, rng: random.Random) -> None:
    """Restore a copy that the peer recognises as such. It may have started another stream since the backup."""
    peer, after = play.random_peer(rng), rng.uniform(1, 20)
    backup = peer.snapshot()
    backup.log.saved.values[COPIED_KEY] = 1

    def restore() -> None:
        if peer.running:
            peer.kill()
            peer.restore(backup)
            play.later(rng.uniform(0, 5), partial(_restart_and_talk, play, rng, peer))

    if rng.random() < 0.5:
        _cut_power(play, rng, [peer], rng.uniform(0, after), downtime=0.0)
    play.later(rng.uniform(0, after), lambda: broadcast_from([peer], rng.randint(0, 10)))
    play.later(after, restore)


@fault
def _reboots_while_a_reader_is_away(play: PlanRunner, rng: random.Random) -> None:
    """Leave a reader with a backlog in several streams of one sender. The reboots lose no data."""
    sender, reader = rng.sample(play.world.running, 2)
    reader.kill()

    def reboot() -> None:
        if sender.running:
            broadcast_from([sender], rng.randint(1, 20), "x" * rng.choice((10, 5_000)))
            sender.write_back()
            sender.lose_power()
            _restart_and_talk(play, rng, sender)

    for _ in range(rng.randint(1, 3)):
        play.later(rng.uniform(0, 8), reboot)
    play.later(rng.uniform(4, 20), lambda: play.restart_peer(reader))


def _absence_beyond_the_logs(play: PlanRunner, rng: random.Random) -> None:
    """Take the youngest peer away until the feed has replaced the content of the logs."""
    assert play.plan.feed is not None
    world, peer = play.world, play.world.running[-1]
    begin, end = rng.choice(
        (
            (peer.kill, partial(play.restart_peer, peer)),
            (peer.freeze, peer.thaw),
            (partial(world.unplug, peer), partial(world.plug, peer)),
        )
    )
    begin()
    play.later(play.plan.feed.cover + rng.uniform(2, 10), end)


FEED_FAULTS: dict[str, Fault] = {"absence beyond the logs": _absence_beyond_the_logs}
"""The faults that need a plan with a feed."""

RECOVERY_FAULTS = (
    "power failure of many",
    "power failure after joining",
    "power failure that resets the clock",
    "restore from a backup",
    "reboots while a reader is away",
)
"""The faults that `fuzz` adds to a plan on top of the others."""


@fault
def _commit_is_the_last_thing(play: PlanRunner, rng: random.Random) -> None:
    _at_a_commit(play, rng, rng.choice((CommitOutcome.DIES_BEFORE, CommitOutcome.DIES_AFTER)))


@fault
def _commit_fails(play: PlanRunner, rng: random.Random) -> None:
    _at_a_commit(play, rng, CommitOutcome.FAILS)


def _at_a_commit(play: PlanRunner, rng: random.Random, ends: CommitOutcome) -> None:
    """Give an upcoming commit of a random peer the outcome `ends`, and restart the process if it crashes."""
    peer, left = play.random_peer(rng), rng.randint(0, 60)

    def commit() -> CommitOutcome:
        nonlocal left
        left -= 1
        if left > 0:
            return CommitOutcome.WORKS
        peer.on_commit = lambda: CommitOutcome.WORKS
        if ends is not CommitOutcome.FAILS:
            play.later(rng.uniform(0.1, 5), lambda: play.restart_peer(peer))
        return ends

    peer.on_commit = commit


@fault
def _newcomer_with_history(play: PlanRunner, rng: random.Random) -> None:
    peer = play.world.add()
    peer.history = rng.choice((History(), History(age=10.0), History(count=rng.randint(0, 100))))
    play.join(peer)


@fault
def _flapping(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    address = peer.address
    for n in range(4):
        play.later(1.5 * n, lambda: _kill_at(play, address))
        play.later(1.5 * n + 0.7, lambda: play.replace_peer(peer, same_key=False))


def _kill_at(play: PlanRunner, address: tuple[str, int]) -> None:
    there = play.world.listening.get(address)
    if there is not None:
        there.kill()


@fault
def _two_with_one_key(play: PlanRunner, rng: random.Random) -> None:
    """Start two peers with one key in the same millisecond, so that they share a stream; later kill one."""
    one = play.world.add()
    other = play.world.add(signer=CheapSigner(one.peer))
    for duplicate in (one, other):
        play.join(duplicate)
        if rng.random() < 0.5:
            broadcast_from([duplicate], rng.randint(1, 3))
    for _ in range(3):
        play.later(rng.uniform(0, 5), lambda: broadcast_from([rng.choice((one, other))], rng.randint(1, 5)))
    play.later(rng.uniform(1, 10), rng.choice((one, other)).kill)


@fault
def _leave(play: PlanRunner, rng: random.Random) -> None:
    running = [peer for peer in play.world.running[1:] if not peer.frozen]
    if len(running) > 2:
        rng.choice(running).leave(is_volatile=rng.random() < 0.5)


@fault
def _newcomer(play: PlanRunner, rng: random.Random) -> None:
    play.join(play.world.add())


@fault
def _freeze(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    peer.freeze()
    play.later(rng.choice((1, 3, 20)), peer.thaw)


@fault
def _busy_program_asks_everybody(play: PlanRunner, rng: random.Random) -> None:
    """Start many polls, and repeatedly block the polling peer's event loop for less than a second."""
    peer = play.random_peer(rng)
    for _ in range(20):
        play.ask_all(peer, rng.choice((1.1, 1.5, 3.2)))
    for second in range(5):
        begin = second + rng.uniform(0.1, 1.0)
        play.later(begin, peer.freeze)
        play.later(begin + rng.uniform(0.1, 0.9), peer.thaw)


@fault
def _cut(play: PlanRunner, rng: random.Random) -> None:
    one, other = rng.sample(play.world.running, 2)
    play.world.cut(one, other)
    play.later(rng.choice((1, 5, 20)), lambda: play.world.heal([one], [other]))


@fault
def _cut_one_way(play: PlanRunner, rng: random.Random) -> None:
    one, other = rng.sample(play.world.running, 2)
    play.world.cut(one, other, both=False)
    play.later(rng.choice((1, 5, 20)), lambda: play.world.heal([one], [other]))


@fault
def _flapping_link(play: PlanRunner, rng: random.Random) -> None:
    one, other = rng.sample(play.world.running, 2)
    both, seconds = rng.random() < 0.5, rng.choice((0.3, 2.0))
    for n in range(4):
        play.later(2.5 * n, lambda: play.world.cut(one, other, both))
        play.later(2.5 * n + seconds, lambda: play.world.heal([one], [other]))


@fault
def _partition(play: PlanRunner, rng: random.Random) -> None:
    running = play.world.running
    left = rng.sample(running, rng.randint(1, len(running) - 1))
    right = [peer for peer in running if peer not in left]
    play.world.partition(left, right)
    play.later(rng.choice((2, 10, 30)), lambda: play.world.heal(left, right))


@fault
def _long_delays(play: PlanRunner, rng: random.Random) -> None:
    play.world.latency = rng.choice(((0.0, 1.0), (0.5, 0.6), (0.2, 2.0)))
    play.later(rng.choice((3, 15)), lambda: setattr(play.world, "latency", play.plan.latency))


@fault
def _narrow_links(play: PlanRunner, rng: random.Random) -> None:
    play.world.bandwidth = rng.choice((20_000.0, 50_000.0))
    play.later(rng.choice((3, 15)), lambda: setattr(play.world, "bandwidth", play.plan.bandwidth))


@fault
def _unplug(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    play.world.unplug(peer)
    play.later(rng.choice((1, 10, 30)), lambda: play.world.plug(peer))


@fault
def _slow_reader(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    peer.read_rate = rng.choice((3_000, 30_000))
    play.later(rng.choice((3, 15)), lambda: setattr(peer, "read_rate", 0.0))


@fault
def _clock_step(play: PlanRunner, rng: random.Random) -> None:
    _wrong_clock(play, rng, play.random_peer(rng))


@fault
def _restart_with_a_wrong_clock(play: PlanRunner, rng: random.Random) -> None:
    peer = play.random_peer(rng)
    broadcast_from([peer], rng.randint(0, 3))
    peer.kill()
    _wrong_clock(play, rng, peer)
    play.later(rng.uniform(0.1, 20), lambda: play.restart_peer(peer))


def _wrong_clock(play: PlanRunner, rng: random.Random, peer: SimPeer) -> None:
    """Set the peer's clock behind or ahead by between one second and 30 years, and correct it soon after.

    Two clocks that are far ahead by about the same amount confirm a false downtime, which the contract excludes.
    """
    config, error = play.world.config, rng.choice((-1, 1)) * 10 ** rng.uniform(0, 9)
    others = [other.clock_error for other in play.world.peers if other is not peer and other.clock_error > 0]
    while any(max(error, other) > config.clock_ahead >= abs(error - other) for other in others):
        error += config.clock_ahead
    peer.clock_error = error
    play.later(rng.uniform(0, 30), lambda: setattr(peer, "clock_error", 0.0))


@fault
def _clock_drift(play: PlanRunner, rng: random.Random) -> None:
    play.random_peer(rng).drift(rng.choice((-0.2, -0.01, 0.01, 0.2)))


@fault
def _hostile_members(play: PlanRunner, rng: random.Random) -> None:
    """Turn some peers hostile, up to three in ten. They are killed at the end of the run."""
    running = play.world.running
    honest = [peer for peer in play.world.honest[1:] if not peer.frozen]
    kind, room = rng.choice(HOSTILE), 3 * len(running) // 10 - sum(peer.mask is not None for peer in running)
    for peer in rng.sample(honest, max(0, min(rng.choice((1, 1, 2)), room, len(honest)))):
        make_hostile(peer, kind)


@fault
def _some_write_to_each_other(play: PlanRunner, rng: random.Random) -> None:
    """Send direct messages without a timeout. Each is eventually acknowledged or reported as lost."""
    _send_direct_requests(play, rng, (None,))
