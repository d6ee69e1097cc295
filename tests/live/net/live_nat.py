"""Peers behind NAT routers, with default settings. With --full, the networks are larger and run for longer.

    python -m pytest -s tests/live/net/live_nat.py --full

The Internet and the private networks are network namespaces; the tests are skipped where those are not permitted. Each
test prints its measurements.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import attrs
import pytest

from tests import scale
from tests.live.natlab import PORT, NatLab, available
from tests.live.network import LiveNetwork
from tests.live.processes import Event, Peers, TwistdPeer, wait_until
from tests.live.talk import CONVERGENCE_TIMEOUT, BackgroundTraffic, spread
from tests.released import PREVIOUS, unpack

SETTLING_TIME = 15.0
"""Seconds during which a new network may still replace links."""
MINUTE = 60.0


@attrs.frozen
class NatWorkload:
    """The number of NATed peers per relay, and the duration of their traffic."""

    nat_peers: int
    seconds: float


Internet = Callable[[int, Sequence[int]], NatLab]


@pytest.fixture
def internet(network: LiveNetwork) -> Iterator[Internet]:
    """Yield a factory that takes the number of public hosts and the number of machines behind each NAT."""
    why_not = available()
    if why_not:
        pytest.skip(why_not)
    made: list[NatLab] = []

    def make(public: int, machines: Sequence[int]) -> NatLab:
        made.append(NatLab(public, machines))
        return made[-1].__enter__()

    yield make
    # Kill the peers, because in a graceful shutdown they would wait for each other.
    network.destroy()
    for lab in made:
        lab.__exit__()


@pytest.fixture
def crowd(request: pytest.FixtureRequest) -> NatWorkload:
    """Return the test size: with --full, fourteen NATed peers for two minutes."""
    return NatWorkload(14, 2 * MINUTE) if request.config.getoption("full") else NatWorkload(5, 20.0)


def start(network: LiveNetwork, lab: NatLab) -> tuple[list[TwistdPeer], list[TwistdPeer]]:
    """Start a peer on each host, joining through the first public host. Return the public and the NATed peers."""
    genesis = network.start("--genesis", "--open", host=lab.public[0])
    genesis.wait("ready")
    public = [genesis, *(network.start("--join", genesis.address, host=host) for host in lab.public[1:])]
    nat_peers = [network.start("--join", genesis.address, host=host) for home in lab.lans for host in home]
    for peer in (*public, *nat_peers):
        peer.wait("ready", CONVERGENCE_TIMEOUT)
    wait_until(network.directories_complete, "complete directories", CONVERGENCE_TIMEOUT)
    return public, nat_peers


def settled_at(network: LiveNetwork) -> float:
    """Wait until every peer has a neighbour, and return the time from which none may be isolated."""
    wait_until(lambda: all(peer.neighbours() for peer in network.alive), "a link at every peer", CONVERGENCE_TIMEOUT)
    return time.time() + SETTLING_TIME


def isolated_seconds(peer: TwistdPeer, since: float) -> float:
    """Return the seconds after `since` during which the peer had no neighbour."""
    neighbours, alone, left = set[str](), 0.0, since
    for event in [*peer.events, {"event": "now", "at": time.time()}]:
        if not neighbours:
            alone += max(0.0, event["at"] - left)
        left = max(since, event["at"])
        if event["event"] == "link-up":
            neighbours.add(event["peer"])
        elif event["event"] == "link-down":
            neighbours.discard(event["peer"])
    return alone


def link_down_events(peers: Sequence[TwistdPeer]) -> list[Event]:
    """Return the peers' link-down events. A link appears once for each end that reported it."""
    return [event for peer in peers for event in peer.find("link-down")]


def check_steady(peers: Sequence[TwistdPeer], since: float) -> None:
    """Assert that no peer was declared failed or isolated, and that fewer than one link per peer closed."""
    accused = [(peer.name, event["peer"][:8]) for peer in peers for event in peer.find("failed")]
    alone = {peer.name: round(lost, 1) for peer in peers if (lost := isolated_seconds(peer, since))}
    ends = len(link_down_events(peers)) / 2
    print(f"\n{len(peers)} peers: {len(accused)} failure reports, {ends:g} links closed, isolated: {alone}")
    assert not accused
    assert not alone
    assert ends < len(peers)


