"""Peers behind NAT connect directly by hole punching, and keep working after the only public peer fails.

    python -m pytest -s tests/live/net/live_hole_punching.py

The Internet and the private networks are network namespaces. The tests are skipped if these cannot be created.
"""

import contextlib
import socket
import time
from pathlib import Path

from tests.live.natlab import NatLab
from tests.live.net.live_nat import Internet
from tests.live.net.live_nat import internet as internet  # a fixture
from tests.live.network import LiveNetwork
from tests.live.processes import Host, TwistdPeer, wait_until
from tests.live.talk import CONVERGENCE_TIMEOUT
from twisted_p2p.system import machine


def start(network: LiveNetwork, lab: NatLab, *old: Host) -> tuple[TwistdPeer, list[TwistdPeer]]:
    """Start a public genesis and a peer on each NATed host. `old` is a host that runs another genesis version."""
    genesis = network.start("--genesis", *([] if old else ["--open"]), host=(*old, lab.public[0])[0])
    genesis.wait("ready")
    nat_peers = [network.start("--join", genesis.address, host=host) for lan in lab.lans for host in lan]
    for peer in nat_peers:
        peer.wait("ready", CONVERGENCE_TIMEOUT)
    return genesis, nat_peers


def wait_direct(nat_peers: list[TwistdPeer], least: int = 1) -> None:
    """Wait until each NATed peer has at least `least` links to the other NATed peers."""
    ids = {peer.peer for peer in nat_peers}
    wait_until(
        lambda: all(len(peer.neighbours() & ids) >= least for peer in nat_peers), "direct links", CONVERGENCE_TIMEOUT
    )


def test_two_outgoing_connections_can_share_a_local_port() -> None:
    """TCP hole punching depends on this."""
    with contextlib.ExitStack() as sockets:
        listeners = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        port = 0
        for listener in listeners:
            dialler = sockets.enter_context(socket.socket())
            machine.share_port(dialler)
            dialler.bind(("127.0.0.1", port))
            dialler.connect(listener.getsockname())
            assert port in (0, dialler.getsockname()[1])
            port = dialler.getsockname()[1]


def test_nat_peers_keep_communicating_after_the_only_public_peer_is_killed(
    internet: Internet, network: LiveNetwork
) -> None:
    """No NATed peer is wrongly declared failed."""
    genesis, nat_peers = start(network, internet(1, [1] * 5))
    began = time.monotonic()
    wait_direct(nat_peers, 3)
    print(f"\nall direct links were up {time.monotonic() - began:.1f} s after the peers had joined")
    network.exchange_messages("with the server")
    network.kill(genesis)
    network.exchange_messages("without the server")
    living = {peer.peer for peer in nat_peers}
    accused = [event["peer"] for peer in nat_peers for event in peer.find("failed") if event["peer"] in living]
    assert not accused


def test_restarted_nat_peer_reconnects_and_catches_up_without_the_public_peer(
    internet: Internet, network: LiveNetwork, tmp_path: Path
) -> None:
    lab = internet(1, [1] * 4)
    genesis = network.start("--genesis", "--open", host=lab.public[0])
    genesis.wait("ready")
    options = "--join", genesis.address, "--data-dir", f"{tmp_path / 'away'}"
    away = network.start(*options, host=lab.lans[0][0])
    nat_peers = [network.start("--join", genesis.address, host=lan[0]) for lan in lab.lans[1:]]
    for peer in (away, *nat_peers):
        peer.wait("ready", CONVERGENCE_TIMEOUT)
    wait_direct(nat_peers, 2)
    wait_direct([away, *nat_peers])  # to return, it must have learned and published its public address
    wait_until(network.directories_complete, "complete directories", CONVERGENCE_TIMEOUT)
    network.kill(away)
    network.kill(genesis)
    nat_peers[0].say("where are you?")
    for peer in nat_peers[1:]:
        peer.wait_messages("where are you?")
    began = time.monotonic()
    back = network.start(*options, host=lab.lans[0][0])
    back.wait("link-up", timeout=60)
    print(f"\nthe restarted peer had a link after {time.monotonic() - began:.1f} s")
    back.wait_messages("where are you?")
    network.exchange_messages("all together")
