"""Failure detection experiments: detection latency and false positives.

They reproduce SWIM (Das, Gupta, Motivala, DSN 2002) and Lifeguard (Dadgar, Phillips, Currey, arXiv 1707.00788) with the
LAN settings. The papers' protocol period is `probe_interval`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from statistics import fmean, median, quantiles

import attrs

from twisted_p2p.core.actions import Changed, Kind, WriteLines
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.membership import CUT_OFF
from twisted_p2p.core.local_health import LocalHealth
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.sim.paper.tables import Cell, ResultTable
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

Progress = Callable[[str], None]

PERIOD = LAN.probe_interval
"""The protocol period in seconds."""
SETTLE = 8.0
"""Seconds within which the peers of a network of any size have found their neighbours."""
POLL_INTERVAL = 0.05
"""Seconds between two checks for suspicions."""
DETECTION_TIMEOUT = 30.0
"""Seconds within which every peer must learn of a failure, or it counts as undetected."""


@attrs.frozen
class FailureNotice:
    """A notification to `observer` that `peer` has failed."""

    at: float
    observer: SimPeer
    peer: str


class DetectionWorld(World):
    """An established network that counts frames and records failure notifications.

    The directories are filled directly, because joining a thousand peers at once takes a minute of real time.
    """

    def __init__(self, seed: int, peers: int, loss: float = 0.0) -> None:
        super().__init__(seed, loss=loss)
        self.frames = 0
        self.on_write = self._count
        self.notices: list[FailureNotice] = []
        for _ in range(peers):
            peer = self.genesis()
            peer.listeners = [self._listener(peer)]
        records = [peer.core.membership.own for peer in self.peers]
        for peer in self.peers:
            peer.core.membership.merge(records)
            peer.do(peer.core.wake)
        self.run(SETTLE)

    def _listener(self, peer: SimPeer) -> Callable[[ApplicationEvent], object]:
        def told(what: ApplicationEvent) -> None:
            if isinstance(what, Changed) and what.kind is Kind.FAILED and what.reason != CUT_OFF:
                self.notices.append(FailureNotice(self.now, peer, what.peer))

        return told

    def _count(self, action: WriteLines) -> None:
        self.frames += len(action.lines)

    def count(self, name: str) -> int:
        """Return the sum of a counter over all cores."""
        return sum(peer.core.turn.counts[name] for peer in self.peers)


# --- detection latency


def _kill(world: World, peer: SimPeer) -> None:
    peer.kill()


def _stop(world: World, peer: SimPeer) -> None:
    peer.freeze()


def _unplug(world: World, peer: SimPeer) -> None:
    peer.freeze()
    world.unplug(peer)


FAILURE_MODES = {"killed": _kill, "stopped": _stop, "unplugged": _unplug}
"""The failure modes: the OS closes the peer's connections, its process is paused, or its host goes silent."""


@attrs.define(eq=False)
class InjectedFailure:
    """A peer that failed at time `at`, in one of the `FAILURE_MODES`.

    Attributes:
        suspected: Seconds until any peer first suspected it.
        declared: Seconds until each surviving peer was notified of the failure.
    """

    kind: str
    peer: str
    at: float
    suspected: float | None = None
    declared: list[float] = attrs.field(factory=list)


def measure_detection(seed: int, peers: int, each: int) -> tuple[list[InjectedFailure], float]:
    """Fail `each` peers in each of the `FAILURE_MODES`, at random times.

    Returns the failures, and the frames that a peer sent per period before them.
    """
    world = DetectionWorld(seed, peers)
    world.frames = 0
    world.run(5 * PERIOD)
    idle = world.frames / peers / 5
    victims = world.rng.sample(world.peers, each * len(FAILURE_MODES))
    failures: dict[str, InjectedFailure] = {}
    for number, victim in enumerate(victims):
        kind = list(FAILURE_MODES)[number % len(FAILURE_MODES)]
        failure = InjectedFailure(kind, victim.peer, world.now + world.rng.random() * 3 * PERIOD)
        failures[victim.peer] = failure
        world.at(failure.at, partial(FAILURE_MODES[kind], world, victim))
    survivors = {peer.peer: peer for peer in world.peers if peer not in victims}
    _watch(world, failures, survivors)
    for news in world.notices:
        if news.observer.peer in survivors and news.peer in failures:
            failures[news.peer].declared.append(news.at - failures[news.peer].at)
    return list(failures.values()), idle


