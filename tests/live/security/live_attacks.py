"""Measures what socket-level attacks cost a peer in CPU, memory, descriptors and log lines, under normal traffic.

Each attack runs for several rounds against one peer of a small network. With -s, each round prints the attacker's work,
the CPU time of both sides, the victim's memory growth, and the latency of honest messages. The attacks are listed
in docs/development/security-tests.md. The limits on latency, CPU time and memory apply only with --full, and are
several times the usual values. CPU limits are relative to the cost of a small message, measured at the same time.
"""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import pytest

from tests.live import attacks
from tests.live.network import LiveNetwork
from tests.live.processes import TIMEOUT
from tests.live.siege import MIB, Attacker, Siege
from twisted_p2p import LAN
from twisted_p2p.net.listen_address import BACKLOG
from twisted_p2p.net.logs.log_limits import MAX_LINES
from twisted_p2p.net.tls import MAX_BUFFER_SIZE

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc"),
    pytest.mark.xdist_group("attacks"),
]

LATE = LAN.ping_timeout
"""The limit in seconds for the 99th percentile latency of honest messages during an attack: the link timeout. The
actual latency depends on the machine and on the victim's CPU time, which has its own limit.
"""
SPARE = 12 * MIB
"""The memory growth in bytes that any attack may cause: one turn's read buffers, and heap fragmentation."""
RESIDUE = 8 * MIB
"""The bytes by which resident memory after a round may exceed that after the previous round."""
LOGGED = MAX_LINES + 2
"""The log lines allowed per minute: the limit for one kind of line, plus the notices about suppressed lines."""
HANDSHAKES = LAN.max_handshakes * 2**17
"""The bytes used by pending handshakes. OpenSSL needs about 100 KiB for each."""
ARRIVED = BACKLOG * 52 * 1024
"""The bytes used by connections that are accepted in one turn and closed in the next, or that linger after being
closed. A TLS connection needs 52 KiB.
"""
READ = MAX_BUFFER_SIZE * 4 // 3
"""The bytes that OpenSSL retains for a connection once its largest buffer has been filled."""
BUNDLE = 2_048
"""The bytes that a small bundle needs in an in-memory log and in the stream positions."""
ROUNDS, FULL_ROUNDS = 2, 3
SECONDS = 20.0
"""The time after which an attacker stops sending."""
FULL = 10
"""The factor by which --full scales an attack."""


@attrs.frozen(kw_only=True)
class Attack:
    """An attack and the limits on its cost.

    Attributes:
        efforts: The victim's CPU time per unit of the attack, in multiples of a small message (`siege.effort`).
        peak: The bytes of memory growth that the settings allow during the attack, in addition to `SPARE`.
        keeps: The bytes that the victim may retain in its log per round.
        residue: See `RESIDUE`. After a high peak of small blocks, malloc keeps a varying part of the freed heap.
        ends: Whether the victim must disconnect the attacker.
        seconds, full_seconds: The time after which the attacker stops sending, without and with --full.
        grows: Whether --full scales the attack.
        plain: Whether the attack also runs without TLS.
        lasts: Whether the attack makes every later link cost more, so that the next measurement needs a new network.
    """

    run: Callable[[Attacker], None]
    efforts: float
    peak: int = 0
    keeps: int = 0
    residue: int = RESIDUE
    ends: bool = False
    seconds: float = SECONDS
    full_seconds: float = 2 * SECONDS
    grows: bool = True
    plain: bool = False
    lasts: bool = False


