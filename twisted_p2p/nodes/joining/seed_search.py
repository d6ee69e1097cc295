"""Connects a genesis with the peers at its seed addresses, which may be down, slow or behind a partition."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from twisted_p2p.core.actions import Reason
from twisted_p2p.core.address_parsing import address_text, in_port_ranges, summarise_ranges
from twisted_p2p.core.broadcast.state_transfer import EarlierMessages, SeedJoin
from twisted_p2p.core.joining.view import has_seed_contact, is_dialling_seeds, lists_itself, seed_failure
from twisted_p2p.core.links.link_state import Address
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.queries import directory_of, is_expelled, is_leave_hurried
from twisted_p2p.core.shell_interface import IPeerShell
from twisted_p2p.errors import LogError
from twisted_p2p.nodes.user_text import explain_join_failure

POLL_INTERVAL = 0.02
"""Seconds between two checks of whether a connection has led to a network."""
_MAX_PAUSE = 2.0
"""The most seconds between two rounds of dials while a call waits for a seed."""
_PERMANENT_REFUSALS = {Reason.WRONG_NETWORK, Reason.WRONG_VERSION}
_REFUSALS = {
    *_PERMANENT_REFUSALS,
    Reason.NOT_ADMITTED,
    Reason.NO_TLS,
    Reason.OTHER_DIRECTORY,
    Reason.WRONG_CLOCK,
    Reason.BANNED,
}
"""The failures which show that a peer runs at a seed address, but does not share a network with this one."""

_log = Logger()


def explain_failures(causes: Mapping[Address, str]) -> str:
    """Join the sentences that explain why each address has failed, with one for ports that have failed alike."""
    alike = dict[str, list[Address]]()
    for address, cause in causes.items():
        alike.setdefault(cause.replace(address_text(*address), ""), []).append(address)
    names = {first: name for addresses in alike.values() for first, name in summarise_ranges(addresses).items()}
    return " ".join(cause.replace(address_text(*each), names[each]) for each, cause in causes.items() if each in names)


def explain_seeds(core: PeerCore, seeds: Sequence[Address]) -> str:
    """Return why the seeds of a genesis have not led to a network."""
    causes = {
        seed: explain_join_failure(address_text(*seed), failure[0].value, core.network, failure[1], False)
        for seed in seeds
        if (failure := seed_failure(core, seed)) and failure[0] is not Reason.OWN_ADDRESS
    }
    return explain_failures(causes) or f"No other peer is at {', '.join(summarise_ranges(seeds).values())}."


def _dial_seeds(shell: IPeerShell, is_routine: bool = False) -> None:
    with contextlib.suppress(LogError):  # reported by the shell
        shell.run(lambda core, now: core.dial_seeds(now, is_routine))


def _patience(shell: IPeerShell) -> float:
    """Return the seconds to wait for a silent peer. A leaving peer waits as long for a silent neighbour."""
    return shell.core.config.leave_timeout + shell.core.config.ping_timeout


class SeedSearch:
    """Dials all seeds of a genesis at once: at its start, when asked to, and periodically if they include a port range.

    The core probes only one vacant seed at a time, which would take minutes to find the few peers in a range.

    Args:
        done: called when a search has ended, whether or not it has found peers.
        refused: called with the cause if a search continues although all seeds belong to other networks or versions.
    """

    def __init__(
        self, shell: IPeerShell, seeds: Sequence[Address], done: Callable[[], object], refused: Callable[[str], object]
    ) -> None:
        self._shell, self._seeds, self._done, self._refused = shell, seeds, done, refused
        self._join = SeedJoin(tuple(seeds))
        """The join that lasts as long as the node. That of a call takes its place until the call gives up."""
        self._poll_timer: Any = None
        self._round_timer: Any = None
        self._warning_timer: Any = None

    def start(self) -> None:
        """Dial the seeds, and begin the periodic rounds. Called when the node has started."""
        self._shell.core.set_seed_join(self._join)
        if in_port_ranges(self._seeds):
            self._run_round(is_routine=False)
        else:
            _dial_seeds(self._shell)

    def _run_round(self, is_routine: bool = True) -> None:
        interval = self._shell.core.config.departed_probe_interval / 2
        self._round_timer = self._shell.clock.callLater(interval, self._run_round)
        _dial_seeds(self._shell, is_routine)

    def search(self) -> None:
        """Dial the seeds, and call `done` once this peer has merged with a network, or may continue alone.

        Through a plain list of seeds, this resembles a join by address, and wants fewer earlier messages.
        """
        if self._poll_timer is None:
            earlier = EarlierMessages.RECENT if in_port_ranges(self._seeds) else EarlierMessages.LONE
            self._shell.core.set_seed_join(SeedJoin(self._join.seeds, earlier))
            self._dial(pause=0.0)

    def _dial(self, pause: float) -> None:
        if not self._shell.core.has_company:
            _dial_seeds(self._shell)
        self._poll(self._shell.clock.seconds() + _patience(self._shell), pause)

    def _poll(self, deadline: float, pause: float) -> None:
        core, clock, self._poll_timer = self._shell.core, self._shell.clock, None
        if not core.has_company:
            if (is_dialling_seeds(core) or has_seed_contact(core)) and clock.seconds() < deadline:
                self._poll_timer = clock.callLater(POLL_INTERVAL, self._poll, deadline, pause)
                return
            if not pause:
                self._schedule_warning()
            if not (self._may_be_first() or is_expelled(core)):
                pause = min(2 * pause or 0.25, _MAX_PAUSE)
                self._poll_timer = clock.callLater(pause, self._dial, pause)
                if self._reasons(self._seeds) - {Reason.OWN_ADDRESS} <= _PERMANENT_REFUSALS:
                    self._refused(explain_seeds(core, self._seeds))
                return
            # Not with company, because a seed that was alone too may still be sending its baseline.
            core.set_seed_join(self._join)
        self._done()

    def _schedule_warning(self) -> None:
        """Warn, but first let a restarted peer reconnect to its stored members. The search does not wait for them."""
        if not directory_of(self._shell.core).living:
            self._warn_if_alone()
        elif self._warning_timer is None or not self._warning_timer.active():
            self._warning_timer = self._shell.clock.callLater(_patience(self._shell), self._warn_if_alone)

    def _warn_if_alone(self) -> None:
        if not self._shell.core.has_company:
            cause = explain_seeds(self._shell.core, self._seeds)
            # Logged as a warning, because by default Python hides a library's lower levels.
            _log.warn("{said}", said=f"{cause} This peer continues alone, and keeps trying.", is_news=True)

    def _reasons(self, seeds: Iterable[Address]) -> set[Reason]:
        failures = (seed_failure(self._shell.core, seed) for seed in seeds if seed != self._shell.address)
        return {failure[0] if failure else Reason.UNREACHABLE for failure in failures}

    def _may_be_first(self) -> bool:
        """Return whether the seeds stand for a fleet that includes this peer, and of which no other host is running.

        Otherwise they name the peers that the program needs, and its call waits for one of them. A refusal within a
        port range does not count, because a range may include strangers.
        """
        ranged = in_port_ranges(self._seeds)
        is_refused = self._reasons({*self._seeds} - ranged) & _REFUSALS
        return (lists_itself(self._shell.core) or bool(ranged)) and not is_refused

    def cancel_search(self) -> None:
        """End the search, because no call waits for it."""
        if self._poll_timer is not None and self._poll_timer.active():
            self._poll_timer.cancel()
            self._shell.core.set_seed_join(self._join)
        self._poll_timer = None

    def stop(self) -> None:
        """Cancel the timers."""
        self.cancel_search()
        for timer in self._round_timer, self._warning_timer:
            if timer is not None and timer.active():
                timer.cancel()


def wait_for_slow_peer(shell: IPeerShell) -> Deferred[None]:
    """Dial the addresses of a lone genesis a last time, and wait while a peer there has accepted the connection.

    The kernel accepts connections for a stalled process, so such a peer is slow and not gone. The Deferred fires when
    this peer has merged with it, or has waited as long as for a member. It does not wait for a host that is down.
    """
    clock, ended = shell.clock, Deferred[None]()
    began = clock.seconds()

    def poll(dialled_at: float) -> None:
        core, now = shell.core, clock.seconds()
        if core.has_company or is_leave_hurried(core) or now >= began + _patience(shell):
            ended.callback(None)
        elif has_seed_contact(core):
            clock.callLater(POLL_INTERVAL, poll, dialled_at)
        elif now >= dialled_at + core.config.leave_linger + core.config.probe_timeout:
            # A link that has ended this long after its dial has timed out. A refusal comes at once.
            _dial_seeds(shell)
            clock.callLater(core.config.leave_linger, poll, now)
        else:
            ended.callback(None)

    poll(dialled_at=-inf)
    return ended