def _watch(world: DetectionWorld, failures: dict[str, InjectedFailure], survivors: dict[str, SimPeer]) -> None:
    """Run until all survivors should know of all failures, and record when each is first suspected."""
    limit = world.now + DETECTION_TIMEOUT
    while world.now < limit:
        world.run(POLL_INTERVAL)
        for peer, failure in failures.items():
            is_new = failure.suspected is None and failure.at < world.now
            if is_new and any(peer in other.core.detection.suspicions for other in survivors.values()):
                failure.suspected = world.now - failure.at


def first_detection(seed: int, quick: bool, progress: Progress) -> ResultTable:
    """Measure the time to first detection and the idle frame rate for several group sizes (SWIM)."""
    rows: list[Sequence[Cell]] = []
    for peers in (16, 32) if quick else (32, 128, 512, 1000):
        failures: list[InjectedFailure] = []
        idle: list[float] = []
        while len(failures) < len(FAILURE_MODES) * (2 if quick else 12):
            progress(f"detection: {peers} peers, {len(failures)} failures so far")
            more, frames = measure_detection(seed + len(idle), peers, max(1, peers // 50))
            failures += more
            idle.append(frames)
        rows.append(_row(peers, failures, fmean(idle)))
    return ResultTable(
        "first_detection",
        f"Time until a failed peer is first suspected, and until it is declared failed (period: {PERIOD:g} s)",
        "SWIM (DSN 2002), section 5 and figure 3",
        (
            "peers",
            *(f"{kind}: suspected, periods" for kind in FAILURE_MODES),
            "mean, periods",
            "paper, periods",
            *(f"{kind}: declared, s" for kind in FAILURE_MODES),
            "last directory, s",
            "frames a member a period, idle",
            "paper",
        ),
        rows,
        (
            "Killed: the operating system closes the connections, so the neighbours suspect the peer at once. Stopped:"
            " connections are accepted, but nothing is answered. Unplugged: no packet arrives in either direction.",
            "Last directory: the time until every peer has recorded the failure. The last two columns are the "
            "frames that an idle member sends per period, here and in the paper.",
            "Neighbours suspect a peer whose reply to a ping is late, which they notice one period after the ping. "
            "The remaining time is the wait for the first ping. The paper's 1.58 = e/(e - 1) also includes such a "
            "wait.",
            "A frame here is one line on a connection. Besides probing, an idle member maintains about 4 neighbour "
            "links, pings one of them in each period, and runs anti-entropy on its directory.",
        ),
    )


def _row(peers: int, failures: Sequence[InjectedFailure], idle: float) -> Sequence[Cell]:
    of_kind = [[failure for failure in failures if failure.kind == kind] for kind in FAILURE_MODES]
    return (
        peers,
        *(_periods(some) for some in of_kind),
        _periods(failures),
        1.58,
        *(round(fmean(min(failure.declared, default=DETECTION_TIMEOUT) for failure in some), 1) for some in of_kind),
        round(max(max(failure.declared, default=DETECTION_TIMEOUT) for failure in failures), 1),
        round(idle, 1),
        2,
    )


def _periods(failures: Sequence[InjectedFailure]) -> float:
    """Return the mean time to suspicion in periods. An unsuspected failure counts as `DETECTION_TIMEOUT`."""
    return round(
        fmean(DETECTION_TIMEOUT if failure.suspected is None else failure.suspected for failure in failures) / PERIOD, 2
    )


# --- false positives


class DisabledHealth(LocalHealth):
    """Disables Lifeguard's local health awareness, for comparison."""

    def degrade(self) -> None:
        """Ignore evidence that the local peer is slow."""

    def has_stalled_since(self, when: float) -> bool:
        """Ignore pauses of the local process."""
        return False


@attrs.frozen
class PauseSchedule:
    """A schedule in which `paused` peers pause for `out` seconds and run for `back`, repeatedly for `lasting` seconds.

    Attributes:
        how: "stopped", as by SIGSTOP, or "cut off", where the peer keeps running but all its traffic is blocked.
    """

    how: str
    peers: int
    paused: int
    out: float
    back: float
    lasting: float


@attrs.frozen
class FalsePositives:
    """The failures reported while some peers paused. A healthy peer is one that never paused.

    Attributes:
        false: How often any peer was notified that a healthy peer had failed.
        at_healthy: How often a healthy peer was notified that a healthy peer had failed.
        peers: How many healthy peers were reported as failed.
        times: Seconds from the start of each pause until a healthy peer was first notified of the failure.
    """

    false: int
    at_healthy: int
    peers: int
    times: list[float]
    frames: int


def pause(seed: int, pauses: PauseSchedule, health: bool = True) -> FalsePositives:
    """Run a pause schedule. `health` enables local health awareness."""
    world = DetectionWorld(seed, pauses.peers)
    world.frames = 0
    if not health:
        for peer in world.peers:
            peer.core.turn.timers.health = DisabledHealth()
    paused = world.rng.sample(world.peers, pauses.paused)
    begun: dict[str, list[float]] = {peer.peer: [] for peer in paused}
    end = world.now + pauses.lasting
    for peer in paused:
        _pause_again(world, peer, pauses, end, begun[peer.peer])
    world.run(pauses.lasting + pauses.out + DETECTION_TIMEOUT)
    healthy = {peer.peer for peer in world.peers if peer not in paused}
    false = [news for news in world.notices if news.peer in healthy]
    return FalsePositives(
        len(false),
        sum(news.observer.peer in healthy for news in false),
        len({news.peer for news in false}),
        list(_latencies(begun, [news for news in world.notices if news.observer.peer in healthy], pauses.out)),
        world.frames,
    )


def _pause_again(world: World, peer: SimPeer, pauses: PauseSchedule, end: float, begun: list[float]) -> None:
    def out() -> None:
        if world.now < end:
            begun.append(world.now)
            peer.freeze() if pauses.how == "stopped" else world.unplug(peer)
            world.at(world.now + pauses.out, back)

    def back() -> None:
        peer.thaw() if pauses.how == "stopped" else world.plug(peer)
        world.at(world.now + pauses.back, out)

    world.at(world.now + world.rng.random() * (pauses.out + pauses.back), out)


def _latencies(begun: dict[str, list[float]], news: Sequence[FailureNotice], out: float) -> Iterable[float]:
    for peer, times in begun.items():
        notified_at = [told.at for told in news if told.peer == peer]
        for time in times:
            within = [at - time for at in notified_at if time <= at <= time + out]
            if within:
                yield min(within)


def false_positives(seed: int, quick: bool, progress: Progress) -> ResultTable:
    """Count false positives while a tenth of the peers pause, with and without local health (Lifeguard)."""
    peers, paused, lasting = (32, 3, 60.0) if quick else (128, 13, 120.0)
    plans = [
        PauseSchedule("stopped", peers, paused, 16.384, 0.001, lasting),
        PauseSchedule("cut off", peers, paused, 16.384, 4.096, lasting),
        PauseSchedule("stopped", peers, paused, 16.384, 4.096, lasting),
        PauseSchedule("cut off", peers, paused, 32.768, 4.096, lasting),
    ]
    rows: list[Sequence[Cell]] = []
    for plan in plans[1:2] if quick else plans:
        usual: FalsePositives | None = None
        for health in (False, True):
            progress(f"detection: {plan.paused} of {peers} {plan.how} for {plan.out:g} s, health {health}")
            got = pause(seed, plan, health)
            usual = usual or got
            rows.append(
                (
                    plan.how,
                    plan.out,
                    plan.back,
                    "with" if health else "without",
                    got.false,
                    got.at_healthy,
                    got.peers,
                    round(100 * got.false / usual.false, 2) if usual.false else None,
                    round(median(got.times), 1) if got.times else None,
                    round(quantiles(got.times, n=100, method="inclusive")[-1], 1) if len(got.times) > 1 else None,
                    round(100 * (got.frames / usual.frames - 1), 1),
                )
            )
    rows += [
        ("paper", None, None, "without", None, None, None, 100, None, None, 0),
        ("paper", None, None, "with", None, None, None, 1.53, 12.44, 16.96, 10.6),
    ]
    return ResultTable(
        "false_positives",
        f"False positives while {paused} of {peers} members pause repeatedly for {lasting:g} s",
        "Lifeguard (arXiv 1707.00788), section V. In the paper, Lifeguard reduces all false positives to 1.53 % of "
        "SWIM's, and those at healthy members to 1.89 %.",
        (
            "paused members are",
            "for s",
            "then back for s",
            "local health",
            "false positives",
            "at healthy members",
            "healthy peers accused",
            "% of without",
            "paused peer declared: median, s",
            "99th percentile, s",
            "more frames, %",
        ),
        rows,
        (
            "The paper varies the number of paused members, the pause length and the interval between pauses. Here a "
            "tenth of the members take long pauses, because pauses of up to 8 s cause no false positives, with or "
            "without local health.",
            "The first three columns give the kind of pause, its length, and the interval between pauses. % of "
            "without: the false positives as a percentage of those without local health.",
            "Without local health, timeouts never grow, and a peer counts attempts during which it was itself "
            "stopped. In both cases, deadlines are extended by the time for which a peer was stopped.",
            "A peer that is back for only 1 ms is declared failed once, because it has no time to refute this.",
        ),
    )


# --- packet loss


def lossy(seed: int, peers: int, loss: float, seconds: float) -> DetectionWorld:
    """Return a network that has run with packet loss for `seconds`."""
    world = DetectionWorld(seed, peers, loss)
    world.notices = []
    world.run(seconds)
    return world


def losses(seed: int, quick: bool, progress: Progress) -> ResultTable:
    """Count the live peers that are declared failed under packet loss (SWIM)."""
    rows: list[Sequence[Cell]] = []
    for peers in (17,) if quick else (17, 100):
        for loss in (0.1, 0.3):
            progress(f"detection: {peers} peers, {loss:.0%} of the packets lost")
            seconds = 60.0 if quick else 600.0
            world = lossy(seed, peers, loss, seconds)
            accused = Counter(news.peer for news in world.notices)
            least = min(sum(1 for _ in peer.core.membership.others()) + 1 for peer in world.peers)
            rows.append(
                (
                    peers,
                    100 * loss,
                    seconds,
                    least,
                    12 if (peers, loss) == (17, 0.1) else None,
                    len(accused),
                    len(world.notices),
                    world.count("suspicions"),
                    world.count("link_end_ping-timeout"),
                )
            )
    return ResultTable(
        "losses",
        "Live members declared failed under packet loss",
        "SWIM (DSN 2002), figure 4. Of the paper's 17 processes, 12 stay in the group with the suspicion "
        "mechanism, and 4 without it.",
        (
            "peers",
            "loss, %",
            "s",
            "smallest directory at the end",
            "paper",
            "live peers declared failed",
            "false notifications",
            "suspicions",
            "links given up for silence",
        ),
        rows,
        (
            "The column s is the duration of the run. Links given up for silence: links closed by a ping timeout.",
            "These peers use TCP, which retransmits lost packets after 0.2 s, 0.4 s and so on, or after 1 s, 2 s and "
            "so on while connecting. The paper's peers use datagrams.",
        ),
    )


def tables(seed: int, quick: bool, progress: Progress) -> list[ResultTable]:
    """Return all tables of this module. `quick` uses small networks, which take seconds, with the same columns."""
    return [
        first_detection(seed, quick, progress),
        false_positives(seed, quick, progress),
        losses(seed, quick, progress),
    ]
