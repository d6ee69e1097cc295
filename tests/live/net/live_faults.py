"""Peer processes crash, pause, join late or leave under traffic. With --full, the network has fifty peers.

    python -m pytest -s tests/live/net/live_faults.py --full

Each test prints the time to convergence: every peer has received every message once and in order, every directory lists
exactly the live peers, and the active views are symmetric and within their size limits.
"""

import signal
import time

from tests.live.conftest import Size
from tests.live.network import Listener, LiveNetwork
from tests.live.processes import TwistdPeer, free_port
from tests.live.talk import CONVERGENCE_TIMEOUT, RATE, BackgroundTraffic, next_number, spread
from tests.scale import sized
from twisted_p2p import LAN

IN_FLIGHT_RATE = sized(50.0, RATE)
"""Lines per second per sender: enough that messages are in flight whenever a peer is killed. At the higher rate, fifty
peers would write events faster than the test can read them on two cores.
"""
FAILURE_DETECTION_TIME = 30.0
"""Seconds within which an unresponsive peer is removed from all directories."""


def start_network(network: LiveNetwork, size: Size) -> list[TwistdPeer]:
    """Start a network, wait until it settles, and return its peers with the genesis first."""
    genesis = network.start("--genesis", "--port", str(free_port()))
    network.start_many(size.peers - 1, genesis)
    network.wait_settled(3 * CONVERGENCE_TIMEOUT)
    return [*network.alive]


def test_survivors_agree_on_messages_after_30_percent_are_killed(network: LiveNetwork, size: Size) -> None:
    """Some of the killed peers are sending at the time."""
    peers = start_network(network, size)
    with BackgroundTraffic(network, spread(peers), IN_FLIGHT_RATE) as talk:
        talk.go_on()
        network.kill(*peers[-(3 * size.peers // 10) :])
        killed = time.monotonic()
        talk.go_on()
    talk.wait_converged("30 % killed", killed)


def test_suspended_sender_catches_up_and_sends_its_queued_input(network: LiveNetwork, size: Size) -> None:
    peers = start_network(network, size)
    stopped, others = peers[-1], peers[:-1]
    with BackgroundTraffic(network, spread(peers)) as talk:
        talk.go_on()
        stopped.send_signal(signal.SIGSTOP)
        begin = time.monotonic()
        while time.monotonic() < begin + size.pause:
            talk.go_on(among=others)
        if size.pause > FAILURE_DETECTION_TIME:
            assert all(other.find("failed", peer=stopped.peer) for other in others)
        stopped.send_signal(signal.SIGCONT)
        continued = time.monotonic()
        talk.go_on()
    talk.wait_converged(f"stopped for {continued - begin:.0f} s", continued)
    assert not any(peer.find("failed", peer=other.peer) for peer in peers for other in others)


def test_newcomers_join_through_other_peers_or_the_restarted_genesis(network: LiveNetwork, size: Size) -> None:
    genesis, *others = start_network(network, size)
    with BackgroundTraffic(network, spread(others), IN_FLIGHT_RATE) as talk:
        talk.go_on()
        network.kill(genesis)
        killed = time.monotonic()
        through = [network.start("--join", other.address) for other in others[:2]]
        waiting = [network.start("--join", genesis.address) for _ in range(2)]
        for newcomer in through:
            talk.joined(newcomer)
        for newcomer in waiting:
            newcomer.wait_output("Trying again")
            assert not newcomer.find("ready")
            network.mark_gone(newcomer)
        talk.go_on()
        talk.change_rate(RATE)
        network.wait_settled()
        print(f"\ngenesis killed, newcomers joined through others: settled {time.monotonic() - killed:.1f} s later")
        returned = time.monotonic()
        again = network.start("--genesis", "--port", str(genesis.port))
        network.alive += waiting
        for newcomer in waiting:
            talk.joined(newcomer)
        talk.met(again)
        talk.go_on()
    talk.wait_converged("genesis back, newcomers joined through it", returned)


def test_leaving_sender_flushes_its_input_and_is_not_declared_failed(network: LiveNetwork, size: Size) -> None:
    """Afterwards its address receives only occasional probes, in case it returns."""
    peers = start_network(network, size)
    leaver, others = peers[-1], peers[:-1]
    with BackgroundTraffic(network, spread(peers)) as talk:
        talk.go_on()
        talk.senders[leaver.peer].end()
        network.mark_gone(leaver)
        assert leaver.stop(signal.SIGINT) == -signal.SIGINT
        left = time.monotonic()
        network.wait_everyone_saw("left", leaver.peer)
        told = time.monotonic() - left
        with Listener(leaver.port) as listener:
            while time.monotonic() < left + size.pause:
                talk.go_on()
        ended = time.monotonic()
    talk.wait_converged(f"one left, known to all {told:.1f} s later; then {ended - left:.0f} s of talk", ended)
    said = talk.senders[leaver.peer].sent
    assert {next_number(peer, leaver.peer) for peer in others} == {said}
    assert not any(peer.find("failed") for peer in others)
    # The listener never responds, so each probe gets no further than the start of the TLS handshake.
    assert all(received[:2] in (b"", b"\x16\x03") and len(received) < 4_000 for received in listener.received)
    assert len(listener.received) < 2 * len(others) * (1 + (ended - left) / LAN.departed_probe_interval)


def test_last_two_survivors_reconnect_and_continue(network: LiveNetwork, size: Size) -> None:
    """The survivors need not have been neighbours."""
    peers = start_network(network, size)
    senders = spread(peers)
    left = [senders[1], max(peers, key=lambda peer: peer not in senders and peer.peer not in senders[1].neighbours())]
    with BackgroundTraffic(network, senders, IN_FLIGHT_RATE) as talk:
        talk.go_on()
        network.kill(*[peer for peer in peers if peer not in left])
        killed = time.monotonic()
        talk.go_on()
    talk.wait_converged("all but two killed", killed)