ALL = (
    Attack(run=attacks.pings, efforts=0.3, ends=True),
    Attack(run=attacks.unknown, efforts=0.3, ends=True),
    Attack(run=attacks.asks, efforts=0.6, ends=True),
    Attack(run=attacks.grafts, efforts=400, peak=LAN.control_max),  # each stream gets a FLOOR
    Attack(run=attacks.frontiers, efforts=0.8),
    Attack(run=attacks.copies, efforts=0.5),
    Attack(run=attacks.origins, efforts=6, keeps=500 * BUNDLE, lasts=True),
    Attack(run=attacks.tiny, efforts=6, keeps=1_000 * BUNDLE),
    Attack(run=attacks.huge, efforts=400, keeps=5 * LAN.message_max),
    Attack(run=attacks.forged, efforts=600, ends=True),
    Attack(run=attacks.bombs, efforts=600, ends=True, grows=False),
    Attack(run=attacks.soup, efforts=3500, peak=32 * MIB),
    Attack(run=attacks.urgent, efforts=600),
    Attack(run=attacks.takes_nothing, efforts=0.3, peak=LAN.control_max, ends=True),
    Attack(run=attacks.takes_no_bundles, efforts=300, keeps=20 * LAN.message_max),
    Attack(run=attacks.takes_a_byte, efforts=300, keeps=20 * LAN.message_max, seconds=3, grows=False),
    Attack(run=attacks.strangers_lines, efforts=200, peak=ARRIVED, ends=True, plain=True),
    Attack(run=attacks.members_lines, efforts=200, peak=attacks.LINES * (LAN.line_max + READ), grows=False),
    Attack(run=attacks.piece_lines, efforts=200, ends=True),
    Attack(run=attacks.piece_questions, efforts=200, ends=True),
    Attack(run=attacks.drops, efforts=7),
    Attack(run=attacks.bytes_alone, efforts=0.25),
    Attack(run=attacks.key_updates, efforts=1),
    Attack(run=attacks.connects, efforts=13, peak=ARRIVED, residue=ARRIVED // 2, plain=True),
    Attack(run=attacks.handshakes, efforts=55),
    Attack(run=attacks.half_open, efforts=55, peak=HANDSHAKES, ends=True, grows=False),
)
ATTACKS = {attack.run.__name__: attack for attack in ALL}


class Sieges:
    """Reuses one network for consecutive attacks with the same TLS setting, until a test fails."""

    def __init__(self, folder: Callable[[], Path]) -> None:
        self._folder = folder
        self._sieges: dict[bool, Siege] = {}

    def get(self, is_plain: bool) -> Siege:
        """Return the network with or without TLS, and start it if necessary."""
        siege = self._sieges.get(is_plain)
        if siege is None or siege.is_broken:
            self.end()
            siege = self._sieges[is_plain] = Siege(LiveNetwork(self._folder()), is_plain)
        return siege

    def end(self) -> None:
        """Stop all networks."""
        for siege in self._sieges.values():
            siege.end()
        self._sieges.clear()


@pytest.fixture(scope="module")
def sieges(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sieges]:
    """Provide the networks to attack."""
    made = Sieges(lambda: tmp_path_factory.mktemp("siege"))
    yield made
    made.end()


@pytest.mark.parametrize("name", ATTACKS)
def test_attack_has_bounded_cost_and_does_not_disrupt_delivery(
    sieges: Sieges, name: str, request: pytest.FixtureRequest
) -> None:
    """Honest peers receive each other's messages exactly once and in order.

    The victim's log stays within its limit, and it leaks no descriptors or threads. With --full, latency, CPU time and
    memory are bounded too.
    """
    play(sieges.get(is_plain=False), ATTACKS[name], request)


@pytest.mark.parametrize("name", [name for name, attack in ATTACKS.items() if attack.plain])
def test_plaintext_attack_has_bounded_cost_and_does_not_disrupt_delivery(
    sieges: Sieges, name: str, request: pytest.FixtureRequest
) -> None:
    """Without TLS, some attacks are cheaper for both sides."""
    play(sieges.get(is_plain=True), ATTACKS[name], request)


def play(siege: Siege, attack: Attack, request: pytest.FixtureRequest) -> None:
    """Run several rounds of an attack, and check the cost of each."""
    is_full = bool(request.config.getoption("full", default=False))
    rounds = FULL_ROUNDS if is_full else ROUNDS
    size = FULL if is_full and attack.grows else 1
    seconds = attack.full_seconds if is_full else attack.seconds
    if attack.ends:
        seconds = TIMEOUT  # the attacker must not give up before a slow victim disconnects it
    print()
    with siege.watched():
        before = siege.now.resident
        for number in range(rounds):
            cost = siege.round(attack.run, size, seconds)
            print(f"{attack.run.__name__}: {cost}")
            assert siege.violations() == []
            assert cost.lines <= LOGGED * (1 + cost.seconds // 60)
            assert cost.hung_up or not attack.ends
            if is_full:
                assert cost.p99 < LATE
                assert cost.efforts < attack.efforts
                assert cost.peak < attack.peak + size * attack.keeps + SPARE
                assert number < rounds - 1 or cost.resident - before < attack.residue + size * attack.keeps
            before = cost.resident
    siege.is_broken = is_full and attack.lasts