def cpu_time(peer: TwistdPeer) -> float:
    """Return the CPU seconds that the peer has used."""
    fields = Path(f"/proc/{peer.popen.pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def broadcast_and_check(network: LiveNetwork, seconds: float) -> None:
    """Broadcast for `seconds`, and check that every peer receives every message once and in order."""
    with BackgroundTraffic(network, spread(network.alive)) as talk:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            talk.go_on()
    wait_until(lambda: not talk.violations(), "all messages", CONVERGENCE_TIMEOUT)


def test_nat_peers_with_one_public_peer_are_stable_and_receive_everything(
    internet: Internet, network: LiveNetwork, crowd: NatWorkload
) -> None:
    """The NATed peers need no option except the public peer's address."""
    check_one_public(internet(1, [1] * crowd.nat_peers), network, crowd)


def test_forty_nat_peers_with_one_public_peer_are_stable(
    internet: Internet, network: LiveNetwork, request: pytest.FixtureRequest
) -> None:
    if not request.config.getoption("full"):
        pytest.skip("requires --full")
    many = NatWorkload(40, MINUTE)
    check_one_public(internet(1, [1] * many.nat_peers), network, many)


def check_one_public(lab: NatLab, network: LiveNetwork, crowd: NatWorkload) -> None:
    """Check that all peers join, exchange messages and keep their links."""
    began = time.time()
    [genesis], nat_peers = start(network, lab)
    print(f"\njoined after {time.time() - began:.1f} s")
    since = settled_at(network)
    spent = cpu_time(genesis)
    broadcast_and_check(network, crowd.seconds + SETTLING_TIME)
    print(f"the public peer took {(cpu_time(genesis) - spent) / (crowd.seconds + SETTLING_TIME):.1%} of a core")
    check_steady(network.alive, since)
    assert all(len(peer.find("hidden")) == 1 for peer in nat_peers)
    assert not genesis.find("hidden")


def test_only_the_killed_nat_peer_is_declared_failed_in_a_mostly_public_network(
    internet: Internet, network: LiveNetwork, crowd: NatWorkload
) -> None:
    lab = internet(12 if crowd.nat_peers > 10 else 4, [1] * 4)
    _, nat_peers = start(network, lab)
    since = settled_at(network)
    broadcast_and_check(network, 0.75 * crowd.seconds)
    check_steady(network.alive, since)
    victim, began = nat_peers[-1], time.monotonic()
    network.kill(victim)
    network.wait_everyone_saw("failed", about=victim.peer)
    print(f"all peers detected the killed NATed peer after {time.monotonic() - began:.1f} s")
    accused = {event["peer"] for peer in network.alive for event in peer.find("failed")}
    assert accused == {victim.peer}


def test_previous_release_and_current_peers_interoperate_across_nat(
    internet: Internet, network: LiveNetwork, tmp_path: Path, crowd: NatWorkload
) -> None:
    """Half of the peers, both public and NATed, run the previous release. No link is refused."""
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    lab = internet(2, [1] * (crowd.nat_peers // 2 * 2))
    began = [*lab.public, *(host for [host] in lab.lans)]
    old = [attrs.evolve(host, command=(*host.command, "env", f"PYTHONPATH={code}")) for host in began[1::2]]
    genesis = network.start("--genesis", "--open", host=lab.public[0])
    genesis.wait("ready")
    for host in (*began[2::2], *old):
        network.start("--join", genesis.address, host=host)
    for peer in network.alive:
        peer.wait("ready", CONVERGENCE_TIMEOUT)
    wait_until(network.directories_complete, "complete directories", CONVERGENCE_TIMEOUT)
    broadcast_and_check(network, 0.4 * crowd.seconds)
    assert sum(bool(peer.find("hidden")) for peer in network.alive) == len(lab.lans)
    print(f"\n{len(began)} peers, half of them released: {len(link_down_events(network.alive)) / 2:g} links ended")
    assert not [line for peer in network.alive for line in peer.output.splitlines() if "No link with" in line]


def test_nat_peers_reconnect_after_the_only_public_peer_restarts(
    internet: Internet, network: LiveNetwork, tmp_path: Path
) -> None:
    lab = internet(1, [1] * 4)
    for home in range(len(lab.lans)):
        lab.make_symmetric(home)  # hole punching fails, so no link outlives the public peer
    options = "--genesis", "--open", "--data-dir", str(tmp_path / "genesis")
    genesis = network.start(*options, host=lab.public[0])
    genesis.wait("ready")
    nat_peers = [network.start("--join", genesis.address, host=home[0]) for home in lab.lans]
    wait_until(network.directories_complete, "complete directories", CONVERGENCE_TIMEOUT)
    network.kill(genesis)
    wait_until(lambda: not any(peer.neighbours() for peer in nat_peers), "all links are down")
    time.sleep(MINUTE / 4)
    again = network.start(*options, host=lab.public[0])
    again.wait("ready")
    began = time.monotonic()
    wait_until(lambda: all(peer.neighbours() for peer in nat_peers), "all have a link again", CONVERGENCE_TIMEOUT)
    print(f"\nall NATed peers reconnected {time.monotonic() - began:.1f} s after the genesis restarted")
    if scale.is_full:
        assert time.monotonic() - began < SETTLING_TIME
    network.exchange_messages("back again")


def test_peer_becomes_reachable_when_its_router_starts_forwarding_a_port(
    internet: Internet, network: LiveNetwork
) -> None:
    lab = internet(1, [1, 1, 1])
    genesis = network.start("--genesis", "--open", host=lab.public[0])
    genesis.wait("ready")
    home = lab.lans[0][0]
    options = "--interface", home.address, "--port", f"{PORT}", "--ephemeral"
    forwarded_peer = network.start("--join", genesis.address, *options, host=home)
    hidden = network.start("--join", genesis.address, host=lab.lans[1][0])
    forwarded_peer.wait("hidden")
    hidden.wait("hidden")
    lab.forward(0)
    began = time.monotonic()
    found = forwarded_peer.wait("reachable", timeout=MINUTE)
    print(f"\nthe open port was found after {time.monotonic() - began:.1f} s")
    assert (found["ip_addr"], found["port"]) == (lab.router(0), PORT)
    late = network.start("--join", f"{lab.router(0)}:{PORT}", host=lab.lans[2][0])
    late.wait("link-up", peer=forwarded_peer.peer)
    wait_until(network.directories_complete, "complete directories", CONVERGENCE_TIMEOUT)
    network.exchange_messages("by way of home")


def test_peers_behind_one_nat_keep_communicating_while_the_uplink_is_down(
    internet: Internet, network: LiveNetwork
) -> None:
    lab = internet(1, [3, 1])
    genesis = network.start("--genesis", "--open", host=lab.public[0])
    genesis.wait("ready")
    family = [network.start("--join", genesis.address, "--interface", host.address, host=host) for host in lab.lans[0]]
    network.start("--join", genesis.address, host=lab.lans[1][0])
    ids = {peer.peer for peer in family}
    wait_until(lambda: all(peer.neighbours() & ids for peer in family), "links within the LAN", CONVERGENCE_TIMEOUT)
    wait_until(network.directories_complete, "complete directories", CONVERGENCE_TIMEOUT)
    lab.cut(0)
    family[0].say("are you there?")
    for peer in family[1:]:
        peer.wait_messages("are you there?")
    lab.reconnect(0)
    for peer in network.alive:
        if peer not in family:
            peer.wait_messages("are you there?")
    network.exchange_messages("all together")


def test_map_port_opens_renews_and_removes_a_port_mapping(
    internet: Internet, network: LiveNetwork, peers: Peers
) -> None:
    """The peer renews the mapping after the router restarts, publishes a changed one, and removes it when leaving."""
    lab = internet(1, [1, 1])
    genesis = network.start("--genesis", "--open", host=lab.public[0])
    genesis.wait("ready")
    program = Path(__file__).parents[1] / "router.py"
    router = peers.process(*lab.on_router(0), sys.executable, program, lab.inner, lab.router(0), name="router")
    router.wait_output("ready")
    forwarded_peer = network.start("--join", genesis.address, "--map-port", host=lab.lans[0][0])
    began = time.monotonic()
    found = forwarded_peer.wait("reachable", timeout=MINUTE)
    print(f"\nthe peer was reachable {time.monotonic() - began:.1f} s after it started")
    assert found["ip_addr"] == lab.router(0)
    late = network.start("--join", f"{found['ip_addr']}:{found['port']}", host=lab.lans[1][0])
    late.wait("link-up", peer=forwarded_peer.peer)
    opened = router.output.count("opened")
    router.say("announce")
    router.wait_for(lambda: router.output.count("opened") > opened, "another port mapping request")
    router.say("shift")
    moved = forwarded_peer.wait("reachable", port=found["port"] + 1, timeout=MINUTE)
    later = network.start("--join", f"{moved['ip_addr']}:{moved['port']}", host=lab.lans[1][0])
    assert later.wait("joined", peer=forwarded_peer.peer)["port"] == moved["port"]
    assert forwarded_peer.stop() == -signal.SIGTERM
    router.wait_output("closed")
