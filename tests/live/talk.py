"""Publishes numbered lines continuously while a network undergoes faults, and checks their delivery."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Sequence

from tests.live.network import LiveNetwork
from tests.live.processes import TwistdPeer, wait_until

INPUT_TIMEOUT = 60.0
"""The time in seconds for a peer to read its pending input lines."""
CONVERGENCE_TIMEOUT = 60.0
"""The time in seconds within which the network must converge, as in the simulator."""
RATE = 5.0
SENDERS = 5


def spread(peers: Sequence[TwistdPeer]) -> list[TwistdPeer]:
    """Return `SENDERS` evenly spaced peers, including the first and the last."""
    return [peers[round(number * (len(peers) - 1) / (SENDERS - 1))] for number in range(SENDERS)]


class LinePublisher(threading.Thread):
    """Writes numbered lines to a peer's standard input. Uses a thread, because a peer that does not read blocks the
    write.

    Args:
        rate: Lines per second.
        size: The length in bytes to which each line is padded.
        tick: Seconds between batches of lines.
    """

    def __init__(self, peer: TwistdPeer, rate: float, size: int, tick: float = 0.05) -> None:
        super().__init__(daemon=True)
        self.begun = self.sent = 0
        """The numbers of lines whose writes have started and finished. The peer may or may not have broadcast those in
        between.
        """
        self.peer = peer
        self._size, self._tick = size, tick
        self._pace = time.monotonic(), 0, rate
        """The time of the last rate change, the number of lines due by then, and the rate."""
        self._ended = threading.Event()

    def run(self) -> None:
        """Write the lines that are due on each tick."""
        self._pace = time.monotonic(), 0, self._pace[2]
        with contextlib.suppress(BrokenPipeError):
            while not self._ended.wait(self._tick):
                due = self._due()
                self.begun = due
                self.peer.say(*(f"{number} ".ljust(self._size, "x") for number in range(self.sent, due)))
                self.sent = due

    def _due(self) -> int:
        since, lines, rate = self._pace
        return lines + int((time.monotonic() - since) * rate)

    def change_rate(self, rate: float) -> None:
        """Set the rate in lines per second."""
        self._pace = time.monotonic(), self._due(), rate

    def end(self) -> None:
        """Stop publishing."""
        self._ended.set()
        self.join(INPUT_TIMEOUT)
        if self.is_alive():
            self.peer.popen.kill()
            self.join()
            raise AssertionError("the publishing peer no longer reads its input")


class BackgroundTraffic:
    """A context manager during which some peers of a network publish numbered lines.

    Each peer that is alive at the start must receive every line of every surviving sender once and in order. If a
    sender dies, all peers must receive the same prefix of its lines. A peer that joins later must receive every line
    published after its join.

    Args:
        rate: Lines per second for each sender.
    """

    def __init__(self, network: LiveNetwork, senders: Sequence[TwistdPeer], rate: float = RATE) -> None:
        self.network = network
        self.senders = {sender.peer: LinePublisher(sender, rate, 0, tick=0.01) for sender in senders}
        self._rate = rate
        self._since: dict[str, dict[str, int]] = {}

    def __enter__(self) -> BackgroundTraffic:
        for each in self.senders.values():
            each.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Stop publishing."""
        for each in self.senders.values():
            each.end()

    def change_rate(self, rate: float) -> None:
        """Set each sender's rate in lines per second."""
        self._rate = rate
        for each in self.senders.values():
            each.change_rate(rate)

    def joined(self, newcomer: TwistdPeer) -> None:
        """Wait until `newcomer` has joined, and require it to receive all later lines."""
        newcomer.wait("ready")
        self._from_now_on(newcomer)

    def met(self, genesis: TwistdPeer) -> None:
        """Wait until a previously isolated genesis receives a message, and treat it as a newcomer from then on."""
        genesis.wait("message")
        self._from_now_on(genesis)

    def _from_now_on(self, newcomer: TwistdPeer) -> None:
        self._since[newcomer.peer] = {origin: each.begun for origin, each in self.senders.items()}

    def go_on(self, seconds: float = 2.0, among: Sequence[TwistdPeer] = ()) -> None:
        """Wait until the peers in `among` (default: all alive) have received `seconds` more of each other's lines."""
        peers, lines = among or self.network.alive, round(seconds * self._rate)
        ids = {peer.peer for peer in peers}
        wanted = {origin: each.sent + lines for origin, each in self.senders.items() if origin in ids}
        wait_until(
            lambda: all(self._has(peer, origin, number) for peer in peers for origin, number in wanted.items()),
            f"{lines} more lines from each sender at all other peers",
            CONVERGENCE_TIMEOUT,
        )

    def wait_converged(self, what: str, since: float) -> None:
        """Wait until the network has converged, print how long that took, and check for violations.

        Args:
            what: A description of the fault.
            since: The monotonic time at which the fault ended.
        """
        ended = time.monotonic() - since
        parts: dict[str, Callable[[], bool]] = {
            "messages": self._complete,
            "directories": self.network.directories_complete,
            "neighbours": self.network.views_valid,
        }
        at: dict[str, float] = {}

        def quiet() -> bool:
            for name, holds in parts.items():
                if not holds():
                    at.pop(name, None)
                else:
                    at.setdefault(name, time.monotonic() - since)
            return len(at) == len(parts)

        try:
            wait_until(quiet, f"convergence after: {what}", CONVERGENCE_TIMEOUT)
        except AssertionError as error:
            raise AssertionError(f"{error}; converged: {', '.join(at) or 'nothing'}; {self._state()}") from None
        took = ", ".join(f"{name} after {seconds:.1f}" for name, seconds in at.items())
        print(f"\n{what}: converged {max(at.values()):.1f} s later ({took}; the last line was sent after {ended:.1f})")
        self.check()

    def check(self) -> None:
        """Broadcast once more from each peer, and check that no line was duplicated, reordered or lost."""
        self.network.exchange_messages("and all is well")
        found = self.violations()
        assert not found, "\n".join(found)
        for peer in self.network.started:
            assert "raceback" not in peer.output

    def violations(self) -> list[str]:
        """Return the delivery violations for the lines published so far."""
        return [
            f"{peer.name} receiving from {each.peer.name}, which sent {each.sent}: {fault}"
            for peer in self.network.alive
            for origin, each in self.senders.items()
            if peer.peer != origin and (fault := self._fault(peer, origin))
        ] + [f"{peer.name} reported {gap}" for peer in self.network.alive for gap in peer.find("gap")]

    def _fault(self, peer: TwistdPeer, origin: str) -> str:
        received, since, wanted = numbers(peer, origin), self._from(peer, origin), self._wanted(origin)
        if not received and since >= wanted:
            return ""
        first = received[0] if received else 0
        if received != list(range(first, first + len(received))):
            return f"not consecutive: {received}"
        if first > since:
            return f"nothing before {first}, although it joined at {since}"
        if first + len(received) != wanted:
            return f"only up to {first + len(received)} of {wanted}"
        return ""

    def _complete(self) -> bool:
        return all(
            self._has(peer, origin, self._wanted(origin)) for peer in self.network.alive for origin in self.senders
        )

    def _wanted(self, origin: str) -> int:
        """Return how many lines all peers must have from `origin`: all if it is alive, else the most that any has."""
        if any(peer.peer == origin for peer in self.network.alive):
            return self.senders[origin].sent
        return max(next_number(peer, origin) for peer in self.network.alive)

    def _has(self, peer: TwistdPeer, origin: str, count: int) -> bool:
        return peer.peer == origin or max(next_number(peer, origin), self._from(peer, origin)) >= count

    def _from(self, peer: TwistdPeer, origin: str) -> int:
        """Return the number of the first line that `peer` must receive from `origin`."""
        return self._since.get(peer.peer, {}).get(origin, 0)

    def _state(self) -> str:
        """Describe the state of each peer, for a failure message."""
        alive = {peer.peer: peer.name for peer in self.network.alive}

        def names(ids: Iterable[str]) -> list[str]:
            return sorted(alive.get(each, each[:8]) for each in ids)

        return "\n".join(
            f"{peer.name}: missing peers {names(alive.keys() - peer.directory() - {peer.peer})}, stale peers "
            f"{names(peer.directory() - alive.keys())}, neighbours {names(peer.neighbours())}, received "
            f"{[next_number(peer, origin) for origin in self.senders]}"
            for peer in self.network.alive
        )


def numbers(peer: TwistdPeer, origin: str) -> list[int]:
    """Return the line numbers that `peer` has received from `origin`, in delivery order."""
    words = (text.partition(" ")[0] for text in peer.received_from(origin))
    return [int(word) for word in words if word.isdigit()]


def next_number(peer: TwistdPeer, origin: str) -> int:
    """Return the number after that of the last line received from `origin`, or 0 if there was none."""
    last = next((text for text in reversed(peer.received_from(origin)) if text[0].isdigit()), "-1")
    return int(last.partition(" ")[0]) + 1
