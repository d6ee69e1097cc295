"""A network of twenty twistd processes under churn."""

import signal

from tests.live.network import LiveNetwork
from tests.live.processes import free_port

PEERS = 20


def test_network_survives_crashes_departures_and_a_genesis_restart(network: LiveNetwork) -> None:
    """A killed peer is reported as failed, and a stopped peer as left. A newcomer joins while the genesis is down, and
    the genesis returns without any state.
    """
    genesis = network.start("--genesis", "--port", str(free_port()))
    network.start_many(PEERS - 1, genesis)
    network.wait_settled()
    network.exchange_messages("hello")

    killed, stopped = network.alive[-1], network.alive[-2]
    network.mark_gone(killed)
    killed.send_signal(signal.SIGKILL)
    network.wait_everyone_saw("failed", killed.peer)
    network.mark_gone(stopped)
    assert stopped.stop(signal.SIGINT) == -signal.SIGINT
    network.wait_everyone_saw("left", stopped.peer)
    assert not any(peer.find("failed", peer=stopped.peer) for peer in network.alive)

    network.mark_gone(genesis)
    genesis.send_signal(signal.SIGKILL)
    network.exchange_messages("we go on")
    network.wait_everyone_saw("failed", genesis.peer)
    newcomer = network.start("--join", network.alive[3].address)
    network.wait_settled()

    again = network.start("--genesis", "--port", str(genesis.port))
    network.wait_settled()
    network.exchange_messages("one network")
    for late in (newcomer, again):
        assert not [each for each in late.find("message") if each["message"].startswith("hello")]
    for peer in network.started:
        assert "Traceback" not in peer.output


def test_broadcast_reaches_all_peers_with_partial_directories(network: LiveNetwork) -> None:
    """A peer without --max-known is refused."""
    genesis = network.start("--genesis", "--port", "0", "--max-known", "16")
    for _ in range(PEERS - 1):
        network.start("--join", genesis.address, "--max-known", "16")
    for peer in network.alive:
        peer.wait("ready")
    network.exchange_messages("hello")
    known = [len(peer.find("joined")) - len(peer.find("forgotten")) for peer in network.alive]
    assert max(known) <= 16
    other = network.start("--join", genesis.address)
    other.wait_output("use --max-known for both, or for neither")
    network.mark_gone(other)
